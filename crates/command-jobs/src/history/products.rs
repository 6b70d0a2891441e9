//! Holds back the further inputs that the job itself may have made.
//!
//! When the same line runs again, `in/*` also finds what its commands have written there. Nothing
//! records which files a command writes, so the user decides on each that appeared while it ran.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::activity::{Activity, change_time};
use super::{History, hash};
use crate::template::Row;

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
        let mut awaited = Some(values.values().sum::<u64>()).filter(|_| !are_words);

        move |row| {
            let mut further = row.iter().filter(|it| !values.contains_key(&hash(it))).peekable();
            match (awaited, further.peek()) {
                (Some(0), _) => return false,
                (_, None) => awaited = awaited.map(|it| it.saturating_sub(row.len() as u64)),
                (_, Some(_)) => awaited = None,
            }
            further.find(|it| has_appeared(it, &activity)).inspect(|it| held.add(it)).is_some()
        }
    }
}

fn has_appeared(path: &[u8], activity: &Activity) -> bool {
    let found = Path::new(OsStr::from_bytes(path)).symlink_metadata();
    found.is_ok_and(|file| activity.includes(change_time(&file)))
}
