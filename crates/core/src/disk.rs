//! The disk abstraction that the log and the snapshots are written against.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// A flat folder of files. The real file system implements it, and so does the simulator's disk,
/// which can lose unsynced data, tear writes, fill up and fail.
///
/// Nothing is durable until it is synced: file contents by [`DiskFile::sync`], directory entries by
/// [`Disk::sync_directory`].
pub trait Disk {
    /// An open file.
    type File: DiskFile;

    /// Returns the names of all files, in ascending order.
    ///
    /// # Errors
    /// The folder cannot be read.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// Creates or truncates a file, and allocates `length` zero bytes for it.
    ///
    /// # Errors
    /// No space is left, or the disk failed.
    fn create(&self, name: &str, length: u64) -> Result<Self::File, DiskError>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// There is no such file, or the disk failed.
    fn open(&self, name: &str) -> Result<Self::File, DiskError>;

    /// Renames a file, replacing any file with the new name.
    ///
    /// # Errors
    /// There is no such file, or the disk failed.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    ///
    /// # Errors
    /// There is no such file, or the disk failed.
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Syncs the directory, which makes all earlier creations, renames and removals durable.
    ///
    /// # Errors
    /// The disk failed. The durable state is unknown, and the node must stop.
    fn sync_directory(&self) -> Result<(), DiskError>;
}

/// An open file of a [`Disk`].
pub trait DiskFile {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// The disk failed.
    fn length(&self) -> Result<u64, DiskError>;

    /// Fills `buffer` from `offset`. Returns the number of bytes read, which is smaller only at the
    /// end of the file.
    ///
    /// # Errors
    /// The disk failed.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// No space is left or the disk failed; how much was written is unknown.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Makes all earlier writes durable.
    ///
    /// # Errors
    /// The disk failed. The durable state is unknown, and the node must stop: a retry may succeed
    /// although the dirty pages were dropped.
    fn sync(&mut self) -> Result<(), DiskError>;
}

/// A failed disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskError {
    /// The operation, such as "write" or "sync".
    pub operation: &'static str,
    /// The file, or the folder for operations on the whole folder.
    pub file: String,
    /// The cause of the failure.
    pub kind: DiskErrorKind,
}

/// The kinds of disk errors that callers distinguish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// No space is left.
    Full,
    /// There is no such file.
    NotFound,
    /// Any other error, with the system's message.
    Failed(String),
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, file, kind } = self;
        match kind {
            DiskErrorKind::Full => {
                write!(f, "cannot {operation} {file}: no space left on the disk")
            }
            DiskErrorKind::NotFound => write!(f, "cannot {operation} {file}: no such file"),
            DiskErrorKind::Failed(why) => write!(f, "cannot {operation} {file}: {why}"),
        }
    }
}

impl core::error::Error for DiskError {}
