//! The lookup trait that all algorithms implement.

use alloc::vec;
use alloc::vec::Vec;

/// Maps key hashes to nodes.
///
/// The input is a 64-bit hash from a [`KeyHasher`](crate::KeyHasher), so a key can be hashed once
/// and looked up in several placements. The trait is dyn-compatible:
///
/// ```
/// use althing_ring::{Placement, Ring};
///
/// let ring = Ring::new(["a", "b", "c"])?;
/// let placement: &dyn Placement<&str> = &ring;
/// assert_eq!(placement.owner_of(7), placement.replicas_of(7, 2).first().copied());
/// # Ok::<(), althing_ring::RingError>(())
/// ```
///
/// **Guarantees of every implementation**
/// - Results depend only on the nodes and the hash, unless the algorithm documents that it depends
///   on node order or history.
/// - The first replica is the owner, and replicas are distinct.
/// - A node of weight 0 is never an owner or a replica.
pub trait Placement<Id> {
    /// Returns the node that owns `hash`, or `None` if no node has a positive weight.
    fn owner_of(&self, hash: u64) -> Option<&Id>;

    /// Writes the distinct replicas of `hash` to the front of `found`, in preference order with the
    /// owner first. Returns their number, which is less than `found.len()` only if there are too
    /// few nodes. The rest of `found` is unchanged.
    ///
    /// Unlike [`Self::replicas_of`], this does not allocate the result.
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize;

    /// Returns the number of nodes that can own keys, which excludes nodes of weight 0.
    fn live_nodes(&self) -> usize;

    /// Returns up to `count` replicas of `hash`, in the order of [`Self::replicas_into`].
    fn replicas_of(&self, hash: u64, count: usize) -> Vec<&Id> {
        let mut found = vec![None; count.min(self.live_nodes())];
        let count = self.replicas_into(hash, &mut found);
        found.truncate(count);
        found.into_iter().flatten().collect()
    }
}
