//! Tells which databases the manager of a run had, even after the run's row is deleted.
//!
//! The first bits of a run are a hash of the names, and the log keeps the names under that hash. So
//! the rows grow with the configurations, not with the runs. A collision only adds names.

use std::hash::Hasher as _;

const RANDOM_BITS: u32 = 52;

/// The hash of a manager's database names.
#[derive(Clone, Copy, Debug)]
pub(super) struct DatabaseSetHash(u64);

impl DatabaseSetHash {
    pub(super) fn new(sorted_names: &[&str]) -> Self {
        let mut hasher = fnv::FnvHasher::default();
        hasher.write(sorted_names.join(",").as_bytes());
        Self(hasher.finish() << RANDOM_BITS)
    }

    pub(super) const fn of_run(run: u64) -> Self {
        Self(run >> RANDOM_BITS << RANDOM_BITS)
    }

    pub(super) fn new_run(self) -> u64 {
        self.0 | rand::random_range(0..1 << RANDOM_BITS)
    }

    /// Returns the start of the IDs of its rows.
    pub(super) fn row_id_prefix(self) -> String {
        format!("{:03x}/", self.0 >> RANDOM_BITS)
    }
}
