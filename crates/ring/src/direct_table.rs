//! Direct lookup table for small rings: resolves most lookups with one memory load.
//!
//! The table splits the hash space into equal cells, several per point. In a cell without a point,
//! all hashes belong to the next point's node. A cell with one point stores two owners: the point's
//! node for hashes up to the point, and the next point's node for the rest. Only a cell with
//! several points needs a search.

use alloc::boxed::Box;
use alloc::vec;

use crate::point::slot_of;

/// Number of cells. At four bytes each, the table fits in the L2 cache. A compile-time constant
/// makes lookups about 10% faster.
const CELL_COUNT: usize = 1 << 16;
/// Maximum number of points for which the table is built. With more, too many cells contain several
/// points.
const POINTS_MAX: usize = CELL_COUNT / 2;
/// Number of cells filled per write. Fixed-size writes are faster than exact ones. The table has
/// this many extra cells as padding.
const FILL_WIDTH: usize = 8;
/// Owner value of a cell that contains several points and needs a search.
const NEEDS_SEARCH: u8 = u8::MAX;

/// Maps the upper 16 bits of a hash to its owner. Empty if the circle has no points, too many
/// points, or a slot above 254.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirectTable(Option<Box<[Cell; CELL_COUNT + FILL_WIDTH]>>);

/// The owners of the hashes that share their upper 16 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cell {
    /// Offset of the point within the cell, in 1/65,536 of the cell. Arbitrary if the cell has no
    /// point.
    offset: u16,
    /// Slots that own the hashes before and after `offset`.
    owners: [u8; 2],
}

impl DirectTable {
    /// Rebuilds the table from sorted `entries`, or drops it if they exceed its limits.
    pub(crate) fn rebuild(&mut self, entries: &[u64]) {
        let fit = entries.len() <= POINTS_MAX
            && entries.iter().all(|&entry| slot_of(entry) < NEEDS_SEARCH.into());
        let (Some(&first), true) = (entries.first(), fit) else {
            self.0 = None;
            return;
        };
        let cells = self.0.get_or_insert_with(|| {
            let cells = vec![Cell::default(); CELL_COUNT + FILL_WIDTH].into_boxed_slice();
            cells.try_into().expect("the lengths match")
        });
        let mut start = 0;
        for (index, &entry) in entries.iter().enumerate() {
            let (cell, offset) = locate_cell(entry);
            if cell < start {
                cells[cell].owners = [NEEDS_SEARCH; 2];
                continue;
            }
            loop {
                cells[start..start + FILL_WIDTH].fill(Cell::without_point(entry));
                start += FILL_WIDTH;
                if start >= cell {
                    break;
                }
            }
            let next = *entries.get(index + 1).unwrap_or(&first);
            cells[cell] = Cell { offset, owners: [entry, next].map(slot_as_u8) };
            start = cell + 1;
        }
        // Hashes after the last point wrap around to the first point.
        cells[start..].fill(Cell::without_point(first));
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the slot that owns `hash`, or `None` if the lookup needs a search. Uses only the
    /// upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn owner(&self, hash: u64) -> Option<u32> {
        let (cell, offset) = locate_cell(hash);
        let cell = &self.0.as_ref()?[cell];
        let owner = cell.owners[usize::from(offset > cell.offset)];
        (offset != cell.offset && owner != NEEDS_SEARCH).then(|| owner.into())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |cells| size_of_val(&**cells))
    }
}

impl Cell {
    /// Returns a cell without a point, whose hashes all belong to the node of `entry`.
    fn without_point(entry: u64) -> Self {
        Self { offset: 0, owners: [slot_as_u8(entry); 2] }
    }
}

/// Returns the cell index of a hash or entry, and its offset within that cell.
#[inline]
fn locate_cell(hash: u64) -> (usize, u16) {
    ((hash >> 48) as usize, (hash >> 32) as u16)
}

/// Returns the slot of an entry as a byte. The caller has checked that it fits.
fn slot_as_u8(entry: u64) -> u8 {
    slot_of(entry) as u8
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::point::{pack, position_of};

    /// Returns sorted entries for `slots` nodes with `points` points each. Every third point
    /// collides with a point of another node.
    fn entries(slots: u32, points: u64) -> Vec<u64> {
        let position = |slot: u32, point: u64| {
            let node = if point.is_multiple_of(3) { slot / 2 } else { slot };
            ((u64::from(node) << 32) | (point + 1)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let mut entries: Vec<u64> = (0..slots)
            .flat_map(|slot| (0..points).map(move |point| pack(position(slot, point), slot)))
            .collect();
        entries.sort_unstable();
        entries
    }

    /// Returns whether the table resolves `hash`. Panics if it resolves it to the wrong owner.
    fn resolves(cells: &DirectTable, entries: &[u64], hash: u64) -> bool {
        let next = entries.partition_point(|&entry| position_of(entry) < position_of(hash));
        let expected = slot_of(*entries.get(next).unwrap_or(&entries[0]));
        cells.owner(hash).is_some_and(|owner| {
            assert_eq!(owner, expected, "{hash:#x}");
            true
        })
    }

    #[test]
    fn table_resolves_owners_after_each_rebuild() {
        let mut cells = DirectTable::default();
        for (slots, least) in [(1, 99), (2, 99), (100, 90), (200, 80), (100, 90), (3, 99)] {
            let entries = entries(slots, 160);
            cells.rebuild(&entries);
            let everywhere = (0..CELL_COUNT as u64).map(|cell| cell << 48 | 1 << 47);
            let resolved = everywhere.filter(|&hash| resolves(&cells, &entries, hash)).count();
            assert!(
                100 * resolved >= least * CELL_COUNT,
                "{resolved} of {CELL_COUNT}, {slots} slots"
            );
            for point in entries.iter().map(|&entry| position_of(entry)) {
                resolves(&cells, &entries, point);
                // An adjacent position (2^20 away) has the same cell offset as the point.
                for distance in [1 << 20, 1 << 32] {
                    resolves(&cells, &entries, point.wrapping_sub(distance));
                    resolves(&cells, &entries, point.wrapping_add(distance));
                }
            }
        }
    }

    #[test]
    fn table_is_empty_without_points_or_beyond_its_limits() {
        let mut cells = DirectTable::default();
        for (slots, points) in [(0, 0), (256, 1), (2, POINTS_MAX as u64 / 2 + 1)] {
            cells.rebuild(&entries(3, 160));
            assert!(!cells.is_empty() && cells.heap_bytes() > 4 * CELL_COUNT);
            cells.rebuild(&entries(slots, points));
            assert!(cells.is_empty() && cells.heap_bytes() == 0);
            assert_eq!(cells.owner(7), None);
        }
    }
}
