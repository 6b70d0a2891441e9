//! Notes how far the log is committed, so that a node can replay it without a leader.
//!
//! The file is never synced, because an older or a missing index is safe.

use althing_core::{Disk, DiskError, DiskFile as _, Index};

use crate::atomic_file;

pub(crate) const FILE: &str = "committed";

/// The open file.
#[derive(Debug)]
pub struct CommitMark<D: Disk>(D::File);

impl<D: Disk> CommitMark<D> {
    /// Returns the noted index, or zero if the file is missing or torn.
    pub fn read(disk: &D) -> Index {
        Index(atomic_file::read_number(disk, FILE).ok().flatten().unwrap_or_default())
    }

    /// Opens or creates the file, and notes `index`.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    pub fn open(disk: &D, index: Index) -> Result<Self, DiskError> {
        let mut mark = Self(disk.open(FILE).or_else(|_| disk.create(FILE, 0))?);
        mark.write(index)?;
        Ok(mark)
    }

    /// Notes an index up to which the local log is both durable and committed.
    ///
    /// # Errors
    /// See [`Self::open`].
    pub fn write(&mut self, index: Index) -> Result<(), DiskError> {
        let mut bytes = Vec::new();
        althing_core::codec::Writer(&mut bytes).index(index);
        self.0.write_at(0, &atomic_file::with_checksum(bytes))
    }
}
