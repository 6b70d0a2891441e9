//! Runs the periodic corruption check. `crate::runtime::corruption_check` defines its messages.
//!
//! The leader sends the hash request before the entry that it refers to, on the same connection.
//! Each member therefore knows the request when it applies the entry. It takes a cheap snapshot at
//! that point, and the snapshot thread hashes it. Unresponsive members are left out after a few
//! rounds.

use althing_consensus::Replica;
use althing_core::{Index, NodeId, Time};

use super::Driver;
use crate::runtime::application::Application;
use crate::runtime::corruption_check::{CorruptionCheck, StateHashMessage};
use crate::runtime::snapshots::SnapshotJob;

/// Maximum number of times that a check is postponed for unreachable or unresponsive members.
const POSTPONEMENTS_MAX: u32 = 3;

/// A request for the state hash that waits for its entry to be applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingHashRequest {
    /// The entry after which the state is hashed.
    pub(super) index: Index,
    /// The node that requested the hash.
    to: NodeId,
}

impl<R: Replica, A: Application> Driver<R, A> {
    /// Starts a corruption check at the next log index, if this node is the leader and a check is
    /// due.
    pub(super) fn start_corruption_check_if_due(&mut self, now: Time) {
        if now < self.corruption_check_at {
            return;
        }
        self.corruption_check_at = now + self.corruption_check_interval;

        let status = self.replica.status();
        let is_leader = status.leader == Some(self.shared.node);
        if is_leader
            && self
                .corruption_check
                .as_ref()
                .is_some_and(|check| check.index() > self.progress.applied.index)
        {
            // Nothing was written since the last check started.
            return;
        }

        self.report_or_postpone_verdict();
        self.corruption_check = None;
        if !is_leader {
            return;
        }

        let index = status.last.index.next();
        // The witness has no state to compare.
        let members = &status.configuration;
        let peers = self.peers.connected_members().filter(|peer| !members.is_witness(*peer));
        let peers: Vec<NodeId> = peers.collect();
        let members = members.members().filter(|(node, _)| !members.is_witness(*node)).count();
        if peers.is_empty() || (peers.len() + 1 < members && self.try_postpone_check()) {
            return;
        }

        let participants = peers.iter().copied().chain([self.shared.node]);
        self.corruption_check = Some(CorruptionCheck::new(index, members, participants));
        self.pending_hash = Some(PendingHashRequest { index, to: self.shared.node });
        for peer in peers {
            self.peers.push_hash_message(peer, StateHashMessage::Request { index });
        }
        self.peers.flush();
        self.call(now, |application, context| application.on_comparison_started(context));
    }

    pub(super) fn on_hash_message(&mut self, from: NodeId, message: StateHashMessage) {
        match message {
            StateHashMessage::Request { index } => {
                self.pending_hash = Some(PendingHashRequest { index, to: from })
            }
            StateHashMessage::Response { index, hash } => self.record_hash(from, index, hash),
        }
    }

    /// Hashes the state on the snapshot thread. Drops the request if another hash is still running.
    pub(super) fn start_hash(&mut self, request: PendingHashRequest) {
        let PendingHashRequest { index, to } = request;
        if std::mem::replace(&mut self.is_hashing, true) {
            return;
        }
        let snapshot = self.application.freeze();
        // If the snapshot thread is gone, the node is already stopping.
        let _ = self.snapshots.send(SnapshotJob::Hash { index, to, snapshot });
    }

    /// Delivers a finished hash to the node that requested it.
    pub(super) fn on_hash_computed(&mut self, index: Index, to: NodeId, hash: Option<u64>) {
        self.is_hashing = false;
        let Some(hash) = hash else { return };
        if to == self.shared.node {
            self.record_hash(to, index, hash);
        } else {
            self.peers.push_hash_message(to, StateHashMessage::Response { index, hash });
            self.peers.flush();
        }
    }

    fn record_hash(&mut self, from: NodeId, index: Index, hash: u64) {
        let Some(corruption_check) = &mut self.corruption_check else { return };
        corruption_check.record_hash(from, index, hash);
        if corruption_check.is_complete() {
            self.report_or_postpone_verdict();
            self.corruption_check = None;
        }
    }

    /// Counts a postponement and returns whether it is within the limit.
    fn try_postpone_check(&mut self) -> bool {
        self.check_postponements += 1;
        self.check_postponements <= POSTPONEMENTS_MAX
    }

    fn report_or_postpone_verdict(&mut self) {
        let Some(corruption_check) = &self.corruption_check else { return };
        if corruption_check.is_undecided() && self.check_postponements < POSTPONEMENTS_MAX {
            self.check_postponements += 1;
            return;
        }

        self.check_postponements = 0;
        let members = self.replica.status().configuration;
        let standings = members.members().map(|(id, _)| (id, self.application.standing(id)));
        let verdict = corruption_check.verdict(&standings.collect());
        self.call(self.clock.now(), |application, context| {
            application.on_compared(verdict, context)
        });
    }
}
