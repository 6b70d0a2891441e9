use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::num::NonZero;

use crate::NodeId;

/// Decides which sets of nodes are enough.
///
/// Phase one is an election (Raft: votes; Paxos: promises), phase two is replication (Raft:
/// matching logs; Paxos: acceptances). The one law: every phase-one quorum meets every phase-two
/// quorum.
pub trait Quorum {
    /// Every node that counts, in ascending order.
    fn nodes(&self) -> Vec<NodeId>;

    /// Whether the nodes that `holds` names are enough to elect.
    fn is_phase_one(&self, holds: &dyn Fn(NodeId) -> bool) -> bool;

    /// Whether the nodes that `holds` names are enough to replicate.
    fn is_phase_two(&self, holds: &dyn Fn(NodeId) -> bool) -> bool;

    /// The greatest value that a phase-two quorum has reached, when each node reached
    /// `value(node)`; `None` when there is no quorum at all.
    ///
    /// Counted afresh at every call: a cached count that lost its order has committed entries
    /// without a quorum before.
    fn reached<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V>
    where
        Self: Sized,
    {
        let mut candidates: Vec<V> = self.nodes().into_iter().map(&value).collect();
        candidates.sort_unstable();
        candidates
            .into_iter()
            .rev()
            .find(|candidate| self.is_phase_two(&|node| value(node) >= *candidate))
    }
}

/// More than half of the nodes, in both phases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Majority(BTreeSet<NodeId>);

impl Majority {
    /// The majority of `nodes`.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self(nodes.into_iter().collect())
    }

    /// Whether `node` counts.
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    fn holds(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        let count = self.0.iter().filter(|node| holds(**node)).count();
        count * 2 > self.0.len()
    }
}

impl Quorum for Majority {
    fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().copied().collect()
    }

    fn is_phase_one(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.holds(holds)
    }

    fn is_phase_two(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.holds(holds)
    }
}

/// The voters of a group: so many of them must hold an entry, and so many elect.
///
/// An entry is replicated once a **write quorum** holds it: a majority, or as many as was asked
/// for. It takes so many voters to elect that at least one of every write quorum is among them
/// (Howard and others, *Flexible Paxos*, 2016), and more than half in any case. Multi-Paxos would
/// do without the latter, since its ballots belong to one node each; but a term of Raft has one
/// leader only because any two of its majorities meet, and who is elected by fewer than can write
/// would have nothing to do.
///
/// # Invariants
/// - Every set that is enough to elect meets every set that is enough to replicate, and every other
///   one that is enough to elect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voters {
    nodes: BTreeSet<NodeId>,
    write_quorum: Option<NonZero<u8>>,
}

impl Voters {
    /// These nodes. `write_quorum` of them must hold an entry, or all of them if they are fewer;
    /// more than half, if it is `None`.
    pub fn new(nodes: impl IntoIterator<Item = NodeId>, write_quorum: Option<NonZero<u8>>) -> Self {
        let voters = Self { nodes: nodes.into_iter().collect(), write_quorum };
        let (count, elect) = (voters.nodes.len(), voters.election_quorum());
        let meet = elect + voters.write_quorum() > count && elect * 2 > count;
        assert!(meet && elect <= count.max(1), "{elect} of {count} elect: quorums do not meet");
        voters
    }

    /// Whether `node` is one of them.
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// How many must hold an entry: as many as was asked for, but never all of three or more, since
    /// one that is lost could not even be removed then.
    pub fn write_quorum(&self) -> usize {
        let majority = self.nodes.len() / 2 + 1;
        let wanted = self.write_quorum.map_or(majority, |count| count.get().into());
        wanted.min(majority.max(self.nodes.len().saturating_sub(1)))
    }

    /// Whether a group of so many voters can be founded with this write quorum. What only one holds
    /// would be lost with it, also when the group has grown; of all but one, one may fail.
    pub const fn is_valid_write_quorum(voters: usize, write_quorum: NonZero<u8>) -> bool {
        let count = write_quorum.get() as usize;
        count >= 2 && (count < voters || count == 2 && voters == 2)
    }

    /// How many elect a leader.
    pub fn election_quorum(&self) -> usize {
        let majority = self.nodes.len() / 2 + 1;
        majority.max((self.nodes.len() + 1).saturating_sub(self.write_quorum()))
    }

    /// The write quorum that was asked for, instead of a majority.
    pub const fn wanted_write_quorum(&self) -> Option<NonZero<u8>> {
        self.write_quorum
    }

    fn count(&self, holds: &dyn Fn(NodeId) -> bool) -> usize {
        self.nodes.iter().filter(|node| holds(**node)).count()
    }
}

impl Quorum for Voters {
    fn nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().copied().collect()
    }

    fn is_phase_one(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.count(holds) >= self.election_quorum()
    }

    fn is_phase_two(&self, holds: &dyn Fn(NodeId) -> bool) -> bool {
        self.count(holds) >= self.write_quorum()
    }

    /// As many as are a write quorum reached at least the value that stands at that place, if the
    /// greatest comes first.
    fn reached<V: Ord + Copy>(&self, value: impl Fn(NodeId) -> V) -> Option<V> {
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
    fn any_two_majorities_meet() {
        for size in 1..=7 {
            let majority = Majority::new((1..=size).map(node));
            let quorums: Vec<u64> =
                (0..1 << size).filter(|mask| majority.is_phase_one(&subset(*mask))).collect();
            for one in &quorums {
                for other in &quorums {
                    assert_ne!(one & other, 0, "size {size}: {one:b} and {other:b} do not meet");
                }
            }
        }
    }

    #[test]
    fn whoever_elects_meets_whoever_writes_and_whoever_elects() {
        for size in 1..=7_u8 {
            for write in (0..=9).map(NonZero::new) {
                let voters = Voters::new((1..=size.into()).map(node), write);
                let masks = 0..1_u64 << size;
                let electing = masks.clone().filter(|mask| voters.is_phase_one(&subset(*mask)));
                let writing = masks.filter(|mask| voters.is_phase_two(&subset(*mask)));
                let (electing, writing) = (Vec::from_iter(electing), Vec::from_iter(writing));
                assert!(!electing.is_empty() && !writing.is_empty(), "all together are enough");
                for one in &electing {
                    let apart = electing.iter().chain(&writing).find(|other| *other & one == 0);
                    assert_eq!(apart, None, "{write:?} of {size} write, and {one:b} elects");
                }
            }
        }
    }

    #[test]
    fn fewer_writers_take_more_electors() {
        let sizes = |size, write| {
            let voters = Voters::new((1..=size).map(node), NonZero::new(write));
            (voters.write_quorum(), voters.election_quorum())
        };
        // Of five voters, then of fewer and more with the same wish.
        let found = [0, 1, 2, 3, 4, 5, 6].map(|write| sizes(5, write));
        assert_eq!(found, [(3, 3), (1, 5), (2, 4), (3, 3), (4, 3), (4, 3), (4, 3)]);
        assert_eq!([1, 2, 3, 7].map(|size| sizes(size, 2)), [(1, 1), (2, 2), (2, 2), (2, 6)]);
        assert_eq!(sizes(0, 0), (1, 1), "nobody is no quorum");
    }

    #[test]
    fn reached_is_the_greatest_value_that_a_quorum_holds() {
        // Against the definition, for every assignment of 0..=3 to five nodes.
        let majority = Majority::new((1..=5).map(node));
        for code in 0..4_u32.pow(5) {
            let value = |node: NodeId| code / 4_u32.pow(node.number() as u32 - 1) % 4;
            let expected = (0..4).rev().find(|candidate| {
                (1..=5).filter(|number| value(node(*number)) >= *candidate).count() >= 3
            });
            assert_eq!(majority.reached(value), expected);
            for write in 0..=5 {
                let voters = Voters::new((1..=5).map(node), NonZero::new(write));
                let is_reached = |least: &u32| voters.is_phase_two(&|node| value(node) >= *least);
                assert_eq!(voters.reached(value), (0..4).rev().find(is_reached));
            }
        }
    }

    #[test]
    fn nobody_is_no_quorum() {
        assert_eq!(Majority::default().reached(|_| 7), None);
        assert!(!Majority::default().is_phase_one(&|_| true));
        assert_eq!(Voters::default().reached(|_| 7), None);
    }
}
