//! The description of a node: id, weight, failure domains and optional explicit points.

use alloc::string::String;
use alloc::vec::Vec;

use crate::name::NodeName;

/// A node to which keys are assigned. Functions that take a node also accept a bare id, which means
/// weight 1 and no zone or rack.
///
/// ```
/// use althing_ring::Node;
///
/// let big = Node::new("10.0.0.7:11211").weight(3).zone("eu-1a").rack("r12");
/// assert_eq!((big.id, big.weight), ("10.0.0.7:11211", 3));
/// assert_eq!(Node::new("b").weight, 1);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Node<Id> {
    /// The id, which must be unique within a placement.
    pub id: Id,
    /// The node's share of the keys, relative to other nodes. A node of weight 0 stays a member but
    /// owns nothing, for example while it is drained.
    pub weight: u32,
    /// The outer failure domain, such as an availability zone. All nodes without a zone count as
    /// one zone.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub zone: Option<String>,
    /// The failure domain within the zone, such as a rack or host. Racks in different zones are
    /// distinct even if they share a name.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub rack: Option<String>,
    /// Explicit positions that replace the points hashed from the id. The weight does not affect
    /// their number, except that weight 0 removes them all.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    pub points: Option<Vec<u64>>,
}

impl<Id> Node<Id> {
    /// Creates a node of weight 1 without a zone or rack.
    ///
    /// ```
    /// use althing_ring::Node;
    ///
    /// let node = Node::new("a");
    /// assert_eq!((node.weight, node.zone, node.points), (1, None, None));
    /// ```
    pub fn new(id: Id) -> Self {
        Self { id, weight: 1, zone: None, rack: None, points: None }
    }

    /// Sets the weight.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let ring = Ring::new([Node::new("a"), Node::new("b").weight(3)])?;
    /// assert_eq!(ring.points().filter(|(_, id)| **id == "b").count(), 3 * 160);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Sets the zone.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let east = ["a", "b"].map(|id| Node::new(id).zone("east"));
    /// let ring = Ring::new(east.into_iter().chain([Node::new("c").zone("west")]))?;
    /// // The only node in the west zone is a replica of every key.
    /// assert!((0..100_u8).all(|key| ring.replicas([key], 2).contains(&&"c")));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn zone(self, zone: impl Into<String>) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    /// Sets the rack within the zone.
    ///
    /// ```
    /// use althing_ring::{Node, Ring};
    ///
    /// let node = |id, rack| Node::new(id).zone("east").rack(rack);
    /// let ring = Ring::new([node("a", "r1"), node("b", "r1"), node("c", "r2")])?;
    /// // The only node in rack r2 is a replica of every key.
    /// assert!((0..100_u8).all(|key| ring.replicas([key], 2).contains(&&"c")));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn rack(self, rack: impl Into<String>) -> Self {
        Self { rack: Some(rack.into()), ..self }
    }

    /// Sets explicit points, as positions in the 64-bit hash space. Convert 32-bit positions with
    /// [`hash_of_u32`](crate::hash_of_u32).
    ///
    /// ```
    /// use althing_ring::{Node, Placement, Ring, hash_of_u32};
    ///
    /// let node = |id, points: [u32; 2]| Node::new(id).points(points.map(hash_of_u32));
    /// let ring = Ring::new([node("a", [0, 180]), node("b", [90, 270])])?;
    /// assert_eq!(ring.owner_of(hash_of_u32(100)), Some(&"a"));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    #[must_use]
    pub fn points(self, points: impl Into<Vec<u64>>) -> Self {
        Self { points: Some(points.into()), ..self }
    }
}

/// Conversion into a [`Node`]. A bare id becomes a node of weight 1.
///
/// ```
/// use althing_ring::{IntoNode, Node};
///
/// assert_eq!("b".into_node(), Node::new("b").weight(1));
/// ```
pub trait IntoNode {
    /// The type of the node's id.
    type Id: NodeName;

    /// Converts `self` into a node.
    fn into_node(self) -> Node<Self::Id>;
}

impl<Id: NodeName> IntoNode for Id {
    type Id = Id;

    fn into_node(self) -> Node<Id> {
        Node::new(self)
    }
}

impl<Id: NodeName> IntoNode for Node<Id> {
    type Id = Id;

    fn into_node(self) -> Self {
        self
    }
}
