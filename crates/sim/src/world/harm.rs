//! Injects degradations: disk corruption and loss, clock jumps, slow nodes and overload.

use std::time::Duration;

use althing_core::{NodeId, Time};

use super::{Stage, State, World};
use crate::Protocol;
use crate::coverage::Mark;
use crate::disk::{Damage, Ending};
use crate::profile::{Harm, Harms, pick_weighted};
use crate::shared::Event;

impl<P: Protocol> World<P> {
    pub(super) fn harm(&mut self) {
        let Some(harms) = self.shared.profile.harms.clone() else { return };
        if self.stage != Stage::Stormy {
            return;
        }
        let pause = self.harmer.duration(Duration::ZERO, harms.pause_between * 2);
        self.shared.queue.push(self.shared.now + pause, Event::Harm);
        let Some(harm) = pick_weighted(&mut self.harmer, &harms.weights) else { return };
        let node = self.harmer.below(self.nodes.len() as u64) as usize;
        if harm.is_of_disk() && !harms.is_ruthless && !self.can_miss(node) {
            return;
        }
        let what = || format!("{harm:?} at n{}", node + 1);
        if self.shared.befalls(harm.fault(), what) {
            self.bring_harm(harm, node);
        }
    }

    /// Returns whether a node is permanently down, or may be once it reads its disk.
    pub(super) fn is_harmed(&self, node: usize) -> bool {
        let place = &self.nodes[node];
        place.is_left_down || place.is_old_copy || self.shared.is_damaged[node]
    }

    /// Returns whether the cluster can make progress without this node and those already lost.
    pub(super) fn can_miss(&self, node: usize) -> bool {
        let is_up = |id: NodeId| {
            let other = self.shared.ids.iter().position(|other| *other == id);
            other.is_some_and(|other| other != node && !self.is_harmed(other))
        };
        let checker = &self.shared.checker;
        checker.suffice(is_up) && !checker.waits_for_a_disk(is_up)
    }

    /// Returns whether the nodes that are not lost form a quorum.
    pub(super) fn can_go_on(&self) -> bool {
        self.shared.checker.suffice(self.is_up())
    }

    /// Returns a predicate for the nodes that are not lost.
    fn is_up(&self) -> impl Fn(NodeId) -> bool {
        |id| {
            let node = self.shared.ids.iter().position(|other| *other == id);
            node.is_some_and(|node| !self.is_harmed(node))
        }
    }

    fn bring_harm(&mut self, harm: Harm, node: usize) {
        self.shared.note(node, || format!("fault injected: {harm:?}"));
        match harm {
            Harm::BitRot => self.damage(node, Damage::Bits, Mark::BitRot),
            Harm::MisdirectedWrite => {
                self.damage(node, Damage::Misdirected, Mark::MisdirectedWrite);
            }
            Harm::StaleBlock => self.damage(node, Damage::Stale, Mark::StaleBlock),
            Harm::LostFile => self.damage(node, Damage::Lost, Mark::LostFile),
            Harm::LostDisk => self.lose_disk(node),
            Harm::ClockJump => self.leap(node),
            Harm::SlowNode => {
                self.shared.mark(Mark::SlowNode);
                let most = self.harms().lag_max;
                self.nodes[node].lag = Some(self.harmer.duration(Duration::ZERO, most));
                let at = self.harm_ends();
                self.shared.queue.push(at, Event::Brisk { node });
            }
            Harm::Overload => {
                self.shared.mark(Mark::Overload);
                self.overload_until = self.harm_ends();
                for client in self.shared.profile.load.clients..self.clients.len() {
                    if self.clients[client].waits_for.is_none() {
                        self.shared.queue.push(self.shared.now, Event::Think { client });
                    }
                }
            }
        }
    }

    fn harms(&self) -> &Harms {
        self.shared.profile.harms.as_ref().expect("degradations are enabled")
    }

    fn harm_ends(&mut self) -> Time {
        let (least, most) = self.shared.profile.faults.lasting;
        self.shared.now + self.harmer.duration(least, most)
    }

    fn damage(&mut self, node: usize, damage: Damage, mark: Mark) {
        if damage == Damage::Lost {
            // A file system loses files during a repair, when no process has them open. A running
            // writer could extend a truncated log to its old length again.
            self.die(node, Ending::Power);
            self.nodes[node].disk.end(Ending::Power);
        }
        let place = &mut self.nodes[node];
        if let Some(what) = place.disk.damage(damage, &mut self.harmer) {
            self.shared.is_damaged[node] = true;
            self.shared.note(node, || format!("disk is corrupted: {what}"));
            self.shared.mark(mark);
        }
    }

    /// Wipes a disk. The node never restarts under its ID, because a node that lost its promises
    /// must not vote again. The operator may replace it.
    fn lose_disk(&mut self, node: usize) {
        self.shared.mark(Mark::LostDisk);
        self.nodes[node].is_left_down = true;
        self.die(node, Ending::Power);
        self.nodes[node].disk.wipe();
    }

    fn leap(&mut self, node: usize) {
        self.shared.mark(Mark::ClockJump);
        self.shared.leases.leapt();
        let most = self.harms().leap_max;
        let leap = self.harmer.duration(Duration::ZERO, most);
        let place = &mut self.nodes[node];
        place.clock = place.clock.ahead(leap);
        if let State::Up(server) = &mut place.state {
            server.set_clock(place.clock);
            let life = place.life;
            self.shared.queue.push(self.shared.now, Event::Alarm { node, life });
        }
    }

    /// Leaves a node down permanently after it detected disk corruption at startup.
    pub(super) fn found_damage(&mut self, node: usize) {
        self.shared.note(node, || "detects disk corruption and refuses to start".into());
        self.shared.mark(Mark::DamageFound);
        self.nodes[node].is_left_down = true;
    }

    /// Ends all degradations. Nodes with a corrupted disk restart, and either detect the corruption
    /// or are unaffected.
    pub(super) fn restart_damaged(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].lag = None;
            if self.shared.is_damaged[node] && !self.nodes[node].is_left_down {
                self.die(node, Ending::Process);
            }
        }
        self.overload_until = Time::ZERO;
    }

    /// Returns whether too many disks are lost for the cluster to recover. Liveness is not required
    /// then, but safety still is.
    pub(super) fn is_beyond_help(&mut self) -> bool {
        let is_beyond = self.shared.profile.harms.is_some() && !self.can_go_on();
        if is_beyond {
            self.shared.mark(Mark::QuorumLost);
        }
        let waits = self.shared.checker.waits_for_a_disk(self.is_up());
        if waits {
            self.shared.mark(Mark::DiskAwaited);
        }
        is_beyond || waits
    }
}
