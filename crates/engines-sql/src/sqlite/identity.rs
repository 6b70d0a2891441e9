//! Detects that a database file was deleted or replaced.
//!
//! An open connection keeps working on the old file. Other processes open the new one, where every
//! lock is free.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use althing_engine_api::{Error, ErrorKind};

/// The device and inode of each file of a database. The system does not reuse the inode of a file
/// that is open.
#[derive(Debug)]
pub(super) struct FileIdentity(Vec<(PathBuf, (u64, u64))>);

impl FileIdentity {
    /// Records the files of an open database: `named` by the URL, and `resolved` by SQLite, which
    /// follows symbolic links.
    pub(super) fn of(named: &Path, resolved: &str) -> std::io::Result<Self> {
        let named = std::path::absolute(named)?;
        // An SQLite URI is not a path.
        let main = if named.exists() { named } else { resolved.into() };
        let mut identity = Self(vec![inode(&main).map(|inode| (main, inode))?]);
        identity.add_logs(resolved).map(|()| identity)
    }

    /// Records the write-ahead log and its index, unless they are known.
    pub(super) fn add_logs(&mut self, resolved: &str) -> std::io::Result<()> {
        for suffix in ["-wal", "-shm"].into_iter().skip(self.0.len() - 1) {
            let path = PathBuf::from(format!("{resolved}{suffix}"));
            self.0.push(inode(&path).map(|inode| (path, inode))?);
        }
        Ok(())
    }

    pub(super) fn forget_logs(&mut self) {
        self.0.truncate(1);
    }

    /// Fails if a path no longer leads to the file that was opened.
    pub(super) fn check_not_replaced(&self) -> Result<(), Error> {
        let replaced = self.0.iter().find(|(path, opened)| match inode(path) {
            Ok(found) => found != *opened,
            Err(error) => matches!(error.kind(), NotFound | NotADirectory),
        });
        let Some((path, _)) = replaced else { return Ok(()) };
        let message = format!("the file {} was deleted or replaced while in use", path.display());
        let hint = "connect again, and keep the file out of folders that are cleaned up";
        Err(Error::new(ErrorKind::Server, message).with_hint(hint))
    }
}

fn inode(path: &Path) -> std::io::Result<(u64, u64)> {
    path.metadata().map(|found| (found.dev(), found.ino()))
}
