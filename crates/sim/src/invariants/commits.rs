//! Checks that committed entries are durable on a quorum and survive every election.

use std::sync::Arc;

use althing_consensus::Status;
use althing_core::{Ballot, Configuration, Index, LogId, NodeId};

use super::members::{commit, elect};
use super::{Account, Checker, Committed, Invariant};
use crate::protocol::Law;

impl Checker {
    /// Checks a node's commit index and configuration after a step. Call this after reporting the
    /// step's writes.
    pub(crate) fn progressed(&mut self, node: NodeId, status: &Status) {
        let is_eager = self.is_eager;
        let account = self.account(node);
        let commit = account.commit;
        account.commit = status.commit;
        // A snapshot can be durable before the promise of its term, and then implies that promise.
        let implied = Ballot::unvoted(account.snapshot.ballot.round);
        let written = account.written.promise.max(implied);
        if is_eager && written != status.promise {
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
            self.committed_to(node, status.commit, status.promise);
        }
        self.goes_by(node, status);
        for (before, id) in std::mem::take(&mut self.account(node).changed) {
            let committed = self.committed();
            self.require(before <= committed, Invariant::Membership, || {
                format!("{node} appended {id} before the change at {before} was committed")
            });
        }
    }

    /// Checks that a node uses the latest configuration in its log.
    fn goes_by(&mut self, node: NodeId, status: &Status) {
        let (index, expected) = self.in_force(node, Index(u64::MAX));
        let founds = self.founders.contains(node);
        let account = self.account(node);
        let same = account.went_by.as_ref().is_some_and(|(at, configuration)| {
            *at == index && Arc::ptr_eq(configuration, &status.configuration)
        });
        if same {
            return;
        }
        account.went_by = Some((index, Arc::clone(&status.configuration)));
        // A joining node has no configuration until it receives its first configuration entry.
        let waits = status.configuration.is_empty() && !founds && index == Index::ZERO;
        self.require(waits || *status.configuration == *expected, Invariant::Membership, || {
            let actual = &status.configuration;
            format!("{node} uses {actual}, but its log has {expected} at {index}")
        });
    }

    /// Records and checks the entries that become committed when a node's commit index reaches
    /// `to`.
    fn committed_to(&mut self, node: NodeId, to: Index, promise: Ballot) {
        let reign = self.law.reign(promise);
        let from = self.committed().next().0;
        let written = &self.account(node).written;
        let mut news = Vec::new();
        for index in from..=to.0 {
            let index = Index(index);
            match written.at(index) {
                Some(noted) => news.push(LogId::new(noted.ballot, index)),
                None if index == written.begin.index => news.push(written.begin),
                None => break,
            }
        }
        let Some(last) = news.last().copied() else { return };
        let is_command = |id: &&LogId| self.entries.get(*id).is_some_and(|linked| linked.hash != 0);
        if let Some(removed) = self.members.removed_at(node)
            && let Some(id) = news.iter().find(is_command)
        {
            let detail = format!("{node} committed {id} after its removal at {removed}");
            self.report(Invariant::Membership, detail);
        }
        news.iter().for_each(|id| self.members.commit(*id));
        self.committed.extend(news.into_iter().map(|id| Committed { id, reign }));
        let (_, configuration) = self.in_force(node, Index(u64::MAX));
        let keeps = |node| self.nodes.get(&node).is_some_and(|account| account.keeps(last));
        let durable = commit(&configuration, keeps);
        let keepers: Vec<NodeId> = self.nodes.keys().copied().filter(|node| keeps(*node)).collect();
        let is_full = |node: &NodeId| !self.members.is_witness(*node);
        let durable = durable && keepers.iter().any(is_full);
        let unaided = commit(&configuration, |node| is_full(&node) && keeps(node));
        self.took_the_witness |= durable && !unaided;
        self.require(durable, Invariant::Durability, || {
            format!("{node} committed {last}, durable on {keepers:?} only, under {configuration}")
        });
        if self.is_eager {
            match self.law {
                Law::Terms => self.require_unelectable_without(node, last),
                Law::Ballots => self.require_accepted(node, last, promise, &configuration),
            }
        }
        let later: Vec<(NodeId, Ballot)> = self
            .nodes
            .iter()
            .filter_map(|(other, account)| Some((*other, account.leads?)))
            .filter(|(_, leads)| *leads > reign)
            .collect();
        for (leader, reign) in later {
            self.require_complete(leader, reign, last);
        }
    }

    /// Checks that no node without the committed entry can win the votes of a quorum whose logs are
    /// not more up to date. This is the precondition of Leader Completeness in Raft.
    fn require_unelectable_without(&mut self, node: NodeId, id: LogId) {
        let last_of = |account: &Account| account.durable.last();
        let electable = self.nodes.iter().find(|(other, account)| {
            let (begin, last) = (account.durable.begin.index, last_of(account));
            let named = account.durable.configuration();
            let (_, configuration) = named.unwrap_or_else(|| self.members.committed_at(begin));
            let waits = named.is_none() && !self.founders.contains(**other);
            let votes = |voter| self.nodes.get(&voter).is_some_and(|voter| last_of(voter) <= last);
            !account.keeps(id)
                && !waits
                && !self.members.is_witness(**other)
                && configuration.is_voter(**other)
                && elect(configuration, votes)
        });
        if let Some((other, account)) = electable {
            let last = last_of(account);
            let detail = format!(
                "{node} committed {id}, but {other}, with a log up to {last}, can still be elected"
            );
            self.report(Invariant::LeaderCompleteness, detail);
        }
    }

    /// Checks that a quorum accepted a committed entry under the committing leader's ballot,
    /// regardless of which ballot first proposed it. Otherwise a later leader could find a
    /// different entry with a higher ballot at that index.
    fn require_accepted(
        &mut self,
        node: NodeId,
        id: LogId,
        ballot: Ballot,
        configuration: &Configuration,
    ) {
        let accepted = |node| {
            self.nodes.get(&node).is_some_and(|account| {
                let (durable, snapshot) = (&account.durable, account.snapshot);
                let covered = snapshot.index >= id.index || durable.begin.index >= id.index;
                covered || (durable.holds(id) && durable.accepted_at(id.index) >= Some(ballot))
            })
        };
        let enough = commit(configuration, accepted);
        self.require(enough, Invariant::Durability, || {
            format!("{node} committed {id}, which no quorum accepted under {ballot}")
        });
    }
}
