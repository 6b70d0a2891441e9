//! Incremental ring updates: adding, removing and reweighting nodes.

use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::Range;

use crate::circle::Circle;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::name::NodeName;
use crate::node::{IntoNode, Node};
use crate::ring::Ring;
use crate::word::word;

/// Number of point names prepared per batch before hashing.
const NAMES: usize = 16;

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
        if self.roster.find(&node.id).is_some() {
            return Err(RingError::DuplicateNode);
        }
        if self.roster.len() == Circle::SLOTS_MAX {
            return Err(RingError::TooManyNodes { max: Circle::SLOTS_MAX });
        }
        let points = self.points_of(&node);
        self.check_points((self.circle.len() as u64).saturating_add(points))?;
        let slot = self.roster.insert(node).expect("the id is unused");
        self.put(slot, 0..points);
        if points > 0 {
            self.join(slot);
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
        let slot = self.roster.find(id).ok_or(RingError::UnknownNode)?;
        let points = self.points_of(self.roster.node(slot));
        if points > 0 {
            self.leave(slot);
        }
        self.take(slot, 0..points);
        self.roster.remove(slot);
        Ok(self.roster.node(slot).clone())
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
        let slot = self.roster.find(id).ok_or(RingError::UnknownNode)?;
        let node = self.roster.node(slot);
        let had = self.points_of(node);
        let has = match &node.points {
            Some(points) if weight > 0 => points.len() as u64,
            Some(_) => 0,
            None => u64::from(weight) * u64::from(self.settings.points_per_weight),
        };
        self.check_points(self.circle.len() as u64 - had + has)?;
        if had > 0 {
            self.leave(slot);
        }
        self.take(slot, has.min(had)..had);
        self.roster.node_mut(slot).weight = weight;
        self.put(slot, had.min(has)..has);
        if has > 0 {
            self.join(slot);
        }
        Ok(())
    }

    /// Fails if `needed` exceeds the ring's point limit.
    pub(crate) fn check_points(&self, needed: u64) -> Result<(), RingError> {
        let max = self.settings.points_max;
        if needed > max as u64 {
            return Err(RingError::TooManyPoints { needed, max });
        }
        Ok(())
    }

    /// Returns the number of points of a node.
    pub(crate) fn points_of(&self, node: &Node<Id>) -> u64 {
        match &node.points {
            _ if node.weight == 0 => 0,
            Some(points) => points.len() as u64,
            None => u64::from(node.weight) * u64::from(self.settings.points_per_weight),
        }
    }

    /// Appends the entries for a range of a node's point numbers, which must be below 2^31.
    pub(crate) fn make(&self, slot: u32, points: Range<u64>, words: &mut Vec<u64>) {
        let node = self.roster.node(slot);
        let (first, end) = (points.start as usize, points.end as usize);
        if let Some(placed) = &node.points {
            let masked = placed[first..end].iter().map(|&point| word(point & self.mask, slot));
            words.extend(masked);
            return;
        }
        let mut name = Vec::new();
        node.id.write_name(&mut name);
        let number = name.len();
        name.extend([0; size_of::<u32>()]);
        // Reading bytes that were just written in two pieces stalls store forwarding, so write a
        // batch of names before hashing the first.
        let mut names = name.repeat(NAMES);
        for start in (first..end).step_by(NAMES) {
            let count = NAMES.min(end - start);
            let names = &mut names[..count * name.len()];
            for (point, name) in (start as u32..).zip(names.chunks_exact_mut(name.len())) {
                name[number..].copy_from_slice(&point.to_le_bytes());
            }
            let hashes = names.chunks_exact(name.len()).map(|name| self.hasher.hash_bytes(name));
            words.extend(hashes.map(|hash| word(hash & self.mask, slot)));
        }
    }

    /// Inserts a range of a node's points into the circle.
    fn put(&mut self, slot: u32, points: Range<u64>) {
        let mut words = Vec::new();
        self.make(slot, points, &mut words);
        words.sort_unstable();
        self.circle.insert(&words, |one, other| self.roster.compare(one, other));
    }

    /// Removes a range of a node's points from the circle.
    fn take(&mut self, slot: u32, points: Range<u64>) {
        let mut words = Vec::new();
        self.make(slot, points, &mut words);
        words.sort_unstable();
        self.circle.remove(&words, |one, other| self.roster.compare(one, other));
    }

    /// Adds a node that has points to the live count, total weight and failure domains.
    pub(crate) fn join(&mut self, slot: u32) {
        let Node { weight, zone, rack, .. } = self.roster.node(slot);
        self.live += 1;
        self.weight += u64::from(*weight);
        self.domains.join(slot, zone.as_ref(), rack.as_ref());
    }

    /// Reverses [`Self::add_to_totals`].
    fn leave(&mut self, slot: u32) {
        let Node { weight, zone, rack, .. } = self.roster.node(slot);
        self.live -= 1;
        self.weight -= u64::from(*weight);
        self.domains.leave(zone.as_ref(), rack.as_ref());
    }
}
