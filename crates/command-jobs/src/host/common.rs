//! Gives each task the files that all tasks share. Its calls block.
//!
//! They must be real files and folders, because `find`, `tar` and `grep -r` pass over symbolic
//! links. A task gets copies while that is cheap, and hard links beyond that.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

/// How much of the files is copied for each task.
const COPIED_BYTES_MAX: u64 = 4 << 20;

pub(super) struct CommonFiles {
    root: PathBuf,
    /// Their paths start at the root. A folder comes before its content.
    entries: Vec<(PathBuf, Metadata)>,
}

impl CommonFiles {
    pub(super) fn list(root: PathBuf) -> io::Result<Self> {
        let mut entries = Vec::new();
        for entry in WalkDir::new(&root).min_depth(1).sort_by_file_name() {
            let entry = entry?;
            let inner = entry.path().strip_prefix(&root).map_err(io::Error::other)?;
            entries.push((inner.to_owned(), entry.path().symlink_metadata()?));
        }
        Ok(Self { root, entries })
    }

    /// Adds the files that `folder` lacks. It leaves out the paths that the task `returns`, so that
    /// an old file never passes for its result.
    pub(super) fn add_missing_to(&self, folder: &Path, returns: &[PathBuf]) -> io::Result<()> {
        let mut budget = COPIED_BYTES_MAX;
        for (inner, found) in &self.entries {
            let original = self.root.join(inner);
            let place = folder.join(inner);

            if returns.iter().any(|returned| place.starts_with(returned))
                || place.symlink_metadata().is_ok()
            {
                continue;
            }

            if found.is_dir() {
                fs::create_dir(place)?;
            } else if found.is_symlink() {
                symlink(original.read_link()?, place)?;
            } else if found.len() <= budget || fs::hard_link(&original, &place).is_err() {
                budget = budget.saturating_sub(found.len());
                fs::copy(original, &place)?;
                // Some disks have no times.
                let _ = File::open(place)?.set_modified(found.modified()?);
            }
        }
        Ok(())
    }

    /// Returns a file that a task has written through its hard link.
    pub(super) fn changed_file(&self) -> Option<&Path> {
        let stamp = |found: &Metadata| (found.len(), found.modified().ok());
        let is_changed = |(inner, found): &&(PathBuf, Metadata)| {
            found.is_file()
                && !self.root.join(inner).metadata().is_ok_and(|now| stamp(&now) == stamp(found))
        };
        self.entries.iter().find(is_changed).map(|(inner, _)| &**inner)
    }
}
