//! The corruption check: peer messages and the majority vote on state hashes.

use std::collections::BTreeMap;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Index, NodeId};

/// A peer message of the corruption check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonMessage {
    /// Requests the state hash immediately after the entry at `index`. The leader sends this before
    /// it replicates that entry.
    Ask { index: Index },
    /// Reports the state hash after the entry at `index`.
    Answer { index: Index, hash: u64 },
}

/// One round of the corruption check. It collects the members' state hashes at one log index, which
/// must all be equal.
#[derive(Debug)]
pub(crate) struct Comparison {
    index: Index,
    /// Number of members that store keys, including those that received no request.
    members: usize,
    hashes: BTreeMap<NodeId, Option<u64>>,
}

impl Comparison {
    /// Starts a round that expects hashes from the `asked` nodes, in a cluster of size `members`.
    pub(crate) fn new(
        index: Index,
        members: usize,
        asked: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        Self { index, members, hashes: asked.into_iter().map(|node| (node, None)).collect() }
    }

    /// Returns the log index at which the states are compared.
    pub(crate) const fn index(&self) -> Index {
        self.index
    }

    /// Records a hash if it belongs to this round.
    pub(crate) fn answer(&mut self, from: NodeId, index: Index, hash: u64) {
        if index == self.index
            && let Some(known) = self.hashes.get_mut(&from)
        {
            *known = Some(hash);
        }
    }

    /// Whether every expected hash has arrived.
    pub(crate) fn is_whole(&self) -> bool {
        self.hashes.values().all(Option::is_some)
    }

    /// Whether the hashes differ, no majority exists yet, and more responses are expected.
    pub(crate) fn is_open(&self) -> bool {
        !self.is_whole() && self.majority().is_none() && !self.deviants().is_empty()
    }

    /// Returns the hash that more than half of all members reported.
    fn majority(&self) -> Option<u64> {
        let mut answers = self.hashes.values().flatten();
        let count = |hash: &u64| self.hashes.values().flatten().filter(|it| *it == hash).count();
        answers.find(|hash| count(hash) * 2 > self.members).copied()
    }

    /// Returns the members whose hash differs from the majority. If the hashes differ and no
    /// majority exists, returns every member that responded.
    pub(crate) fn deviants(&self) -> Vec<NodeId> {
        let answers = || self.hashes.iter().filter_map(|(node, hash)| Some((*node, (*hash)?)));
        let first = answers().next();
        if answers().all(|(_, hash)| first.is_some_and(|(_, first)| hash == first)) {
            return Vec::new();
        }
        let right = self.majority();
        let differs = |hash: u64| right != Some(hash);
        answers().filter(|(_, hash)| differs(*hash)).map(|(node, _)| node).collect()
    }
}

impl ComparisonMessage {
    pub(crate) fn encode(self, writer: &mut Writer<'_>) {
        match self {
            Self::Ask { index } => {
                writer.u8(1);
                writer.index(index);
            }
            Self::Answer { index, hash } => {
                writer.u8(2);
                writer.index(index);
                writer.u64(hash);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Ok(Self::Ask { index: reader.index()? }),
            2 => Ok(Self::Answer { index: reader.index()?, hash: reader.u64()? }),
            tag => Err(DecodeError::UnknownTag { what: "comparison", tag }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    /// Checks the result when the first nodes of the cluster report `hashes`.
    fn assert_deviants(members: u64, hashes: &[u64], expected: &[u64]) {
        let mut comparison = Comparison::new(Index(9), members as usize, (1..=members).map(node));
        for (number, hash) in (1..).zip(hashes) {
            comparison.answer(node(number), Index(9), *hash);
        }
        assert_eq!(comparison.is_whole(), hashes.len() as u64 == members);
        let deviants = comparison.deviants().into_iter().map(NodeId::number);
        assert_eq!(deviants.collect::<Vec<_>>(), expected, "{hashes:?} of {members}");
    }

    #[test]
    fn who_differs_from_a_majority_is_named() {
        assert_deviants(3, &[7, 7, 7], &[]);
        assert_deviants(3, &[7, 8, 7], &[2]);
        // The corrupt member can be the leader.
        assert_deviants(3, &[8, 7, 7], &[1]);
        assert_deviants(5, &[7, 8, 7, 9, 7], &[2, 4]);
    }

    #[test]
    fn where_nobody_can_be_believed_everybody_is_named() {
        assert_deviants(2, &[7, 8], &[1, 2]);
        // The third member did not respond.
        assert_deviants(3, &[7, 8], &[1, 2]);
        // Two of three agree.
        assert_deviants(3, &[7, 7], &[]);
        assert_deviants(3, &[7], &[]);
    }

    #[test]
    fn more_is_waited_for_where_it_would_tell_who_is_right() {
        let is_open = |hashes: &[u64]| {
            let mut comparison = Comparison::new(Index(9), 3, (1..=3).map(node));
            for (number, hash) in (1..).zip(hashes) {
                comparison.answer(node(number), Index(9), *hash);
            }
            comparison.is_open()
        };
        assert!(is_open(&[7, 8]));
        assert!(!is_open(&[7]) && !is_open(&[7, 7]), "nothing speaks against them");
        assert!(!is_open(&[7, 8, 9]) && !is_open(&[7, 8, 7]), "nobody is left");
    }

    #[test]
    fn an_answer_about_another_place_says_nothing() {
        let mut comparison = Comparison::new(Index(9), 2, [node(1), node(2)]);
        comparison.answer(node(1), Index(9), 7);
        comparison.answer(node(2), Index(8), 8);
        comparison.answer(node(3), Index(9), 8);
        assert!(!comparison.is_whole() && comparison.deviants().is_empty());
    }

    #[test]
    fn messages_come_back_as_they_went() {
        let answer = ComparisonMessage::Answer { index: Index(3), hash: u64::MAX };
        for message in [ComparisonMessage::Ask { index: Index(3) }, answer] {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            assert_eq!(ComparisonMessage::decode(&mut Reader::new(&bytes)), Ok(message));
        }
    }
}
