//! Checks that committed entries are durable on a quorum and survive every election.

use std::sync::Arc;

use althing_consensus::Status;
use althing_core::{Ballot, Configuration, Index, LogId, NodeId};

use super::members::{is_election_quorum, is_write_quorum};
use super::{Checker, CommittedEntry, Invariant, NodeRecord};
use crate::protocol::LeaderGuarantee;

impl Checker {
    /// Checks a node's commit index and configuration after a step. Call this after reporting the
    /// step's writes.
    pub(crate) fn check_commit_and_configuration(&mut self, node: NodeId, status: &Status) {
        let is_strict = self.is_strict;
        let tracked = self.node_record_mut(node);
        let commit = tracked.commit;
        tracked.commit = status.commit;
        // A snapshot can be durable before the promise of its term, and then implies that promise.
        let implied = Ballot::unvoted(tracked.snapshot.ballot.round);
        let written = tracked.written.promise.max(implied);
        if is_strict && written != status.promise {
            let promise = status.promise;
            let detail = format!("{node} acts under {promise}, but persisted only {written}");
            self.report(Invariant::Durability, detail);
        }
        if status.commit < commit {
            let detail =
                format!("the commit index of {node} went back from {commit} to {}", status.commit);
            self.report(Invariant::Monotonic, detail);
        }
        if status.commit > commit {
            self.check_commit(node, status.commit, status.promise);
        }
        self.check_configuration(node, status);
        for (before, id) in std::mem::take(&mut self.node_record_mut(node).changed) {
            let committed = self.commit_index();
            self.require(before <= committed, Invariant::Membership, || {
                format!("{node} appended {id} before the change at {before} was committed")
            });
        }
    }

    /// Checks that a node uses the latest configuration in its log.
    fn check_configuration(&mut self, node: NodeId, status: &Status) {
        let (index, expected) = self.configuration_in_log(node, Index(u64::MAX));
        let is_initial_member = self.initial.contains(node);
        let tracked = self.node_record_mut(node);
        let same = tracked.last_configuration.as_ref().is_some_and(|(at, configuration)| {
            *at == index && Arc::ptr_eq(configuration, &status.configuration)
        });
        if same {
            return;
        }
        tracked.last_configuration = Some((index, Arc::clone(&status.configuration)));
        // A joining node has no configuration until it receives its first configuration entry.
        let waits = status.configuration.is_empty() && !is_initial_member && index == Index::ZERO;
        self.require(waits || *status.configuration == *expected, Invariant::Membership, || {
            let actual = &status.configuration;
            format!("{node} uses {actual}, but its log has {expected} at {index}")
        });
    }

    /// Records and checks the entries that become committed when a node's commit index reaches
    /// `to`.
    fn check_commit(&mut self, node: NodeId, to: Index, promise: Ballot) {
        let epoch = self.guarantee.epoch(promise);
        let from = self.commit_index().next().0;
        let written = &self.node_record_mut(node).written;
        let mut newly_committed = Vec::new();
        for index in from..=to.0 {
            let index = Index(index);
            match written.at(index) {
                Some(digest) => newly_committed.push(LogId::new(digest.ballot, index)),
                None if index == written.begin.index => newly_committed.push(written.begin),
                None => break,
            }
        }
        let Some(last) = newly_committed.last().copied() else { return };
        let is_command = |id: &&LogId| self.entries.get(*id).is_some_and(|link| link.hash != 0);
        if let Some(removed) = self.members.removed_at(node)
            && let Some(id) = newly_committed.iter().find(is_command)
        {
            let detail = format!("{node} committed {id} after its removal at {removed}");
            self.report(Invariant::Membership, detail);
        }
        newly_committed.iter().for_each(|id| self.members.record_commit(*id));
        self.committed.extend(newly_committed.into_iter().map(|id| CommittedEntry { id, epoch }));
        let (_, configuration) = self.configuration_in_log(node, Index(u64::MAX));
        let stores =
            |node| self.nodes.get(&node).is_some_and(|tracked| tracked.stores_durably(last));
        let durable = is_write_quorum(&configuration, stores);
        let holders: Vec<NodeId> =
            self.nodes.keys().copied().filter(|node| stores(*node)).collect();
        let is_full = |node: &NodeId| !self.members.is_witness(*node);
        let durable = durable && holders.iter().any(is_full);
        let without_witness =
            is_write_quorum(&configuration, |node| is_full(&node) && stores(node));
        self.witness_was_needed |= durable && !without_witness;
        self.require(durable, Invariant::Durability, || {
            format!("{node} committed {last}, durable on {holders:?} only, under {configuration}")
        });
        if self.is_strict {
            match self.guarantee {
                LeaderGuarantee::PerTerm => self.require_unelectable_without(node, last),
                LeaderGuarantee::PerBallot => {
                    self.require_accepted_by_quorum(node, last, promise, &configuration)
                }
            }
        }
        let later: Vec<(NodeId, Ballot)> = self
            .nodes
            .iter()
            .filter_map(|(other, tracked)| Some((*other, tracked.leads?)))
            .filter(|(_, leads)| *leads > epoch)
            .collect();
        for (leader, epoch) in later {
            self.require_leader_has_entry(leader, epoch, last);
        }
    }

    /// Checks that no node without the committed entry can win the votes of a quorum whose logs are
    /// not more up to date. This is the precondition of Leader Completeness in Raft.
    fn require_unelectable_without(&mut self, node: NodeId, id: LogId) {
        let last_of = |tracked: &NodeRecord| tracked.durable.last();
        let electable = self.nodes.iter().find(|(other, tracked)| {
            let begin = tracked.durable.begin.index;
            let last = last_of(tracked);
            let named = tracked.durable.configuration();
            let (_, configuration) =
                named.unwrap_or_else(|| self.members.committed_configuration_at(begin));
            let waits = named.is_none() && !self.initial.contains(**other);
            let votes = |voter| self.nodes.get(&voter).is_some_and(|voter| last_of(voter) <= last);
            !tracked.stores_durably(id)
                && !waits
                && !self.members.is_witness(**other)
                && configuration.is_voter(**other)
                && is_election_quorum(configuration, votes)
        });
        if let Some((other, tracked)) = electable {
            let last = last_of(tracked);
            let detail = format!(
                "{node} committed {id}, but {other}, with a log up to {last}, can still be elected"
            );
            self.report(Invariant::LeaderCompleteness, detail);
        }
    }

    /// Checks that a quorum accepted a committed entry under the committing leader's ballot,
    /// regardless of which ballot first proposed it. Otherwise a later leader could find a
    /// different entry with a higher ballot at that index.
    fn require_accepted_by_quorum(
        &mut self,
        node: NodeId,
        id: LogId,
        ballot: Ballot,
        configuration: &Configuration,
    ) {
        let accepted = |node| {
            self.nodes.get(&node).is_some_and(|tracked| {
                let durable = &tracked.durable;
                let snapshot = tracked.snapshot;
                let covered = snapshot.index >= id.index || durable.begin.index >= id.index;
                covered
                    || (durable.holds(id) && durable.accepted_ballot_at(id.index) >= Some(ballot))
            })
        };
        let enough = is_write_quorum(configuration, accepted);
        self.require(enough, Invariant::Durability, || {
            format!("{node} committed {id}, which no quorum accepted under {ballot}")
        });
    }
}
