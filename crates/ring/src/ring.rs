//! [`Ring`]: consistent hashing with weighted virtual nodes.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::fmt;

use crate::circle::Circle;
use crate::domains::Domains;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::{IntoNode, Node};
use crate::node_table::NodeTable;
use crate::placement::Placement;
use crate::settings::Settings;

/// The hasher type if `H` is omitted. Without the feature `rapidhash`, the caller passes one.
#[cfg(feature = "rapidhash")]
pub(crate) type ImplicitHasher = crate::hasher::RapidHash;
#[cfg(not(feature = "rapidhash"))]
pub(crate) type ImplicitHasher = crate::hasher::HashFn;

/// A consistent hash ring with virtual nodes (*points*). A key belongs to the node of the first
/// point at or after its hash.
///
/// ```
/// use althing_ring::Ring;
///
/// let mut ring = Ring::new(["a", "b", "c"])?;
/// let before = *ring.owner("user:42").expect("there are nodes");
/// ring.add("d")?;
/// let after = *ring.owner("user:42").expect("there are nodes");
/// assert!(after == before || after == "d");
/// # Ok::<(), althing_ring::RingError>(())
/// ```
///
/// **Point positions.** Point `k` of a node, counting from 0, is the hash of the node's name
/// followed by `k` as four little-endian bytes. A node has [`Settings::points_per_weight`] points
/// per unit of weight, regardless of other nodes. A change to one node therefore never moves keys
/// between other nodes. Colliding points are all kept, and the smallest id comes first.
///
/// **Hasher type.** With the default feature `rapidhash`, `H` defaults to `RapidHash`. Without the
/// feature, always name `H`, as in `Ring<Id, HashFn>`. An omitted `H` then means
/// [`HashFn`](crate::HashFn), but changes if another crate in the build enables the feature.
///
/// **Invariant**: `circle` holds exactly the points of the nodes in `node_table`, ordered by
/// position, then id. `live`, `weight` and `domains` count only nodes that have points.
#[derive(Clone)]
pub struct Ring<Id, H = ImplicitHasher> {
    pub(crate) circle: Circle,
    pub(crate) node_table: NodeTable<Id>,
    pub(crate) domains: Domains,
    pub(crate) live: usize,
    pub(crate) weight: u64,
    pub(crate) mask: u64,
    pub(crate) settings: Settings,
    pub(crate) hasher: H,
}

#[cfg(feature = "rapidhash")]
impl<Id: NodeName> Ring<Id> {
    /// Creates a ring from ids or [`Node`]s, with the default hasher and 160 points per unit of
    /// weight.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let ring = Ring::new(["a", "b"])?;
    /// assert_eq!(ring, Ring::new([Node::new("b"), Node::new("a").weight(1)])?);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or too many points.
    pub fn new<N: IntoNode<Id = Id>>(
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(Settings::default(), crate::RapidHash, nodes)
    }
}

impl<Id: NodeName, H: KeyHasher> Ring<Id, H> {
    /// Creates a ring with the given settings and hasher.
    ///
    /// ```
    /// use althing_ring::{KeyHasher, Node, Ring, Settings};
    ///
    /// let fnv = |bytes: &[u8]| {
    ///     const PRIME: u64 = 0x100_0000_01b3;
    ///     let step = |hash: u64, &byte: &u8| (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    ///     // The ring uses the upper bits, which FNV mixes poorly, so multiply once more.
    ///     bytes.iter().fold(0xcbf2_9ce4_8422_2325, step).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    /// };
    /// let nodes = [Node::new(1_u32), Node::new(2).weight(3)];
    /// let ring = Ring::with_hasher(Settings::default(), fnv, nodes)?;
    /// assert!(ring.owner("user:42").is_some());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, too many points, or a `points_per_weight` of 0.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        settings: Settings,
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let settings = settings.points_max(settings.points_max);
        if settings.points_per_weight == 0 {
            return Err(RingError::NoPointsPerWeight);
        }
        let nodes: Vec<Node<Id>> =
            nodes.into_iter().take(Circle::SLOTS_MAX + 1).map(IntoNode::into_node).collect();
        if nodes.len() > Circle::SLOTS_MAX {
            return Err(RingError::TooManyNodes { max: Circle::SLOTS_MAX });
        }
        let node_table = NodeTable::new(nodes).ok_or(RingError::DuplicateNode)?;
        let mut ring = Self {
            circle: Circle::default(),
            node_table,
            domains: Domains::default(),
            live: 0,
            weight: 0,
            mask: settings.point_bits.mask(),
            settings,
            hasher,
        };
        ring.build_circle()?;
        Ok(ring)
    }

    /// Computes the points of all nodes. The circle must still be empty.
    fn build_circle(&mut self) -> Result<(), RingError> {
        let mut needed = 0_u64;
        for &slot in self.node_table.slots_by_id() {
            needed = needed.saturating_add(self.point_count(self.node_table.node(slot)));
        }
        self.check_point_limit(needed)?;
        let mut entries = Vec::with_capacity(Circle::initial_capacity(needed as usize));
        for slot in 0..self.node_table.slot_count() as u32 {
            let points = self.point_count(self.node_table.node(slot));
            self.append_point_entries(slot, 0..points, &mut entries);
            if points > 0 {
                self.add_to_totals(slot);
            }
        }
        // Slots are in id order here, so the stable sort orders colliding points by id.
        self.circle = Circle::from_entries(entries);
        Ok(())
    }

    /// Returns the hash of `key`, for methods such as [`Placement::owner_of`].
    ///
    /// ```
    /// use althing_ring::{Placement, Ring};
    ///
    /// let ring = Ring::new(["a", "b", "c"])?;
    /// assert_eq!(ring.owner_of(ring.hash("user:42")), ring.owner("user:42"));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn hash(&self, key: impl AsRef<[u8]>) -> u64 {
        self.hasher.hash_bytes(key.as_ref())
    }

    /// Returns the node that owns `key`, or `None` if no node has a positive weight.
    ///
    /// ```
    /// use althing_ring::Ring;
    ///
    /// let ring = Ring::new([10_u32, 20, 30])?;
    /// assert_eq!(ring.owner("user:42"), Some(&30));
    /// assert_eq!(Ring::<u32>::default().owner("user:42"), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[inline]
    pub fn owner(&self, key: impl AsRef<[u8]>) -> Option<&Id> {
        self.owner_of(self.hash(key))
    }

    /// Returns `count` distinct nodes for `key`, the owner first, or fewer if there are too few
    /// nodes. Replicas go to distinct zones while unused zones remain, then to distinct racks while
    /// unused racks remain.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let node = |id, zone| Node::new(id).zone(zone);
    /// let east = [node(1_u32, "east"), node(2, "east")];
    /// let ring = Ring::new(east.into_iter().chain([node(3, "west"), node(4, "west")]))?;
    /// let replicas = ring.replicas("user:42", 2);
    /// assert_eq!(replicas[0], ring.owner("user:42").expect("there are nodes"));
    /// assert_ne!(*replicas[0] <= 2, *replicas[1] <= 2, "one in the east and one in the west");
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn replicas(&self, key: impl AsRef<[u8]>, count: usize) -> Vec<&Id> {
        self.replicas_of(self.hash(key), count)
    }

    /// Like [`Self::replicas`], but returns an array. Does not allocate for up to 16 replicas.
    ///
    /// ```
    /// use althing_ring::Ring;
    ///
    /// let ring = Ring::new(["a", "b"])?;
    /// let [owner, second, third] = ring.replica_array("user:42");
    /// assert_eq!(owner, ring.owner("user:42"));
    /// assert!(second.is_some() && third.is_none());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    // Without inlining, a lookup takes about 50% longer.
    #[inline(always)]
    pub fn replica_array<const COUNT: usize>(&self, key: impl AsRef<[u8]>) -> [Option<&Id>; COUNT] {
        let hash = self.hash(key);
        match self.replicas_fast(hash) {
            Some(slots) => slots.map(|slot| Some(self.id(slot))),
            None => self.replicas_slow(hash),
        }
    }
}

impl<Id: Ord, H> Ring<Id, H> {
    /// Returns all nodes in ascending id order, including those of weight 0.
    ///
    /// ```
    /// use althing_ring::Ring;
    ///
    /// let ring = Ring::new(["b", "a"])?;
    /// assert!(ring.nodes().map(|node| node.id).eq(["a", "b"]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node<Id>> + '_ {
        self.node_table.slots_by_id().iter().map(|&slot| self.node_table.node(slot))
    }

    /// Returns the node with the given id.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let ring = Ring::new(["a".to_owned()])?;
    /// assert_eq!(ring.node("a"), Some(&Node::new("a".to_owned())));
    /// assert_eq!(ring.node("b"), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn node<Q: Ord + ?Sized>(&self, id: &Q) -> Option<&Node<Id>>
    where
        Id: Borrow<Q>,
    {
        self.node_table.find(id).map(|slot| self.node_table.node(slot))
    }

    /// Returns the number of nodes, including those of weight 0.
    ///
    /// ```
    /// use althing_ring::{Node, Placement, Ring};
    ///
    /// let ring = Ring::new([Node::new("a"), Node::new("b").weight(0)])?;
    /// assert_eq!((ring.len(), ring.live_nodes()), (2, 1));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn len(&self) -> usize {
        self.node_table.len()
    }

    /// Returns `true` if the ring has no nodes.
    ///
    /// ```
    /// assert!(althing_ring::Ring::<u32>::default().is_empty());
    /// ```
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the position and node of every point, in ascending order.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let a = Node::new("a").points([2 << 40]);
    /// let b = Node::new("b").points([2 << 40, 1 << 40]);
    /// let ring = Ring::new([b, a])?;
    /// assert!(ring.points().eq([(1 << 40, &"b"), (2 << 40, &"a"), (2 << 40, &"b")]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn points(&self) -> impl ExactSizeIterator<Item = (u64, &Id)> + '_ {
        self.circle.points().map(|(point, slot)| (point, &self.node_table.node(slot).id))
    }

    /// Returns the settings that the ring was created with.
    ///
    /// ```
    /// let ring = althing_ring::Ring::<u32>::default();
    /// assert_eq!(ring.settings().points_per_weight, 160);
    /// ```
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// Returns the underlying points, which identify nodes by slot number.
    ///
    /// ```
    /// let ring = althing_ring::Ring::new(["a", "b"])?;
    /// assert_eq!(ring.circle().len(), 320);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn circle(&self) -> &Circle {
        &self.circle
    }
}

/// Creates an empty ring with the default settings.
impl<Id, H: Default> Default for Ring<Id, H> {
    fn default() -> Self {
        let settings = Settings::default();
        Self {
            circle: Circle::default(),
            node_table: NodeTable::default(),
            domains: Domains::default(),
            live: 0,
            weight: 0,
            mask: settings.point_bits.mask(),
            settings,
            hasher: H::default(),
        }
    }
}

/// Rings are equal if they have the same settings, nodes and points, regardless of their history.
impl<Id: Ord, H> PartialEq for Ring<Id, H> {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
            && self.nodes().eq(other.nodes())
            && self.points().eq(other.points())
    }
}

impl<Id: Ord, H> Eq for Ring<Id, H> {}

/// Shows the settings and nodes, and omits the points.
impl<Id: Ord + fmt::Debug, H> fmt::Debug for Ring<Id, H> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Ring")
            .field("settings", &self.settings)
            .field("nodes", &self.nodes().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
