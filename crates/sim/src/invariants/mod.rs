//! Checks the safety invariants after every step of every node.
//!
//! The checker does not trust the replicas. It keeps an independent record of what each one wrote,
//! what is durable and what is committed, and compares each step with it. The five Raft properties
//! are those of figure 3 of the Raft paper. With ballots in place of terms they also hold for
//! Multi-Paxos, where they follow from another checked rule: a quorum accepted each committed entry
//! under one ballot.

mod applying;
mod commits;
mod elections;
mod invariant;
mod members;
mod recovery;
mod shadow_log;
#[cfg(test)]
mod tests;
mod witness;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::{Ballot, Configuration, Index, LogId, NodeId, Op, Record, Time};

use crate::protocol::LeaderGuarantee;
pub use invariant::{Invariant, Violation};
use members::{MembershipHistory, is_election_quorum, is_write_quorum};
use shadow_log::{EntryDigest, ShadowLog, configuration_of};

/// Records what all nodes did and collects invariant violations.
#[derive(Debug)]
pub(crate) struct Checker {
    /// Whether to also report unsafe states that have had no visible effect yet.
    is_strict: bool,
    guarantee: LeaderGuarantee,
    nodes: BTreeMap<NodeId, NodeRecord>,
    initial: Configuration,
    members: MembershipHistory,
    leaders: BTreeMap<Ballot, NodeId>,
    /// Every entry that was ever in a log, with its payload hash and its predecessor's ballot.
    entries: BTreeMap<LogId, LogMatchingRecord>,
    /// The committed entries in index order, from index 1.
    committed: Vec<CommittedEntry>,
    /// For each index, the entry and state of the first node that applied it.
    applied: Vec<AppliedEntry>,
    proposals: BTreeMap<(NodeId, ProposalId), ProposalRecord>,
    /// Set when a commit needed the witness for its quorum.
    witness_was_needed: bool,
    violations: Vec<Violation>,
}

/// Whether a proposal was refused, and where it was applied.
#[derive(Clone, Copy, Debug, Default)]
struct ProposalRecord {
    refused: bool,
    applied: Option<Index>,
}

#[derive(Debug, Default)]
struct NodeRecord {
    /// The log including all issued writes.
    written: ShadowLog,
    /// The log including only the writes known to be durable.
    durable: ShadowLog,
    issued: VecDeque<(Op, Vec<Record>)>,
    /// The newest durable snapshot.
    snapshot: LogId,
    /// The highest promise since the node last started.
    promise: Ballot,
    commit: Index,
    applied: Index,
    leads: Option<Ballot>,
    /// The simulated time until which the node may serve lease reads.
    lease_until: Time,
    is_alive: bool,
    /// See [`Checker::allow_snapshot_loss`].
    may_begin_earlier: bool,
    /// The configuration that the node last reported, with the index of the entry it was checked
    /// against.
    last_configuration: Option<(Index, Arc<Configuration>)>,
    /// The configuration entries that the node appended as leader in this step, each with the index
    /// of the previous configuration.
    changed: Vec<(Index, LogId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LogMatchingRecord {
    previous: Ballot,
    hash: u64,
}

#[derive(Clone, Copy, Debug)]
struct CommittedEntry {
    id: LogId,
    /// The epoch in which the entry was first reported as committed.
    epoch: Ballot,
}

#[derive(Clone, Copy, Debug)]
struct AppliedEntry {
    digest: EntryDigest,
    /// The state hash after applying the entry.
    state: u64,
}

impl NodeRecord {
    /// Returns whether this entry, or a snapshot that covers it, survives a power loss.
    fn stores_durably(&self, id: LogId) -> bool {
        self.snapshot.index >= id.index
            || self.durable.begin.index >= id.index
            || self.durable.holds(id)
    }
}

impl Checker {
    pub(crate) fn new(
        nodes: &[NodeId],
        initial: &Configuration,
        guarantee: LeaderGuarantee,
        is_strict: bool,
    ) -> Self {
        Self {
            is_strict,
            guarantee,
            initial: initial.clone(),
            members: MembershipHistory::new(initial.clone()),
            nodes: nodes.iter().map(|node| (*node, NodeRecord::default())).collect(),
            leaders: BTreeMap::new(),
            entries: BTreeMap::new(),
            committed: Vec::new(),
            applied: Vec::new(),
            proposals: BTreeMap::new(),
            witness_was_needed: false,
            violations: Vec::new(),
        }
    }

    pub(crate) fn violations(&self) -> &[Violation] {
        &self.violations
    }

    pub(crate) fn into_violations(self) -> Vec<Violation> {
        self.violations
    }

    /// Returns the number of elections won.
    pub(crate) fn election_count(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Returns the highest committed index.
    pub(crate) fn commit_index(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the latest committed configuration.
    pub(crate) fn committed_configuration(&self) -> &Configuration {
        self.members.committed_configuration()
    }

    /// Returns whether the nodes that are up can elect and commit under every configuration that
    /// may be in effect.
    pub(crate) fn has_quorum(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let (committed, last) = self.members.committed_configuration_at(Index(u64::MAX));
        let written = self.nodes.values().flat_map(|tracked| {
            let written = tracked.written.configuration();
            [written, tracked.durable.configuration()].into_iter().flatten()
        });
        let issued = self.nodes.values().flat_map(|tracked| &tracked.issued);
        let issued = issued.flat_map(|(_, records)| records).flat_map(|record| match record {
            Record::Append(entries) => entries.iter().filter_map(configuration_of).collect(),
            Record::Promise(_) | Record::Begin(_) | Record::Accept(_) => Vec::new(),
        });
        let mut all = written.cloned().chain(issued).filter(|(index, _)| index > committed);
        let is_enough =
            |members: &_| is_election_quorum(members, &is_up) && is_write_quorum(members, &is_up);
        is_enough(last) && all.all(|(_, configuration)| is_enough(&configuration))
    }

    pub(crate) fn report(&mut self, invariant: Invariant, detail: String) {
        self.violations.push(Violation { invariant, detail });
    }

    fn require(&mut self, holds: bool, invariant: Invariant, detail: impl FnOnce() -> String) {
        if !holds {
            self.report(invariant, detail());
        }
    }

    fn node_record_mut(&mut self, node: NodeId) -> &mut NodeRecord {
        self.nodes.get_mut(&node).expect("every node is tracked")
    }

    /// Returns the last configuration before `index` in a node's log, with its index.
    fn configuration_in_log(&mut self, node: NodeId, index: Index) -> (Index, Arc<Configuration>) {
        let written = &self.node_record_mut(node).written;
        let begin = written.begin.index;
        match written.configuration_before(index) {
            Some(found) => found.clone(),
            None => self.members.committed_configuration_at(begin).clone(),
        }
    }
}
