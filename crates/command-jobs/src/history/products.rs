//! Holds back the further inputs that the job itself may have made.
//!
//! When the same line runs again, `in/*` also finds what its commands have written there. Nothing
//! records which files a command writes, so the user decides on each that appeared while it ran.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::activity::{ActivePeriods, change_time};
use super::{History, hash, stem_of};
use crate::template::Row;

const EXAMPLES_MAX: usize = 3;

/// The number of inputs that are held back, and the first of their files.
#[derive(Clone, Default)]
pub struct HeldBackInputs(Arc<Mutex<(u64, Vec<Vec<u8>>)>>);

impl HeldBackInputs {
    pub fn count_and_examples(&self) -> (u64, Vec<Vec<u8>>) {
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
    /// Returns the test for a row that is held back.
    ///
    /// A row that follows all stored rows is appended to a list, and passes. If the rows
    /// `are_words` of the line, that needs a finished job, and a file not named after an input.
    pub fn hold_back_filter(
        &self,
        are_words: bool,
        held: HeldBackInputs,
    ) -> impl FnMut(&Row) -> bool + Send + use<> {
        let values = self.values.clone();
        let stems = if are_words { self.stems.clone() } else { HashSet::new() };
        let activity = self.active_periods();
        // The number of stored values that the line has yet to repeat. It is `None` once a new row
        // has come before them.
        let mut awaited = (!are_words || self.has_finished).then(|| values.values().sum::<u64>());

        move |row| {
            let is_named_after_input = |value: &Vec<u8>| {
                !values.contains_key(&hash(value)) && stems.contains(&hash(stem_of(value)))
            };
            let mut further =
                row.iter().filter(|value| !values.contains_key(&hash(value))).peekable();
            match (awaited, further.peek()) {
                (Some(0), _) if !row.iter().any(is_named_after_input) => return false,
                (Some(0), _) => {}
                (_, None) => awaited = awaited.map(|count| count.saturating_sub(row.len() as u64)),
                (_, Some(_)) => awaited = None,
            }
            further
                .find(|value| changed_during_job(value, &activity))
                .inspect(|value| held.add(value))
                .is_some()
        }
    }
}

fn changed_during_job(path: &[u8], activity: &ActivePeriods) -> bool {
    let found = Path::new(OsStr::from_bytes(path)).symlink_metadata();
    found.is_ok_and(|file| activity.includes(change_time(&file)))
}
