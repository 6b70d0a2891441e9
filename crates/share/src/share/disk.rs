//! What processes on several machines can know of each other through one disk. Its calls block.
//!
//! On a network disk, a lock is often seen only through the mount on which it was taken. Processes
//! therefore share a folder only within one [`lock_scope`], and show the others a [`Heartbeat`].

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use althing_client::logging;
use althing_os::disk::{Location, boot_id, location};

use super::files::digest;
use super::tracker::hex;

pub(super) const HEARTBEAT_FILE: &str = "alive";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Names the processes that see each other's locks in `folder`, as the ending for a name. It is
/// empty on a local disk.
///
/// # Errors
/// The folder cannot be read.
pub fn lock_scope(folder: &Path) -> io::Result<String> {
    if location(folder)? == Location::Local {
        return Ok(String::new());
    }
    let mut scope =
        boot_id().unwrap_or_else(|| rustix::system::uname().nodename().to_bytes().to_vec());
    scope.extend(folder.metadata()?.dev().to_le_bytes());
    Ok(format!("-{}", hex(&digest(&scope)[..8])))
}

/// Shows that a folder is in use, until it is dropped.
#[derive(Debug)]
pub struct Heartbeat {
    /// The disk has set its time, so the clocks of the machines do not matter.
    first: Metadata,
    _stop: mpsc::Sender<()>,
}

impl Heartbeat {
    /// Starts to write to a file in `folder`.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn start(folder: &Path) -> io::Result<Self> {
        let path = folder.join(HEARTBEAT_FILE);

        // It does not stay open, because a network disk cannot remove an open file.
        let beat = move |creates| {
            let file = File::options().write(true).create(creates).truncate(false).open(&path)?;
            file.write_all_at(b"\n", 0)?;
            file.metadata()
        };
        let first = beat(true)?;

        let (stop, stopped) = mpsc::channel();
        std::thread::Builder::new().name("althing-heartbeat".to_owned()).spawn(move || {
            while stopped.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let _ = beat(false);
            }
        })?;
        Ok(Self { first, _stop: stop })
    }

    /// Returns this user's folders in `parent` that have the name `stem` with any scope, and whose
    /// heartbeat ended at least `silence` before this one began.
    pub fn abandoned(&self, parent: &Path, stem: &str, silence: Duration) -> Vec<PathBuf> {
        let is_abandoned = |folder: &Path| {
            let is_own = |found: &Metadata| found.is_dir() && found.uid() == self.first.uid();
            folder.symlink_metadata().ok().filter(is_own)?;
            // Opening a file refreshes what NFS has cached of it.
            let last = File::open(folder.join(HEARTBEAT_FILE)).ok()?.metadata().ok()?;
            Some(self.first.mtime().saturating_sub(last.mtime()) >= silence.as_secs() as i64)
        };

        let children = parent.read_dir().into_iter().flatten().flatten();
        children
            .filter(|child| child.file_name().as_encoded_bytes().starts_with(stem.as_bytes()))
            .map(|child| child.path())
            .filter(|folder| is_abandoned(folder) == Some(true))
            .collect()
    }
}

/// Frees the name of a folder in one step, and removes it. It logs what stays under the new name.
pub fn discard(folder: &Path) {
    let former = folder.with_extension(format!("old-{:08x}", rand::random::<u32>()));
    if fs::rename(folder, &former).is_ok()
        && let Err(error) = force_remove(&former)
    {
        logging::warn!("old files stay in {former:?}: {error}");
    }
}

/// Removes a file, or a folder even if it is read-only.
pub(super) fn force_remove(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return fs::remove_file(path);
    }
    find_path(path, |folder, found| {
        if found.is_dir() && found.mode() & 0o700 != 0o700 {
            let _ = set_mode(folder, 0o700);
        }
        false
    })?;
    fs::remove_dir_all(path)
}

pub(super) fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777))
}

/// Returns the first path that `is_wanted`, from `root` down. It follows no link.
pub(super) fn find_path(
    root: &Path,
    mut is_wanted: impl FnMut(&Path, &Metadata) -> bool,
) -> io::Result<Option<PathBuf>> {
    althing_os::files::find_path(root, |path, found| Ok(is_wanted(path, found)))
}

/// Returns whether another user has put `path` into a folder that is open to all, such as `/tmp`.
pub(super) fn is_untrusted_entry(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    let Ok(parent) = path.with_file_name(".").metadata() else { return false };
    let trusted = [rustix::process::geteuid().as_raw(), parent.uid()];
    parent.mode() & 0o002 != 0 && !trusted.contains(&found.uid())
}
