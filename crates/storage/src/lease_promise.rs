//! Persists the length of the lease promise, during which a node does not vote.

use std::time::Duration;

use althing_core::{Disk, DiskError};

use crate::{OpenError, Store, atomic_file};

pub(crate) const FILE: &str = "loyalty";

impl Store {
    /// Loads the longest lease promise that this node may have made, as stored by
    /// [`Self::save_lease_promise`]. Zero if none was stored.
    ///
    /// # Errors
    /// The file is damaged, or the disk failed.
    pub fn lease_promise<D: Disk>(disk: &D) -> Result<Duration, OpenError> {
        let millis = atomic_file::read_number(disk, FILE)?.unwrap_or_default();
        Ok(Duration::from_millis(millis))
    }

    /// Stores the length of the node's lease promises durably, in whole milliseconds. Call this
    /// before the node makes the first such promise.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save_lease_promise<D: Disk>(disk: &D, no_vote_for: Duration) -> Result<(), DiskError> {
        // Round up, because keeping a promise too long is safe.
        let millis = u64::try_from(no_vote_for.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        atomic_file::write_number(disk, FILE, millis)
    }
}
