//! Runs the periodic corruption check. `crate::corruption_check` defines its messages.
//!
//! The leader sends the hash request before the entry that it refers to, on the same connection.
//! Each member therefore knows the request when it applies the entry. It takes a cheap snapshot at
//! that point, and the snapshot thread hashes it. Unresponsive members are left out after a few
//! rounds.

use althing_consensus::Replica;
use althing_core::{Index, NodeId, Time};
use althing_keyspace::{Alarm, AlarmKind, Command, Principal, Snapshot};

use super::Driver;
use crate::corruption_check::{CorruptionCheck, StateHashMessage};
use crate::proposed_command::ProposedCommand;
use crate::snapshots::SnapshotJob;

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

impl<R: Replica> Driver<R> {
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
            && self.corruption_check.as_ref().is_some_and(|it| it.index() > self.applied.index)
        {
            // Nothing was written since the last check started.
            return;
        }
        self.raise_corruption_alarms();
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
    pub(super) fn start_hash(&mut self, request: PendingHashRequest, snapshot: Snapshot) {
        let PendingHashRequest { index, to } = request;
        if std::mem::replace(&mut self.is_hashing, true) {
            return;
        }
        // If the snapshot thread is gone, the node is already stopping.
        let _ = self.snapshots.send(SnapshotJob::Hash { index, to, snapshot });
    }

    /// Delivers a finished hash to the node that requested it.
    pub(super) fn on_hash_computed(&mut self, index: Index, to: NodeId, hash: u64) {
        self.is_hashing = false;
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
            self.raise_corruption_alarms();
            self.corruption_check = None;
        }
    }

    /// Counts a postponement and returns whether it is within the limit.
    fn try_postpone_check(&mut self) -> bool {
        self.check_postponements += 1;
        self.check_postponements <= POSTPONEMENTS_MAX
    }

    /// Raises a CORRUPT alarm for every member whose hash differs.
    fn raise_corruption_alarms(&mut self) {
        let Some(corruption_check) = &self.corruption_check else { return };
        if corruption_check.is_undecided() && self.check_postponements < POSTPONEMENTS_MAX {
            self.check_postponements += 1;
            return;
        }
        self.check_postponements = 0;
        for member in corruption_check.mismatched_members() {
            tracing::error!(
                "data corruption detected: the state hash of member {member} differs at log \
                 index {}",
                corruption_check.index()
            );
            let alarm = Alarm { kind: AlarmKind::Corrupt, member: member.number() };
            let id = self.shared.next_proposal_id();
            let payload = {
                let keyspace = self.shared.keyspace();
                if keyspace.alarms().contains(&alarm) {
                    continue;
                }
                let command = Command::Alarm { alarm, is_raised: true };
                let authorized = keyspace.authorize(&Principal::Server, &command);
                let authorized = authorized.expect("a server may raise an alarm");
                ProposedCommand::encode(self.shared.node, id, authorized)
            };
            // If the proposal is lost in a leader change, the next leader's check finds the
            // mismatch again.
            let _ = self.replica.propose(self.clock.now(), id, payload);
        }
    }
}
