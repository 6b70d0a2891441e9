//! Incremental ring updates: adding, removing and reweighting nodes.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::Range;

use crate::circle::Circle;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::{IntoNode, Node};
use crate::point::pack;
use crate::ring::Ring;

/// Number of point names prepared per batch before hashing.
const POINT_NAME_BATCH_SIZE: usize = 16;

impl<Id: NodeName, H: KeyHasher> Ring<Id, H> {
    /// Adds a node. Keys move only to the new node.
    ///
    /// ```
    /// use althing_ring::{Node, Ring, RingError};
    ///
    /// let mut ring = Ring::new(["a", "b"])?;
    /// ring.add(Node::new("c").weight(2))?;
    /// assert_eq!(ring.add("c"), Err(RingError::DuplicateNode));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or too many points.
    pub fn add(&mut self, node: impl IntoNode<Id = Id>) -> Result<(), RingError> {
        let node = node.into_node();
        if self.node_table.find(&node.id).is_some() {
            return Err(RingError::DuplicateNode);
        }
        if self.node_table.len() == Circle::SLOTS_MAX {
            return Err(RingError::TooManyNodes { max: Circle::SLOTS_MAX });
        }
        let points = self.point_count(&node);
        self.check_point_limit((self.circle.len() as u64).saturating_add(points))?;
        let slot = self.node_table.insert(node).expect("the id is unused");
        self.insert_points(slot, 0..points);
        if points > 0 {
            self.add_to_totals(slot);
        }
        Ok(())
    }

    /// Removes and returns a node. Only its keys move.
    ///
    /// ```
    /// use althing_ring::{Ring, RingError};
    ///
    /// let mut ring = Ring::new(["a", "b"])?;
    /// assert_eq!(ring.remove("a")?.id, "a");
    /// assert_eq!(ring.remove("a"), Err(RingError::UnknownNode));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if no node has this id.
    pub fn remove<Q: Ord + ?Sized>(&mut self, id: &Q) -> Result<Node<Id>, RingError>
    where
        Id: Borrow<Q>,
    {
        let slot = self.node_table.find(id).ok_or(RingError::UnknownNode)?;
        let points = self.point_count(self.node_table.node(slot));
        if points > 0 {
            self.remove_from_totals(slot);
        }
        self.remove_points(slot, 0..points);
        self.node_table.remove(slot);
        Ok(self.node_table.node(slot).clone())
    }

    /// Changes the weight of a node. Keys move only to or from that node, and only as many as the
    /// change requires. With weight 0, the node stays in the ring and owns nothing.
    ///
    /// ```
    /// use althing_ring::{Ring, RingError};
    ///
    /// let mut ring = Ring::new(["a", "b"])?;
    /// ring.set_weight("a", 0)?;
    /// assert_eq!(ring.owner("user:42"), Some(&"b"));
    /// # Ok::<(), RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails if no node has this id, or if the ring would have too many points.
    pub fn set_weight<Q: Ord + ?Sized>(&mut self, id: &Q, weight: u32) -> Result<(), RingError>
    where
        Id: Borrow<Q>,
    {
        let slot = self.node_table.find(id).ok_or(RingError::UnknownNode)?;
        let node = self.node_table.node(slot);
        let had = self.point_count(node);
        let has = match &node.points {
            Some(points) if weight > 0 => points.len() as u64,
            Some(_) => 0,
            None => u64::from(weight) * u64::from(self.settings.points_per_weight),
        };
        self.check_point_limit(self.circle.len() as u64 - had + has)?;
        if had > 0 {
            self.remove_from_totals(slot);
        }
        self.remove_points(slot, has.min(had)..had);
        self.node_table.node_mut(slot).weight = weight;
        self.insert_points(slot, had.min(has)..has);
        if has > 0 {
            self.add_to_totals(slot);
        }
        Ok(())
    }

    /// Fails if `needed` exceeds the ring's point limit.
    pub(crate) fn check_point_limit(&self, needed: u64) -> Result<(), RingError> {
        let max = self.settings.points_max;
        if needed > max as u64 {
            return Err(RingError::TooManyPoints { needed, max });
        }
        Ok(())
    }

    /// Returns the number of points of a node.
    pub(crate) fn point_count(&self, node: &Node<Id>) -> u64 {
        match &node.points {
            _ if node.weight == 0 => 0,
            Some(points) => points.len() as u64,
            None => u64::from(node.weight) * u64::from(self.settings.points_per_weight),
        }
    }

    /// Appends the entries for a range of a node's point numbers, which must be below 2^31.
    pub(crate) fn append_point_entries(
        &self,
        slot: u32,
        points: Range<u64>,
        entries: &mut Vec<u64>,
    ) {
        let node = self.node_table.node(slot);
        let first = points.start as usize;
        let end = points.end as usize;
        if let Some(explicit) = &node.points {
            let masked = explicit[first..end].iter().map(|&point| pack(point & self.mask, slot));
            entries.extend(masked);
            return;
        }
        let mut name = Vec::new();
        node.id.write_name(&mut name);
        let number = name.len();
        name.extend([0; size_of::<u32>()]);
        // Reading bytes that were just written in two pieces stalls store forwarding, so write a
        // batch of names before hashing the first.
        let mut names = name.repeat(POINT_NAME_BATCH_SIZE);
        for start in (first..end).step_by(POINT_NAME_BATCH_SIZE) {
            let count = POINT_NAME_BATCH_SIZE.min(end - start);
            let names = &mut names[..count * name.len()];
            for (point, name) in (start as u32..).zip(names.chunks_exact_mut(name.len())) {
                name[number..].copy_from_slice(&point.to_le_bytes());
            }
            let hashes = names.chunks_exact(name.len()).map(|name| self.hasher.hash_bytes(name));
            entries.extend(hashes.map(|hash| pack(hash & self.mask, slot)));
        }
    }

    /// Inserts a range of a node's points into the circle.
    fn insert_points(&mut self, slot: u32, points: Range<u64>) {
        let mut entries = Vec::new();
        self.append_point_entries(slot, points, &mut entries);
        entries.sort_unstable();
        self.circle.insert(&entries, |one, other| self.node_table.compare_ids(one, other));
    }

    /// Removes a range of a node's points from the circle.
    fn remove_points(&mut self, slot: u32, points: Range<u64>) {
        let mut entries = Vec::new();
        self.append_point_entries(slot, points, &mut entries);
        entries.sort_unstable();
        self.circle.remove(&entries, |one, other| self.node_table.compare_ids(one, other));
    }

    /// Adds a node that has points to the live count, total weight and failure domains.
    pub(crate) fn add_to_totals(&mut self, slot: u32) {
        let Node { weight, zone, rack, .. } = self.node_table.node(slot);
        self.live += 1;
        self.weight += u64::from(*weight);
        self.domains.join(slot, zone.as_ref(), rack.as_ref());
    }

    /// Reverses [`Self::add_to_totals`].
    fn remove_from_totals(&mut self, slot: u32) {
        let Node { weight, zone, rack, .. } = self.node_table.node(slot);
        self.live -= 1;
        self.weight -= u64::from(*weight);
        self.domains.leave(zone.as_ref(), rack.as_ref());
    }
}
