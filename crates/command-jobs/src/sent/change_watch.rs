//! Notices a change in a copy, which a task of root or another program can make despite its mode.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use althing_os::disk::FolderWatch;

use super::cache::walk;

/// Its calls block.
pub(crate) struct ChangeWatch {
    /// The folder in which the tasks run.
    pub(crate) folder: PathBuf,
    /// It is that folder, or the one above it.
    root: PathBuf,
    state: TreeFingerprint,
    /// Without it, each look reads all entries.
    events: Option<FolderWatch>,
}

/// The number of entries, and the time and place of the last change.
type TreeFingerprint = (u64, ((i64, i64), PathBuf));

impl ChangeWatch {
    pub(super) fn new(root: PathBuf, folder: PathBuf) -> Self {
        Self { events: watch(&root), state: scan_tree(&root), root, folder }
    }

    /// Returns `true` at once if nothing has happened. Otherwise [`Self::last_change`] tells.
    pub(crate) fn is_quiet(&self) -> bool {
        self.events.as_ref().is_some_and(FolderWatch::is_quiet)
    }

    pub(crate) fn last_change(&self) -> Option<PathBuf> {
        Some(scan_tree(&self.root)).filter(|now| *now != self.state).map(|(_, (_, path))| path)
    }
}

fn scan_tree(root: &Path) -> TreeFingerprint {
    let mut count = 0;
    let mut last = ((0, 0), root.to_owned());
    let _ = walk(root, |path, found| {
        let time = (found.mtime(), found.mtime_nsec());
        count += 1;
        if (time, path) > (last.0, &last.1) {
            last = (time, path.to_owned());
        }
        Ok(())
    });
    (count, last)
}

fn watch(folder: &Path) -> Option<FolderWatch> {
    let events = FolderWatch::new()?;
    walk(folder, |path, found| if found.is_dir() { events.add(path) } else { Ok(()) }).ok()?;
    Some(events)
}
