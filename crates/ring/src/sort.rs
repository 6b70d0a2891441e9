//! Sorts entries by position with a bucket sort.
//!
//! Hashes are uniform, so a counting sort puts each entry close to its final index, and an
//! insertion sort finishes the job. The counting sort also yields the start index of each bucket.

use alloc::vec;
use alloc::vec::Vec;
use core::hint::select_unpredictable;

use crate::point::{locate_bucket, position_of};

/// Approximate number of entries per partition in the first pass. A partition fits in the L2 cache,
/// which avoids a cache miss per entry in the second pass.
const PARTITION_SIZE: usize = 1 << 13;
/// Maximum number of entries in any bucket for which insertion sort is used.
const INSERTION_SORT_MAX: u32 = 32;

/// Returns the start index of each of `count` buckets in sorted order, followed by the number of
/// entries.
pub(crate) fn bucket_starts(entries: &[u64], count: usize) -> Vec<u32> {
    let mut starts = vec![0; count + 1];
    for &entry in entries {
        starts[locate_bucket(entry, count).0 + 1] += 1;
    }
    let mut sum = 0;
    for start in &mut starts {
        sum += *start;
        *start = sum;
    }
    starts
}

/// Stable-sorts `entries` by position and returns their [`bucket_starts`].
pub(crate) fn sort(entries: &mut [u64], count: usize) -> Vec<u32> {
    let partitions = entries.len().div_ceil(PARTITION_SIZE);
    let mut partitioned = vec![0; entries.len()];
    group_by_bucket(entries, bucket_starts(entries, partitions), &mut partitioned);
    let halves = bucket_starts(&partitioned, 2 * count);
    let starts: Vec<u32> = halves.iter().copied().step_by(2).collect();
    group_by_bucket(&partitioned, halves, entries);
    if starts.windows(2).all(|pair| pair[1] - pair[0] <= INSERTION_SORT_MAX) {
        insertion_sort(entries);
    } else {
        entries.sort_by_key(|&entry| position_of(entry));
    }
    starts
}

/// Copies `entries` to `gathered`, grouped by bucket and in their original order within each.
fn group_by_bucket(entries: &[u64], mut starts: Vec<u32>, gathered: &mut [u64]) {
    let count = starts.len() - 1;
    for &entry in entries {
        let next = &mut starts[locate_bucket(entry, count).0];
        gathered[*next as usize] = entry;
        *next += 1;
    }
}

/// Sorts nearly sorted entries. The largest entry so far is held back, so the unpredictable
/// comparison with it needs no branch. Few entries have to move further.
fn insertion_sort(entries: &mut [u64]) {
    let mut held = 0;
    for end in 0..=entries.len() {
        // Past the end, a maximal sentinel flushes the held entry.
        let next = entries.get(end).copied().unwrap_or(u64::MAX);
        let is_less = next < position_of(held);
        let entry = select_unpredictable(is_less, next, held);
        held = select_unpredictable(is_less, held, next);
        let Some(mut index) = end.checked_sub(1) else { continue };
        while index > 0 && entry < position_of(entries[index - 1]) {
            entries[index] = entries[index - 1];
            index -= 1;
        }
        entries[index] = entry;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::point::pack;

    #[test]
    fn sort_is_stable_for_any_distribution() {
        let even = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let layouts: [fn(u64) -> u64; 5] =
            [|_| u64::MAX, |_| 0, |number| number % 7, |number| !(number << 40), even];
        for length in [0, 1, 2, 3, 4, 63, 10_000, 20_000] {
            for layout in layouts {
                // Two entries share each position. Descending slots reveal an unstable sort.
                let slot = |number| (length - number) as u32;
                let mut entries: Vec<u64> =
                    (0..length).map(|number| pack(layout(number / 2), slot(number))).collect();
                let mut expected = entries.clone();
                expected.sort_by_key(|&entry| position_of(entry));
                let count = entries.len() / 3 + 1;
                let starts = sort(&mut entries, count);
                assert_eq!(entries, expected);
                for (number, start) in starts.into_iter().enumerate() {
                    let is_before = |&entry: &u64| locate_bucket(entry, count).0 < number;
                    assert_eq!(entries.partition_point(is_before), start as usize);
                }
            }
        }
    }
}
