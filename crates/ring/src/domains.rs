//! Failure domains: maps each slot to a zone number and a rack number.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// The zones and racks of the nodes that have points.
#[derive(Clone, Debug, Default)]
pub(crate) struct Domains {
    zones: DomainNumbering<Option<String>>,
    racks: DomainNumbering<(Option<String>, Option<String>)>,
}

impl Domains {
    /// Adds the node in `slot` to its zone and rack.
    pub(crate) fn join(&mut self, slot: u32, zone: Option<&String>, rack: Option<&String>) {
        self.zones.join(slot, zone.cloned());
        self.racks.join(slot, (zone.cloned(), rack.cloned()));
    }

    /// Removes one node from the zone and rack that it joined.
    pub(crate) fn leave(&mut self, zone: Option<&String>, rack: Option<&String>) {
        self.zones.leave(&zone.cloned());
        self.racks.leave(&(zone.cloned(), rack.cloned()));
    }

    /// Returns the number of domains and the domain number of each slot, first for zones, then for
    /// racks.
    pub(crate) fn zones_and_racks(&self) -> [(usize, &[u32]); 2] {
        [(self.zones.len(), &self.zones.of_slot), (self.racks.len(), &self.racks.of_slot)]
    }

    /// Returns `true` if all nodes share one zone and rack, so replica selection can ignore
    /// domains.
    #[inline]
    pub(crate) fn is_single_domain(&self) -> bool {
        self.racks.len() <= 1
    }
}

/// Assigns a small number to each domain name and counts its members. Reuses the numbers of empty
/// domains.
#[derive(Clone, Debug)]
struct DomainNumbering<Name> {
    numbers: BTreeMap<Name, DomainEntry>,
    free: Vec<u32>,
    of_slot: Vec<u32>,
}

#[derive(Clone, Copy, Debug)]
struct DomainEntry {
    number: u32,
    members: u32,
}

impl<Name> Default for DomainNumbering<Name> {
    fn default() -> Self {
        Self { numbers: BTreeMap::new(), free: Vec::new(), of_slot: Vec::new() }
    }
}

impl<Name: Ord> DomainNumbering<Name> {
    #[inline]
    fn len(&self) -> usize {
        self.numbers.len()
    }

    fn join(&mut self, slot: u32, name: Name) {
        let next = self.numbers.len() as u32;
        let free = &mut self.free;
        let group = self
            .numbers
            .entry(name)
            .or_insert_with(|| DomainEntry { number: free.pop().unwrap_or(next), members: 0 });
        group.members += 1;
        if self.of_slot.len() <= slot as usize {
            self.of_slot.resize(slot as usize + 1, 0);
        }
        self.of_slot[slot as usize] = group.number;
    }

    fn leave(&mut self, name: &Name) {
        let group = self.numbers.get_mut(name).expect("the node joined this domain");
        group.members -= 1;
        if group.members == 0 {
            self.free.push(group.number);
            self.numbers.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn racks_of_the_same_name_in_different_zones_are_different() {
        let mut domains = Domains::default();
        let zone = "z".to_string();
        let other = "y".to_string();
        let rack = "r".to_string();
        domains.join(0, Some(&zone), Some(&rack));
        domains.join(1, Some(&other), Some(&rack));
        let [(zones, _), (racks, of_slot)] = domains.zones_and_racks();
        assert_eq!((zones, racks), (2, 2));
        assert_ne!(of_slot[0], of_slot[1]);
    }

    #[test]
    fn the_number_of_an_empty_domain_is_used_again() {
        let mut groups = DomainNumbering::default();
        groups.join(0, "a");
        groups.join(1, "b");
        groups.leave(&"a");
        groups.join(2, "c");
        assert_eq!(groups.of_slot, [0, 1, 0]);
        assert_eq!(groups.len(), 2);
    }
}
