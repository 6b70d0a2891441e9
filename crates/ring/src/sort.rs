//! Sorts entries by position with a bucket sort.
//!
//! Hashes are uniform, so a counting sort puts each entry close to its final index, and an
//! insertion sort finishes the job. The counting sort also yields the start index of each bucket.

use alloc::vec;
use alloc::vec::Vec;
use core::hint::select_unpredictable;

use crate::word::{point_of, stretch};

/// Approximate number of entries per partition in the first pass. A partition fits in the L2 cache,
/// which avoids a cache miss per entry in the second pass.
const NEIGHBOURS: usize = 1 << 13;
/// Maximum number of entries in any bucket for which insertion sort is used.
const CROWD: u32 = 32;

/// Returns the start index of each of `count` buckets in sorted order, followed by the number of
/// entries.
pub(crate) fn starts(words: &[u64], count: usize) -> Vec<u32> {
    let mut starts = vec![0; count + 1];
    for &word in words {
        starts[stretch(word, count).0 + 1] += 1;
    }
    let mut sum = 0;
    for start in &mut starts {
        sum += *start;
        *start = sum;
    }
    starts
}

/// Stable-sorts `entries` by position and returns their [`bucket_starts`].
pub(crate) fn sort(words: &mut [u64], count: usize) -> Vec<u32> {
    let neighbourhoods = words.len().div_ceil(NEIGHBOURS);
    let mut near = vec![0; words.len()];
    gather(words, starts(words, neighbourhoods), &mut near);
    let halves = starts(&near, 2 * count);
    let starts: Vec<u32> = halves.iter().copied().step_by(2).collect();
    gather(&near, halves, words);
    if starts.windows(2).all(|pair| pair[1] - pair[0] <= CROWD) {
        settle(words);
    } else {
        words.sort_by_key(|&word| point_of(word));
    }
    starts
}

/// Copies `entries` to `gathered`, grouped by bucket and in their original order within each.
fn gather(words: &[u64], mut starts: Vec<u32>, gathered: &mut [u64]) {
    let count = starts.len() - 1;
    for &word in words {
        let next = &mut starts[stretch(word, count).0];
        gathered[*next as usize] = word;
        *next += 1;
    }
}

/// Sorts nearly sorted entries. The largest entry so far is held back, so the unpredictable
/// comparison with it needs no branch. Few entries have to move further.
fn settle(words: &mut [u64]) {
    let mut held = 0;
    for end in 0..=words.len() {
        // Past the end, a maximal sentinel flushes the held entry.
        let next = words.get(end).copied().unwrap_or(u64::MAX);
        let is_less = next < point_of(held);
        let word = select_unpredictable(is_less, next, held);
        held = select_unpredictable(is_less, held, next);
        let Some(mut place) = end.checked_sub(1) else { continue };
        while place > 0 && word < point_of(words[place - 1]) {
            words[place] = words[place - 1];
            place -= 1;
        }
        words[place] = word;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::word::word;

    #[test]
    fn words_are_sorted_however_they_lie() {
        let even = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let ways: [fn(u64) -> u64; 5] =
            [|_| u64::MAX, |_| 0, |number| number % 7, |number| !(number << 40), even];
        for length in [0, 1, 2, 3, 4, 63, 10_000, 20_000] {
            for way in ways {
                // Two entries share each position. Descending slots reveal an unstable sort.
                let slot = |number| (length - number) as u32;
                let mut words: Vec<u64> =
                    (0..length).map(|number| word(way(number / 2), slot(number))).collect();
                let mut expected = words.clone();
                expected.sort_by_key(|&word| point_of(word));
                let count = words.len() / 3 + 1;
                let starts = sort(&mut words, count);
                assert_eq!(words, expected);
                for (number, start) in starts.into_iter().enumerate() {
                    let is_before = |&word: &u64| stretch(word, count).0 < number;
                    assert_eq!(words.partition_point(is_before), start as usize);
                }
            }
        }
    }
}
