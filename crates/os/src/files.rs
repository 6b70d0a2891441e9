//! Replaces a file, walks a tree, and finds the user's folders.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// Ends the name of a file that [`replace`] has not finished. A crash can leave one.
pub const PARTIAL_SUFFIX: &str = ".new";

/// Writes a file durably. A reader finds all of the old content or all of the new.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    let mut partial = tempfile::Builder::new()
        .suffix(PARTIAL_SUFFIX)
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(folder)?;
    partial.write_all(content)?;
    partial.as_file().sync_all()?;
    partial.persist(&path)?;
    File::open(folder)?.sync_all()
}

/// Returns the first path that `is_wanted`, from `root` down. It follows no link.
///
/// Unlike `walkdir`, it opens a folder only after its visit, which can thus make it readable.
pub fn find_path(
    root: &Path,
    mut is_wanted: impl FnMut(&Path, &Metadata) -> io::Result<bool>,
) -> io::Result<Option<PathBuf>> {
    let mut unread = vec![root.to_owned()];
    while let Some(path) = unread.pop() {
        let found = path.symlink_metadata()?;
        if is_wanted(&path, &found)? {
            return Ok(Some(path));
        }
        if found.is_dir() {
            for child in path.read_dir()? {
                unread.push(child?.path());
            }
        }
    }
    Ok(None)
}

/// Returns the folder in an XDG `variable`, or else its `default` in the home folder. The variable
/// is enough for a user who has no home.
pub fn xdg_folder(variable: &str, default: &str) -> Option<PathBuf> {
    let exported = std::env::var_os(variable).map(PathBuf::from).filter(|it| it.is_absolute());
    exported.or_else(|| Some(std::env::home_dir()?.join(default)))
}
