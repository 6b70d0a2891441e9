//! The times at which the commands of a job may have written files.

use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;

use super::History;

/// How far the clock of a file system lags, in seconds.
const FILE_CLOCK_LAG: f64 = 0.01;

/// The periods are sorted, and do not overlap.
pub(super) struct ActivePeriods(Vec<Range<f64>>);

impl ActivePeriods {
    pub(super) fn includes(&self, time: f64) -> bool {
        let at = self.0.partition_point(|period| period.end < time);
        self.0.get(at).is_some_and(|period| period.start <= time)
    }
}

impl History {
    pub(super) fn active_periods(&self) -> ActivePeriods {
        let widen = |time: &Range<f64>| {
            let began = self.began.filter(|began| *began <= time.start).unwrap_or(0.0);
            (time.start - FILE_CLOCK_LAG).max(began)..time.end
        };
        let mut periods = Vec::from_iter(self.run_periods().map(widen));
        // An interrupted command has left no time.
        periods.extend(self.unfinished_since().map(|since| since..f64::MAX));

        periods.sort_by(|left, right| left.start.total_cmp(&right.start));
        periods.dedup_by(|next, kept| {
            let overlaps = next.start <= kept.end;
            if overlaps {
                kept.end = kept.end.max(next.end);
            }
            overlaps
        });
        ActivePeriods(periods)
    }
}

/// Returns the file's ctime. `gzip` and `cp -p` give a new file an old time of modification, but
/// they cannot set this one.
pub(super) fn change_time(file: &Metadata) -> f64 {
    file.ctime() as f64 + file.ctime_nsec() as f64 / 1e9
}
