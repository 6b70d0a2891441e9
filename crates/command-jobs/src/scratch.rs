//! A temporary folder that the next process removes if its owner was killed.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use althing_share::share::disk::lock_scope;

/// The name of the file that the owner keeps locked.
const LOCK_FILE: &str = "lock";
const WAITING_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug)]
pub(crate) struct ScratchFolder {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl ScratchFolder {
    pub(crate) fn new(parent: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;
        let prefix = format!("althing-scratch{}.", lock_scope(parent)?);

        for entry in parent.read_dir().into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&prefix) && is_abandoned(&entry) {
                remove(&entry.path());
            }
        }

        let path = create_private_folder(parent, &prefix)?;
        // The lock file gets its name only once it is locked, or another process could take the
        // folder for abandoned.
        let lock = tempfile::NamedTempFile::new_in(&path)?;
        // Where locks fail, others cannot take this one either.
        let _ = lock.as_file().try_lock();
        Ok(Self { _lock: lock.persist(path.join(LOCK_FILE))?, path })
    }
}

impl Drop for ScratchFolder {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Creates a folder with a new name, which only this user can enter.
pub(crate) fn create_private_folder(parent: &Path, prefix: &str) -> io::Result<PathBuf> {
    fs::create_dir_all(parent)?;
    let mut builder = tempfile::Builder::new();
    Ok(builder.prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(parent)?.keep())
}

/// Removes a file or a folder as far as it can, also what a task has made read-only.
pub(crate) fn remove(path: &Path) {
    if fs::remove_dir_all(path).or_else(|_| fs::remove_file(path)).is_ok() {
        return;
    }
    let entries = walkdir::WalkDir::new(path).follow_root_links(false).into_iter().flatten();
    for folder in entries.filter(|entry| entry.file_type().is_dir()) {
        let _ = fs::set_permissions(folder.path(), Permissions::from_mode(0o700));
    }
    let _ = fs::remove_dir_all(path);
}

/// Resolves when the disk of `folder` answers, also with an error. No cache answers in its place.
pub(crate) async fn probe_disk(folder: &Path) {
    let folder = folder.to_owned();
    althing_process::blocking(move || _ = rustix::fs::statvfs(folder)).await;
}

/// Resolves when the disk of `folder` has not answered for this `time`.
pub(crate) async fn wait_until_disk_hangs(folder: &Path, time: Duration) {
    while tokio::time::timeout(time, probe_disk(folder)).await.is_ok() {
        tokio::time::sleep(time / 4).await;
    }
}

/// Creates a private folder with a known name, in a place where another user can have been first.
pub fn create_own_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    if !is_own_folder(&path.symlink_metadata()?) {
        return Err(io::Error::other(format!("{path:?} belongs to another user")));
    }
    Ok(())
}

fn is_own_folder(found: &fs::Metadata) -> bool {
    found.is_dir() && found.uid() == rustix::process::geteuid().as_raw()
}

/// Returns the free bytes of the disk of `folder`.
pub fn free_bytes(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    // Some disks report no size.
    (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns how much of `TMPDIR` waiting blocks may take, and how much waiting output may.
pub(crate) fn waiting_bytes_max() -> u64 {
    static BYTES: LazyLock<u64> = LazyLock::new(|| {
        let quarter = free_bytes(&std::env::temp_dir()).map(|room| room / 4);
        quarter.unwrap_or(u64::MAX).clamp(1, WAITING_BYTES_MAX)
    });
    *BYTES
}

pub(crate) fn is_disk_full_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn is_abandoned(entry: &fs::DirEntry) -> bool {
    let open = || File::options().write(true).open(entry.path().join(LOCK_FILE));
    entry.metadata().is_ok_and(|found| is_own_folder(&found))
        && open().is_ok_and(|lock| lock.try_lock().is_ok())
}
