//! Bucket index: finds the owner of a hash and the next nodes with one cache line read.
//!
//! The index splits the hash space into equal ranges, each with one bucket. A bucket holds the
//! points in its range, as far as they fit, followed by the next points on the ring. Offsets within
//! a range are rounded down to 15 bits. If a hash has the same offset as a point, the lookup falls
//! back to the sorted entries.

use alloc::vec::Vec;
use core::array::from_fn;
use core::iter::once;

use crate::sort::{sort, starts};
use crate::word::{slot_of, stretch};

/// Points stored per bucket. Two buckets fill a 64-byte cache line.
const ROOM: usize = 8;
/// Average number of points per bucket range. With more, a hash lies past the last stored point
/// more often, which costs a search.
const POINTS: usize = 3;
/// Preferred minimum number of buckets, subject to a cap of four per point. Short ranges make it
/// likelier that a bucket names three distinct nodes, and this many buckets still fit in the L2
/// cache.
const LINES: usize = 1 << 13;

/// An index over the sorted entries of a circle, with one bucket per range of hashes.
///
/// **Invariant**: an empty circle has no buckets. Otherwise `starts` has one more element than
/// `buckets`, and bucket `n` describes the entries from `starts[n]` on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lines {
    lines: Vec<Line>,
    /// Index of the first entry of each bucket, followed by the total number of entries.
    starts: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(32))]
struct Line {
    /// Offset of each point within the bucket's range, or [`END`] for points past the range. All
    /// are [`UNUSABLE`] if a slot does not fit in 16 bits.
    places: [u16; ROOM],
    slots: [u16; ROOM],
}

/// The largest 15-bit offset, which also marks points past the bucket's range.
const END: u16 = u16::MAX >> 1;
/// Offset that marks a bucket as unusable. [`Bucket::count_before`] treats it as less than every
/// offset.
const NOWHERE: u16 = u16::MAX;
/// `END_MASKS[n]` sets all offsets after the first `n` to [`END`]. The number of points in a range
/// is unpredictable, and a table lookup avoids a branch.
const ENDS: [[u16; ROOM]; ROOM + 1] = {
    let mut ends = [[0; ROOM]; ROOM + 1];
    let mut own = 0;
    while own <= ROOM {
        let mut entry = own;
        while entry < ROOM {
            ends[own][entry] = END;
            entry += 1;
        }
        own += 1;
    }
    ends
};

impl Lines {
    /// Stable-sorts `entries` by position and builds their index.
    pub(crate) fn sort(words: &mut [u64]) -> Self {
        let count = count(words.len());
        let starts = sort(words, count);
        Self::with(starts, words)
    }

    /// Builds the index of sorted `entries`.
    fn new(words: &[u64]) -> Self {
        Self::with(starts(words, count(words.len())), words)
    }

    fn with(starts: Vec<u32>, words: &[u64]) -> Self {
        let count = starts.len() - 1;
        let (places, slots) = (round(words, |word| place(word, count)), round(words, slot));
        let is_small = is_small(words, count);
        let line = |bounds: &[u32]| {
            let (start, own) = (bounds[0] as usize, bounds[1] - bounds[0]);
            Line::new(own, &places[start..], &slots[start..], is_small)
        };
        Self { lines: starts.windows(2).map(line).collect(), starts }
    }

    /// Returns the slots of the next `COUNT` points at or after `hash`, wrapping around, or `None`
    /// if the bucket cannot resolve them. Repeated slots after the first may be omitted. Uses only
    /// the upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn next<const COUNT: usize>(&self, hash: u64) -> Option<[u32; COUNT]> {
        let (number, place) = stretch(hash, self.lines.len());
        let line = self.lines.get(number)?;
        let before = line.before(place)?;
        let slots: &[u16; COUNT] = line.slots.get(before..before + COUNT)?.try_into().ok()?;
        Some(slots.map(u32::from))
    }

    /// Returns the number of `entries` below `target`.
    pub(crate) fn position(&self, target: u64, words: &[u64]) -> usize {
        let (number, place) = stretch(target, self.lines.len());
        let Some(line) = self.lines.get(number) else { return 0 };
        let start = self.starts[number] as usize;
        line.before(place).map_or_else(
            || {
                let end = self.starts[number + 1] as usize;
                start + words[start..end].partition_point(|&word| word < target)
            },
            |before| start + before,
        )
    }

    /// Updates the index after the sorted entries `changed` were inserted into or removed from
    /// `entries`.
    pub(crate) fn update(&mut self, words: &[u64], changed: &[u64]) {
        let count = self.lines.len();
        let wanted = self::count(words.len());
        if !((wanted * 2).div_ceil(3)..=wanted * 2).contains(&count) {
            *self = Self::new(words);
            return;
        }
        let stretches = || changed.iter().map(|&word| stretch(word, count).0).chain(once(count));
        // Shift each bucket's start by the number of entries inserted or removed before it.
        let step = if words.len() > self.starts[count] as usize { 1 } else { u32::MAX };
        let (mut next, mut moved) = (0, 0_u32);
        for number in stretches() {
            for start in &mut self.starts[next..=number] {
                *start = start.wrapping_add(moved);
            }
            next = number + 1;
            moved = moved.wrapping_add(step);
        }
        // Also rewrite the earlier buckets that store a changed point as a following point, and the
        // last buckets, which wrap around to the first points.
        let is_small = is_small(words, count);
        let mut done = 0;
        for number in stretches() {
            let reaches = |&line: &usize| self.starts[line] + ROOM as u32 > self.starts[number];
            let first = (done..number).rev().take_while(reaches).last().unwrap_or(number);
            done = number + 1;
            for line in first..done.min(count) {
                let (start, end) = (self.starts[line], self.starts[line + 1]);
                let next = words_from(words, start as usize);
                let places = next.map(|word| place(word, count));
                self.lines[line] = Line::new(end - start, &places, &next.map(slot), is_small);
            }
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lines.capacity() * size_of::<Line>() + self.starts.capacity() * size_of::<u32>()
    }
}

impl Line {
    /// Builds a bucket whose range contains the first `in_range` of the given points.
    #[inline]
    fn new(own: u32, places: &[u16], slots: &[u16], is_small: bool) -> Self {
        let places: &[u16; ROOM] = places.first_chunk().expect("the input is padded");
        let slots = slots.first_chunk().expect("the input is padded");
        let own = ROOM.min(own as usize);
        let is_told = places.iter().fold(0, |bits, &place| bits | place) <= END;
        let nowhere = if is_told { 0 } else { NOWHERE };
        let places = from_fn(|entry| places[entry] | ENDS[own][entry] | nowhere);
        let mut line = Self { places, slots: *slots };
        if is_small {
            line.leave_out_repeats(own);
        }
        line
    }

    /// Removes repeated slots from the points that follow the bucket's range. In a ring with few
    /// nodes, almost every bucket can then resolve a replica lookup.
    fn leave_out_repeats(&mut self, own: usize) {
        let slots = self.slots;
        let mut kept = own;
        // Branch-free, because repeats are unpredictable.
        for (entry, &slot) in slots.iter().enumerate() {
            let is_repeat = |before: usize| (before >= own) & (slots[before] == slot);
            let is_new = !(0..entry).fold(false, |known, before| known | is_repeat(before));
            self.slots[kept.min(ROOM - 1)] = slot;
            kept += usize::from(is_new & (entry >= own));
        }
        // Pad with the last slot. Callers see a duplicate and cannot mistake it for another node.
        if own < kept {
            let last = self.slots[kept - 1];
            self.slots[kept..].fill(last);
        }
    }

    /// Returns the number of points before `offset`, or `None` if a point has the same offset or
    /// all stored points are before it.
    #[inline]
    fn before(&self, place: u16) -> Option<usize> {
        // Branch-free, so that the comparisons are vectorized.
        let is_before = |&point: &u16| point.wrapping_sub(place) >> 15;
        let before = usize::from(self.places.iter().map(is_before).sum::<u16>());
        (*self.places.get(before)? != place).then_some(before)
    }
}

/// Returns the number of buckets to use for `points` points.
fn count(points: usize) -> usize {
    points.div_ceil(POINTS).max((4 * points).min(LINES))
}

/// Returns `true` if there are at most two points per bucket, so buckets reach well past their
/// ranges.
fn is_small(words: &[u64], count: usize) -> bool {
    words.len() <= 2 * count
}

/// Returns one bucket's worth of entries from `start`, wrapping around at the end.
#[inline]
fn words_from(words: &[u64], start: usize) -> [u64; ROOM] {
    match words[start..].first_chunk() {
        Some(next) => *next,
        None => from_fn(|entry| words[(start + entry) % words.len()]),
    }
}

/// Returns the offset of an entry in its bucket, or [`UNUSABLE`] if its slot exceeds 16 bits.
fn place(word: u64, count: usize) -> u16 {
    if slot_of(word) > u16::MAX.into() { NOWHERE } else { stretch(word, count).1 }
}

fn slot(word: u64) -> u16 {
    slot_of(word) as u16
}

/// Maps every entry with `of`, then appends the first entries again so that buckets can wrap
/// around.
fn round(words: &[u64], of: impl Fn(u64) -> u16) -> Vec<u16> {
    let mut round = Vec::with_capacity(words.len() + ROOM);
    round.extend(words.iter().map(|&word| of(word)));
    round.extend(words.iter().cycle().take(ROOM).map(|&word| of(word)));
    round
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::word::{POINT_MASK, point_of, word};

    /// Returns sorted entries for `slots` nodes with `points` points each, at the positions that
    /// the given function returns.
    fn words(slots: u32, points: u64, place: impl Fn(u64) -> u64) -> Vec<u64> {
        let point = |slot, point| word(place(u64::from(slot) * points + point), slot);
        let mut words: Vec<u64> = (0..slots)
            .flat_map(|slot| (0..points).map(move |number| (slot, number)))
            .map(|(slot, number)| point(slot, number))
            .collect();
        words.sort_unstable();
        words
    }

    /// Returns a uniformly distributed pseudo-random position.
    fn even(number: u64) -> u64 {
        let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93)
    }

    /// Checks lookups at, next to and between all points. Returns the number of lookups that the
    /// buckets resolved, per 100 points.
    fn check(lines: &Lines, words: &[u64]) -> usize {
        let mut told = 0;
        let after = |number: usize| words.get(number + 1).map_or(u64::MAX, |&word| point_of(word));
        let targets =
            words.iter().map(|&word| point_of(word)).enumerate().flat_map(|(number, at)| {
                [at, at.saturating_sub(1), at | !POINT_MASK, at + (after(number) - at) / 2]
            });
        for target in targets.map(point_of) {
            let position = words.partition_point(|&word| word < target);
            assert_eq!(lines.position(target, words), position, "{target:#x}");
            let next = words[position..].iter().chain(words).map(|&word| slot_of(word));
            if let Some([owner]) = lines.next(target) {
                assert_eq!(next.clone().next(), Some(owner), "{target:#x}");
                told += 1;
            }
            if let Some([one, two, three]) = lines.next(target)
                && one != two
                && two != three
                && one != three
            {
                assert_eq!(next.clone().next(), Some(one));
                assert_eq!(next.clone().find(|&slot| slot != one), Some(two));
                assert_eq!(next.clone().find(|&slot| slot != one && slot != two), Some(three));
            }
        }
        100 * told / words.len().max(1)
    }

    #[test]
    fn a_line_tells_who_is_next() {
        // Uniform points, then clusters: at the start, at the end, at seven positions, and in two
        // narrow ranges.
        let places: [fn(u64) -> u64; 5] = [
            even,
            |number| number << 20,
            |number| !(number << 20),
            |number| even(number % 7),
            |number| (even(number) >> 24) | (number << 63),
        ];
        for (kind, place) in places.into_iter().enumerate() {
            for (slots, points) in [(1, 1), (2, 1), (3, 160), (10, 160), (100, 160)] {
                let words = words(slots, points, place);
                let told = check(&Lines::new(&words), &words);
                assert!(kind > 0 || told >= 90, "{told} per 100 points, {slots} slots");
            }
        }
    }

    #[test]
    fn lines_that_follow_tell_what_new_ones_would() {
        for place in [even, |number| even(number) >> 8] {
            let all = words(60, 160, place);
            let mut now = Vec::new();
            let mut lines = Lines::default();
            // Insert every slot, then remove every slot.
            for slot in (0..60).chain((0..60).rev()) {
                let changed: Vec<u64> =
                    all.iter().copied().filter(|&word| slot_of(word) == slot).collect();
                if now.contains(&changed[0]) {
                    now.retain(|word| !changed.contains(word));
                } else {
                    now.extend(&changed);
                    now.sort_unstable();
                }
                lines.update(&now, &changed);
                check(&lines, &now);
            }
            assert_eq!((now.len(), lines.lines.len()), (0, 0));
        }
    }

    #[test]
    fn among_a_few_nodes_most_lines_tell_three() {
        let lines = Lines::new(&words(10, 160, even));
        let are_different =
            |[one, two, three]: [u32; 3]| one != two && two != three && one != three;
        let told = (0..1_000).filter(|&hash| lines.next(even(!hash)).is_some_and(are_different));
        assert!(told.count() > 950);
    }

    #[test]
    fn a_slot_too_large_for_a_line_is_not_told() {
        let few = words(100, 160, even);
        let mut lines = Lines::new(&few);
        let hash = 1 << 62;
        assert!(lines.next::<1>(hash).is_some());
        let large = [word(hash, 65_536)];
        let mut all = [&few[..], &large].concat();
        all.sort_unstable();
        lines.update(&all, &large);
        assert_eq!(lines.next::<1>(hash), None);
        check(&lines, &all);
        assert_eq!(Lines::new(&all).next::<1>(hash), None);
    }
}
