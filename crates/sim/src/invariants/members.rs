//! The checker's membership history and its independent quorum arithmetic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use althing_core::{Ballot, Configuration, Index, LogId, NodeId, Quorum};

/// All configurations that ever appeared in a log, and which of them are committed. Quorums are
/// computed here independently of the code under test.
#[derive(Debug)]
pub(super) struct MembershipHistory {
    /// All configurations, by the ID of their entry.
    known: BTreeMap<LogId, Arc<Configuration>>,
    /// The committed configurations with their indexes, starting with the initial one.
    committed: Vec<(Index, Arc<Configuration>)>,
    /// The index at which each node's removal was committed.
    removed: BTreeMap<NodeId, Index>,
    /// Every node that was ever committed as the witness, with the ballot of the first such entry.
    witnesses: BTreeMap<NodeId, Ballot>,
    /// Durable votes or promises: the candidate, by epoch and voter.
    votes: BTreeMap<Ballot, BTreeMap<NodeId, NodeId>>,
}

impl MembershipHistory {
    pub(super) fn new(initial: Configuration) -> Self {
        Self {
            witnesses: initial
                .witness()
                .map(|node| (node, Ballot::default()))
                .into_iter()
                .collect(),
            known: BTreeMap::new(),
            committed: vec![(Index::ZERO, Arc::new(initial))],
            removed: BTreeMap::new(),
            votes: BTreeMap::new(),
        }
    }

    /// Records a configuration found in a log. Returns whether its entry is new.
    pub(super) fn record(&mut self, id: LogId, configuration: &Arc<Configuration>) -> bool {
        self.known.insert(id, Arc::clone(configuration)).is_none()
    }

    /// Returns the committed configuration in effect at `index`, with its own index.
    pub(super) fn committed_configuration_at(&self, index: Index) -> &(Index, Arc<Configuration>) {
        let count = self.committed.partition_point(|(at, _)| *at <= index);
        &self.committed[count.max(1) - 1]
    }

    /// Returns the latest committed configuration.
    pub(super) fn committed_configuration(&self) -> &Arc<Configuration> {
        &self.committed_configuration_at(Index(u64::MAX)).1
    }

    /// Records a committed entry. Ignores entries that hold no configuration.
    pub(super) fn record_commit(&mut self, id: LogId) {
        let Some(configuration) = self.known.get(&id) else { return };
        for node in configuration.removed() {
            self.removed.entry(node).or_insert(id.index);
        }
        if let Some(witness) = configuration.witness() {
            self.witnesses.entry(witness).or_insert(id.ballot);
        }
        self.committed.push((id.index, Arc::clone(configuration)));
    }

    /// Returns the index at which this node's removal was committed.
    pub(super) fn removed_at(&self, node: NodeId) -> Option<Index> {
        self.removed.get(&node).copied()
    }

    /// Returns whether this node is a voter in any committed configuration.
    pub(super) fn was_voter(&self, node: NodeId) -> bool {
        self.committed.iter().any(|(_, configuration)| configuration.is_voter(node))
    }

    /// Returns whether this node is the witness in any committed configuration. The role is
    /// permanent.
    pub(super) fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses.contains_key(&node)
    }

    /// Returns whether the ballot `accepted` is older than the entry that made this node the
    /// witness.
    pub(super) fn predates_witness_role(&self, node: NodeId, accepted: Ballot) -> bool {
        self.witnesses.get(&node).is_some_and(|since| accepted < *since)
    }

    /// Records a durable vote.
    pub(super) fn record_vote(&mut self, epoch: Ballot, voter: NodeId, candidate: NodeId) {
        self.votes.entry(epoch).or_default().insert(voter, candidate);
    }

    /// Returns whether the durable votes or promises of an epoch elect the candidate under this
    /// configuration.
    pub(super) fn has_election_quorum(
        &self,
        epoch: Ballot,
        candidate: NodeId,
        configuration: &Configuration,
    ) -> bool {
        let votes = self.votes.get(&epoch);
        let votes_for = |voter| votes.and_then(|votes| votes.get(&voter)) == Some(&candidate);
        is_election_quorum(configuration, votes_for)
    }

    /// Returns why `next` is not a safe successor of `before`, if it is not.
    pub(super) fn unsafe_transition_reason(
        before: &Configuration,
        next: &Configuration,
    ) -> Option<String> {
        if let Some(disjoint) = disjoint_quorums(before, next) {
            return Some(format!("{disjoint:?} and the remaining nodes form disjoint quorums"));
        }
        // Check against the log and not the committed state, which a deposed leader cannot know.
        let is_back = |node: &NodeId| next.contains(*node) || !next.was_removed(*node);
        before.removed().find(is_back).map(|node| format!("{node} rejoins after its removal"))
    }
}

/// Returns whether the nodes selected by `holds` form a write quorum in each voter set.
pub(super) fn is_write_quorum(
    configuration: &Configuration,
    holds: impl Fn(NodeId) -> bool,
) -> bool {
    holds_in_each_voter_set(configuration, |voters| {
        let count = voters.iter().filter(|node| holds(**node)).count();
        count >= write_quorum_size(configuration, voters.len())
    })
}

/// Returns whether the nodes selected by `holds` form an election quorum: in each voter set, a
/// majority that leaves too few others for a write quorum.
pub(super) fn is_election_quorum(
    configuration: &Configuration,
    holds: impl Fn(NodeId) -> bool,
) -> bool {
    holds_in_each_voter_set(configuration, |voters| {
        let count = voters.iter().filter(|node| holds(**node)).count();
        count * 2 > voters.len()
            && voters.len() - count < write_quorum_size(configuration, voters.len())
    })
}

fn holds_in_each_voter_set(
    configuration: &Configuration,
    is_enough: impl Fn(&[NodeId]) -> bool,
) -> bool {
    is_enough(&configuration.voters().nodes())
        && configuration.outgoing_voters().is_none_or(|outgoing| is_enough(&outgoing.nodes()))
}

/// Returns the size of the write quorum for this number of voters.
fn write_quorum_size(configuration: &Configuration, voters: usize) -> usize {
    let wanted = configuration.voters().requested_write_quorum();
    let majority = voters / 2 + 1;
    // With three or more voters, the quorum never requires all of them.
    wanted.map_or(majority, |count| majority.max(voters.saturating_sub(1)).min(count.get().into()))
}

/// Finds a set of nodes that is a quorum in one configuration while its complement is a conflicting
/// quorum in the other.
fn disjoint_quorums(one: &Configuration, other: &Configuration) -> Option<Vec<NodeId>> {
    let voters: BTreeSet<NodeId> = one.nodes().into_iter().chain(other.nodes()).collect();
    let voters: Vec<NodeId> = voters.into_iter().collect();
    (0..1_u32 << voters.len()).find_map(|mask| {
        let is_in = |node: NodeId| {
            voters.iter().position(|voter| *voter == node).is_some_and(|at| mask >> at & 1 == 1)
        };
        let is_out = |node| !is_in(node);
        let disjoint = (is_election_quorum(one, is_in)
            && (is_write_quorum(other, is_out) || is_election_quorum(other, is_out)))
            || (is_write_quorum(one, is_in) && is_election_quorum(other, is_out));
        disjoint.then(|| voters.iter().copied().filter(|node| is_in(*node)).collect())
    })
}
