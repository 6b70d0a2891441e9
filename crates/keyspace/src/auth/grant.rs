//! Permissions on keys and key ranges.

use crate::Key;

/// The kind of access that a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Allows reads.
    Read,
    /// Allows puts and deletes.
    Write,
    /// Allows reads, puts and deletes.
    ReadWrite,
}

impl Access {
    /// Returns whether reads are allowed.
    pub const fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    /// Returns whether puts and deletes are allowed.
    pub const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// A permission on a key or a key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The key, or the first key of the range.
    pub key: Key,
    /// The exclusive end of the range. Empty means the single key, and one zero byte means all keys
    /// from `key` on.
    pub range_end: Key,
    /// The allowed access.
    pub access: Access,
}
