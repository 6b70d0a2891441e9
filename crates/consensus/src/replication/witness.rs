//! The witness: a voter that stores entry ids but no commands.
//!
//! With a small third machine as the witness, two full members tolerate the loss of either one. The
//! witness persists and acknowledges entries and votes by the normal rules. It never leads and
//! cannot supply commands. The consequences:
//!
//! - **A committed entry may be on only one full member.** While one of two full members is down,
//!   the leader commits together with the witness. If the leader then crashes, the other full
//!   member cannot be elected. In Raft the witness refuses to vote for a shorter log. In
//!   Multi-Paxos its promise reports an entry without a command, and the candidate waits for a node
//!   that has it (`paxos/phase_one.rs`, `finish_phase_one`). The group is unavailable until the
//!   leader returns. Acknowledged writes are lost only if its disk is lost.
//! - **So the witness receives as little as possible.** While the full members make progress alone,
//!   it receives only committed entries, and any full member can fail safely. It receives
//!   uncommitted entries after they have made no progress for an election timeout, until the
//!   missing member has caught up. It also receives them at the start of a leadership, to avoid
//!   that delay.
//! - **Every entry on the witness is committed or completes a quorum.** It receives an entry only
//!   when its copy is the last one needed. Otherwise it could hold the id of an entry that was lost
//!   in the leader's power failure, and refuse every candidate.
//! - **There is at most one witness.** Two could each hold such an id, without knowing whether the
//!   other's copy makes it committed.
//! - **It receives no entries until its role is committed.** A member whose addition was rolled
//!   back may later be added as a full member, and must not have entries without commands.
//!
//! Otherwise the witness is a normal voter: it counts for read confirmation, leases, joint
//! configurations and write quorums of any size. If it needs compacted entries, it receives only a
//! snapshot's header, with the log id and configuration but no state.

use althing_core::{Index, NodeId, Quorum as _, Time};

use super::{Bug, Machine, Protocol, Role};

/// A full member that lags by at most this many entries counts as caught up.
const LAG_ENTRIES_MAX: u64 = 1024;

/// The progress that the full members make without the witness.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ProgressWithoutWitness {
    /// The highest index that they can commit alone.
    reached: Index,
    /// When `reached` last advanced or was at the end of the log. `None` if that has not happened
    /// under this leader.
    progressed_at: Option<Time>,
}

impl<P: Protocol> Machine<P> {
    /// Returns whether this server is the witness in the last committed configuration or any later
    /// one.
    pub(crate) fn is_witness(&self) -> bool {
        self.configurations.since(self.commit).any(|known| known.is_witness(self.id))
    }

    /// Returns the last index that the leader may send to `peer`, or `None` if it may send nothing
    /// yet.
    pub(super) fn replication_limit(&mut self, now: Time, peer: NodeId) -> Option<Index> {
        let current = self.configurations.current();
        let is_witness = current.is_witness(peer);
        let is_witness = is_witness && !self.planted(Bug::TellsWitnessAll);
        if !is_witness {
            return Some(self.log.last().index);
        }
        // A witness becomes a voter only after its role is committed.
        let is_settled = |index| self.configurations.at(index).is_some_and(|c| c.is_witness(peer));
        if !current.is_voter(peer) && !is_settled(self.commit) {
            return None;
        }
        let (without_witness, with_witness) = self.quorum_indexes_without_and_with_witness(peer);
        let is_needed = self.needs_witness(now, without_witness);
        Some(if is_needed { with_witness.max(self.commit) } else { self.commit })
    }

    /// Returns the highest index that is durable on a quorum, first with an empty witness, then
    /// with a witness that matches the most advanced other voter.
    fn quorum_indexes_without_and_with_witness(&self, witness: NodeId) -> (Index, Index) {
        let Role::Leader(leader) = &self.role else { return (Index::ZERO, Index::ZERO) };
        let held = |node| match leader.progress.get(&node) {
            _ if node == self.id => self.journal.durable_index(),
            Some(progress) => progress.matched,
            None => Index::ZERO,
        };
        let others = self.quorum_config.nodes().into_iter().filter(|node| *node != witness);
        let furthest = others.map(held).max().unwrap_or(Index::ZERO);
        let reached =
            |its| self.quorum_config.quorum_value(|n| if n == witness { its } else { held(n) });
        let [without_witness, with_witness] = [Index::ZERO, furthest].map(reached);
        (without_witness.unwrap_or(Index::ZERO), with_witness.unwrap_or(Index::ZERO))
    }

    /// Returns whether the full members alone are stalled or lag too far behind the commit index.
    fn needs_witness(&mut self, now: Time, reached: Index) -> bool {
        let timeout = self.options.election_timeout;
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return false };
        let before = &mut leader.without_witness;
        if reached > before.reached || reached == last {
            before.progressed_at = Some(now);
        }
        before.reached = reached;
        let moves = before.progressed_at.is_some_and(|at| now.since(at) < timeout);
        !moves || reached.plus(LAG_ENTRIES_MAX) < self.commit
    }
}
