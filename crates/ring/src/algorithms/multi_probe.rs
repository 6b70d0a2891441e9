//! Multi-probe consistent hashing: one point per unit of weight, and several probes per key.
//!
//! B. Appleton, M. O'Reilly: Multi-Probe Consistent Hashing (2015).

use alloc::vec::Vec;

use super::buckets::first_distinct;
use super::members::{WeightedNode, sorted_members};
use super::{impl_key_lookups, rehash};
use crate::circle::Circle;
use crate::error::RingError;
use crate::hasher::KeyHasher;
use crate::node::IntoNode;
use crate::placement::Placement;
use crate::ring::ImplicitHasher;

/// Probes per key. `1 + 1 / e` probes give a peak load of `1 + e` times the mean; here `e` is 0.05.
const PROBES: u64 = 21;

/// Maximum total number of points. It bounds the replica search, which can visit every point of a
/// very heavy node.
const POINTS_MAX: usize = 1 << 20;

/// Maximum number of replicas selected by probing. Further replicas come from walking the circle.
const PROBED_REPLICAS_MAX: usize = 16;

/// Multi-probe hashing: a circle with one point per unit of weight. Each key is hashed to 21
/// probes, and the point closest after any probe owns the key.
///
/// It uses about 1% of a ring's memory, and a lookup costs 21 ring lookups. Only the peak load is
/// bounded, so a node can get much less than its share. Each of the first 16 replicas is the node
/// that would own the key if the earlier replicas were removed.
///
/// ```
/// use althing_ring::MultiProbe;
///
/// let nodes = MultiProbe::new(["a", "b", "c"])?;
/// let replicas = nodes.replicas("user:42", 2);
/// assert_eq!(replicas[0], nodes.owner("user:42").expect("there are nodes"));
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug)]
pub struct MultiProbe<Id, H = ImplicitHasher> {
    members: Vec<WeightedNode<Id>>,
    circle: Circle,
    hasher: H,
}

#[cfg(feature = "rapidhash")]
impl<Id: crate::NodeName> MultiProbe<Id> {
    /// Creates a placement of `nodes` with the default hasher.
    ///
    /// ```
    /// use althing_ring::{MultiProbe, Node, RingError};
    ///
    /// let error = MultiProbe::new([Node::new("a").weight(1 << 20), Node::new("b")]).unwrap_err();
    /// assert_eq!(error, RingError::TooManyPoints { needed: 1_048_577, max: 1_048_576 });
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a total weight above 1,048,576.
    pub fn new<N: IntoNode<Id = Id>>(
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        Self::with_hasher(crate::RapidHash, nodes)
    }
}

impl<Id: crate::NodeName, H: KeyHasher> MultiProbe<Id, H> {
    /// Creates a placement of `nodes` with the given hasher.
    ///
    /// ```
    /// use althing_ring::{MultiProbe, RapidHash};
    ///
    /// assert!(MultiProbe::with_hasher(RapidHash, ["a", "b"])?.owner("user:42").is_some());
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    ///
    /// # Errors
    /// Fails on a duplicate id, too many nodes, or a total weight above 1,048,576.
    pub fn with_hasher<N: IntoNode<Id = Id>>(
        hasher: H,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Self, RingError> {
        let members = sorted_members(&hasher, nodes)?;
        let needed = members.iter().map(|member| u64::from(member.weight)).sum();
        if needed > POINTS_MAX as u64 {
            return Err(RingError::TooManyPoints { needed, max: POINTS_MAX });
        }
        // Colliding points stay in id order.
        let points = (0_u32..).zip(&members).flat_map(|(slot, member)| {
            (0..u64::from(member.weight)).map(move |unit| (rehash(member.seed, unit), slot))
        });
        let circle = Circle::new(points)?.without_direct_table();
        Ok(Self { members, circle, hasher })
    }
}

impl_key_lookups!(MultiProbe);

impl<Id, H> MultiProbe<Id, H> {
    /// Returns the slot of the point closest after any probe, and that probe. Skips the slots in
    /// `without`.
    fn closest_slot_and_probe(&self, hash: u64, without: &[u32]) -> Option<(u32, u64)> {
        let probes = (0..PROBES).map(|number| rehash(hash, number));
        let next = probes.filter_map(|probe| self.next_point(probe, without));
        next.min_by_key(|(distance, ..)| *distance).map(|(_, slot, probe)| (slot, probe))
    }

    /// Returns `(distance, slot, probe)` for the first point at or after `probe` whose slot is not
    /// in `without`.
    fn next_point(&self, probe: u64, without: &[u32]) -> Option<(u64, u32, u64)> {
        let first = self.circle.successor(probe)?;
        for step in 0..self.circle.len() {
            let position = (first + step) % self.circle.len();
            let (point, slot) = self.circle.point(position)?;
            if !without.contains(&slot) {
                return Some((point.wrapping_sub(probe), slot, probe));
            }
        }
        None
    }
}

impl<Id, H> Placement<Id> for MultiProbe<Id, H> {
    #[inline]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        let (slot, _) = self.closest_slot_and_probe(hash, &[])?;
        Some(&self.members[slot as usize].id)
    }

    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        let wanted = found.len().min(self.members.len());
        let mut slots: Vec<u32> = Vec::with_capacity(wanted);
        let mut last = hash;
        while slots.len() < wanted.min(PROBED_REPLICAS_MAX) {
            let (slot, probe) =
                self.closest_slot_and_probe(hash, &slots).expect("not all nodes are excluded");
            slots.push(slot);
            last = probe;
        }
        if slots.len() < wanted {
            slots = first_distinct(slots.into_iter().chain(self.circle.walk(last)), wanted);
        }
        for (replica, slot) in found.iter_mut().zip(slots) {
            *replica = Some(&self.members[slot as usize].id);
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.members.len()
    }
}
