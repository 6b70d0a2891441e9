//! Merged key intervals, used to check that permissions cover a range.

use crate::{Key, KeyRange};

/// Disjoint key intervals in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spans(Vec<Span>);

/// A key interval with an inclusive start and an exclusive end. `None` means unbounded.
type Span = (Key, Option<Key>);

/// Converts a range to an interval.
fn span(range: &KeyRange) -> Span {
    match range.single() {
        Some(key) => (key.clone(), Some(successor(key))),
        None => (range.start().clone(), range.end().cloned()),
    }
}

/// Returns the smallest key greater than `key`.
fn successor(key: &Key) -> Key {
    [key.as_bytes(), &[0]].concat().into()
}

impl Spans {
    /// Returns the union of the ranges.
    pub(crate) fn of<'a>(ranges: impl IntoIterator<Item = &'a KeyRange>) -> Self {
        let mut spans: Vec<Span> = ranges.into_iter().map(span).collect();
        spans.sort_unstable();
        let mut merged: Vec<Span> = Vec::new();
        for (start, end) in spans {
            match merged.last_mut() {
                Some((_, None)) => break,
                Some((_, Some(last))) if start <= *last => {
                    if end.as_ref().is_none_or(|end| *end > *last) {
                        merged.last_mut().expect("the match found a last interval").1 = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Self(merged)
    }

    /// Returns the end of the interval that contains `key`, if there is such an interval.
    fn end_of_span_containing(&self, key: &Key) -> Option<&Option<Key>> {
        let after = self.0.partition_point(|(start, _)| start <= key);
        let (_, end) = self.0.get(after.checked_sub(1)?)?;
        end.as_ref().is_none_or(|end| key < end).then_some(end)
    }

    /// Returns whether the union of `all` contains every key of `range`.
    pub(crate) fn cover(all: &[&Self], range: &KeyRange) -> bool {
        let (mut start, end) = span(range);
        // Terminates because each iteration moves `start` past the end of an interval.
        loop {
            let mut furthest: Option<&Key> = None;
            for span_end in all.iter().filter_map(|spans| spans.end_of_span_containing(&start)) {
                let Some(span_end) = span_end else { return true };
                furthest = furthest.max(Some(span_end));
            }
            match (furthest, &end) {
                (None, _) => return false,
                (Some(span_end), Some(end)) if span_end >= end => return true,
                (Some(span_end), _) => start = span_end.clone(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &str, range_end: &str) -> KeyRange {
        KeyRange::new(key.into(), range_end.into()).expect("the range is not empty")
    }

    fn spans(ranges: &[(&str, &str)]) -> Spans {
        let ranges: Vec<KeyRange> = ranges.iter().map(|(key, end)| range(key, end)).collect();
        Spans::of(&ranges)
    }

    #[test]
    fn a_range_is_covered_if_no_key_of_it_is_missing() {
        let granted = spans(&[("b", "d"), ("d", "f"), ("k", ""), ("x", "\0"), ("y", "z")]);
        for (key, end) in [("b", ""), ("b", "f"), ("c", "e"), ("k", ""), ("x", "\0"), ("z", "")] {
            assert!(Spans::cover(&[&granted], &range(key, end)), "{key:?} to {end:?}");
        }
        for (key, end) in
            [("a", ""), ("a", "c"), ("b", "g"), ("f", ""), ("k", "l"), ("k\0", ""), ("k", "\0")]
        {
            assert!(!Spans::cover(&[&granted], &range(key, end)), "{key:?} to {end:?}");
        }
    }

    #[test]
    fn a_range_can_be_covered_by_several_roles_together() {
        let one = spans(&[("a", "c"), ("e", "g")]);
        let other = spans(&[("b", "e"), ("g", "\0")]);
        assert!(Spans::cover(&[&one, &other], &range("a", "\0")));
        assert!(!Spans::cover(&[&one], &range("a", "g")));
        assert!(!Spans::cover(&[], &range("a", "")));
    }

    #[test]
    fn a_grant_on_one_key_covers_no_later_key() {
        let one = spans(&[("a", "")]);
        for (key, end) in [("a", "\0"), ("a", "b"), ("a", "a\0\0"), ("a\0", "")] {
            assert!(!Spans::cover(&[&one], &range(key, end)), "{key:?} to {end:?}");
        }
        assert!(Spans::cover(&[&one], &range("a", "a\0")), "the same key as a range");
    }
}
