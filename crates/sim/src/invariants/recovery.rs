//! Checks the state that a node recovers after a crash or installs from a snapshot.

use althing_consensus::RecoveredState;
use althing_core::{Index, LogId, NodeId};

use super::shadow_log::ShadowLog;
use super::{Checker, Invariant};

impl Checker {
    /// Records that a node's snapshot at `id` is durable.
    pub(crate) fn record_snapshot(&mut self, node: NodeId, id: LogId) {
        let tracked = self.node_record_mut(node);
        if id.index > tracked.snapshot.index {
            tracked.snapshot = id;
        }
    }

    /// Records that a node starts on a corrupted disk. It may have lost snapshots, provided that
    /// its log still has the entries that they covered.
    pub(crate) fn allow_snapshot_loss(&mut self, node: NodeId) {
        let tracked = self.node_record_mut(node);
        tracked.snapshot = LogId::ZERO;
        tracked.may_begin_earlier = true;
    }

    /// Records that a node crashed.
    pub(crate) fn record_crash(&mut self, node: NodeId) {
        let tracked = self.node_record_mut(node);
        tracked.is_alive = false;
        tracked.leads = None;
    }

    /// Checks the state that a node recovered from its disk. `state` is the hash of its restored
    /// state machine.
    pub(crate) fn check_recovery(&mut self, node: NodeId, recovered: &RecoveredState, state: u64) {
        let RecoveredState { promise, begin, ref entries, ref acceptances, .. } = *recovered;
        let found = ShadowLog::new(promise, begin, entries, acceptances);
        let tracked = self.node_record_mut(node);
        let may_begin_earlier = std::mem::take(&mut tracked.may_begin_earlier);
        let matches_after_compaction = |expected: &ShadowLog| {
            expected.matches_after_compaction(&found)
                || (may_begin_earlier && found.matches_after_compaction(expected))
        };
        let mut expected = tracked.durable.clone();
        let mut fits = matches_after_compaction(&expected);
        for (_, records) in std::mem::take(&mut tracked.issued) {
            for record in &records {
                expected.apply_record(record);
            }
            fits = fits || matches_after_compaction(&expected);
        }
        let durable = tracked.durable.last();
        let snapshot = tracked.snapshot;
        tracked.written = found.clone();
        tracked.durable = found;
        if begin.index > tracked.snapshot.index {
            tracked.snapshot = begin;
        }
        tracked.changed.clear();
        tracked.last_configuration = None;
        tracked.promise = promise;
        tracked.commit = begin.index;
        tracked.applied = begin.index;
        tracked.is_alive = true;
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
            self.members.record_vote(self.guarantee.epoch(promise), node, candidate);
        }
        self.check_restored_state_hash(node, begin.index, state);
    }

    /// Checks the state hash of a node that installed a snapshot.
    pub(crate) fn check_installed_snapshot(&mut self, node: NodeId, id: LogId, state: u64) {
        let tracked = self.node_record_mut(node);
        tracked.commit = tracked.commit.max(id.index);
        tracked.applied = tracked.applied.max(id.index);
        self.check_restored_state_hash(node, id.index, state);
    }

    fn check_restored_state_hash(&mut self, node: NodeId, index: Index, state: u64) {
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
