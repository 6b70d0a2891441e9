//! Gives a copy no access that its source, the umask or its receiver has closed. Its calls block.

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;

use althing_swarm::{Entry, Kind};

use super::content::Content;
use super::disk::{is_planted, set_mode};
use super::files::{Root, failed, inner_path};
use super::receipt::Receipt;
use crate::Error;

const GROUP_AND_OTHERS: u32 = 0o077;

/// Closes in the `staged` copy what the receiver has closed in the one at `target`.
pub(super) fn inherit(
    staged: &Root,
    target: &Root,
    content: &Content,
    receipt: Option<&Receipt>,
) -> Result<(), Error> {
    for (entry, mut allowed) in content.files_and_folders() {
        let path = staged.path(entry);
        if let Some(former) =
            target.path(entry).symlink_metadata().ok().filter(|old| !old.is_symlink())
        {
            // A file that becomes a program may be run by those who could read it.
            let runnable =
                if former.mode() & 0o100 == 0 { (former.mode() & 0o044) >> 2 } else { 0 };
            allowed &=
                !(former_mode(receipt, entry) & !(former.mode() | runnable) & GROUP_AND_OTHERS);
            if path == staged.0 && !is_planted(&target.0) && !keep_owner(&path, &former) {
                // The members of another group count as others.
                allowed &= 0o707 | ((allowed & 0o007) << 3);
            }
        }
        restrict(&path, entry, allowed)?;
    }
    Ok(())
}

/// Closes in a copy what the source has closed since the receipt.
pub(super) fn narrow(
    copy: &Root,
    content: &Content,
    receipt: Option<&Receipt>,
) -> Result<(), Error> {
    content.files_and_folders().try_for_each(|(entry, mode)| {
        restrict(&copy.path(entry), entry, mode | !former_mode(receipt, entry))
    })
}

/// Returns whether the copy gives other users any access that the source does not.
pub(super) fn is_wider(copy: &Root, content: &Content) -> bool {
    content.files_and_folders().any(|(entry, mode)| {
        copy.path(entry).metadata().is_ok_and(|found| found.mode() & !mode & GROUP_AND_OTHERS != 0)
    })
}

fn former_mode(receipt: Option<&Receipt>, entry: &Entry) -> u32 {
    receipt.and_then(|receipt| receipt.modes.get(inner_path(entry)).copied()).unwrap_or(0o777)
}

/// Only root can keep another user. Returns whether the group is kept.
fn keep_owner(path: &Path, former: &Metadata) -> bool {
    if chown(path, Some(former.uid()), Some(former.gid())).is_err() {
        let _ = chown(path, None, Some(former.gid()));
    }
    path.metadata().is_ok_and(|found| found.gid() == former.gid())
}

/// The owner can always read a file, to serve it, and change a folder, to replace it.
fn restrict(path: &Path, entry: &Entry, allowed: u32) -> Result<(), Error> {
    let needed = if entry.kind == Kind::Folder { 0o700 } else { 0o400 };
    let mode = path.metadata().map_err(|error| failed("read", path, error))?.mode();
    let surplus = mode & 0o777 & !(allowed | needed);
    if surplus == 0 {
        return Ok(());
    }
    match set_mode(path, mode & !surplus) {
        Err(error) if surplus & 0o044 != 0 => Err(failed("restrict the mode of", path, error)),
        // Some disks, such as those with FAT, have one mode for all files.
        _ => Ok(()),
    }
}
