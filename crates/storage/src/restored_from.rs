//! Persists the id of the backup that a data folder was restored from.

use althing_core::{Disk, DiskError};

use crate::{OpenError, Store, atomic_file};

pub(crate) const FILE: &str = "origin";

impl Store {
    /// Loads the backup id that [`Self::save_restored_from`] stored. `None` if the folder was not
    /// restored from a backup.
    ///
    /// # Errors
    /// The file is damaged, or the disk failed.
    pub fn restored_from<D: Disk>(disk: &D) -> Result<Option<u64>, OpenError> {
        atomic_file::read_number(disk, FILE)
    }

    /// Returns whether `folder` has this backup id. It neither locks nor changes the folder.
    #[cfg(feature = "real-disk")]
    pub fn is_restored_from(folder: &std::path::Path, backup: u64) -> bool {
        let mut bytes = Vec::new();
        althing_core::codec::Writer(&mut bytes).u64(backup);
        crate::real_disk::has_content(&folder.join(FILE), &atomic_file::with_checksum(bytes))
    }

    /// Returns the error for a folder that was restored from a backup, but has lost its id.
    pub fn restored_from_is_missing() -> OpenError {
        OpenError::Damaged { file: FILE.to_owned(), offset: 0, why: "the file is missing" }
    }

    /// Stores the id of the source backup durably. Call this first in a restore: without it, the
    /// folder would join the cluster that the backup came from.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn save_restored_from<D: Disk>(disk: &D, backup: u64) -> Result<(), DiskError> {
        atomic_file::write_number(disk, FILE, backup)
    }
}
