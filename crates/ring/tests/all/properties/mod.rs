//! Property tests for `Ring`, and their shared generators.

mod changes;
mod hostile;
mod large;
mod loads;
mod model;
mod shares;

use althing_ring::{KeyHasher, Node, PointBits, RapidHash, Settings};
use proptest::prelude::*;

/// Test hashers, from uniform to degenerate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hash {
    /// The default hasher.
    Good,
    /// Maps every input to one position.
    Constant(u64),
    /// Maps inputs to only eight positions.
    Crowded,
    /// Leaves the upper 36 bits zero, so most points collide.
    Low,
    /// Maps half of the inputs to a tiny range at the end of the hash space.
    Lopsided,
}

impl KeyHasher for Hash {
    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        let hash = RapidHash.hash_bytes(bytes);
        match self {
            Self::Good => hash,
            Self::Constant(position) => *position,
            Self::Crowded => hash & (0b111 << 61),
            Self::Low => hash >> 36,
            Self::Lopsided if hash & 1 == 0 => u64::MAX - (hash >> 30),
            Self::Lopsided => hash,
        }
    }
}

pub(crate) fn hash() -> impl Strategy<Value = Hash> {
    prop_oneof![
        3 => Just(Hash::Good),
        1 => prop_oneof![Just(0), Just(u64::MAX), any::<u64>()].prop_map(Hash::Constant),
        1 => Just(Hash::Crowded),
        1 => Just(Hash::Low),
        1 => Just(Hash::Lopsided),
    ]
}

pub(crate) fn settings() -> impl Strategy<Value = Settings> {
    let bits = prop_oneof![Just(PointBits::ThirtyTwo), Just(PointBits::FortyFour)];
    (1_u32..60, bits)
        .prop_map(|(points, bits)| Settings::default().points_per_weight(points).point_bits(bits))
}

/// Generates a node with one of 20 ids, a small weight, and an optional zone and rack.
pub(crate) fn node() -> impl Strategy<Value = Node<u32>> {
    let domain = || prop::option::of(prop_oneof![Just("x"), Just("y"), Just("z")]);
    (0_u32..20, 0_u32..4, domain(), domain()).prop_map(|(id, weight, zone, rack)| {
        let node = Node::new(id).weight(weight);
        let node = if let Some(zone) = zone { node.zone(zone) } else { node };
        if let Some(rack) = rack { node.rack(rack) } else { node }
    })
}

/// Generates nodes with distinct ids, in any order.
pub(crate) fn nodes() -> impl Strategy<Value = Vec<Node<u32>>> {
    prop::collection::vec(node(), 0..20).prop_map(|mut nodes| {
        let mut seen = Vec::new();
        nodes.retain(|node| {
            !seen.contains(&node.id) && {
                seen.push(node.id);
                true
            }
        });
        nodes
    })
}

/// Returns `count` uniformly distributed hashes.
pub(crate) fn spread(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(|number| RapidHash.hash_bytes(&number.to_le_bytes()))
}

/// Returns boundary hashes: at, just before and just after every point, and at both ends of the
/// hash space.
pub(crate) fn edges(points: impl Iterator<Item = u64>) -> Vec<u64> {
    let around = |point: u64| {
        let before = point.wrapping_sub(1);
        [point, before, point | 0xf_ffff, (point | 0xf_ffff).wrapping_add(1), point | 0xffff_ffff]
    };
    points.flat_map(around).chain([0, 1, u64::MAX]).collect()
}
