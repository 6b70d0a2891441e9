//! Counts attempts for a worker whose own death is no fault of its tasks.

use std::collections::BTreeMap;

use althing_engine_api::sync::Mutex;

/// How often each task has [killed the process](super::Failed::crash) that ran it, by its index.
#[derive(Debug, Default)]
pub struct Crashes(Mutex<BTreeMap<u64, u32>>);

impl Crashes {
    pub(super) fn count_for(&self, index: u64) -> u32 {
        self.0.lock().get(&index).copied().unwrap_or(0)
    }

    pub(super) fn add(&self, index: u64) {
        *self.0.lock().entry(index).or_default() += 1;
    }

    /// Lets a retry of the task start with all attempts.
    pub(super) fn forget(&self, index: u64) {
        self.0.lock().remove(&index);
    }
}
