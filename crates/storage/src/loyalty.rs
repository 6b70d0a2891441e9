use std::time::Duration;

use althing_core::{Disk, DiskError};

use crate::{OpenError, Store, note};

const FILE: &str = "loyalty";

impl Store {
    /// For how long, in whole milliseconds, the node of this folder may have promised a leader to
    /// help nobody else to lead: what [`Self::save_lease_promise`] was told last, or zero.
    ///
    /// # Errors
    /// The file that says so is damaged, or the disk failed.
    pub fn lease_promise<D: Disk>(disk: &D) -> Result<Duration, OpenError> {
        let millis = note::read_number(disk, FILE)?.unwrap_or_default();
        Ok(Duration::from_millis(millis))
    }

    /// Remembers, durably, for how long the node promises from now on to help nobody else to lead.
    /// It comes before the first such promise.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save_lease_promise<D: Disk>(disk: &D, no_vote_for: Duration) -> Result<(), DiskError> {
        // Rounded up: a promise is kept a little longer rather than shorter.
        let millis = u64::try_from(no_vote_for.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        note::write_number(disk, FILE, millis)
    }
}
