//! The corruption check: peer messages and the majority vote on state hashes.

use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId};

use crate::runtime::{Standing, Verdict};

/// A peer message of the corruption check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateHashMessage {
    /// Requests the state hash immediately after the entry at `index`. The leader sends this before
    /// it replicates that entry.
    Request { index: Index },
    /// Reports the state hash after the entry at `index`.
    Response { index: Index, hash: u64 },
}

/// One round of the corruption check. It collects the members' state hashes at one log index, which
/// must all be equal.
#[derive(Debug)]
pub(crate) struct CorruptionCheck {
    index: Index,
    /// Number of members that have a state, including those that received no request.
    members: usize,
    hashes: BTreeMap<NodeId, Option<u64>>,
}

impl CorruptionCheck {
    /// Starts a round that expects hashes from the `participants` nodes, in a cluster of size
    /// `members`.
    pub(crate) fn new(
        index: Index,
        members: usize,
        participants: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        Self { index, members, hashes: participants.into_iter().map(|node| (node, None)).collect() }
    }

    /// Returns the log index at which the states are compared.
    pub(crate) const fn index(&self) -> Index {
        self.index
    }

    /// Records a hash if it belongs to this round.
    pub(crate) fn record_hash(&mut self, from: NodeId, index: Index, hash: u64) {
        if index == self.index
            && let Some(known) = self.hashes.get_mut(&from)
        {
            *known = Some(hash);
        }
    }

    /// Whether every expected hash has arrived.
    pub(crate) fn is_complete(&self) -> bool {
        self.hashes.values().all(Option::is_some)
    }

    /// Whether the hashes differ, no majority exists yet, and more responses are expected.
    pub(crate) fn is_undecided(&self) -> bool {
        !self.is_complete()
            && self.majority_hash().is_none()
            && !self.mismatched_members().is_empty()
    }

    /// Judges all members by the majority of those with the best standing.
    pub(crate) fn verdict(&self, members: &BTreeMap<NodeId, Standing>) -> Verdict {
        let best = members.values().min().copied().unwrap_or_default();
        let without = |is_left_out: &dyn Fn(Standing) -> bool| {
            let mut rest = Self { hashes: self.hashes.clone(), ..*self };
            for (node, _) in members.iter().filter(|(_, standing)| is_left_out(**standing)) {
                rest.members = rest.members.saturating_sub(1);
                rest.hashes.remove(node);
            }
            rest
        };

        let majority = without(&|standing| standing > best).majority_hash();
        let agreeing =
            self.hashes.iter().filter(|(_, hash)| majority.is_some() && **hash == majority);
        Verdict {
            index: self.index,
            agreeing: agreeing.map(|(node, _)| *node).collect(),
            mismatched: without(&|standing| standing.has_diverged != best.has_diverged)
                .differing_from(majority),
        }
    }

    /// Returns the hash that more than half of all members reported.
    fn majority_hash(&self) -> Option<u64> {
        let mut reported = self.hashes.values().flatten();
        let count =
            |hash: &u64| self.hashes.values().flatten().filter(|other| *other == hash).count();
        reported.find(|hash| count(hash) * 2 > self.members).copied()
    }

    /// Returns the members whose hash differs from the majority. If the hashes differ and no
    /// majority exists, returns every member that responded.
    pub(crate) fn mismatched_members(&self) -> Vec<NodeId> {
        self.differing_from(self.majority_hash())
    }

    fn differing_from(&self, majority: Option<u64>) -> Vec<NodeId> {
        let reported = || self.hashes.iter().filter_map(|(node, hash)| Some((*node, (*hash)?)));
        let first = reported().next();
        if reported().all(|(_, hash)| first.is_some_and(|(_, first)| hash == first)) {
            return Vec::new();
        }
        let differs = |hash: u64| majority != Some(hash);
        reported().filter(|(_, hash)| differs(*hash)).map(|(node, _)| node).collect()
    }
}

impl StateHashMessage {
    pub(crate) fn encode(self, writer: &mut Writer<'_>) {
        match self {
            Self::Request { index } => {
                writer.u8(1);
                writer.index(index);
            }
            Self::Response { index, hash } => {
                writer.u8(2);
                writer.index(index);
                writer.u64(hash);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Ok(Self::Request { index: reader.index()? }),
            2 => Ok(Self::Response { index: reader.index()?, hash: reader.u64()? }),
            tag => Err(DecodeError::UnknownTag { what: "comparison", tag }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::tests::node;

    /// Checks the result when the first nodes of the cluster report `hashes`.
    fn assert_mismatched(members: u64, hashes: &[u64], expected: &[u64]) {
        let mut check = CorruptionCheck::new(Index(9), members as usize, (1..=members).map(node));
        for (number, hash) in (1..).zip(hashes) {
            check.record_hash(node(number), Index(9), *hash);
        }
        assert_eq!(check.is_complete(), hashes.len() as u64 == members);
        let mismatched_members = check.mismatched_members().into_iter().map(NodeId::number);
        assert_eq!(mismatched_members.collect::<Vec<_>>(), expected, "{hashes:?} of {members}");
    }

    #[test]
    fn members_that_differ_from_the_majority_are_reported() {
        assert_mismatched(3, &[7, 7, 7], &[]);
        assert_mismatched(3, &[7, 8, 7], &[2]);
        // The corrupt member can be the leader.
        assert_mismatched(3, &[8, 7, 7], &[1]);
        assert_mismatched(5, &[7, 8, 7, 9, 7], &[2, 4]);
    }

    #[test]
    fn without_a_majority_all_members_are_reported() {
        assert_mismatched(2, &[7, 8], &[1, 2]);
        // The third member did not respond.
        assert_mismatched(3, &[7, 8], &[1, 2]);
        // Two of three agree.
        assert_mismatched(3, &[7, 7], &[]);
        assert_mismatched(3, &[7], &[]);
    }

    #[test]
    fn a_tie_waits_for_the_remaining_hashes() {
        let is_undecided = |hashes: &[u64]| {
            let mut check = CorruptionCheck::new(Index(9), 3, (1..=3).map(node));
            for (number, hash) in (1..).zip(hashes) {
                check.record_hash(node(number), Index(9), *hash);
            }
            check.is_undecided()
        };
        assert!(is_undecided(&[7, 8]));
        assert!(!is_undecided(&[7]) && !is_undecided(&[7, 7]), "the hashes agree");
        assert!(
            !is_undecided(&[7, 8, 9]) && !is_undecided(&[7, 8, 7]),
            "all members have responded"
        );
    }

    #[test]
    fn a_hash_for_another_index_or_member_is_ignored() {
        let mut check = CorruptionCheck::new(Index(9), 2, [node(1), node(2)]);
        check.record_hash(node(1), Index(9), 7);
        check.record_hash(node(2), Index(8), 8);
        check.record_hash(node(3), Index(9), 8);
        assert!(!check.is_complete() && check.mismatched_members().is_empty());
    }

    #[test]
    fn messages_round_trip() {
        let response = StateHashMessage::Response { index: Index(3), hash: u64::MAX };
        for message in [StateHashMessage::Request { index: Index(3) }, response] {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            assert_eq!(StateHashMessage::decode(&mut Reader::new(&bytes)), Ok(message));
        }
    }
}
