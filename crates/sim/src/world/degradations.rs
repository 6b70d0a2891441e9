//! Injects degradations: disk corruption and loss, clock jumps, slow nodes and overload.

use std::time::Duration;

use althing_core::{NodeId, Time};

use super::{Phase, State, World};
use crate::Protocol;
use crate::coverage::Mark;
use crate::disk::{Corruption, CrashKind};
use crate::profile::{Degradation, DegradationProfile, pick_weighted};
use crate::shared::Event;

impl<P: Protocol> World<P> {
    pub(super) fn inject_degradation(&mut self) {
        let Some(degradations) = self.shared.profile.degradations.clone() else { return };
        if self.phase != Phase::Injecting {
            return;
        }
        let pause =
            self.degradation_random.duration(Duration::ZERO, degradations.mean_interval * 2);
        self.shared.queue.push(self.shared.now + pause, Event::InjectDegradation);
        let Some(degradation) = pick_weighted(&mut self.degradation_random, &degradations.weights)
        else {
            return;
        };
        let node = self.degradation_random.below(self.nodes.len() as u64) as usize;
        if degradation.affects_disk()
            && !degradations.may_lose_quorum
            && !self.can_tolerate_loss_of(node)
        {
            return;
        }
        let what = || format!("{degradation:?} at n{}", node + 1);
        if self.shared.should_inject(degradation.fault(), what) {
            self.apply_degradation(degradation, node);
        }
    }

    /// Returns whether a node is permanently down, or may be once it reads its disk.
    pub(super) fn may_be_permanently_down(&self, node: usize) -> bool {
        let target = &self.nodes[node];
        target.is_permanently_down || target.is_old_copy || self.shared.is_corrupted[node]
    }

    /// Returns whether the cluster can make progress without this node and those already lost.
    pub(super) fn can_tolerate_loss_of(&self, node: usize) -> bool {
        let is_up = |id: NodeId| {
            let other = self.shared.ids.iter().position(|other| *other == id);
            other.is_some_and(|other| other != node && !self.may_be_permanently_down(other))
        };
        let checker = &self.shared.checker;
        checker.has_quorum(is_up) && !checker.is_blocked_on_missing_full_copy(is_up)
    }

    /// Returns whether the nodes that are not lost form a quorum.
    pub(super) fn has_quorum(&self) -> bool {
        self.shared.checker.has_quorum(self.not_lost_predicate())
    }

    /// Returns a predicate for the nodes that are not lost.
    fn not_lost_predicate(&self) -> impl Fn(NodeId) -> bool {
        |id| {
            let node = self.shared.ids.iter().position(|other| *other == id);
            node.is_some_and(|node| !self.may_be_permanently_down(node))
        }
    }

    fn apply_degradation(&mut self, degradation: Degradation, node: usize) {
        self.shared.log_to_timeline(node, || format!("fault injected: {degradation:?}"));
        match degradation {
            Degradation::BitRot => self.corrupt(node, Corruption::BitFlips, Mark::BitRot),
            Degradation::MisdirectedWrite => {
                self.corrupt(node, Corruption::MisdirectedWrite, Mark::MisdirectedWrite);
            }
            Degradation::StaleBlock => {
                self.corrupt(node, Corruption::ZeroedBlock, Mark::StaleBlock)
            }
            Degradation::LostFile => self.corrupt(node, Corruption::LostFile, Mark::LostFile),
            Degradation::LostDisk => self.lose_disk(node),
            Degradation::ClockJump => self.jump_clock(node),
            Degradation::SlowNode => {
                self.shared.mark(Mark::SlowNode);
                let most = self.degradation_profile().lag_max;
                self.nodes[node].lag = Some(self.degradation_random.duration(Duration::ZERO, most));
                let at = self.draw_degradation_end();
                self.shared.queue.push(at, Event::SlowdownEnded { node });
            }
            Degradation::Overload => {
                self.shared.mark(Mark::Overload);
                self.overload_until = self.draw_degradation_end();
                for client in self.shared.profile.load.clients..self.clients.len() {
                    if self.clients[client].pending_request.is_none() {
                        self.shared.queue.push(self.shared.now, Event::NextRequest { client });
                    }
                }
            }
        }
    }

    fn degradation_profile(&self) -> &DegradationProfile {
        self.shared.profile.degradations.as_ref().expect("degradations are enabled")
    }

    fn draw_degradation_end(&mut self) -> Time {
        let (least, most) = self.shared.profile.outages.duration;
        self.shared.now + self.degradation_random.duration(least, most)
    }

    fn corrupt(&mut self, node: usize, corruption: Corruption, mark: Mark) {
        if corruption == Corruption::LostFile {
            // A file system loses files during a repair, when no process has them open. A running
            // writer could extend a truncated log to its old length again.
            self.crash(node, CrashKind::PowerLoss);
            self.nodes[node].disk.crash(CrashKind::PowerLoss);
        }
        let target = &mut self.nodes[node];
        if let Some(what) = target.disk.corrupt(corruption, &mut self.degradation_random) {
            self.shared.is_corrupted[node] = true;
            self.shared.log_to_timeline(node, || format!("disk is corrupted: {what}"));
            self.shared.mark(mark);
        }
    }

    /// Wipes a disk. The node never restarts under its ID, because a node that lost its promises
    /// must not vote again. The operator may replace it.
    fn lose_disk(&mut self, node: usize) {
        self.shared.mark(Mark::LostDisk);
        self.nodes[node].is_permanently_down = true;
        self.crash(node, CrashKind::PowerLoss);
        self.nodes[node].disk.wipe();
    }

    fn jump_clock(&mut self, node: usize) {
        self.shared.mark(Mark::ClockJump);
        self.shared.leases.on_clock_jump();
        let most = self.degradation_profile().clock_jump_max;
        let jump = self.degradation_random.duration(Duration::ZERO, most);
        let target = &mut self.nodes[node];
        target.clock = target.clock.after_jump(jump);
        if let State::Up(server) = &mut target.state {
            server.set_clock(target.clock);
            let incarnation = target.incarnation;
            self.shared.queue.push(self.shared.now, Event::Tick { node, incarnation });
        }
    }

    /// Leaves a node down permanently after it detected disk corruption at startup.
    pub(super) fn on_corruption_detected(&mut self, node: usize) {
        self.shared.log_to_timeline(node, || "detects disk corruption and refuses to start".into());
        self.shared.mark(Mark::DamageFound);
        self.nodes[node].is_permanently_down = true;
    }

    /// Ends all degradations. Nodes with a corrupted disk restart, and either detect the corruption
    /// or are unaffected.
    pub(super) fn end_degradations(&mut self) {
        for node in 0..self.nodes.len() {
            self.nodes[node].lag = None;
            if self.shared.is_corrupted[node] && !self.nodes[node].is_permanently_down {
                self.crash(node, CrashKind::Process);
            }
        }
        self.overload_until = Time::ZERO;
    }

    /// Returns whether too many disks are lost for the cluster to recover. Liveness is not required
    /// then, but safety still is.
    pub(super) fn is_unrecoverable(&mut self) -> bool {
        let is_quorum_lost = self.shared.profile.degradations.is_some() && !self.has_quorum();
        if is_quorum_lost {
            self.shared.mark(Mark::QuorumLost);
        }
        let waits = self.shared.checker.is_blocked_on_missing_full_copy(self.not_lost_predicate());
        if waits {
            self.shared.mark(Mark::DiskAwaited);
        }
        is_quorum_lost || waits
    }
}
