//! The learner role of single-decree Paxos.

use std::collections::BTreeMap;

use althing_core::{Ballot, NodeId, Quorum};

use super::Accepted;

/// Learns the chosen values: those that a phase 2 quorum accepted under one ballot.
///
/// The learner keeps only each acceptor's latest acceptance, so its memory is bounded by the group
/// size. It may miss that an earlier ballot was chosen, but every later ballot builds on that
/// value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Learner<V, Q> {
    quorum: Q,
    latest: BTreeMap<NodeId, Accepted<V>>,
    learned: Ballot,
}

impl<V: Clone, Q: Quorum> Learner<V, Q> {
    /// Creates a learner that has received no acceptances.
    pub const fn new(quorum: Q) -> Self {
        Self { quorum, latest: BTreeMap::new(), learned: Ballot::ZERO }
    }

    /// Records an acceptance. Returns the value if this completes a quorum, at most once per
    /// ballot.
    ///
    /// Messages may be lost, duplicated and reordered. Messages from non-members are ignored.
    pub fn on_accepted(&mut self, from: NodeId, accepted: Accepted<V>) -> Option<V> {
        let ballot = accepted.ballot;
        let is_newer = self.latest.get(&from).is_none_or(|latest| latest.ballot < ballot);
        if !is_newer || !self.quorum.nodes().contains(&from) {
            return None;
        }
        self.latest.insert(from, accepted);
        let holds = |node| self.latest.get(&node).is_some_and(|latest| latest.ballot == ballot);
        if ballot <= self.learned || !self.quorum.is_phase_two_quorum(&holds) {
            return None;
        }
        self.learned = ballot;
        self.latest.get(&from).map(|latest| latest.value.clone())
    }
}
