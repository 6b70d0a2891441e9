//! Holds back the further inputs that the job itself may have made.
//!
//! When the same line runs again, `in/*` also finds what its commands have written there. Nothing
//! records which files a command writes, so the user decides on each that appeared while it ran.

use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{History, hash};
use crate::template::Row;

/// How far the clock of a file system lags, in seconds.
const CLOCK_TICK: f64 = 0.01;
const EXAMPLES_MAX: usize = 3;

/// The number of inputs that are held back, and the first of their files.
#[derive(Clone, Default)]
pub struct HeldBack(Arc<Mutex<(u64, Vec<Vec<u8>>)>>);

impl HeldBack {
    pub fn so_far(&self) -> (u64, Vec<Vec<u8>>) {
        self.0.lock().clone()
    }

    fn add(&self, file: &[u8]) {
        let (count, examples) = &mut *self.0.lock();
        *count += 1;
        if examples.len() < EXAMPLES_MAX {
            examples.push(file.to_vec());
        }
    }
}

impl History {
    /// Returns the test for a row that is held back. Unless the rows `are_words` of the line, those
    /// that follow all stored rows count as appended to a list, and pass.
    pub fn hold_back(
        &self,
        are_words: bool,
        held: HeldBack,
    ) -> impl FnMut(&Row) -> bool + Send + use<> {
        let values = self.values.clone();
        let activity = self.activity();
        // It is `None` once a further row has come too early.
        let mut awaited = Some(self.value_count).filter(|_| !are_words);

        move |row| {
            let mut further = row.iter().filter(|it| !values.contains(&hash(it))).peekable();
            match (awaited, further.peek()) {
                (Some(0), _) => return false,
                (_, None) => awaited = awaited.map(|it| it.saturating_sub(row.len() as u64)),
                (_, Some(_)) => awaited = None,
            }
            further.find(|it| has_appeared(it, &activity)).inspect(|it| held.add(it)).is_some()
        }
    }

    /// Returns the times at which commands may have run. They are sorted, and do not overlap.
    fn activity(&self) -> Vec<Range<f64>> {
        let widen = |time: &Range<f64>| {
            let began = self.began.filter(|began| *began <= time.start).unwrap_or(0.0);
            (time.start - CLOCK_TICK).max(began)..time.end
        };
        let mut times = Vec::from_iter(self.times().map(widen));
        // An interrupted command has left no time.
        times.extend(self.unfinished_since().map(|since| since..f64::MAX));

        times.sort_by(|left, right| left.start.total_cmp(&right.start));
        times.dedup_by(|next, kept| {
            let overlaps = next.start <= kept.end;
            if overlaps {
                kept.end = kept.end.max(next.end);
            }
            overlaps
        });
        times
    }
}

fn has_appeared(path: &[u8], activity: &[Range<f64>]) -> bool {
    let Ok(found) = Path::new(OsStr::from_bytes(path)).symlink_metadata() else { return false };
    // `gzip` and `cp -p` give a new file an old time of modification.
    let time = found.ctime() as f64 + found.ctime_nsec() as f64 / 1e9;
    let at = activity.partition_point(|period| period.end < time);
    activity.get(at).is_some_and(|period| period.start <= time)
}
