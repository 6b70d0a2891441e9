//! Tells whether the files from which a result was made are still the same. Its calls block.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use walkdir::{DirEntry, WalkDir};

use crate::link::tree::is_staging;
use crate::sent::base::PYTHON_CACHE;
use crate::stored::{Files, Text};

/// The files below some paths.
pub(crate) struct FileVersions {
    roots: Vec<PathBuf>,
    files: BTreeMap<PathBuf, FileVersion>,
}

/// The size, and the seconds and nanoseconds of the last change.
type FileVersion = Option<(u64, i64, i64)>;

impl Files {
    /// Stands for the version of the common files.
    pub fn common_stamp(&self) -> u32 {
        FileVersions::read(&self.common).stamp()
    }
}

impl FileVersions {
    pub(crate) fn read(roots: &[Text]) -> Self {
        let files = roots.iter().flat_map(|root| walk(root.as_path(), without_dot_prefix(root)));
        let files = files.map(|(path, place)| (path, version(&place))).collect();
        Self {
            roots: roots.iter().map(|root| without_dot_prefix(root).to_owned()).collect(),
            files,
        }
    }

    /// Returns the stamp that the files have once a task's `returns` have come from their `places`.
    /// Those at the positions `new_paths` were no input of the task, and do not count.
    ///
    /// Fails with the path of a file that has changed, and that a returned one would overwrite.
    pub(super) fn stamp_after_returns(
        mut self,
        returns: &[Text],
        places: &[PathBuf],
        new_paths: &[usize],
    ) -> Result<u32, PathBuf> {
        let mut returned = BTreeMap::new();
        for (path, place) in returns.iter().zip(places) {
            for (path, staged) in walk(place, without_dot_prefix(path)) {
                let sent = self.files.get(&path).copied();
                if sent
                    .is_some_and(|sent| sent != version(&path) || is_edited_since(&path, &staged))
                {
                    return Err(path);
                }
                returned.insert(path, version(&staged));
            }
        }

        self.files.append(&mut returned);
        let created = Vec::from_iter(new_paths.iter().filter_map(|at| returns.get(*at)));
        self.files.retain(|path, _| {
            self.roots.iter().any(|root| path.starts_with(root))
                && !created.iter().any(|created| path.starts_with(without_dot_prefix(created)))
        });
        Ok(self.stamp())
    }

    fn stamp(&self) -> u32 {
        let add = |stamp, file| crc32c::crc32c_append(stamp, format!("{file:?}").as_bytes());
        self.files.iter().fold(0, add)
    }
}

/// Returns whether somebody has written to `path` since the file `staged` has arrived beside it.
pub(super) fn is_edited_since(path: &Path, staged: &Path) -> bool {
    let (Ok(present), Ok(staged)) = (path.metadata(), staged.metadata()) else { return false };
    // Both times must be later: a program can set the mtime to any value, and the ctime also
    // changes without a write.
    let times = [(present.mtime(), present.mtime_nsec()), (present.ctime(), present.ctime_nsec())];
    present.is_file() && times.iter().all(|time| *time > (staged.ctime(), staged.ctime_nsec()))
}

fn version(path: &Path) -> FileVersion {
    path.metadata().ok().map(|found| (found.len(), found.mtime(), found.mtime_nsec()))
}

/// Returns each file in `place` with the path that it would have below `name`, and with its own.
fn walk(place: &Path, name: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let counts =
        |entry: &DirEntry| entry.file_name() != PYTHON_CACHE && !is_staging(entry.file_name());
    let entries = WalkDir::new(place).follow_links(true).into_iter().filter_entry(counts);
    entries.flatten().filter(|entry| entry.file_type().is_file()).map(move |file| {
        let path = name.iter().chain(file.path().iter().skip(place.iter().count())).collect();
        (path, file.into_path())
    })
}

fn without_dot_prefix(path: &Text) -> &Path {
    path.as_path().strip_prefix(".").unwrap_or_else(|_| path.as_path())
}

#[test]
fn an_edit_after_the_arrival_of_a_returned_file_is_a_conflict() -> std::io::Result<()> {
    let folder = tempfile::tempdir()?;
    let [path, staged] = ["file", "staged"].map(|name| folder.path().join(name));
    std::fs::write(&path, "sent")?;
    std::fs::write(&staged, "returned")?;
    let paths = [Text::of_path(&path)];
    let stamp = || {
        FileVersions::read(&paths).stamp_after_returns(&paths, std::slice::from_ref(&staged), &[])
    };
    let before_rename = stamp();
    while path.metadata()?.modified()? <= staged.metadata()?.modified()? {
        std::fs::write(&path, "edited")?;
    }
    assert_eq!(stamp(), Err(path.clone()));
    std::fs::rename(&staged, &path)?;
    assert_eq!(stamp(), before_rename);
    Ok(())
}
