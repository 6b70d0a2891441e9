//! MementoHash: jump hashing that supports removing any bucket, not only the last.
//!
//! M. Coluzzi, A. Brocco, A. Antonucci, T. Leidi: MementoHash: A Stateful, Minimal Memory, Best
//! Performing Consistent Hash Algorithm (2023).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::buckets::{BUCKETS_MAX, distinct_owners};
use super::members::collect_nodes;
use super::{impl_key_lookups, jump, rehash};
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::node::{IntoNode, Node};
use crate::placement::Placement;
use crate::ring::ImplicitHasher;

/// MementoHash: supports adding and removing nodes in any order, with shares as even as random
/// assignment. It stores only the node of each bucket and one entry per removed bucket.
///
/// **Owners depend on the history of changes.** Programs agree only if they start with the same
/// nodes, in any order, and apply the same changes in the same order. A node of weight `w` has `w`
/// buckets.
///
/// ```
/// use althing_ring::Memento;
///
/// let mut nodes = Memento::new(["a", "b", "c", "d"])?;
/// let before = *nodes.owner("user:42").expect("there are nodes");
/// nodes.remove(&"b")?;
/// let after = *nodes.owner("user:42").expect("there are nodes");
/// assert!(after == before || before == "b");
/// nodes.add("b")?;
/// assert_eq!(nodes.owner("user:42"), Some(&before));
/// # Ok::<(), althing_ring::RingError>(())
/// ```
///
/// **Invariant**: every bucket below `owners.len()` is either in `removed`, and its entry in
/// `owners` is stale, or belongs to exactly one of `nodes`.
#[derive(Clone, Debug)]
pub struct Memento<Id, H = ImplicitHasher> {
    /// Index into `ids` for each bucket.
    owners: Vec<u32>,
    ids: Vec<Option<Id>>,
    free: Vec<u32>,
    nodes: BTreeMap<Id, NodeBuckets>,
    live: usize,
    removed: BTreeMap<u32, RemovedBucket>,
    /// The most recently removed bucket, which is reused first.
    last_removed: u32,
    hasher: H,
}

/// A node's index in `ids`, and its buckets.
#[derive(Clone, Debug)]
struct NodeBuckets {
    index: u32,
    buckets: Vec<u32>,
}

/// A removed bucket: the paper's entry `<b, c, p>`.
#[derive(Clone, Copy, Debug)]
struct RemovedBucket {
    /// Number of working buckets after the removal, which is also the replacing bucket.
    working: u32,
    /// The previously removed bucket.
    previous: u32,
}

#[cfg(feature = "rapidhash")]
impl<Id: crate::NodeName> Memento<Id> {
    /// Creates a placement of `nodes` with the default hasher.
    ///
    /// ```
    /// use althing_ring::Memento;
    ///
    /// let nodes = Memento::new(["a", "b"])?;
    /// let reversed = Memento::new(["b", "a"])?;
    /// assert_eq!(nodes.owner("user:42"), reversed.owner("user:42"));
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

impl<Id: crate::NodeName, H: KeyHasher> Memento<Id, H> {
    /// Creates a placement of `nodes` with the given hasher.
    ///
    /// ```
    /// use althing_ring::{Memento, RapidHash};
    ///
    /// assert!(Memento::with_hasher(RapidHash, ["a", "b"])?.owner("user:42").is_some());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a total weight above 16,777,216.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let mut nodes = collect_nodes(nodes)?;
        nodes.sort_by(|one, other| one.id.cmp(&other.id));
        let mut all = Self {
            owners: Vec::new(),
            ids: Vec::new(),
            free: Vec::new(),
            nodes: BTreeMap::new(),
            live: 0,
            removed: BTreeMap::new(),
            last_removed: 0,
            hasher,
        };
        for node in nodes {
            all.add(node)?;
        }
        Ok(all)
    }

    /// Adds a node. Keys move only to the new node.
    ///
    /// ```
    /// use althing_ring::{Memento, RingError};
    ///
    /// assert_eq!(Memento::new(["a", "b"])?.add("a"), Err(RingError::DuplicateNode));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, or a total weight above 16,777,216.
    pub fn add(&mut self, node: impl IntoNode<Id = Id>) -> Result<(), RingError> {
        let Node { id, weight, .. } = node.into_node();
        if self.nodes.contains_key(&id) {
            return Err(RingError::DuplicateNode);
        }
        let needed = self.working_bucket_count() as u64 + u64::from(weight);
        if needed > BUCKETS_MAX as u64 {
            return Err(RingError::TooManyPoints { needed, max: BUCKETS_MAX });
        }
        let index = self.free.pop().unwrap_or(self.ids.len() as u32);
        if index as usize == self.ids.len() {
            self.ids.push(None);
        }
        self.ids[index as usize] = Some(id.clone());
        let buckets = (0..weight).map(|_| self.add_bucket(index)).collect();
        self.live += usize::from(weight > 0);
        self.nodes.insert(id, NodeBuckets { index, buckets });
        Ok(())
    }

    /// Removes a node. Only its keys move.
    ///
    /// ```
    /// use althing_ring::{Memento, RingError};
    ///
    /// assert_eq!(Memento::new(["a", "b"])?.remove(&"c"), Err(RingError::UnknownNode));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if no node has this id.
    pub fn remove(&mut self, id: &Id) -> Result<(), RingError> {
        let NodeBuckets { index, buckets } = self.nodes.remove(id).ok_or(RingError::UnknownNode)?;
        self.live -= usize::from(!buckets.is_empty());
        // Remove in reverse, so that removing the newest node leaves no entries in `removed`.
        buckets.into_iter().rev().for_each(|bucket| self.remove_bucket(bucket));
        self.ids[index as usize] = None;
        self.free.push(index);
        Ok(())
    }

    /// Restores the most recently removed bucket, or appends a new one (algorithm 3 of the paper).
    fn add_bucket(&mut self, index: u32) -> u32 {
        let Some(RemovedBucket { previous, .. }) = self.removed.remove(&self.last_removed) else {
            self.owners.push(index);
            return self.owners.len() as u32 - 1;
        };
        let bucket = self.last_removed;
        self.owners[bucket as usize] = index;
        self.last_removed = previous;
        bucket
    }

    /// Removes a bucket (algorithm 2 of the paper). Records it in `removed`, unless it is the last
    /// bucket and `removed` is empty.
    fn remove_bucket(&mut self, bucket: u32) {
        if self.removed.is_empty() && bucket as usize + 1 == self.owners.len() {
            self.owners.pop();
            return;
        }
        let working = self.working_bucket_count() as u32 - 1;
        // The first removed bucket has no predecessor and points to itself.
        let previous = if self.removed.is_empty() { bucket } else { self.last_removed };
        self.removed.insert(bucket, RemovedBucket { working, previous });
        self.last_removed = bucket;
    }
}

impl_key_lookups!(Memento);

impl<Id, H> Memento<Id, H> {
    /// Returns the number of buckets that are not removed.
    fn working_bucket_count(&self) -> usize {
        self.owners.len() - self.removed.len()
    }

    /// Returns the owner's index in `ids` (algorithm 4 of the paper). A hash that hits a removed
    /// bucket is rehashed among the buckets that remained after that removal.
    fn owner_index(&self, hash: u64) -> Option<u32> {
        if self.working_bucket_count() == 0 {
            return None;
        }
        let mut bucket = jump(hash, self.owners.len() as u32)?;
        while let Some(removed) = self.removed.get(&bucket) {
            // Invert the hash to keep this independent of the rehashes that select replicas.
            let rehashed = rehash(!hash, u64::from(bucket) + 1);
            let mut next = ((u128::from(rehashed) * u128::from(removed.working)) >> 64) as u32;
            // A bucket that had already been removed at that time stands for its replacement.
            while let Some(earlier) =
                self.removed.get(&next).filter(|e| e.working >= removed.working)
            {
                next = earlier.working;
            }
            bucket = next;
        }
        Some(self.owners[bucket as usize])
    }

    fn id(&self, index: u32) -> &Id {
        self.ids[index as usize].as_ref().expect("a bucket that is not removed has a node")
    }
}

impl<Id, H> Placement<Id> for Memento<Id, H> {
    #[inline]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        self.owner_index(hash).map(|index| self.id(index))
    }

    /// Selects the distinct owners of successive rehashes of `hash`.
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        let wanted = found.len().min(self.live);
        let all = self.nodes.values().filter(|node| !node.buckets.is_empty());
        let all = all.map(|node| node.index);
        let ids = distinct_owners(hash, wanted, |hash| self.owner_index(hash), all);
        for (replica, index) in found.iter_mut().zip(ids) {
            *replica = Some(self.id(index));
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.live
    }
}
