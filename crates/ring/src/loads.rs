//! Consistent hashing with bounded loads: caps each node's load for any key distribution.
//!
//! V. Mirrokni, M. Thorup, M. Zadimoghaddam: Consistent Hashing with Bounded Loads (2016), with
//! capacities in proportion to weights.

use alloc::collections::BTreeMap;
use core::fmt;

use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::Node;
use crate::ring::Ring;

/// Tracks the load of each node and caps it near the node's fair share.
///
/// With a slack of `e` percent and `n` assigned items including the new one, a node with weight `w`
/// out of a total `W` accepts at most `ceil((1 + e/100) * n * w / W)` items. If the owner is full,
/// the item goes to the next node on the ring that has capacity. Less slack gives a more even load
/// but longer searches.
///
/// ```
/// use althing_ring::{Loads, Ring};
///
/// let ring = Ring::new(["a", "b", "c"])?;
/// let mut loads = Loads::new(25);
/// for _ in 0..300 {
///     loads.assign(&ring, "hot key")?;
/// }
/// assert!(["a", "b", "c"].iter().all(|node| loads.load(node) <= 125));
/// assert_eq!(loads.total(), 300);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// For other limits, such as a number of connections per node, use [`Ring::find_node`].
///
/// Loads are tracked by node id, so the ring may change between calls. A node that is then above
/// its bound keeps its items until they are released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loads<Id: Ord> {
    slack_percent: u16,
    total: u64,
    loads: BTreeMap<Id, u64>,
}

/// The error from assigning or releasing an item.
///
/// ```
/// use althing_ring::{Loads, LoadsError, Ring};
///
/// let empty = Ring::<u32>::default();
/// assert_eq!(Loads::new(25).assign(&empty, "key"), Err(LoadsError::NoNodes));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LoadsError {
    /// The ring has no node with a positive weight.
    NoNodes,
    /// The node has no load to release.
    NothingToRelease,
}

impl<Id: Ord + Clone> Loads<Id> {
    /// Creates an empty tracker. A slack of 25 lets a node take 25% more than its share; 0 allows
    /// only rounding up.
    ///
    /// ```
    /// assert_eq!(althing_ring::Loads::<u32>::new(25).total(), 0);
    /// ```
    pub fn new(slack_percent: u16) -> Self {
        Self { slack_percent, total: 0, loads: BTreeMap::new() }
    }

    /// Returns the number of items assigned to a node.
    ///
    /// ```
    /// assert_eq!(althing_ring::Loads::<u32>::new(25).load(&7), 0);
    /// ```
    pub fn load(&self, id: &Id) -> u64 {
        self.loads.get(id).copied().unwrap_or(0)
    }

    /// Returns the number of items assigned to all nodes.
    ///
    /// ```
    /// let mut loads = althing_ring::Loads::new(25);
    /// loads.assign(&althing_ring::Ring::new(["a"])?, "key")?;
    /// assert_eq!(loads.total(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Assigns one item to the owner of `key`, or to the next node with capacity if the owner is
    /// full. Pass the returned id to [`Self::release`] when the item is done.
    ///
    /// ```
    /// use althing_ring::{Loads, Ring};
    ///
    /// let ring = Ring::new(["a", "b"])?;
    /// let mut loads = Loads::new(0);
    /// let first = loads.assign(&ring, "key")?;
    /// let second = loads.assign(&ring, "key")?;
    /// assert_ne!(first, second);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if no node has a positive weight. The nodes are never all full, because their bounds
    /// sum to more than the total load.
    pub fn assign<'a, H: KeyHasher>(
        &mut self,
        ring: &'a Ring<Id, H>,
        key: impl AsRef<[u8]>,
    ) -> Result<&'a Id, LoadsError>
    where
        Id: NodeName,
    {
        self.assign_hash(ring, ring.hash(key))
    }

    /// Like [`Self::assign`], but takes the hash of a key.
    ///
    /// ```
    /// use althing_ring::{Loads, Placement, Ring};
    ///
    /// let ring = Ring::new(["a", "b"])?;
    /// assert_eq!(Loads::new(25).assign_hash(&ring, 7).ok(), ring.owner_of(7));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Same as [`Self::assign`].
    pub fn assign_hash<'a, H>(
        &mut self,
        ring: &'a Ring<Id, H>,
        hash: u64,
    ) -> Result<&'a Id, LoadsError> {
        let has_room =
            |node: &Node<Id>| self.load(&node.id) < self.bound_of_weight(ring, node.weight);
        // The bounds sum to more than the total load, so some node has capacity.
        let id = ring.find_node(hash, has_room).ok_or(LoadsError::NoNodes)?;
        // A counter that grows by one per call cannot reach 2^64.
        self.total += 1;
        *self.loads.entry(id.clone()).or_insert(0) += 1;
        Ok(id)
    }

    /// Releases one item from a node.
    ///
    /// ```
    /// use althing_ring::{Loads, LoadsError, Ring};
    ///
    /// let ring = Ring::new(["a"])?;
    /// let mut loads = Loads::new(25);
    /// let node = *loads.assign(&ring, "key")?;
    /// loads.release(&node)?;
    /// assert_eq!(loads.release(&node), Err(LoadsError::NothingToRelease));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the node has no load.
    pub fn release(&mut self, id: &Id) -> Result<(), LoadsError> {
        let load = self.loads.get_mut(id).ok_or(LoadsError::NothingToRelease)?;
        *load -= 1;
        self.total -= 1;
        if *load == 0 {
            self.loads.remove(id);
        }
        Ok(())
    }

    /// Discards the load of a node that left the ring, and returns that load.
    ///
    /// ```
    /// use althing_ring::{Loads, Ring};
    ///
    /// let ring = Ring::new(["a"])?;
    /// let mut loads = Loads::new(25);
    /// loads.assign(&ring, "key")?;
    /// assert_eq!((loads.forget(&"a"), loads.total()), (1, 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn forget(&mut self, id: &Id) -> u64 {
        let load = self.loads.remove(id).unwrap_or(0);
        self.total -= load;
        load
    }

    /// Returns the maximum load of a node after one more item is assigned, or 0 if the node is not
    /// in the ring.
    ///
    /// ```
    /// use althing_ring::{Loads, Node, Ring};
    ///
    /// let ring = Ring::new([Node::new("a"), Node::new("b").weight(3)])?;
    /// let mut loads = Loads::new(50);
    /// for key in 0_u8..99 {
    ///     loads.assign(&ring, [key])?;
    /// }
    /// assert_eq!((loads.bound(&ring, &"a"), loads.bound(&ring, &"b")), (38, 113));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn bound<H>(&self, ring: &Ring<Id, H>, id: &Id) -> u64 {
        ring.node(id).map_or(0, |node| self.bound_of_weight(ring, node.weight))
    }

    fn bound_of_weight<H>(&self, ring: &Ring<Id, H>, weight: u32) -> u64 {
        if ring.weight == 0 {
            return 0;
        }
        // At most 2^17 * 2^64 * 2^32, which fits in a `u128`.
        let percent = u128::from(self.slack_percent) + 100;
        let share = percent * (u128::from(self.total) + 1) * u128::from(weight);
        u64::try_from(share.div_ceil(100 * u128::from(ring.weight))).unwrap_or(u64::MAX)
    }
}

impl fmt::Display for LoadsError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NoNodes => "the ring has no node with a positive weight",
            Self::NothingToRelease => "the node has no load to release",
        })
    }
}

impl core::error::Error for LoadsError {}
