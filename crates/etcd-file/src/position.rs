//! Tells whether etcd has changed the store in its data folder since an earlier moment.

use std::path::Path;

use crate::log::{Effect, Log};
use crate::{Database, Error};

/// The end of the history in etcd's data folder. The default is that of an empty folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The index of the last log entry.
    pub index: u64,
    /// The checksum of the log, which tells a replaced folder from the original one.
    pub checksum: u32,
}

impl Position {
    /// Returns the current position of `folder`.
    ///
    /// # Errors
    /// etcd's files are unreadable.
    pub fn of(folder: &Path) -> Result<Self, Error> {
        if let Some(last) = Log::open(folder)?.map(|log| log.last()).transpose()?.flatten() {
            return Ok(Self { index: last.index, checksum: last.checksum });
        }
        // With `--wal-dir` the log is elsewhere.
        match Database::open_folder_unchecked(folder) {
            Ok(database) => Ok(Self { index: database.applied_index()?, checksum: 0 }),
            Err(Error::NotADataFolder) => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Returns whether keys, leases, users or roles in `folder` may have changed since this
    /// position. A start of etcd alone changes none of them, nor does removing its files.
    ///
    /// # Errors
    /// See [`Self::of`].
    pub fn is_outdated(self, folder: &Path) -> Result<bool, Error> {
        let Some(log) = Log::open(folder)? else {
            return Ok(![self, Self::default()].contains(&Self::of(folder)?));
        };
        let mut is_found = self == Self::default();
        let mut is_changed = false;
        let mut last_index = 0;
        log.visit_from(self.index, |item| {
            is_changed |= is_found
                && match item.effect {
                    Effect::Nothing => false,
                    // A snapshot beyond the log brings the changes that this member missed.
                    Effect::Snapshot => item.index > last_index,
                    _ => true,
                };
            is_found |= (item.index, item.checksum) == (self.index, self.checksum);
            last_index = last_index.max(item.index);
        })?;
        Ok(is_changed || !is_found)
    }
}
