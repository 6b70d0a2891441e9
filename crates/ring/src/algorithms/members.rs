//! Validates node lists and derives a hash seed for each node, for the algorithms other than the
//! ring.

use alloc::vec::Vec;

use super::mix;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::{IntoNode, Node};

/// Maximum number of nodes, the same as for a ring.
const MEMBERS_MAX: usize = crate::circle::Circle::SLOTS_MAX;

/// A node with a positive weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WeightedNode<Id> {
    pub(super) id: Id,
    pub(super) weight: u32,
    /// Hash of the node's name. Distinct between members with high probability.
    pub(super) seed: u64,
}

/// Returns the nodes with a positive weight, sorted by id. Fails on duplicates or too many nodes.
pub(super) fn sorted_members<N: IntoNode>(
    hasher: &impl KeyHasher,
    nodes: impl IntoIterator<Item = N>,
) -> Result<Vec<WeightedNode<N::Id>>, RingError> {
    let mut nodes = collect_nodes(nodes)?;
    nodes.sort_by(|one, other| one.id.cmp(&other.id));
    if nodes.windows(2).any(|pair| pair[0].id == pair[1].id) {
        return Err(RingError::DuplicateNode);
    }
    let mut name = Vec::new();
    let mut members = Vec::with_capacity(nodes.len());
    for node in nodes.into_iter().filter(|node| node.weight > 0) {
        name.clear();
        node.id.write_name(&mut name);
        let seed = mix(hasher.hash_bytes(&name));
        members.push(WeightedNode { id: node.id, weight: node.weight, seed });
    }
    deduplicate_seeds(&mut members);
    Ok(members)
}

/// Collects the nodes, failing if there are more than [`MEMBERS_MAX`].
pub(super) fn collect_nodes<N: IntoNode>(
    nodes: impl IntoIterator<Item = N>,
) -> Result<Vec<Node<N::Id>>, RingError> {
    let nodes = nodes.into_iter().take(MEMBERS_MAX + 1).map(IntoNode::into_node);
    let nodes: Vec<_> = nodes.collect();
    if nodes.len() > MEMBERS_MAX {
        return Err(RingError::TooManyNodes { max: MEMBERS_MAX });
    }
    Ok(nodes)
}

/// Gives distinct seeds, in id order, to members whose names have the same hash. Only a poor hasher
/// causes this, but such members would otherwise collide on every key.
fn deduplicate_seeds<Id>(members: &mut [WeightedNode<Id>]) {
    let mut order: Vec<(u64, usize)> =
        members.iter().enumerate().map(|(position, member)| (member.seed, position)).collect();
    order.sort_unstable();
    for same in order.chunk_by(|one, other| one.0 == other.0) {
        for (number, &(seed, position)) in (0_u64..).zip(same).skip(1) {
            members[position].seed = mix(seed ^ mix(number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_have_weight_and_are_sorted_by_id() {
        let hasher = |bytes: &[u8]| bytes.len() as u64;
        let nodes = [Node::new("c"), Node::new("a").weight(2), Node::new("b").weight(0)];
        let members = sorted_members(&hasher, nodes).expect("three nodes");
        let seen: Vec<_> = members.iter().map(|member| (member.id, member.weight)).collect();
        assert_eq!(seen, [("a", 2), ("c", 1)]);
        // This hasher returns the name's length, so both names have the same hash.
        assert_ne!(members[0].seed, members[1].seed);
        assert_eq!(sorted_members(&hasher, ["a", "a"]), Err(RingError::DuplicateNode));
    }
}
