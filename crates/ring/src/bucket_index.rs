//! Bucket index: finds the owner of a hash and the next nodes with one cache line read.
//!
//! The index splits the hash space into equal ranges, each with one bucket. A bucket holds the
//! points in its range, as far as they fit, followed by the next points on the ring. Offsets within
//! a range are rounded down to 15 bits. If a hash has the same offset as a point, the lookup falls
//! back to the sorted entries.

use alloc::vec::Vec;
use core::array::from_fn;
use core::iter::once;

use crate::point::{locate_bucket, slot_of};
use crate::sort::{bucket_starts, sort};

/// Points stored per bucket. Two buckets fill a 64-byte cache line.
const BUCKET_CAPACITY: usize = 8;
/// Average number of points per bucket range. With more, a hash lies past the last stored point
/// more often, which costs a search.
const POINTS_PER_BUCKET: usize = 3;
/// Preferred minimum number of buckets, subject to a cap of four per point. Short ranges make it
/// likelier that a bucket names three distinct nodes, and this many buckets still fit in the L2
/// cache.
const BUCKETS_MIN: usize = 1 << 13;

/// An index over the sorted entries of a circle, with one bucket per range of hashes.
///
/// **Invariant**: an empty circle has no buckets. Otherwise `starts` has one more element than
/// `buckets`, and bucket `n` describes the entries from `starts[n]` on.
#[derive(Clone, Debug, Default)]
pub(crate) struct BucketIndex {
    buckets: Vec<Bucket>,
    /// Index of the first entry of each bucket, followed by the total number of entries.
    starts: Vec<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(32))]
struct Bucket {
    /// Offset of each point within the bucket's range, or [`OFFSET_PAST_RANGE`] for points past the
    /// range. All are [`OFFSET_UNUSABLE`] if a slot does not fit in 16 bits.
    offsets: [u16; BUCKET_CAPACITY],
    slots: [u16; BUCKET_CAPACITY],
}

/// The largest 15-bit offset, which also marks points past the bucket's range.
const OFFSET_PAST_RANGE: u16 = u16::MAX >> 1;
/// Offset that marks a bucket as unusable. [`Bucket::count_before`] treats it as less than every
/// offset.
const OFFSET_UNUSABLE: u16 = u16::MAX;
/// `PAST_RANGE_MASKS[n]` sets all offsets after the first `n` to [`OFFSET_PAST_RANGE`]. The number
/// of points in a range is unpredictable, and a table lookup avoids a branch.
const PAST_RANGE_MASKS: [[u16; BUCKET_CAPACITY]; BUCKET_CAPACITY + 1] = {
    let mut ends = [[0; BUCKET_CAPACITY]; BUCKET_CAPACITY + 1];
    let mut in_range = 0;
    while in_range <= BUCKET_CAPACITY {
        let mut index = in_range;
        while index < BUCKET_CAPACITY {
            ends[in_range][index] = OFFSET_PAST_RANGE;
            index += 1;
        }
        in_range += 1;
    }
    ends
};

impl BucketIndex {
    /// Stable-sorts `entries` by position and builds their index.
    pub(crate) fn sort_and_build(entries: &mut [u64]) -> Self {
        let count = bucket_count(entries.len());
        let starts = sort(entries, count);
        Self::from_starts(starts, entries)
    }

    /// Builds the index of sorted `entries`.
    fn new(entries: &[u64]) -> Self {
        Self::from_starts(bucket_starts(entries, bucket_count(entries.len())), entries)
    }

    fn from_starts(starts: Vec<u32>, entries: &[u64]) -> Self {
        let count = starts.len() - 1;
        let offsets = map_with_wraparound(entries, |entry| offset_of(entry, count));
        let slots = map_with_wraparound(entries, slot_as_u16);
        let is_sparse = is_sparse(entries, count);
        let bucket = |bounds: &[u32]| {
            let start = bounds[0] as usize;
            let in_range = bounds[1] - bounds[0];
            Bucket::new(in_range, &offsets[start..], &slots[start..], is_sparse)
        };
        Self { buckets: starts.windows(2).map(bucket).collect(), starts }
    }

    /// Returns the slots of the next `COUNT` points at or after `hash`, wrapping around, or `None`
    /// if the bucket cannot resolve them. Repeated slots after the first may be omitted. Uses only
    /// the upper 32 bits of `hash`.
    #[inline]
    pub(crate) fn next_slots<const COUNT: usize>(&self, hash: u64) -> Option<[u32; COUNT]> {
        let (number, offset) = locate_bucket(hash, self.buckets.len());
        let bucket = self.buckets.get(number)?;
        let before = bucket.count_before(offset)?;
        let slots: &[u16; COUNT] = bucket.slots.get(before..before + COUNT)?.try_into().ok()?;
        Some(slots.map(u32::from))
    }

    /// Returns the number of `entries` below `target`.
    pub(crate) fn lower_bound(&self, target: u64, entries: &[u64]) -> usize {
        let (number, offset) = locate_bucket(target, self.buckets.len());
        let Some(bucket) = self.buckets.get(number) else { return 0 };
        let start = self.starts[number] as usize;
        bucket.count_before(offset).map_or_else(
            || {
                let end = self.starts[number + 1] as usize;
                start + entries[start..end].partition_point(|&entry| entry < target)
            },
            |before| start + before,
        )
    }

    /// Updates the index after the sorted entries `changed` were inserted into or removed from
    /// `entries`.
    pub(crate) fn update(&mut self, entries: &[u64], changed: &[u64]) {
        let count = self.buckets.len();
        let wanted = bucket_count(entries.len());
        if !((wanted * 2).div_ceil(3)..=wanted * 2).contains(&count) {
            *self = Self::new(entries);
            return;
        }
        let changed_buckets =
            || changed.iter().map(|&entry| locate_bucket(entry, count).0).chain(once(count));
        // Shift each bucket's start by the number of entries inserted or removed before it.
        let step = if entries.len() > self.starts[count] as usize { 1 } else { u32::MAX };
        let mut next = 0;
        let mut moved = 0_u32;
        for number in changed_buckets() {
            for start in &mut self.starts[next..=number] {
                *start = start.wrapping_add(moved);
            }
            next = number + 1;
            moved = moved.wrapping_add(step);
        }
        // Also rewrite the earlier buckets that store a changed point as a following point, and the
        // last buckets, which wrap around to the first points.
        let is_sparse = is_sparse(entries, count);
        let mut done = 0;
        for number in changed_buckets() {
            let reaches = |&bucket: &usize| {
                self.starts[bucket] + BUCKET_CAPACITY as u32 > self.starts[number]
            };
            let first = (done..number).rev().take_while(reaches).last().unwrap_or(number);
            done = number + 1;
            for bucket in first..done.min(count) {
                let start = self.starts[bucket];
                let end = self.starts[bucket + 1];
                let next = bucket_entries_from(entries, start as usize);
                let offsets = next.map(|entry| offset_of(entry, count));
                self.buckets[bucket] =
                    Bucket::new(end - start, &offsets, &next.map(slot_as_u16), is_sparse);
            }
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.buckets.capacity() * size_of::<Bucket>() + self.starts.capacity() * size_of::<u32>()
    }
}

impl Bucket {
    /// Builds a bucket whose range contains the first `in_range` of the given points.
    #[inline]
    fn new(in_range: u32, offsets: &[u16], slots: &[u16], is_sparse: bool) -> Self {
        let offsets: &[u16; BUCKET_CAPACITY] = offsets.first_chunk().expect("the input is padded");
        let slots = slots.first_chunk().expect("the input is padded");
        let in_range = BUCKET_CAPACITY.min(in_range as usize);
        let is_usable = offsets.iter().fold(0, |bits, &offset| bits | offset) <= OFFSET_PAST_RANGE;
        let unusable = if is_usable { 0 } else { OFFSET_UNUSABLE };
        let offsets =
            from_fn(|index| offsets[index] | PAST_RANGE_MASKS[in_range][index] | unusable);
        let mut bucket = Self { offsets, slots: *slots };
        if is_sparse {
            bucket.remove_repeated_slots(in_range);
        }
        bucket
    }

    /// Removes repeated slots from the points that follow the bucket's range. In a ring with few
    /// nodes, almost every bucket can then resolve a replica lookup.
    fn remove_repeated_slots(&mut self, in_range: usize) {
        let slots = self.slots;
        let mut kept = in_range;
        // Branch-free, because repeats are unpredictable.
        for (index, &slot) in slots.iter().enumerate() {
            let is_repeat = |before: usize| (before >= in_range) & (slots[before] == slot);
            let is_new = !(0..index).fold(false, |known, before| known | is_repeat(before));
            self.slots[kept.min(BUCKET_CAPACITY - 1)] = slot;
            kept += usize::from(is_new & (index >= in_range));
        }
        // Pad with the last slot. Callers see a duplicate and cannot mistake it for another node.
        if in_range < kept {
            let last = self.slots[kept - 1];
            self.slots[kept..].fill(last);
        }
    }

    /// Returns the number of points before `offset`, or `None` if a point has the same offset or
    /// all stored points are before it.
    #[inline]
    fn count_before(&self, offset: u16) -> Option<usize> {
        // Branch-free, so that the comparisons are vectorized.
        let is_before = |&point: &u16| point.wrapping_sub(offset) >> 15;
        let before = usize::from(self.offsets.iter().map(is_before).sum::<u16>());
        (*self.offsets.get(before)? != offset).then_some(before)
    }
}

/// Returns the number of buckets to use for `points` points.
fn bucket_count(points: usize) -> usize {
    points.div_ceil(POINTS_PER_BUCKET).max((4 * points).min(BUCKETS_MIN))
}

/// Returns `true` if there are at most two points per bucket, so buckets reach well past their
/// ranges.
fn is_sparse(entries: &[u64], count: usize) -> bool {
    entries.len() <= 2 * count
}

/// Returns one bucket's worth of entries from `start`, wrapping around at the end.
#[inline]
fn bucket_entries_from(entries: &[u64], start: usize) -> [u64; BUCKET_CAPACITY] {
    match entries[start..].first_chunk() {
        Some(next) => *next,
        None => from_fn(|index| entries[(start + index) % entries.len()]),
    }
}

/// Returns the offset of an entry in its bucket, or [`OFFSET_UNUSABLE`] if its slot exceeds 16
/// bits.
fn offset_of(entry: u64, count: usize) -> u16 {
    if slot_of(entry) > u16::MAX.into() { OFFSET_UNUSABLE } else { locate_bucket(entry, count).1 }
}

fn slot_as_u16(entry: u64) -> u16 {
    slot_of(entry) as u16
}

/// Maps every entry with `of`, then appends the first entries again so that buckets can wrap
/// around.
fn map_with_wraparound(entries: &[u64], of: impl Fn(u64) -> u16) -> Vec<u16> {
    let mut padded = Vec::with_capacity(entries.len() + BUCKET_CAPACITY);
    padded.extend(entries.iter().map(|&entry| of(entry)));
    padded.extend(entries.iter().cycle().take(BUCKET_CAPACITY).map(|&entry| of(entry)));
    padded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::point::{POSITION_MASK, pack, position_of};

    /// Returns sorted entries for `slots` nodes with `points` points each, at the positions that
    /// the given function returns.
    fn entries(slots: u32, points: u64, layout: impl Fn(u64) -> u64) -> Vec<u64> {
        let point = |slot, point| pack(layout(u64::from(slot) * points + point), slot);
        let mut entries: Vec<u64> = (0..slots)
            .flat_map(|slot| (0..points).map(move |number| (slot, number)))
            .map(|(slot, number)| point(slot, number))
            .collect();
        entries.sort_unstable();
        entries
    }

    /// Returns a uniformly distributed pseudo-random position.
    fn uniform(number: u64) -> u64 {
        let mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93)
    }

    /// Checks lookups at, next to and between all points. Returns the number of lookups that the
    /// buckets resolved, per 100 points.
    fn check(buckets: &BucketIndex, entries: &[u64]) -> usize {
        let mut resolved = 0;
        let after =
            |number: usize| entries.get(number + 1).map_or(u64::MAX, |&entry| position_of(entry));
        let targets =
            entries.iter().map(|&entry| position_of(entry)).enumerate().flat_map(|(number, at)| {
                [at, at.saturating_sub(1), at | !POSITION_MASK, at + (after(number) - at) / 2]
            });
        for target in targets.map(position_of) {
            let position = entries.partition_point(|&entry| entry < target);
            assert_eq!(buckets.lower_bound(target, entries), position, "{target:#x}");
            let next = entries[position..].iter().chain(entries).map(|&entry| slot_of(entry));
            if let Some([owner]) = buckets.next_slots(target) {
                assert_eq!(next.clone().next(), Some(owner), "{target:#x}");
                resolved += 1;
            }
            if let Some([one, two, three]) = buckets.next_slots(target)
                && one != two
                && two != three
                && one != three
            {
                assert_eq!(next.clone().next(), Some(one));
                assert_eq!(next.clone().find(|&slot| slot != one), Some(two));
                assert_eq!(next.clone().find(|&slot| slot != one && slot != two), Some(three));
            }
        }
        100 * resolved / entries.len().max(1)
    }

    #[test]
    fn bucket_resolves_the_next_slots() {
        // Uniform points, then clusters: at the start, at the end, at seven positions, and in two
        // narrow ranges.
        let layouts: [fn(u64) -> u64; 5] = [
            uniform,
            |number| number << 20,
            |number| !(number << 20),
            |number| uniform(number % 7),
            |number| (uniform(number) >> 24) | (number << 63),
        ];
        for (kind, layout) in layouts.into_iter().enumerate() {
            for (slots, points) in [(1, 1), (2, 1), (3, 160), (10, 160), (100, 160)] {
                let entries = entries(slots, points, layout);
                let resolved = check(&BucketIndex::new(&entries), &entries);
                assert!(kind > 0 || resolved >= 90, "{resolved} per 100 points, {slots} slots");
            }
        }
    }

    #[test]
    fn updated_index_matches_the_entries() {
        for layout in [uniform, |number| uniform(number) >> 8] {
            let all = entries(60, 160, layout);
            let mut now = Vec::new();
            let mut buckets = BucketIndex::default();
            // Insert every slot, then remove every slot.
            for slot in (0..60).chain((0..60).rev()) {
                let changed: Vec<u64> =
                    all.iter().copied().filter(|&entry| slot_of(entry) == slot).collect();
                if now.contains(&changed[0]) {
                    now.retain(|entry| !changed.contains(entry));
                } else {
                    now.extend(&changed);
                    now.sort_unstable();
                }
                buckets.update(&now, &changed);
                check(&buckets, &now);
            }
            assert_eq!((now.len(), buckets.buckets.len()), (0, 0));
        }
    }

    #[test]
    fn most_buckets_resolve_three_replicas_in_a_small_ring() {
        let buckets = BucketIndex::new(&entries(10, 160, uniform));
        let are_different =
            |[one, two, three]: [u32; 3]| one != two && two != three && one != three;
        let resolved = (0..1_000)
            .filter(|&hash| buckets.next_slots(uniform(!hash)).is_some_and(are_different));
        assert!(resolved.count() > 950);
    }

    #[test]
    fn slot_above_16_bits_falls_back_to_search() {
        let few = entries(100, 160, uniform);
        let mut buckets = BucketIndex::new(&few);
        let hash = 1 << 62;
        assert!(buckets.next_slots::<1>(hash).is_some());
        let large = [pack(hash, 65_536)];
        let mut all = [&few[..], &large].concat();
        all.sort_unstable();
        buckets.update(&all, &large);
        assert_eq!(buckets.next_slots::<1>(hash), None);
        check(&buckets, &all);
        assert_eq!(BucketIndex::new(&all).next_slots::<1>(hash), None);
    }
}
