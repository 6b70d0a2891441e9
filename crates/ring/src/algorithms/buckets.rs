//! The bucket limit and replica selection shared by the algorithms other than the ring.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::rehash;

/// Maximum total number of buckets, which keeps a large weight from exhausting memory.
pub(super) const BUCKETS_MAX: usize = 1 << 24;

/// Returns the indexes of `wanted` distinct nodes: the owner of `hash`, then the owners of its
/// rehashes. If those are too few, takes the rest from `all` in order.
pub(super) fn distinct_owners(
    hash: u64,
    wanted: usize,
    owner_of: impl Fn(u64) -> Option<u32>,
    all: impl Iterator<Item = u32>,
) -> Vec<u32> {
    // Twelve draws per replica are enough, except for the last few of very unequal nodes.
    let draws = (0..12 * wanted as u64).filter_map(|number| owner_of(rehash(hash, number)));
    first_distinct(draws.chain(all), wanted)
}

/// Returns the first `wanted` distinct values of `all`, in order.
pub(super) fn first_distinct(all: impl Iterator<Item = u32>, wanted: usize) -> Vec<u32> {
    /// Maximum set size for which a linear scan is faster than a `BTreeSet`.
    const LINEAR_SCAN_MAX: usize = 16;
    let mut found = Vec::with_capacity(wanted);
    let mut seen = BTreeSet::new();
    for position in all {
        if found.len() == wanted {
            break;
        }
        let is_new = if wanted <= LINEAR_SCAN_MAX {
            !found.contains(&position)
        } else {
            seen.insert(position)
        };
        if is_new {
            found.push(position);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_replicas_are_filled_in_order() {
        let stuck = |_| Some(7);
        assert_eq!(distinct_owners(1, 3, stuck, [5, 7, 6].into_iter()), [7, 5, 6]);
        assert_eq!(distinct_owners(1, 3, |_| None, [5].into_iter()), [5]);
        let many = distinct_owners(1, 40, |hash| Some((hash % 50) as u32), 0..50);
        let sorted: BTreeSet<u32> = many.iter().copied().collect();
        assert_eq!((many.len(), sorted.len()), (40, 40));
    }
}
