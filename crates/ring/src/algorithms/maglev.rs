//! Maglev hashing: a precomputed table that resolves a hash with one memory load.
//!
//! D. Eisenbud et al.: Maglev: A Fast and Reliable Software Network Load Balancer (2016), section
//! 3.4. Weights are implemented by giving lighter nodes fewer turns.

use alloc::collections::BinaryHeap;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::buckets::{BUCKETS_MAX, first_distinct};
use super::members::{WeightedNode, sorted_members};
use super::{impl_key_lookups, mix};
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::node::IntoNode;
use crate::placement::Placement;
use crate::ring::ImplicitHasher;

/// Minimum table entries per unit of weight. The paper recommends this for shares within 1%.
const ENTRIES_PER_WEIGHT: u64 = 100;

/// Marks a table entry that no node has claimed yet.
const UNCLAIMED: u32 = u32::MAX;

/// Minimum table size if the caller does not choose one.
const TABLE_SIZE_MIN: u64 = 1 << 16;

/// Maglev hashing: nodes take turns to claim entries of a lookup table, each in its own order.
///
/// Shares are almost equal, and a lookup is one load. Adding or removing a node also moves keys
/// between other nodes: about 1.5 times the necessary moves, at 100 entries per node. Every change
/// needs a new table, and **a different table size moves nearly every key**. If you expect growth,
/// choose the final size from the start.
///
/// ```
/// use althing_ring::Maglev;
///
/// let nodes = Maglev::new(["a", "b", "c"])?;
/// let replicas = nodes.replicas("user:42", 2);
/// assert_eq!(replicas[0], nodes.owner("user:42").expect("there are nodes"));
/// assert_eq!(nodes.table_size(), 65_537);
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Maglev<Id, H = ImplicitHasher> {
    members: Vec<WeightedNode<Id>>,
    /// Index into `members` for each table entry.
    table: Vec<u32>,
    hasher: H,
}

#[cfg(feature = "rapidhash")]
impl<Id: crate::NodeName> Maglev<Id> {
    /// Creates a table with the default hasher and at least 100 entries per unit of weight. The
    /// size is the first prime after a power of two, at least 65,537, so it changes only when the
    /// total weight doubles.
    ///
    /// ```
    /// use althing_ring::{Maglev, Node};
    ///
    /// let nodes = |weight| Maglev::new([Node::new("a").weight(weight)]);
    /// assert_eq!((nodes(1)?.table_size(), nodes(655)?.table_size()), (65_537, 65_537));
    /// assert_eq!(nodes(656)?.table_size(), 131_101);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a table size above 16,777,216.
    pub fn new<N: IntoNode<Id = Id>>(
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(crate::RapidHash, None, nodes)
    }
}

impl<Id: crate::NodeName, H: KeyHasher> Maglev<Id, H> {
    /// Creates a table with the given hasher. Its size is the first prime at or above `size_min`
    /// and the number of nodes. `None` chooses the size as `new` does.
    ///
    /// ```
    /// use althing_ring::{Maglev, RapidHash};
    ///
    /// let nodes = Maglev::with_hasher(RapidHash, Some(1_000_000), ["a", "b"])?;
    /// assert_eq!(nodes.table_size(), 1_000_003);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a table size above 16,777,216.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        hasher: H,
        size_min: Option<u32>,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let members = sorted_members(&hasher, nodes)?;
        let weight: u64 = members.iter().map(|member| u64::from(member.weight)).sum();
        let size = weight.saturating_mul(ENTRIES_PER_WEIGHT).max(TABLE_SIZE_MIN);
        // On overflow, any value above the limit gives the error below.
        let automatic = size.checked_next_power_of_two().unwrap_or(u64::MAX);
        // Every node needs an entry, even if the requested size is smaller.
        let needed = size_min.map_or(automatic, u64::from).max(members.len() as u64);
        if needed > BUCKETS_MAX as u64 {
            return Err(RingError::TooManyPoints { needed, max: BUCKETS_MAX });
        }
        let table = if members.is_empty() {
            Vec::new()
        } else {
            populate_table(&members, next_prime(needed))
        };
        Ok(Self { members, table, hasher })
    }
}

impl_key_lookups!(Maglev);

impl<Id, H> Maglev<Id, H> {
    /// Returns the number of table entries. Each uses four bytes.
    ///
    /// ```
    /// assert_eq!(althing_ring::Maglev::new(["a"])?.table_size(), 65_537);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn table_size(&self) -> usize {
        self.table.len()
    }

    /// Returns the table index of a hash by scaling its upper bits to the table size.
    #[inline]
    fn index_of(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.table.len() as u128) >> 64) as usize
    }
}

impl<Id, H> Placement<Id> for Maglev<Id, H> {
    #[inline]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        let slot = *self.table.get(self.index_of(hash))?;
        Some(&self.members[slot as usize].id)
    }

    /// Scans the table from the owner's entry, wrapping around at the end.
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        let wanted = found.len().min(self.members.len());
        let (before, after) = self.table.split_at(self.index_of(hash));
        let around = after.iter().chain(before).copied();
        for (replica, slot) in found.iter_mut().zip(first_distinct(around, wanted)) {
            *replica = Some(&self.members[slot as usize].id);
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.members.len()
    }
}

/// A node's preference order over the table. It visits every entry once because the size is prime.
struct Permutation {
    next: u64,
    skip: u64,
    turns: u64,
}

/// Fills the table by letting nodes claim entries in rounds. The heaviest node has a turn in every
/// round, and the others in proportion to their weight. Every node has a turn in the first round.
fn populate_table<Id>(members: &[WeightedNode<Id>], size: u64) -> Vec<u32> {
    let heaviest = members.iter().map(|member| u64::from(member.weight)).max().unwrap_or(1);
    let mut permutations: Vec<Permutation> = members
        .iter()
        .map(|member| Permutation {
            next: member.seed % size,
            skip: mix(member.seed) % (size - 1) + 1,
            turns: 0,
        })
        .collect();
    // Min-heap of each node's next turn, as (round, slot).
    let mut turns: BinaryHeap<Reverse<(u64, u32)>> =
        (0..members.len() as u32).map(|slot| Reverse((0, slot))).collect();
    let mut table = vec![UNCLAIMED; size as usize];
    for _ in 0..size {
        let mut turn = turns.peek_mut().expect("every node has a next turn");
        let slot = turn.0.1;
        let permutation = &mut permutations[slot as usize];
        while table[permutation.next as usize] != UNCLAIMED {
            permutation.next = (permutation.next + permutation.skip) % size;
        }
        table[permutation.next as usize] = slot;
        permutation.turns += 1;
        // At most 2^25 turns times 2^32, which fits in a `u64`.
        turn.0.0 = permutation.turns * heaviest / u64::from(members[slot as usize].weight);
    }
    table
}

/// Returns the smallest prime that is at least `number` and at least 3.
fn next_prime(number: u64) -> u64 {
    let is_prime = |candidate: u64| {
        let divisors = (3..).step_by(2).take_while(|divisor| divisor * divisor <= candidate);
        !divisors.into_iter().any(|divisor| candidate.is_multiple_of(divisor))
    };
    (number.max(3) | 1..).step_by(2).find(|candidate| is_prime(*candidate)).expect("a prime exists")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_gets_an_entry_before_any_gets_two() {
        let nodes =
            (0..11_u32).map(|id| crate::Node::new(id).weight(if id == 0 { 9_999 } else { 1 }));
        let hasher = |bytes: &[u8]| bytes.iter().fold(7, |hash, byte| mix(hash ^ u64::from(*byte)));
        let tight = Maglev::with_hasher(hasher, Some(11), nodes).expect("eleven nodes");
        assert_eq!(tight.table_size(), 11);
        assert_eq!(tight.replicas_of(0, 11).len(), 11);
    }

    #[test]
    fn the_size_is_the_next_prime() {
        for (number, expected) in
            [(0, 3), (3, 3), (4, 5), (100, 101), (65_536, 65_537), (1 << 24, 16_777_259)]
        {
            assert_eq!(next_prime(number), expected);
        }
    }
}
