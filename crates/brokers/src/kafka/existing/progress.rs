//! Which records of one partition a group has finished.
//!
//! Keys finish out of order, so the committed offset is that of the oldest unfinished record. The
//! metadata of the commit lists the finished ranges above it, which the next owner skips. Other
//! clients ignore the list, and get those records again.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::ops::Range;

/// The start of the metadata. The committed offset follows, then `,DISTANCE+LENGTH` for each range.
const FORMAT: &str = "althing-1:";
/// Half of the default of `offset.metadata.max.bytes`. Ranges beyond it are delivered again.
const METADATA_BYTES_MAX: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The offset after the last record that was read.
    next: Option<i64>,
    /// The offsets and sizes of the unfinished records before `next`.
    unfinished: BTreeMap<i64, usize>,
    bytes: usize,
    /// What an earlier owner has finished from `next` on.
    ahead: VecDeque<Range<i64>>,
}

impl Progress {
    /// Ignores metadata that is not Althing's, or that belongs to another offset.
    pub(super) fn restore(offset: i64, metadata: &str) -> Self {
        let parse = || {
            let mut parts = metadata.strip_prefix(FORMAT)?.split(',');
            let mut end: i64 = parts.next()?.parse().ok().filter(|it| *it == offset)?;
            let range = |part: &str| {
                let (distance, length) = part.split_once('+')?;
                let start = end.checked_add_unsigned(distance.parse().ok()?)?;
                end = start.checked_add_unsigned(length.parse().ok()?)?;
                Some(start..end)
            };
            parts.map(range).collect::<Option<_>>()
        };
        let next = (offset >= 0).then_some(offset);
        Self { next, ahead: parse().unwrap_or_default(), ..Self::default() }
    }

    /// Notes a record that was read. Returns whether it is unfinished.
    pub(super) fn accept(&mut self, offset: i64, bytes: usize) -> bool {
        // The partition was truncated, so its offsets now name other records.
        if self.next.is_some_and(|next| offset < next) {
            self.ahead.clear();
        }
        self.pass(offset);
        let is_new = self.ahead.front().is_none_or(|it| !it.contains(&offset));
        if is_new {
            self.bytes += bytes;
            self.bytes -= self.unfinished.insert(offset, bytes).unwrap_or(0);
        }
        self.pass(offset + 1);
        is_new
    }

    /// Notes that all records before `next` were read. Returns whether the position has changed.
    pub(super) fn pass(&mut self, next: i64) -> bool {
        while self.ahead.pop_front_if(|it| it.end <= next).is_some() {}
        self.next.replace(next) != Some(next)
    }

    pub(super) fn finish(&mut self, offset: i64) {
        self.bytes -= self.unfinished.remove(&offset).unwrap_or(0);
    }

    /// Returns the number and the size of the unfinished records that were read.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.unfinished.len(), self.bytes)
    }

    /// Returns the number of offsets in `log` that are neither read nor finished.
    pub(super) fn unread(&self, log: Range<i64>) -> u64 {
        let start = log.start.max(self.next.unwrap_or(0));
        let within = |it: &Range<i64>| (it.end.min(log.end) - it.start.max(start)).max(0) as u64;
        within(&log) - self.ahead.iter().map(within).sum::<u64>()
    }

    /// Returns the offset and the metadata to commit.
    pub(super) fn commit(&self) -> Option<(i64, String)> {
        let next = self.next?;
        let floor = self.unfinished.keys().next().map_or(next, |first| next.min(*first));
        let starts = self.unfinished.range(..next).map(|it| *it.0);
        let gaps = starts.clone().zip(starts.skip(1).chain([next])).map(|(at, end)| at + 1..end);
        let ahead = self.ahead.iter().map(|it| it.start.max(next)..it.end);
        let mut metadata = String::new();
        let mut end = floor;
        for range in gaps.chain(ahead).filter(|it| !it.is_empty()) {
            if metadata.is_empty() {
                metadata = format!("{FORMAT}{floor}");
            } else if metadata.len() > METADATA_BYTES_MAX {
                break;
            }
            let _ = write!(metadata, ",{}+{}", range.start - end, range.end - range.start);
            end = range.end;
        }
        Some((floor, metadata))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_owner_gets_exactly_what_the_owners_before_it_left_unfinished() {
        for _ in 0..200 {
            let mut left: Vec<i64> = (5..60).collect();
            let mut commit = (5, String::new());
            while !left.is_empty() {
                let mut progress = Progress::restore(commit.0, &commit.1);
                assert_eq!(progress.unread(0..60), left.len() as u64);
                let end = rand::random_range(commit.0..=60);
                let read: Vec<_> = (commit.0..end).filter(|it| progress.accept(*it, 1)).collect();
                assert_eq!(read, left[..left.partition_point(|it| *it < end)]);
                for offset in read.into_iter().filter(|_| rand::random()) {
                    progress.finish(offset);
                    left.retain(|it| *it != offset);
                }
                commit = progress.commit().expect("it has an offset");
            }
        }
    }

    #[test]
    fn metadata_of_another_offset_or_client_skips_nothing() {
        assert_eq!(Progress::restore(5, "althing-1:5,1+2").unread(0..10), 3);
        for metadata in ["althing-1:4,1+2", "althing-1:5,1+-2", "althing-1:5,1+2,x", "AgAAAX"] {
            assert_eq!(Progress::restore(5, metadata).unread(0..10), 5, "{metadata}");
        }
    }

    #[test]
    fn a_long_list_of_ranges_is_cut_to_what_a_broker_accepts() {
        let mut progress = Progress::default();
        assert!((0..5000).all(|offset| progress.accept(offset, 1)));
        (0..2500).for_each(|index| progress.finish(2 * index + 1));
        let (offset, metadata) = progress.commit().expect("it has an offset");
        assert!(metadata.len() < 4096);
        assert!((2500..5000).contains(&Progress::restore(offset, &metadata).unread(0..5000)));
    }
}
