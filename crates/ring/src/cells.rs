//! Direct lookup table for small rings: resolves most lookups with one memory load.
//!
//! The table splits the hash space into equal cells, several per point. In a cell without a point,
//! all hashes belong to the next point's node. A cell with one point stores two owners: the point's
//! node for hashes up to the point, and the next point's node for the rest. Only a cell with
//! several points needs a search.

use alloc::boxed::Box;
use alloc::vec;

use crate::word::slot_of;

/// Number of cells. At four bytes each, the table fits in the L2 cache. A compile-time constant
/// makes lookups about 10% faster.
const COUNT: usize = 1 << 16;
/// Maximum number of points for which the table is built. With more, too many cells contain several
/// points.
const POINTS_MAX: usize = COUNT / 2;
/// Number of cells filled per write. Fixed-size writes are faster than exact ones. The table has
/// this many extra cells as padding.
const STRETCH: usize = 8;
/// Owner value of a cell that contains several points and needs a search.
const NOBODY: u8 = u8::MAX;

/// Maps the upper 16 bits of a hash to its owner. Empty if the circle has no points, too many
/// points, or a slot above 254.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cells(Option<Box<[Cell; COUNT + STRETCH]>>);

/// The owners of the hashes that share their upper 16 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cell {
    /// Offset of the point within the cell, in 1/65,536 of the cell. Arbitrary if the cell has no
    /// point.
    place: u16,
    /// Slots that own the hashes before and after `offset`.
    owners: [u8; 2],
}

impl Cells {
    /// Rebuilds the table from sorted `entries`, or drops it if they exceed its limits.
    pub(crate) fn follow(&mut self, words: &[u64]) {
        let fit =
            words.len() <= POINTS_MAX && words.iter().all(|&word| slot_of(word) < NOBODY.into());
        let (Some(&first), true) = (words.first(), fit) else {
            self.0 = None;
            return;
        };
        let cells = self.0.get_or_insert_with(|| {
            let cells = vec![Cell::default(); COUNT + STRETCH].into_boxed_slice();
            cells.try_into().expect("the lengths match")
        });
        let mut start = 0;
        for (position, &word) in words.iter().enumerate() {
            let (cell, place) = locate(word);
            if cell < start {
                cells[cell].owners = [NOBODY; 2];
                continue;
            }
            loop {
                cells[start..start + STRETCH].fill(Cell::before(word));
                start += STRETCH;
                if start >= cell {
                    break;
                }
            }
            let next = *words.get(position + 1).unwrap_or(&first);
            cells[cell] = Cell { place, owners: [word, next].map(owner) };
            start = cell + 1;
        }
        // Hashes after the last point wrap around to the first point.
        cells[start..].fill(Cell::before(first));
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the slot that owns `hash`, or `None` if the lookup needs a search. Uses only the
    /// upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn owner(&self, hash: u64) -> Option<u32> {
        let (cell, place) = locate(hash);
        let cell = &self.0.as_ref()?[cell];
        let owner = cell.owners[usize::from(place > cell.place)];
        (place != cell.place && owner != NOBODY).then(|| owner.into())
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |cells| size_of_val(&**cells))
    }
}

impl Cell {
    /// Returns a cell without a point, whose hashes all belong to the node of `entry`.
    fn before(word: u64) -> Self {
        Self { place: 0, owners: [owner(word); 2] }
    }
}

/// Returns the cell index of a hash or entry, and its offset within that cell.
#[inline]
fn locate(hash: u64) -> (usize, u16) {
    ((hash >> 48) as usize, (hash >> 32) as u16)
}

/// Returns the slot of an entry as a byte. The caller has checked that it fits.
fn owner(word: u64) -> u8 {
    slot_of(word) as u8
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::word::{point_of, word};

    /// Returns sorted entries for `slots` nodes with `points` points each. Every third point
    /// collides with a point of another node.
    fn words(slots: u32, points: u64) -> Vec<u64> {
        let place = |slot: u32, point: u64| {
            let node = if point.is_multiple_of(3) { slot / 2 } else { slot };
            ((u64::from(node) << 32) | (point + 1)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        };
        let mut words: Vec<u64> = (0..slots)
            .flat_map(|slot| (0..points).map(move |point| word(place(slot, point), slot)))
            .collect();
        words.sort_unstable();
        words
    }

    /// Returns whether the table resolves `hash`. Panics if it resolves it to the wrong owner.
    fn is_told(cells: &Cells, words: &[u64], hash: u64) -> bool {
        let next = words.partition_point(|&word| point_of(word) < point_of(hash));
        let expected = slot_of(*words.get(next).unwrap_or(&words[0]));
        cells.owner(hash).is_some_and(|owner| {
            assert_eq!(owner, expected, "{hash:#x}");
            true
        })
    }

    #[test]
    fn cells_tell_who_owns_a_hash_and_follow_the_points() {
        let mut cells = Cells::default();
        for (slots, least) in [(1, 99), (2, 99), (100, 90), (200, 80), (100, 90), (3, 99)] {
            let words = words(slots, 160);
            cells.follow(&words);
            let everywhere = (0..COUNT as u64).map(|cell| cell << 48 | 1 << 47);
            let told = everywhere.filter(|&hash| is_told(&cells, &words, hash)).count();
            assert!(100 * told >= least * COUNT, "{told} of {COUNT}, {slots} slots");
            for point in words.iter().map(|&word| point_of(word)) {
                is_told(&cells, &words, point);
                // An adjacent position (2^20 away) has the same cell offset as the point.
                for far in [1 << 20, 1 << 32] {
                    is_told(&cells, &words, point.wrapping_sub(far));
                    is_told(&cells, &words, point.wrapping_add(far));
                }
            }
        }
    }

    #[test]
    fn without_points_or_with_too_many_points_or_slots_there_are_none() {
        let mut cells = Cells::default();
        for (slots, points) in [(0, 0), (256, 1), (2, POINTS_MAX as u64 / 2 + 1)] {
            cells.follow(&words(3, 160));
            assert!(!cells.is_empty() && cells.bytes() > 4 * COUNT);
            cells.follow(&words(slots, points));
            assert!(cells.is_empty() && cells.bytes() == 0);
            assert_eq!(cells.owner(7), None);
        }
    }
}
