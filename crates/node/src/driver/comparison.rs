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
use crate::comparison::{Comparison, ComparisonMessage};
use crate::envelope::Envelope;
use crate::snapshots::Job;

/// Maximum number of times that a check is postponed for unreachable or unresponsive members.
const PUT_OFF_MAX: u32 = 3;

impl<R: Replica> Driver<R> {
    /// Starts a corruption check at the next log index, if this node is the leader and a check is
    /// due.
    pub(super) fn compare(&mut self, now: Time) {
        if now < self.compare_at {
            return;
        }
        self.compare_at = now + self.compare_interval;
        let status = self.replica.status();
        let leads = status.leader == Some(self.shared.node);
        if leads && self.comparison.as_ref().is_some_and(|it| it.index() > self.applied.index) {
            // Nothing was written since the last check started.
            return;
        }
        self.conclude();
        self.comparison = None;
        if !leads {
            return;
        }
        let index = status.last.index.next();
        // The witness has no state to compare.
        let members = &status.configuration;
        let peers = self.peers.reached().filter(|peer| !members.is_witness(*peer));
        let peers: Vec<NodeId> = peers.collect();
        let members = members.members().filter(|(node, _)| !members.is_witness(*node)).count();
        if peers.is_empty() || (peers.len() + 1 < members && self.may_put_off()) {
            return;
        }
        let asked = peers.iter().copied().chain([self.shared.node]);
        self.comparison = Some(Comparison::new(index, members, asked));
        self.hash_after = Some((index, self.shared.node));
        for peer in peers {
            self.peers.push_comparison(peer, ComparisonMessage::Ask { index });
        }
        self.peers.flush();
    }

    pub(super) fn hear_of_comparison(&mut self, from: NodeId, message: ComparisonMessage) {
        match message {
            ComparisonMessage::Ask { index } => self.hash_after = Some((index, from)),
            ComparisonMessage::Answer { index, hash } => self.take_hash(from, index, hash),
        }
    }

    /// Hashes the state on the snapshot thread. Drops the request if another hash is still running.
    pub(super) fn hash(&mut self, (index, to): (Index, NodeId), snapshot: Snapshot) {
        if std::mem::replace(&mut self.is_hashing, true) {
            return;
        }
        // If the snapshot thread is gone, the node is already stopping.
        let _ = self.snapshots.send(Job::Hash { index, to, snapshot });
    }

    /// Delivers a finished hash to the node that requested it.
    pub(super) fn hashed(&mut self, index: Index, to: NodeId, hash: u64) {
        self.is_hashing = false;
        if to == self.shared.node {
            self.take_hash(to, index, hash);
        } else {
            self.peers.push_comparison(to, ComparisonMessage::Answer { index, hash });
            self.peers.flush();
        }
    }

    fn take_hash(&mut self, from: NodeId, index: Index, hash: u64) {
        let Some(comparison) = &mut self.comparison else { return };
        comparison.answer(from, index, hash);
        if comparison.is_whole() {
            self.conclude();
            self.comparison = None;
        }
    }

    /// Counts a postponement and returns whether it is within the limit.
    fn may_put_off(&mut self) -> bool {
        self.put_off += 1;
        self.put_off <= PUT_OFF_MAX
    }

    /// Raises a CORRUPT alarm for every member whose hash differs.
    fn conclude(&mut self) {
        let Some(comparison) = &self.comparison else { return };
        if comparison.is_open() && self.put_off < PUT_OFF_MAX {
            self.put_off += 1;
            return;
        }
        self.put_off = 0;
        for deviant in comparison.deviants() {
            tracing::error!(
                "data corruption detected: the state hash of member {deviant} differs at log \
                 index {}",
                comparison.index()
            );
            let alarm = Alarm { kind: AlarmKind::Corrupt, member: deviant.number() };
            let id = self.shared.next_proposal();
            let envelope = {
                let keyspace = self.shared.keyspace();
                if keyspace.alarms().contains(&alarm) {
                    continue;
                }
                let command = Command::Alarm { alarm, is_raised: true };
                let authorized = keyspace.authorize(&Principal::Server, &command);
                let authorized = authorized.expect("a server may raise an alarm");
                Envelope::seal(self.shared.node, id, authorized)
            };
            // If the proposal is lost in a leader change, the next leader's check finds the
            // mismatch again.
            let _ = self.replica.propose(self.clock.now(), id, envelope);
        }
    }
}
