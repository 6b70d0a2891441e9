//! Stores the nodes of a ring, indexed by slot and by id.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;

use crate::node::Node;

/// A slab of nodes. A node keeps its slot until it is removed, and the slot is then reused.
///
/// **Invariant**: `ids[n]` is the id of `nodes[n]`. `order` lists every occupied slot once, in
/// ascending id order, and `free` lists the others.
#[derive(Clone, Debug)]
pub(crate) struct NodeTable<Id> {
    /// A compact copy of the ids, because lookups read nothing else.
    ids: Vec<Id>,
    nodes: Vec<Node<Id>>,
    order: Vec<u32>,
    free: Vec<u32>,
}

impl<Id> Default for NodeTable<Id> {
    fn default() -> Self {
        Self { ids: Vec::new(), nodes: Vec::new(), order: Vec::new(), free: Vec::new() }
    }
}

impl<Id> NodeTable<Id> {
    /// Returns the node in an occupied slot.
    #[inline]
    pub(crate) fn node(&self, slot: u32) -> &Node<Id> {
        &self.nodes[slot as usize]
    }

    /// Returns the id in `slot`, or `None` if the slot is out of range.
    #[inline]
    pub(crate) fn try_id(&self, slot: u32) -> Option<&Id> {
        self.ids.get(slot as usize)
    }

    /// Returns the id in an occupied slot.
    #[inline]
    pub(crate) fn id(&self, slot: u32) -> &Id {
        &self.ids[slot as usize]
    }
}

impl<Id: Ord> NodeTable<Id> {
    /// Assigns slots in ascending id order. Returns `None` on a duplicate id. The number of nodes
    /// must fit in a `u32`.
    pub(crate) fn new(mut nodes: Vec<Node<Id>>) -> Option<Self>
    where
        Id: Clone,
    {
        nodes.sort_by(|one, other| one.id.cmp(&other.id));
        if nodes.windows(2).any(|pair| pair[0].id == pair[1].id) {
            return None;
        }
        let ids = nodes.iter().map(|node| node.id.clone()).collect();
        let order = (0..nodes.len() as u32).collect();
        Some(Self { ids, nodes, order, free: Vec::new() })
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns the number of slots, including free ones.
    pub(crate) fn slot_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the slot of the node with the given id.
    pub(crate) fn find<Q: Ord + ?Sized>(&self, id: &Q) -> Option<u32>
    where
        Id: Borrow<Q>,
    {
        self.binary_search_id(id).ok().map(|position| self.order[position])
    }

    /// Returns the node in an occupied slot. The caller must not change its id.
    pub(crate) fn node_mut(&mut self, slot: u32) -> &mut Node<Id> {
        &mut self.nodes[slot as usize]
    }

    /// Compares two occupied slots by node id, which breaks ties between colliding points.
    pub(crate) fn compare_ids(&self, one: u32, other: u32) -> Ordering {
        self.id(one).cmp(self.id(other))
    }

    /// Returns the occupied slots in ascending id order.
    pub(crate) fn slots_by_id(&self) -> &[u32] {
        &self.order
    }

    /// Adds a node and returns its slot, or `None` on a duplicate id.
    pub(crate) fn insert(&mut self, node: Node<Id>) -> Option<u32>
    where
        Id: Clone,
    {
        let position = self.binary_search_id(&node.id).err()?;
        let id = node.id.clone();
        let slot = match self.free.pop() {
            Some(slot) => {
                self.ids[slot as usize] = id;
                self.nodes[slot as usize] = node;
                slot
            }
            None => {
                self.ids.push(id);
                self.nodes.push(node);
                (self.nodes.len() - 1) as u32
            }
        };
        self.order.insert(position, slot);
        Some(slot)
    }

    /// Frees an occupied slot. The node stays in memory until the slot is reused.
    pub(crate) fn remove(&mut self, slot: u32) {
        let position = self.binary_search_id(&self.node(slot).id).expect("the slot is occupied");
        self.order.remove(position);
        self.free.push(slot);
    }

    fn binary_search_id<Q: Ord + ?Sized>(&self, id: &Q) -> Result<usize, usize>
    where
        Id: Borrow<Q>,
    {
        self.order.binary_search_by(|&slot| self.id(slot).borrow().cmp(id))
    }
}
