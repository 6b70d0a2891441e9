//! Checks the safety invariants after every step of every node.
//!
//! The checker does not trust the replicas. It keeps an independent record of what each one wrote,
//! what is durable and what is committed, and compares each step with it. The five Raft properties
//! are those of figure 3 of the Raft paper. With ballots in place of terms they also hold for
//! Multi-Paxos, where they follow from another checked rule: a quorum accepted each committed entry
//! under one ballot.

mod invariant;
mod members;
mod memory;
#[cfg(test)]
mod tests;
mod witness;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use althing_consensus::{ProposalId, RecoveredState, Role, Status};
use althing_core::{
    Acceptances, Ballot, Configuration, Entry, Index, LogId, NodeId, Op, Record, Time,
};

use crate::protocol::Law;
pub use invariant::{Invariant, Violation};
use members::{Members, commit, elect};
use memory::{Memory, Noted, configuration_of};

/// Records what all nodes did and collects invariant violations.
#[derive(Debug)]
pub(crate) struct Checker {
    /// Whether to also report unsafe states that have had no visible effect yet.
    is_eager: bool,
    law: Law,
    nodes: BTreeMap<NodeId, Account>,
    founders: Configuration,
    members: Members,
    leaders: BTreeMap<Ballot, NodeId>,
    /// Every entry that was ever in a log, with its payload hash and its predecessor's ballot.
    entries: BTreeMap<LogId, Linked>,
    /// The committed entries in index order, from index 1.
    committed: Vec<Committed>,
    /// For each index, the entry and state of the first node that applied it.
    applied: Vec<Applied>,
    proposals: BTreeMap<(NodeId, ProposalId), Outcome>,
    /// Set when a commit needed the witness for its quorum.
    took_the_witness: bool,
    violations: Vec<Violation>,
}

/// Whether a proposal was refused, and where it was applied.
#[derive(Clone, Copy, Debug, Default)]
struct Outcome {
    refused: bool,
    applied: Option<Index>,
}

#[derive(Debug, Default)]
struct Account {
    /// The log including all issued writes.
    written: Memory,
    /// The log including only the writes known to be durable.
    durable: Memory,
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
    /// See [`Checker::snapshot_lost`].
    may_begin_earlier: bool,
    /// The configuration that the node last reported, with the index of the entry it was checked
    /// against.
    went_by: Option<(Index, Arc<Configuration>)>,
    /// The configuration entries that the node appended as leader in this step, each with the index
    /// of the previous configuration.
    changed: Vec<(Index, LogId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Linked {
    previous: Ballot,
    hash: u64,
}

#[derive(Clone, Copy, Debug)]
struct Committed {
    id: LogId,
    /// The epoch in which the entry was first reported as committed.
    reign: Ballot,
}

#[derive(Clone, Copy, Debug)]
struct Applied {
    noted: Noted,
    /// The state hash after applying the entry.
    state: u64,
}

impl Account {
    /// Returns whether this entry, or a snapshot that covers it, survives a power loss.
    fn keeps(&self, id: LogId) -> bool {
        self.snapshot.index >= id.index
            || self.durable.begin.index >= id.index
            || self.durable.holds(id)
    }
}

impl Checker {
    pub(crate) fn new(
        nodes: &[NodeId],
        founding: &Configuration,
        law: Law,
        is_eager: bool,
    ) -> Self {
        Self {
            is_eager,
            law,
            founders: founding.clone(),
            members: Members::new(founding.clone()),
            nodes: nodes.iter().map(|node| (*node, Account::default())).collect(),
            leaders: BTreeMap::new(),
            entries: BTreeMap::new(),
            committed: Vec::new(),
            applied: Vec::new(),
            proposals: BTreeMap::new(),
            took_the_witness: false,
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
    pub(crate) fn elections(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Returns the highest committed index.
    pub(crate) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the latest committed configuration.
    pub(crate) fn members(&self) -> &Configuration {
        self.members.committed()
    }

    /// Returns whether the nodes that are up can elect and commit under every configuration that
    /// may be in effect.
    pub(crate) fn suffice(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let (committed, last) = self.members.committed_at(Index(u64::MAX));
        let written = self.nodes.values().flat_map(|account| {
            let written = account.written.configuration();
            [written, account.durable.configuration()].into_iter().flatten()
        });
        let issued = self.nodes.values().flat_map(|account| &account.issued);
        let issued = issued.flat_map(|(_, records)| records).flat_map(|record| match record {
            Record::Append(entries) => entries.iter().filter_map(configuration_of).collect(),
            Record::Promise(_) | Record::Begin(_) | Record::Accept(_) => Vec::new(),
        });
        let mut all = written.cloned().chain(issued).filter(|(index, _)| index > committed);
        let is_enough = |members: &_| elect(members, &is_up) && commit(members, &is_up);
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

    fn account(&mut self, node: NodeId) -> &mut Account {
        self.nodes.get_mut(&node).expect("every node is tracked")
    }

    /// Records a write that a node issued. Returns whether it overwrites entries.
    pub(crate) fn issued(&mut self, node: NodeId, op: Op, records: &[Record]) -> bool {
        let mut replaces = false;
        for record in records {
            if let Record::Append(entries) = record {
                replaces |= self.appended(node, entries);
            }
            self.account(node).written.take(record);
        }
        self.account(node).issued.push_back((op, records.to_vec()));
        replaces
    }

    fn appended(&mut self, node: NodeId, entries: &[Entry]) -> bool {
        let Some(first) = entries.first() else { return false };
        let account = self.account(node);
        let overwrites = first.id.index <= account.written.last().index;
        let leads = account.leads;
        let mut previous = match account.written.at(first.id.index.previous()) {
            Some(noted) => noted.ballot,
            None => account.written.begin.ballot,
        };
        self.require(!(overwrites && leads.is_some()), Invariant::LeaderAppendOnly, || {
            format!("{node} overwrote {} as leader of {leads:?}", first.id)
        });
        self.changed(node, entries);
        for entry in entries {
            let linked = Linked { previous, hash: Noted::of(entry).hash };
            previous = entry.id.ballot;
            let mut known = *self.entries.entry(entry.id).or_insert(linked);
            if linked.hash == Noted::WITHHELD {
                known.hash = linked.hash;
            }
            self.require(known == linked, Invariant::LogMatching, || {
                format!(
                    "{node} has {} after an entry of {}, but another log has it after an entry \
                     of {}",
                    entry.id, linked.previous, known.previous
                )
            });
        }
        overwrites
    }

    /// Checks each new configuration against its predecessor in the log where it first appears.
    fn changed(&mut self, node: NodeId, entries: &[Entry]) {
        for entry in entries {
            let Some((index, configuration)) = configuration_of(entry) else { continue };
            if !self.members.take(entry.id, &configuration) {
                continue;
            }
            let earlier = entries.iter().take_while(|earlier| earlier.id.index < index);
            let before = match earlier.filter_map(configuration_of).last() {
                Some(before) => before,
                None => self.in_force(node, index),
            };
            if let Some(why) = Members::misstep(&before.1, &configuration) {
                let (before, id) = (&before.1, entry.id);
                let detail =
                    format!("{node} changed from {before} to {configuration} at {id}: {why}");
                self.report(Invariant::Membership, detail);
            }
            self.account(node).changed.push((before.0, entry.id));
        }
    }

    /// Returns the last configuration before `index` in a node's log, with its index.
    fn in_force(&mut self, node: NodeId, index: Index) -> (Index, Arc<Configuration>) {
        let written = &self.account(node).written;
        let begin = written.begin.index;
        match written.configuration_before(index) {
            Some(found) => found.clone(),
            None => self.members.committed_at(begin).clone(),
        }
    }

    /// Records that a node's writes up to `op` are durable.
    pub(crate) fn persisted(&mut self, node: NodeId, op: Op) {
        let law = self.law;
        let account = self.nodes.get_mut(&node).expect("every node is tracked");
        let committed = &self.committed;
        let mut lost = None;
        while let Some((_, records)) = account.issued.pop_front_if(|(issued, _)| *issued <= op) {
            for record in &records {
                if let Record::Append(entries) = record {
                    lost = lost.or_else(|| overwritten(committed, &account.durable, entries));
                }
                account.durable.take(record);
                if let Record::Promise(promise) = record
                    && let Some(candidate) = promise.node
                {
                    self.members.vote(law.reign(*promise), node, candidate);
                }
            }
        }
        if let Some(id) = lost {
            self.require_kept(node, id);
        }
        if self.is_eager && self.members.is_witness(node) {
            self.require_committed_by(node);
        }
    }

    /// Checks that a quorum still stores a committed entry that a node overwrote. The overwrite
    /// itself is legal: the node may follow a stale leader before it learns of the later one that
    /// committed the entry.
    fn require_kept(&mut self, node: NodeId, id: LogId) {
        let keeps = |node| self.nodes.get(&node).is_some_and(|account| account.keeps(id));
        let kept = commit(self.members.committed(), keeps);
        self.require(kept, Invariant::Durability, || {
            format!("{node} overwrote the committed entry {id}, and no quorum stores it")
        });
    }

    /// Records that a node's snapshot at `id` is durable.
    pub(crate) fn snapshotted(&mut self, node: NodeId, id: LogId) {
        let account = self.account(node);
        if id.index > account.snapshot.index {
            account.snapshot = id;
        }
    }

    /// Records that a node starts on a corrupted disk. It may have lost snapshots, provided that
    /// its log still has the entries that they covered.
    pub(crate) fn snapshot_lost(&mut self, node: NodeId) {
        let account = self.account(node);
        account.snapshot = LogId::ZERO;
        account.may_begin_earlier = true;
    }

    /// Records that a node crashed.
    pub(crate) fn ended(&mut self, node: NodeId) {
        let account = self.account(node);
        account.is_alive = false;
        account.leads = None;
    }

    /// Checks the state that a node recovered from its disk. `state` is the hash of its restored
    /// state machine.
    pub(crate) fn recovered(&mut self, node: NodeId, recovered: &RecoveredState, state: u64) {
        let RecoveredState { promise, begin, ref entries, ref acceptances, .. } = *recovered;
        let found = Memory::new(promise, begin, entries, acceptances);
        let account = self.account(node);
        let may_begin_earlier = std::mem::take(&mut account.may_begin_earlier);
        let is_as = |expected: &Memory| {
            expected.is_as(&found) || (may_begin_earlier && found.is_as(expected))
        };
        let mut expected = account.durable.clone();
        let mut fits = is_as(&expected);
        for (_, records) in std::mem::take(&mut account.issued) {
            for record in &records {
                expected.take(record);
            }
            fits = fits || is_as(&expected);
        }
        let (durable, snapshot) = (account.durable.last(), account.snapshot);
        account.written = found.clone();
        account.durable = found;
        if begin.index > account.snapshot.index {
            account.snapshot = begin;
        }
        account.changed.clear();
        account.went_by = None;
        account.promise = promise;
        account.commit = begin.index;
        account.applied = begin.index;
        account.is_alive = true;
        self.require(fits, Invariant::Recovery, || {
            format!(
                "{node} recovered {promise} and a log from {begin} with {} entries, but the \
                 entries up to {durable} and the snapshot at {snapshot} were durable",
                entries.len()
            )
        });
        self.require(begin.index >= snapshot.index, Invariant::Recovery, || {
            format!("{node} recovered at {begin}, but a snapshot at {snapshot} was durable")
        });
        if let Some(candidate) = promise.node {
            self.members.vote(self.law.reign(promise), node, candidate);
        }
        self.state_at(node, begin.index, state);
    }

    /// Checks the state hash of a node that installed a snapshot.
    pub(crate) fn installed(&mut self, node: NodeId, id: LogId, state: u64) {
        let account = self.account(node);
        account.commit = account.commit.max(id.index);
        account.applied = account.applied.max(id.index);
        self.state_at(node, id.index, state);
    }

    fn state_at(&mut self, node: NodeId, index: Index, state: u64) {
        if self.members.is_witness(node) {
            return;
        }
        let Some(position) = index.0.checked_sub(1) else { return };
        let known = usize::try_from(position).ok().and_then(|at| self.applied.get(at)).copied();
        let equal = known.is_some_and(|known| known.state == state);
        self.require(equal, Invariant::EqualState, || {
            format!("{node} restored a state at {index} that no node had at that index")
        });
    }

    /// Checks an entry that a node applied, and its state hash afterwards.
    pub(crate) fn applied(&mut self, node: NodeId, entry: &Entry, state: u64) {
        let index = entry.id.index;
        let before = std::mem::replace(&mut self.account(node).applied, index);
        self.require(before.next() == index, Invariant::Monotonic, || {
            format!("{node} applied {index} after {before}")
        });
        let noted = Noted::of(entry);
        let position = usize::try_from(index.0 - 1).unwrap_or(usize::MAX);
        if self.members.is_witness(node) {
            // A witness has no state to compare, and may be the first node to apply the entry.
            let first = self.applied.get(position).map(|first| first.noted.ballot);
            let same = first.is_none_or(|first| first == noted.ballot);
            self.require(same, Invariant::StateMachineSafety, || {
                format!(
                    "the witness {node} applied {}, but another node a different entry",
                    entry.id
                )
            });
            return;
        }
        if position == self.applied.len() {
            self.applied.push(Applied { noted, state });
        }
        let Some(first) = self.applied.get(position).copied() else {
            self.report(
                Invariant::StateMachineSafety,
                format!("{node} applied {index}, but no node applied the previous index"),
            );
            return;
        };
        self.require(first.noted == noted, Invariant::StateMachineSafety, || {
            format!(
                "{node} applied {}, but another node applied an entry of {} at that index",
                entry.id, first.noted.ballot
            )
        });
        if first.noted == noted {
            self.require(first.state == state, Invariant::EqualState, || {
                format!("the state of {node} differs from the other nodes' after {}", entry.id)
            });
        }
    }

    /// Checks a node's role and promise after a step. `lease_until` is the end of its read lease in
    /// simulated time. Call this before reporting the step's writes.
    pub(crate) fn leads(&mut self, node: NodeId, status: &Status, now: Time, lease_until: Time) {
        let reign = self.law.reign(status.promise);
        let account = self.account(node);
        let promise = std::mem::replace(&mut account.promise, status.promise);
        let leads = (status.role == Role::Leader).then_some(reign);
        let before = std::mem::replace(&mut account.leads, leads);
        account.lease_until = lease_until;
        if status.promise < promise {
            let detail =
                format!("the promise of {node} went back from {promise} to {}", status.promise);
            self.report(Invariant::Monotonic, detail);
        }
        if leads.is_some() && leads != before {
            self.elected(node, reign);
            self.require_no_lease(node, reign, now);
        }
    }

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

    /// Records that a proposal was reported as definitely not applied.
    pub(crate) fn proposal_refused(&mut self, node: NodeId, id: ProposalId) {
        let outcome = self.proposals.entry((node, id)).or_default();
        outcome.refused = true;
        self.require_one_outcome(node, id);
    }

    /// Records that some node applied a proposal of `node` at this index.
    pub(crate) fn proposal_applied(&mut self, node: NodeId, id: ProposalId, index: Index) {
        let outcome = self.proposals.entry((node, id)).or_default();
        let first = *outcome.applied.get_or_insert(index);
        self.require(first == index, Invariant::ProposalOutcome, || {
            format!("proposal {} of {node} was applied at {first} and at {index}", id.0)
        });
        self.require_one_outcome(node, id);
    }

    fn require_one_outcome(&mut self, node: NodeId, id: ProposalId) {
        let Some(Outcome { refused: true, applied: Some(index) }) = self.proposals.get(&(node, id))
        else {
            return;
        };
        let detail = format!("proposal {} of {node} was refused but applied at {index}", id.0);
        self.report(Invariant::ProposalOutcome, detail);
    }

    fn elected(&mut self, node: NodeId, reign: Ballot) {
        let leader = *self.leaders.entry(reign).or_insert(node);
        self.require(leader == node, Invariant::ElectionSafety, || {
            format!("{leader} and {node} are both leader of {reign}")
        });
        let (_, configuration) = self.in_force(node, Index(u64::MAX));
        // A voter that is being removed may lead until its removal is committed.
        let votes = configuration.is_voter(node)
            || (!configuration.contains(node) && self.members.was_voter(node));
        self.require(votes, Invariant::Membership, || {
            format!("{node} is leader of {reign} but not a voter of {configuration}")
        });
        self.require(!configuration.is_witness(node), Invariant::Membership, || {
            format!("{node} is leader of {reign} but the witness of {configuration}")
        });
        if self.is_eager {
            let elected = self.members.elected(reign, node, &configuration);
            self.require(elected, Invariant::Quorum, || {
                format!("{node} is leader of {reign} without a quorum of {configuration}")
            });
        }
        let last = self.committed.iter().rev().find(|committed| committed.reign < reign);
        let Some(Committed { id, .. }) = last.copied() else { return };
        self.require_complete(node, reign, id);
    }

    /// Checks that no earlier leader can still serve lease reads when `node` is elected.
    fn require_no_lease(&mut self, node: NodeId, reign: Ballot, now: Time) {
        let reads = |account: &Account| account.leads < Some(reign) && now < account.lease_until;
        let holder =
            self.nodes.iter().find(|(_, account)| account.leads.is_some() && reads(account));
        if self.is_eager
            && let Some((holder, _)) = holder
        {
            let detail =
                format!("{node} is leader of {reign} while {holder} still has a read lease");
            self.report(Invariant::ReadLease, detail);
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

    fn require_complete(&mut self, leader: NodeId, reign: Ballot, id: LogId) {
        let written = &self.account(leader).written;
        let complete = written.begin.index >= id.index || written.holds(id);
        let last = written.last();
        self.require(complete, Invariant::LeaderCompleteness, || {
            format!(
                "{leader} is leader of {reign} with a log up to {last}, which lacks the \
                 committed entry {id}"
            )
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
}

/// Returns the first committed entry in `durable` that `entries` would overwrite.
fn overwritten(committed: &[Committed], durable: &Memory, entries: &[Entry]) -> Option<LogId> {
    let first = entries.first()?.id.index;
    let from = usize::try_from(first.0 - 1).unwrap_or(usize::MAX);
    committed.get(from..)?.iter().map(|committed| committed.id).find(|id| {
        let kept = |entry: &Entry| entry.id == *id;
        durable.holds(*id) && !entries.iter().any(kept)
    })
}
