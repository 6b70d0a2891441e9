//! Hash ranges per owner, and the ranges that move between two rings.

use alloc::vec::Vec;
use core::iter::Peekable;
use core::ops::RangeInclusive;

use crate::ring::Ring;

/// Size of the hash space: 2^64.
const HASH_SPACE_SIZE: f64 = 18_446_744_073_709_551_616.0;

/// A range of hashes and the node that owns it. Returned by [`Ring::ranges`].
///
/// ```
/// use althing_ring::{OwnedRange, Placement, Ring};
///
/// let ring = Ring::new(["a", "b"])?;
/// for OwnedRange { range, owner } in ring.ranges() {
///     assert_eq!(ring.owner_of(*range.start()), Some(owner));
///     assert_eq!(ring.owner_of(*range.end()), Some(owner));
/// }
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedRange<'a, Id> {
    /// The hashes, with both ends included.
    pub range: RangeInclusive<u64>,
    /// The node that owns the range.
    pub owner: &'a Id,
}

/// A range of hashes whose owner changes. Returned by [`Ring::diff`].
///
/// ```
/// use althing_ring::{Move, Ring};
///
/// let empty = Ring::default();
/// let ring = Ring::new(["a"])?;
/// assert_eq!(empty.diff(&ring), [Move { range: 0..=u64::MAX, from: None, to: Some(&"a") }]);
/// assert_eq!(ring.diff(&empty), [Move { range: 0..=u64::MAX, from: Some(&"a"), to: None }]);
/// # Ok::<(), althing_ring::RingError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move<'a, Id> {
    /// The hashes, with both ends included.
    pub range: RangeInclusive<u64>,
    /// The previous owner, or `None` if the old ring has no points.
    pub from: Option<&'a Id>,
    /// The new owner, or `None` if the new ring has no points.
    pub to: Option<&'a Id>,
}

impl<Id: Ord, H> Ring<Id, H> {
    /// Returns the hash space as ascending ranges with their owners. Every hash is in exactly one
    /// range, and adjacent ranges have different owners. A range that wraps around is split in two.
    /// Returns nothing if the ring has no points.
    ///
    /// ```
    /// use althing_ring::{Node, OwnedRange, Ring, hash_of_u32};
    ///
    /// let half = hash_of_u32(1 << 31);
    /// let ring = Ring::new([Node::new("a").points([0]), Node::new("b").points([half])])?;
    /// let last_of_b = half | 0xf_ffff; // The low 20 bits of a hash are ignored.
    /// assert!(ring.ranges().map(|owned| (*owned.range.end(), *owned.owner)).eq([
    ///     (0xf_ffff, "a"),
    ///     (last_of_b, "b"),
    ///     (u64::MAX, "a"),
    /// ]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn ranges(&self) -> impl Iterator<Item = OwnedRange<'_, Id>> + '_ {
        let mut arcs = self.arcs().peekable();
        let mut first = Some(0);
        core::iter::from_fn(move || {
            let start = first?;
            let (mut end, owner) = arcs.next()?;
            let owner = owner?;
            while let Some((last, _)) = arcs.next_if(|(_, next)| *next == Some(owner)) {
                end = last;
            }
            first = end.checked_add(1);
            Some(OwnedRange { range: start..=end, owner })
        })
    }

    /// Returns the ascending, disjoint ranges of exactly those hashes whose owner differs between
    /// `self` and `after`. Both rings must use the same hasher. Takes time linear in the number of
    /// points of both rings.
    ///
    /// ```
    /// use althing_ring::Ring;
    ///
    /// let before = Ring::new(["a", "b"])?;
    /// let mut after = before.clone();
    /// after.add("c")?;
    /// let moves = before.diff(&after);
    /// assert!(moves.iter().all(|moved| moved.to == Some(&"c")));
    /// let moved = moves.iter().find(|moved| moved.range.contains(&before.hash("user:42")));
    /// assert_eq!(moved.is_some(), after.owner("user:42") == Some(&"c"));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn diff<'a>(&'a self, after: &'a Self) -> Vec<Move<'a, Id>> {
        let mut old = self.arcs().peekable();
        let mut new = after.arcs().peekable();
        let mut moves: Vec<Move<'a, Id>> = Vec::new();
        let mut first = 0;
        while let (Some(&(old_last, from)), Some(&(new_last, to))) = (old.peek(), new.peek()) {
            let last = old_last.min(new_last);
            if from != to {
                push_move(&mut moves, Move { range: first..=last, from, to });
            }
            skip_arcs_ending_at(&mut old, last);
            skip_arcs_ending_at(&mut new, last);
            first = last.wrapping_add(1);
        }
        moves
    }

    /// Returns the fraction of the hash space that each node owns, from 0 to 1, in ascending id
    /// order. The values are exact except for the final rounding.
    ///
    /// ```
    /// let ring = althing_ring::Ring::new(["a", "b"])?;
    /// let shares: Vec<f64> = ring.shares().map(|(_, share)| share).collect();
    /// assert!((shares[0] + shares[1] - 1.0).abs() < 1e-9);
    /// assert!((0.3..0.7).contains(&shares[0]));
    /// # Ok::<(), althing_ring::RingError>(())
    /// ```
    pub fn shares(&self) -> impl ExactSizeIterator<Item = (&Id, f64)> + '_ {
        let mut owned = alloc::vec![0_u128; self.node_table.slot_count()];
        let mut first = 0;
        for (last, slot) in self.slot_arcs() {
            if let Some(slot) = slot {
                owned[slot as usize] += u128::from(last - first) + 1;
            }
            // A point can lie at the last position, which ends the hash space.
            let Some(next) = last.checked_add(1) else { break };
            first = next;
        }
        let slots = self.node_table.slots_by_id().iter();
        slots.map(move |&slot| (self.id(slot), owned[slot as usize] as f64 / HASH_SPACE_SIZE))
    }

    /// Returns the last hash and the owner of each arc, in ascending order from hash 0. The last
    /// arc ends at `u64::MAX`.
    fn arcs(&self) -> impl Iterator<Item = (u64, Option<&Id>)> + '_ {
        self.slot_arcs().map(|(last, slot)| (last, slot.map(|slot| self.id(slot))))
    }

    fn slot_arcs(&self) -> impl Iterator<Item = (u64, Option<u32>)> + '_ {
        let mut points = self.circle.points();
        let mut previous = None;
        let distinct = core::iter::from_fn(move || {
            let (point, slot) = points.find(|&(point, _)| previous != Some(point))?;
            previous = Some(point);
            Some((point | !self.mask, Some(slot)))
        });
        let after_all = self.circle.point(0).map(|(_, slot)| slot);
        distinct.chain(core::iter::once((u64::MAX, after_all)))
    }
}

/// Appends a move, merging it into the previous one if they are adjacent and have the same owners.
fn push_move<'a, Id: Eq>(moves: &mut Vec<Move<'a, Id>>, next: Move<'a, Id>) {
    match moves.last_mut() {
        Some(last)
            if (last.from, last.to) == (next.from, next.to)
                && last.range.end().checked_add(1) == Some(*next.range.start()) =>
        {
            last.range = *last.range.start()..=*next.range.end();
        }
        _ => moves.push(next),
    }
}

/// Skips the arcs that end at `last`. Two arcs end at `u64::MAX` if a point lies there.
fn skip_arcs_ending_at<T>(arcs: &mut Peekable<impl Iterator<Item = (u64, T)>>, last: u64) {
    while arcs.next_if(|&(end, _)| end == last).is_some() {}
}
