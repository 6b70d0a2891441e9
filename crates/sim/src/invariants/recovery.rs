//! Checks the state that a node recovers after a crash or installs from a snapshot.

use althing_consensus::RecoveredState;
use althing_core::{Index, LogId, NodeId};

use super::memory::Memory;
use super::{Checker, Invariant};

impl Checker {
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
}
