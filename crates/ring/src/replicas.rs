//! Owner and replica lookup for [`Ring`].

use alloc::vec::Vec;

use crate::node::Node;
use crate::placement::Placement;
use crate::ring::Ring;

/// Maximum set size for which a linear scan is faster than a bitset.
const LINEAR_SCAN_MAX: usize = 16;

impl<Id, H> Placement<Id> for Ring<Id, H> {
    // Without inlining, a lookup takes about 10% longer.
    #[inline(always)]
    fn owner_of(&self, hash: u64) -> Option<&Id> {
        match self.circle.owner_fast(hash) {
            Some(slot) => self.node_table.try_id(slot),
            None => self.owner_slow(hash),
        }
    }

    /// Spreads replicas over zones and racks, if the ring has any. In the worst case this walks the
    /// ring three times: for zones, for racks and for nodes.
    #[inline]
    fn replicas_into<'a>(&'a self, hash: u64, found: &mut [Option<&'a Id>]) -> usize {
        let wanted = found.len().min(self.live);
        let mut few = [0; LINEAR_SCAN_MAX];
        let mut many = Vec::new();
        let slots = if wanted <= LINEAR_SCAN_MAX {
            &mut few[..wanted]
        } else {
            many.resize(wanted, 0);
            &mut many[..]
        };
        let hash = hash & self.mask;
        if wanted <= LINEAR_SCAN_MAX && self.domains.is_single_domain() {
            self.fill_distinct_slots(hash, slots);
        } else {
            self.fill_slots_across_domains(hash, slots);
        }
        for (replica, &mut slot) in found.iter_mut().zip(slots) {
            *replica = Some(self.id(slot));
        }
        wanted
    }

    fn live_nodes(&self) -> usize {
        self.live
    }
}

impl<Id, H> Ring<Id, H> {
    /// Slow path of the owner lookup, kept out of line.
    #[cold]
    fn owner_slow(&self, hash: u64) -> Option<&Id> {
        Some(self.id(self.circle.owner_slow(hash & self.mask)?))
    }

    /// Fast path of the replica lookup. Succeeds if the next `COUNT` points belong to distinct
    /// nodes and the ring has a single failure domain.
    #[inline]
    pub(crate) fn replicas_fast<const COUNT: usize>(&self, hash: u64) -> Option<[u32; COUNT]> {
        let slots = self.circle.next_slots::<COUNT>(hash)?;
        let is_new = |index: usize| !slots[..index].contains(&slots[index]);
        (self.domains.is_single_domain() && (1..COUNT).all(is_new)).then_some(slots)
    }

    /// Slow path of the replica lookup, kept out of line.
    #[inline(never)]
    pub(crate) fn replicas_slow<const COUNT: usize>(&self, hash: u64) -> [Option<&Id>; COUNT] {
        let mut found = [None; COUNT];
        self.replicas_into(hash, &mut found);
        found
    }

    /// Returns the first node at or after `hash` that satisfies `accepts`, or `None` if no node
    /// does. Tests each node at most once, starting with the owner. Use it to skip nodes that are
    /// full or unreachable.
    ///
    /// ```
    /// use althing_ring::{Placement, Ring};
    ///
    /// let ring = Ring::new(["a", "b", "c"])?;
    /// let replicas = ring.replicas("user:42", 3);
    /// let second = ring.find_node(ring.hash("user:42"), |node| node.id != *replicas[0]);
    /// assert_eq!(second, Some(replicas[1]));
    /// assert_eq!(ring.find_node(7, |_| false), None);
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn find_node(&self, hash: u64, mut accepts: impl FnMut(&Node<Id>) -> bool) -> Option<&Id> {
        let hash = hash & self.mask;
        let owner = self.node_table.node(self.circle.owner(hash)?);
        if accepts(owner) {
            return Some(&owner.id);
        }
        let mut tested = SmallSet::new(self.live);
        tested.insert(self.circle.owner(hash)?);
        let mut left = self.live - 1;
        for slot in self.circle.walk(hash) {
            if left == 0 {
                break;
            }
            if tested.insert(slot) {
                let node = self.node_table.node(slot);
                if accepts(node) {
                    return Some(&node.id);
                }
                left -= 1;
            }
        }
        None
    }

    #[inline]
    pub(crate) fn id(&self, slot: u32) -> &Id {
        self.node_table.id(slot)
    }

    /// Fills `slots` with the next distinct nodes. At least `slots.len()` nodes must have points.
    #[inline]
    fn fill_distinct_slots(&self, hash: u64, slots: &mut [u32]) {
        let mut count = 0;
        for slot in self.circle.walk(hash) {
            if count == slots.len() {
                break;
            }
            if !slots[..count].contains(&slot) {
                slots[count] = slot;
                count += 1;
            }
        }
    }

    /// Fills `slots` with distinct nodes, preferring unused zones, then unused racks. At least
    /// `slots.len()` nodes must have points.
    #[inline(never)]
    fn fill_slots_across_domains(&self, hash: u64, slots: &mut [u32]) {
        let mut count = 0;
        for (groups, group_of) in self.domains.zones_and_racks() {
            if groups > 1 {
                let group_of = |slot: u32| group_of[slot as usize];
                self.fill_one_slot_per_group(hash, slots, &mut count, groups, group_of);
            }
        }
        self.fill_one_slot_per_group(hash, slots, &mut count, self.live, |slot| slot);
    }

    /// Appends one node from each group that has no replica yet, until `slots` is full or all
    /// groups are used.
    fn fill_one_slot_per_group(
        &self,
        hash: u64,
        slots: &mut [u32],
        count: &mut usize,
        groups: usize,
        group_of: impl Fn(u32) -> u32,
    ) {
        let mut seen = SmallSet::new(slots.len());
        let mut left =
            groups - slots[..*count].iter().filter(|&&s| seen.insert(group_of(s))).count();
        for slot in self.circle.walk(hash) {
            if *count == slots.len() || left == 0 {
                return;
            }
            if seen.insert(group_of(slot)) {
                slots[*count] = slot;
                *count += 1;
                left -= 1;
            }
        }
    }
}

/// A set of slot or domain numbers: an array for small sets, a bitset for large ones.
enum SmallSet {
    Array([u32; LINEAR_SCAN_MAX], usize),
    Bits(Vec<u64>),
}

impl SmallSet {
    fn new(size: usize) -> Self {
        if size <= LINEAR_SCAN_MAX {
            Self::Array([0; LINEAR_SCAN_MAX], 0)
        } else {
            Self::Bits(Vec::new())
        }
    }

    /// Adds `number` and returns `true` if it was absent.
    fn insert(&mut self, number: u32) -> bool {
        match self {
            Self::Array(numbers, count) => {
                let new = !numbers[..*count].contains(&number);
                if new {
                    numbers[*count] = number;
                    *count += 1;
                }
                new
            }
            Self::Bits(bits) => {
                let index = number as usize / 64;
                let bit = 1 << (number % 64);
                if bits.len() <= index {
                    bits.resize(index + 1, 0);
                }
                let new = bits[index] & bit == 0;
                bits[index] |= bit;
                new
            }
        }
    }
}
