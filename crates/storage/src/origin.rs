use althing_core::{Disk, DiskError};

use crate::{OpenError, Store, note};

pub(crate) const FILE: &str = "origin";

impl Store {
    /// The backup that the folder was made from, as [`Self::save_restored_from`] was told; `None`
    /// where its cluster began with nothing.
    ///
    /// # Errors
    /// The file that says so is damaged, or the disk failed.
    pub fn restored_from<D: Disk>(disk: &D) -> Result<Option<u64>, OpenError> {
        note::read_number(disk, FILE)
    }

    /// Remembers, durably, which backup the folder is made from. It comes before anything else: a
    /// folder without it would take part in the cluster that the backup is of.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save_restored_from<D: Disk>(disk: &D, backup: u64) -> Result<(), DiskError> {
        note::write_number(disk, FILE, backup)
    }
}
