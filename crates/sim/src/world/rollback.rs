//! Rolls a disk back to an old copy and checks that the peers detect it.

use std::time::Duration;

use althing_consensus::Replica as _;
use althing_core::{Index, Random};
use althing_storage::{PeerPositions, Store};

use super::{Phase, World};
use crate::coverage::Mark;
use crate::disk::{CrashKind, SimDisk};
use crate::invariants::Invariant;
use crate::shared::Event;
use crate::{Fault, Protocol, ServerBug};

/// Copies the disk of a running node and later restores the copy.
pub(super) struct RollbackInjector {
    random: Random,
    copied: Option<DiskCopy>,
}

/// An old copy of a node's disk.
struct DiskCopy {
    node: usize,
    disk: SimDisk,
    /// An upper bound on the last log index of the copy.
    last: Index,
}

impl<P: Protocol> World<P> {
    /// Enables disk rollbacks in an eighth of the runs without membership changes. A member that
    /// joined after the copy could not know the node's earlier log position.
    pub(crate) fn maybe_enable_rollbacks(&mut self, mut random: Random) {
        if random.chance(0.125) && self.shared.profile.operator.is_none() {
            self.rollback = Some(RollbackInjector { random, copied: None });
            let soon = self.shared.profile.timing.election_timeout;
            self.shared.queue.push(self.shared.now + soon, Event::DiskRollback);
        }
    }

    /// Exchanges log positions, then copies a disk or restores the copy.
    pub(super) fn advance_disk_rollback(&mut self) {
        let Some(mut rollback) = self.rollback.take() else { return };
        if self.phase == Phase::Injecting {
            self.exchange_log_positions();
            match rollback.copied.take() {
                None => rollback.copied = self.copy_random_disk(&mut rollback.random),
                Some(copied) if rollback.random.chance(0.2) => {
                    rollback.copied = self.try_restore_disk_copy(copied);
                }
                copied => rollback.copied = copied,
            }
            let pause = self.shared.profile.timing.election_timeout;
            let at = self.shared.now + rollback.random.duration(Duration::ZERO, pause * 2);
            self.shared.queue.push(at, Event::DiskRollback);
        }
        self.rollback = Some(rollback);
    }

    /// Sends each running node's durable, committed log position to all peers that it can reach.
    fn exchange_log_positions(&mut self) {
        let held: Vec<Option<Index>> = (self.nodes.iter())
            .map(|node| {
                let status = node.server().filter(|_| node.backlog.is_none())?.replica().status();
                if self.shared.is_planted(ServerBug::TellsUndurable) {
                    return Some(status.last.index);
                }
                Some(status.durable.min(status.commit))
            })
            .collect();
        for (to, listener) in self.nodes.iter().enumerate() {
            if held[to].is_none() {
                continue;
            }
            let mut peer_positions = read_stored_peer_positions(&listener.disk);
            let mut is_changed = false;
            for (from, held) in held.iter().enumerate() {
                if let Some(held) = held.filter(|_| self.shared.network.is_connected(from, to)) {
                    is_changed |= peer_positions.record(self.shared.ids[from], held);
                }
            }
            if is_changed {
                // If this fails, the next exchange repeats it.
                let _ = Store::save_peer_positions(&listener.disk, &peer_positions);
            }
        }
    }

    fn copy_random_disk(&mut self, random: &mut Random) -> Option<DiskCopy> {
        let node = random.below(self.nodes.len() as u64) as usize;
        let last = self.nodes[node].server()?.replica().status().last.index;
        self.shared
            .log_to_timeline(node, || format!("disk is copied, with a log up to at most {last}"));
        Some(DiskCopy { node, disk: self.nodes[node].disk.durable_copy(random.fork()), last })
    }

    /// Restores the copy if the cluster can spare the node and all peers have stored a later
    /// position for it. Other peers could not detect the rollback. Returns the copy if it was not
    /// used.
    fn try_restore_disk_copy(&mut self, copied: DiskCopy) -> Option<DiskCopy> {
        let DiskCopy { node, last, .. } = copied;
        let mut others = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let id = self.shared.ids[node];
        let is_known = others.all(|(_, it)| {
            read_stored_peer_positions(&it.disk).position_beyond(id, last).is_some()
        });
        let what = || format!("disk rollback at n{}", node + 1);
        if !is_known
            || !self.can_tolerate_loss_of(node)
            || !self.shared.should_inject(Fault::OldCopy, what)
        {
            return Some(copied);
        }
        self.shared
            .log_to_timeline(node, || format!("disk is rolled back to a log up to at most {last}"));
        self.shared.mark(Mark::OldCopy);
        self.crash(node, CrashKind::PowerLoss);
        self.nodes[node].disk = copied.disk;
        self.nodes[node].is_old_copy = true;
        // Restart immediately, before a peer can lose a position that is not durable yet.
        self.begin_startup(node, self.nodes[node].incarnation);
        None
    }

    /// Returns whether the peers accept a starting node whose log ends at `last`. A rejected node
    /// stays down.
    pub(super) fn admit_or_retire_node(&mut self, node: usize, last: Index) -> bool {
        if self.shared.is_planted(ServerBug::IgnoresHoldings) {
            return true;
        }
        let id = self.shared.ids[node];
        let remembered = self
            .nodes
            .iter()
            .find_map(|other| read_stored_peer_positions(&other.disk).position_beyond(id, last));
        let Some(held) = remembered else { return true };
        self.shared
            .log_to_timeline(node, || format!("is rejected because its log once reached {held}"));
        if self.nodes[node].is_old_copy {
            self.shared.mark(Mark::OldCopyRefused);
        } else if !self.shared.is_corrupted[node] {
            let detail =
                format!("{id} was rejected: its log ends at {last} but once reached {held}");
            self.shared.checker.report(Invariant::Recovery, detail);
        }
        self.nodes[node].is_permanently_down = true;
        false
    }
}

/// Reads the peer positions stored on a disk. Unreadable data counts as empty.
fn read_stored_peer_positions(disk: &SimDisk) -> PeerPositions {
    Store::peer_positions(disk).unwrap_or_default()
}
