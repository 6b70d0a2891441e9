//! Quorum systems: simple majorities and flexible quorums.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::num::NonZero;

use crate::NodeId;

/// Defines which sets of nodes are quorums.
///
/// Phase one is the election (Raft votes, Paxos promises). Phase two is replication (Raft matching
/// logs, Paxos acceptances). Every phase-one quorum must intersect every phase-two quorum.
pub trait Quorum {
    /// Returns all voters, in ascending order.
    fn nodes(&self) -> Vec<NodeId>;

    /// Returns whether the nodes for which `holds` is true form an election quorum.
    fn is_phase_one_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool;

    /// Returns whether the nodes for which `holds` is true form a write quorum.
    fn is_phase_two_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool;

    /// Returns the highest value that a phase-two quorum has reached, given each node's `value`,
    /// such as its match index. Returns `None` if there are no voters.
    ///
    /// The result is recomputed on every call. A cached ranking that goes out of order can commit
    /// entries without a quorum.
    fn quorum_value<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V>
    where
        Self: Sized,
    {
        let mut candidates: Vec<V> = self.nodes().into_iter().map(&value).collect();
        candidates.sort_unstable();
        candidates
            .into_iter()
            .rev()
            .find(|candidate| self.is_phase_two_quorum(&|node| value(node) >= *candidate))
    }
}

/// More than half of the nodes, in both phases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Majority(BTreeSet<NodeId>);

impl Majority {
    /// Creates the majority quorum system of `nodes`.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().collect())
    }

    /// Returns whether `node` is a voter.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    fn is_majority(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let count = self.0.iter().filter(|node| holds(**node)).count();
        count * 2 > self.0.len()
    }
}

impl Quorum for Majority {
    fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().copied().collect()
    }

    fn is_phase_one_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.is_majority(holds)
    }

    fn is_phase_two_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.is_majority(holds)
    }
}

/// A set of voters with flexible quorum sizes.
///
/// An entry is replicated once a **write quorum** has it: a majority, or the requested number. The
/// election quorum is large enough to intersect every write quorum (Howard and others, *Flexible
/// Paxos*, 2016), and is always at least a majority. Multi-Paxos does not need the majority rule,
/// because each ballot belongs to one node. Raft needs it to have one leader per term. Besides, a
/// leader elected by fewer nodes than a write quorum could not commit.
///
/// # Invariants
/// - Every election quorum intersects every write quorum and every other election quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    nodes: BTreeSet<NodeId>,
    write_quorum: Option<NonZero<u8>>,
}

impl Voters {
    /// Creates a set of voters. `write_quorum` is the requested size (see [`Self::write_quorum`]),
    /// or `None` for a majority.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>, write_quorum: Option<NonZero<u8>>) -> Self {
        let voters = Self { nodes: nodes.into_iter().collect(), write_quorum };
        let count = voters.nodes.len();
        let elect = voters.election_quorum();
        let meet = elect + voters.write_quorum() > count && elect * 2 > count;
        assert!(
            meet && elect <= count.max(1),
            "an election quorum of {elect} of {count} does not intersect all quorums"
        );
        voters
    }

    /// Returns whether `node` is a voter.
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns the size of a write quorum. The requested size is capped at all voters, and at all
    /// but one for three or more voters. Otherwise a failed voter could not even be removed.
    pub fn write_quorum(&self) -> usize {
        let majority = self.nodes.len() / 2 + 1;
        let wanted = self.write_quorum.map_or(majority, |count| count.get().into());
        wanted.min(majority.max(self.nodes.len().saturating_sub(1)))
    }

    /// Returns whether a group of `voters` nodes can be bootstrapped with this write quorum. It
    /// must be at least 2, so that one lost node loses no data, even after the group has grown. It
    /// must also tolerate one failure, except in a group of two.
    pub const fn is_valid_write_quorum(voters: usize, write_quorum: NonZero<u8>) -> bool {
        let count = write_quorum.get() as usize;
        count >= 2 && (count < voters || count == 2 && voters == 2)
    }

    /// Returns the size of an election quorum.
    pub fn election_quorum(&self) -> usize {
        let majority = self.nodes.len() / 2 + 1;
        majority.max((self.nodes.len() + 1).saturating_sub(self.write_quorum()))
    }

    /// Returns the requested write quorum, or `None` for a majority.
    pub const fn requested_write_quorum(&self) -> Option<NonZero<u8>> {
        self.write_quorum
    }

    fn count_matching(&self, holds: &dyn Fn(NodeId) -> bool) -> usize {
        self.nodes.iter().filter(|node| holds(**node)).count()
    }
}

impl Quorum for Voters {
    fn nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().copied().collect()
    }

    fn is_phase_one_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.count_matching(holds) >= self.election_quorum()
    }

    fn is_phase_two_quorum(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.count_matching(holds) >= self.write_quorum()
    }

    /// Returns the k-th highest value, where k is the write quorum.
    fn quorum_value<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V> {
        let mut values: Vec<V> = self.nodes.iter().map(|node| value(*node)).collect();
        values.sort_unstable_by(|one, other| other.cmp(one));
        values.get(self.write_quorum() - 1).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    fn subset(mask: u64) -> impl Fn(NodeId) -> bool {
        move |node| mask >> (node.number() - 1) & 1 == 1
    }

    #[test]
    fn any_two_majorities_intersect() {
        for size in 1..=7 {
            let majority = Majority::new((1..=size).map(node));
            let quorums: Vec<u64> = (0..1 << size)
                .filter(|mask| majority.is_phase_one_quorum(&subset(*mask)))
                .collect();
            for one in &quorums {
                for other in &quorums {
                    assert_ne!(one & other, 0, "size {size}: {one:b} and {other:b} do not meet");
                }
            }
        }
    }

    #[test]
    fn election_quorums_intersect_all_quorums() {
        for size in 1..=7_u8 {
            for write in (0..=9).map(NonZero::new) {
                let voters = Voters::new((1..=size.into()).map(node), write);
                let masks = 0..1_u64 << size;
                let electing =
                    masks.clone().filter(|mask| voters.is_phase_one_quorum(&subset(*mask)));
                let writing = masks.filter(|mask| voters.is_phase_two_quorum(&subset(*mask)));
                let electing = Vec::from_iter(electing);
                let writing = Vec::from_iter(writing);
                assert!(
                    !electing.is_empty() && !writing.is_empty(),
                    "all voters together form a quorum"
                );
                for one in &electing {
                    let apart = electing.iter().chain(&writing).find(|other| *other & one == 0);
                    assert_eq!(apart, None, "{write:?} of {size} write, and {one:b} elects");
                }
            }
        }
    }

    #[test]
    fn a_smaller_write_quorum_needs_a_larger_election_quorum() {
        let sizes = |size, write| {
            let voters = Voters::new((1..=size).map(node), NonZero::new(write));
            (voters.write_quorum(), voters.election_quorum())
        };
        // Five voters first, then other group sizes with the same requested write quorum.
        let found = [0, 1, 2, 3, 4, 5, 6].map(|write| sizes(5, write));
        assert_eq!(found, [(3, 3), (1, 5), (2, 4), (3, 3), (4, 3), (4, 3), (4, 3)]);
        assert_eq!([1, 2, 3, 7].map(|size| sizes(size, 2)), [(1, 1), (2, 2), (2, 2), (2, 6)]);
        assert_eq!(sizes(0, 0), (1, 1), "the empty set is no quorum");
    }

    #[test]
    fn reached_is_the_greatest_value_that_a_quorum_holds() {
        // Compare with the definition, for every assignment of 0..=3 to five nodes.
        let majority = Majority::new((1..=5).map(node));
        for code in 0..4_u32.pow(5) {
            let value = |node: NodeId| code / 4_u32.pow(node.number() as u32 - 1) % 4;
            let expected = (0..4).rev().find(|candidate| {
                (1..=5).filter(|number| value(node(*number)) >= *candidate).count() >= 3
            });
            assert_eq!(majority.quorum_value(value), expected);
            for write in 0..=5 {
                let voters = Voters::new((1..=5).map(node), NonZero::new(write));
                let is_reached =
                    |least: &u32| voters.is_phase_two_quorum(&|node| value(node) >= *least);
                assert_eq!(voters.quorum_value(value), (0..4).rev().find(is_reached));
            }
        }
    }

    #[test]
    fn an_empty_group_has_no_quorum() {
        assert_eq!(Majority::default().quorum_value(|_| 7), None);
        assert!(!Majority::default().is_phase_one_quorum(&|_| true));
        assert_eq!(Voters::default().quorum_value(|_| 7), None);
    }
}
