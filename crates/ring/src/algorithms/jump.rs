//! Jump consistent hash: maps a hash to a numbered bucket without a lookup table.
//!
//! J. Lamping, E. Veach: A Fast, Minimal Memory, Consistent Hash Algorithm (2014).

use alloc::vec::Vec;

use super::buckets::{BUCKETS_MAX, distinct_owners};
use super::impl_key_lookups;
use super::members::collect_nodes;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::node::IntoNode;
use crate::placement::Placement;
use crate::ring::ImplicitHasher;

/// Returns the bucket of `hash` in `0..buckets`, or `None` if `buckets` is 0. When a bucket is
/// added, a hash either stays in its bucket or moves to the new one.
///
/// ```
/// use althing_ring::jump;
///
/// assert_eq!(jump(256, 1024), Some(520));
/// assert!([Some(520), Some(1024)].contains(&jump(256, 1025)));
/// assert_eq!(jump(256, 0), None);
/// ```
#[must_use]
pub fn jump(hash: u64, buckets: u32) -> Option<u32> {
    let mut state = hash;
    let mut bucket = None;
    let mut next = 0_i64;
    while next < i64::from(buckets) {
        bucket = Some(next as u32);
        // The constants are from the paper.
        state = state.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        let random = ((state >> 33) as i64 + 1) as f64;
        // At most 2^63, where the cast saturates. Signed, because CPUs convert signed integers
        // faster.
        next = ((next + 1) as f64 * ((1_i64 << 31) as f64 / random)) as i64;
    }
    bucket
}

/// Jump consistent hashing over an ordered list of nodes.
///
/// **Node order matters.** Only appending a node or removing the last one avoids moving keys
/// between the others. This suits numbered shards. A node of weight `w` has `w` consecutive
/// buckets.
///
/// ```
/// use althing_ring::Jump;
///
/// let mut shards = Jump::new(["shard-0", "shard-1"])?;
/// let before = *shards.owner("user:42").expect("there are shards");
/// shards.push("shard-2")?;
/// let after = *shards.owner("user:42").expect("there are shards");
/// assert!(after == before || after == "shard-2");
/// assert_eq!(shards.pop().map(|node| node.id), Some("shard-2"));
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Jump<Id, H = ImplicitHasher> {
    nodes: Vec<crate::Node<Id>>,
    /// Index into `nodes` for each bucket.
    buckets: Vec<u32>,
    live: usize,
    hasher: H,
}

#[cfg(feature = "rapidhash")]
impl<Id: crate::NodeName> Jump<Id> {
    /// Creates a placement of `nodes` in the given order, with the default hasher.
    ///
    /// ```
    /// use althing_ring::Jump;
    ///
    /// let nodes = Jump::new(["a", "b"])?;
    /// let reversed = Jump::new(["b", "a"])?;
    /// assert_ne!(nodes.owner("user:42"), reversed.owner("user:42"));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a total weight above 16,777,216.
    pub fn new<N: IntoNode<Id = Id>>(
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(crate::RapidHash, nodes)
    }
}

impl<Id: crate::NodeName, H: KeyHasher> Jump<Id, H> {
    /// Creates a placement of `nodes` in the given order, with the given hasher.
    ///
    /// ```
    /// use althing_ring::{Jump, RapidHash};
    ///
    /// assert!(Jump::with_hasher(RapidHash, ["a", "b"])?.owner("user:42").is_some());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a total weight above 16,777,216.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let nodes = collect_nodes(nodes)?;
        let mut ids: Vec<&Id> = nodes.iter().map(|node| &node.id).collect();
        ids.sort_unstable();
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(RingError::DuplicateNode);
        }
        let mut all = Self { nodes: Vec::new(), buckets: Vec::new(), live: 0, hasher };
        for node in nodes {
            all.append(node)?;
        }
        Ok(all)
    }

    /// Appends a node. Takes time linear in the number of nodes.
    ///
    /// ```
    /// use althing_ring::{Jump, RingError};
    ///
    /// assert_eq!(Jump::new(["a", "b"])?.push("a"), Err(RingError::DuplicateNode));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, or a total weight above 16,777,216.
    pub fn push(&mut self, node: impl IntoNode<Id = Id>) -> Result<(), RingError> {
        let node = node.into_node();
        if self.nodes.iter().any(|other| other.id == node.id) {
            return Err(RingError::DuplicateNode);
        }
        self.append(node)
    }

    fn append(&mut self, node: crate::Node<Id>) -> Result<(), RingError> {
        let needed = self.buckets.len() as u64 + u64::from(node.weight);
        if needed > BUCKETS_MAX as u64 {
            return Err(RingError::TooManyPoints { needed, max: BUCKETS_MAX });
        }
        self.live += usize::from(node.weight > 0);
        self.buckets.resize(needed as usize, self.nodes.len() as u32);
        self.nodes.push(node);
        Ok(())
    }

    /// Removes and returns the last node, or `None` if there are no nodes.
    ///
    /// ```
    /// let mut nodes = althing_ring::Jump::new(["b", "a"])?;
    /// assert_eq!(nodes.pop().map(|node| node.id), Some("a"));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn pop(&mut self) -> Option<crate::Node<Id>> {
        let node = self.nodes.pop()?;
        self.live -= usize::from(node.weight > 0);
        self.buckets.truncate(self.buckets.len() - node.weight as usize);
        Some(node)
    }
}

impl_key_lookups!(Jump);

impl<Id, H> Jump<Id, H> {
    #[inline]
    fn owner_index(&self, hash: u64) -> Option<u32> {
        Some(self.buckets[jump(hash, self.buckets.len() as u32)? as usize])
    }
}

impl<Id, H> Placement<Id> for Jump<Id, H> {
    #[inline]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        Some(&self.nodes[self.owner_index(hash)? as usize].id)
    }

    /// Selects the distinct owners of successive rehashes of `hash`.
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        let wanted = found.len().min(self.live);
        let all = self.buckets.iter().copied();
        let positions = distinct_owners(hash, wanted, |hash| self.owner_index(hash), all);
        for (replica, position) in found.iter_mut().zip(positions) {
            *replica = Some(&self.nodes[position as usize].id);
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.live
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_published_test_vectors() {
        // Test vectors that other implementations also use.
        for (hash, buckets, expected) in [
            (1, 1, 0),
            (42, 57, 43),
            (0xdead_10cc, 1, 0),
            (0xdead_10cc, 666, 361),
            (256, 1024, 520),
        ] {
            assert_eq!(jump(hash, buckets), Some(expected), "{hash} of {buckets}");
        }
    }

    #[test]
    fn terminates_for_extreme_inputs() {
        for hash in [0, 1, u64::MAX, 1 << 63] {
            assert!(jump(hash, u32::MAX).expect("there are buckets") < u32::MAX);
        }
    }
}
