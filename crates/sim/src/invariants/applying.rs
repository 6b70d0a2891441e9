//! Checks that all nodes apply the same entries, and each proposal at most once.

use althing_consensus::ProposalId;
use althing_core::{Entry, Index, NodeId};

use super::shadow_log::EntryDigest;
use super::{AppliedEntry, Checker, Invariant, ProposalRecord};

impl Checker {
    /// Checks an entry that a node applied, and its state hash afterwards.
    pub(crate) fn check_applied(&mut self, node: NodeId, entry: &Entry, state: u64) {
        let index = entry.id.index;
        let before = std::mem::replace(&mut self.node_record_mut(node).applied, index);
        self.require(before.next() == index, Invariant::Monotonic, || {
            format!("{node} applied {index} after {before}")
        });
        let digest = EntryDigest::of(entry);
        let position = usize::try_from(index.0 - 1).unwrap_or(usize::MAX);
        if self.members.is_witness(node) {
            // A witness has no state to compare, and may be the first node to apply the entry.
            let first = self.applied.get(position).map(|first| first.digest.ballot);
            let same = first.is_none_or(|first| first == digest.ballot);
            self.require(same, Invariant::StateMachineSafety, || {
                format!(
                    "the witness {node} applied {}, but another node a different entry",
                    entry.id
                )
            });
            return;
        }
        if position == self.applied.len() {
            self.applied.push(AppliedEntry { digest, state });
        }
        let Some(first) = self.applied.get(position).copied() else {
            self.report(
                Invariant::StateMachineSafety,
                format!("{node} applied {index}, but no node applied the previous index"),
            );
            return;
        };
        self.require(first.digest == digest, Invariant::StateMachineSafety, || {
            format!(
                "{node} applied {}, but another node applied an entry of {} at that index",
                entry.id, first.digest.ballot
            )
        });
        if first.digest == digest {
            self.require(first.state == state, Invariant::EqualState, || {
                format!("the state of {node} differs from the other nodes' after {}", entry.id)
            });
        }
    }

    /// Records that a proposal was reported as definitely not applied.
    pub(crate) fn record_refused_proposal(&mut self, node: NodeId, id: ProposalId) {
        let outcome = self.proposals.entry((node, id)).or_default();
        outcome.refused = true;
        self.require_not_refused_and_applied(node, id);
    }

    /// Records that some node applied a proposal of `node` at this index.
    pub(crate) fn record_applied_proposal(&mut self, node: NodeId, id: ProposalId, index: Index) {
        let outcome = self.proposals.entry((node, id)).or_default();
        let first = *outcome.applied.get_or_insert(index);
        self.require(first == index, Invariant::ProposalOutcome, || {
            format!("proposal {} of {node} was applied at {first} and at {index}", id.0)
        });
        self.require_not_refused_and_applied(node, id);
    }

    fn require_not_refused_and_applied(&mut self, node: NodeId, id: ProposalId) {
        let Some(ProposalRecord { refused: true, applied: Some(index) }) =
            self.proposals.get(&(node, id))
        else {
            return;
        };
        let detail = format!("proposal {} of {node} was refused but applied at {index}", id.0);
        self.report(Invariant::ProposalOutcome, detail);
    }
}
