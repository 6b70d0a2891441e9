//! A set of tasks that is small as JSON.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// Each read of a job's state fetches its record, which must therefore stay small.
const RANGES_MAX: usize = 10_000;

/// Indices of tasks, as sorted ranges. Each range is stored as the length of the gap before it, and
/// its own length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<[u64; 2]>", into = "Vec<[u64; 2]>")]
pub struct Indices(Vec<Range<u64>>);

impl Indices {
    pub fn contains(&self, index: u64) -> bool {
        let at = self.0.partition_point(|range| range.end <= index);
        self.0.get(at).is_some_and(|range| range.contains(&index))
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|range| range.end - range.start).sum()
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `None` if the union is too large to store.
    pub fn try_union(&self, further: impl IntoIterator<Item = u64>) -> Option<Self> {
        let all = BTreeSet::from_iter(self.0.iter().cloned().flatten().chain(further));
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for index in all {
            match ranges.last_mut() {
                Some(last) if last.end == index => last.end += 1,
                _ => ranges.push(index..index + 1),
            }
        }
        (ranges.len() <= RANGES_MAX).then_some(Self(ranges))
    }
}

impl From<Vec<[u64; 2]>> for Indices {
    fn from(lengths: Vec<[u64; 2]>) -> Self {
        let mut end: u64 = 0;
        let range = |[gap, length]: [u64; 2]| {
            let start = end.saturating_add(gap);
            end = start.saturating_add(length);
            start..end
        };
        Self(lengths.into_iter().map(range).collect())
    }
}

impl From<Indices> for Vec<[u64; 2]> {
    fn from(indices: Indices) -> Self {
        let mut end = 0;
        let lengths = |range: Range<u64>| {
            let gap = range.start - std::mem::replace(&mut end, range.end);
            [gap, range.end - range.start]
        };
        indices.0.into_iter().map(lengths).collect()
    }
}

#[test]
fn the_stored_form_never_changes() {
    let indices =
        Indices::default().try_union([7, 2]).and_then(|it| it.try_union([3, 7])).expect("small");
    assert_eq!(serde_json::json!(indices).to_string(), "[[2,2],[3,1]]");

    let read: Indices = serde_json::from_str("[[2,2],[3,1]]").expect("valid");
    assert_eq!(Vec::from_iter((0..9).filter(|it| read.contains(*it))), [2, 3, 7]);
    assert_eq!(read.try_union((0..).step_by(2).take(RANGES_MAX + 9)), None);
}
