//! Finds the files that a task has made or changed in its folder. Its calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use walkdir::{DirEntry, WalkDir};

use super::workspace::Workspace;
use crate::pattern::Pattern;
use crate::relative_path::relative_path;
use crate::sent::base::PYTHON_CACHE;
use crate::stored::Text;

/// The room that the matches of patterns may take in a result.
const MATCHES_BYTES_MAX: usize = 64 << 10;

/// The size and the time of each file of a workspace.
pub(super) struct WorkspaceSnapshot(BTreeMap<PathBuf, (u64, Option<SystemTime>)>);

/// The paths start at the folder in which the command has run.
pub(super) struct MadeFiles {
    folder: PathBuf,
    pub(super) files: Vec<Text>,
}

impl WorkspaceSnapshot {
    pub(super) fn of(workspace: &Workspace) -> Self {
        // Python writes its cache beside each module that it imports.
        let counts = |entry: &DirEntry| entry.file_name() != PYTHON_CACHE;
        let entries = WalkDir::new(&workspace.root).into_iter().filter_entry(counts).flatten();
        let files = entries.filter(|entry| entry.file_type().is_file()).filter_map(|file| {
            let found = file.metadata().ok()?;
            Some((file.into_path(), (found.len(), found.modified().ok())))
        });
        Self(files.collect())
    }

    /// Returns the files that have come or changed since this was taken.
    pub(super) fn files_made_since(&self, workspace: &Workspace) -> MadeFiles {
        let folder = workspace.folder();
        let now = Self::of(workspace).0.into_iter();
        let changed = now.filter(|(path, stamp)| self.0.get(path) != Some(stamp));
        MadeFiles {
            files: changed.map(|(path, _)| relative_path(&path, &folder)).collect(),
            folder,
        }
    }
}

impl MadeFiles {
    /// Returns the files and folders that match. Fails with the reason why they cannot return.
    pub(super) fn matching_paths(&self, patterns: &[Pattern]) -> Result<Vec<Text>, String> {
        let mut all = BTreeSet::new();
        for pattern in patterns {
            let files = self.files.iter();
            let mut found =
                files.filter_map(|file| pattern.matching_ancestor(file.as_path())).peekable();
            found.peek().ok_or_else(|| format!("{pattern}: the task has made no such file"))?;
            all.extend(found);
        }

        let all = Vec::from_iter(all.into_iter().map(Text::of_path));
        if all.iter().map(Text::stored_size).sum::<usize>() > MATCHES_BYTES_MAX {
            return Err(format!("{} matches: put them into a folder, and name that", all.len()));
        }
        Ok(all)
    }

    /// Leaves out these paths, and what lies below them.
    pub(super) fn exclude(&mut self, paths: &[Text]) {
        let paths = BTreeSet::from_iter(paths.iter().map(Text::as_path));
        self.files.retain(|file| !file.as_path().ancestors().any(|folder| paths.contains(folder)));
    }

    /// Gives each file a second name below `target`, which is on the same disk.
    pub(super) fn link_into(&self, target: &Path) -> io::Result<()> {
        for file in &self.files {
            let source = self.folder.join(file.as_path());
            let place = target.join(escape_parent_components(file.as_path()));
            place.parent().map_or(Ok(()), fs::create_dir_all)?;
            // Some disks have no hard links.
            fs::hard_link(&source, &place).or_else(|_| fs::copy(&source, &place).map(drop))?;
        }
        Ok(())
    }
}

/// Spells `..` as `__`, so that the path stays below any folder.
pub(super) fn escape_parent_components(path: &Path) -> PathBuf {
    let rename =
        |part| if part == Component::ParentDir { Component::Normal("__".as_ref()) } else { part };
    path.components().map(rename).collect()
}
