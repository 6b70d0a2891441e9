//! The `Disk` implementation for the real file system.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use althing_core::{Disk, DiskError, DiskErrorKind, DiskFile};

use crate::OpenError;

const LOCK_FILE: &str = "lock";
const FOLDER_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// A sync evicts the file from the page cache after this many written bytes.
const CACHED_BYTES_MAX: usize = 1 << 20;

/// A folder in the file system, exclusively locked by this process.
///
/// Clones share the lock. It is released when the last clone is dropped or the process exits.
#[derive(Clone, Debug)]
pub struct RealDisk(Arc<Folder>);

#[derive(Debug)]
struct Folder {
    path: PathBuf,
    _lock: FolderLock,
}

/// Keeps a folder locked until it is dropped.
#[derive(Debug)]
struct FolderLock {
    file: File,
    /// The process that has taken the lock.
    owner: u32,
}

impl Drop for FolderLock {
    /// Unlocks, because closing is not enough: a child that another thread is starting has a copy
    /// of the file, and the lock lasts as long as any copy.
    fn drop(&mut self) {
        // A forked child would unlock the folder for its parent too.
        if self.owner == std::process::id() {
            // After a failure, the lock still ends with the last copy.
            let _ = self.file.unlock();
        }
    }
}

/// An open file of a [`RealDisk`].
#[derive(Debug)]
pub struct RealFile {
    file: File,
    name: String,
    /// Bytes written since the file was last evicted from the page cache.
    cached_bytes: usize,
}

impl RealFile {
    fn new(file: File, name: &str) -> Self {
        Self { file, name: name.into(), cached_bytes: 0 }
    }
}

impl RealDisk {
    /// Opens and locks a folder, creating it if it does not exist.
    ///
    /// # Errors
    /// Another process, or another `RealDisk` in this process, holds the lock, or a system call
    /// failed.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, OpenError> {
        let path = path.as_ref();
        let failed = |operation| {
            move |error| OpenError::Disk(disk_error(operation, &path.display().to_string(), &error))
        };
        let is_new = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
        let new = path.ancestors().take_while(is_new).count();
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(FOLDER_MODE)
            .create(path)
            .map_err(failed("create"))?;
        let path = path.canonicalize().map_err(failed("open"))?;
        // Sync the parent of an existing folder too: its creator may have crashed before the sync.
        for above in path.ancestors().skip(1).take(new.max(1)) {
            match sync_folder(above) {
                // The parent of an existing folder may be unreadable, and some file systems cannot
                // sync folders.
                Err(error) if new == 0 && is_sync_unavailable(&error) => {}
                synced => synced.map_err(failed("sync the parent folder of"))?,
            }
        }
        let lock = lock(&path)?;
        Ok(Self(Arc::new(Folder { path, _lock: lock })))
    }

    /// Moves a file to another folder on the same file system. The target must not exist.
    pub(crate) fn move_to(&self, name: &str, to: &Self) -> Result<(), DiskError> {
        let old = self.file_path("move", name)?;
        let new = to.file_path("move", name)?;
        std::fs::rename(old, new).map_err(|error| disk_error("move", name, &error))
    }

    /// Returns the folder's absolute path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    fn file_path(&self, operation: &'static str, name: &str) -> Result<PathBuf, DiskError> {
        let is_plain = !name.is_empty()
            && !name.starts_with('.')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_plain || name == LOCK_FILE {
            let kind = DiskErrorKind::Failed("invalid or reserved file name".into());
            return Err(DiskError { operation, file: name.into(), kind });
        }
        Ok(self.0.path.join(name))
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let folder = self.0.path.display().to_string();
        let failed = |error: io::Error| disk_error("list", &folder, &error);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.0.path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            // Skip folders and names that are not UTF-8. The store creates neither.
            if let Ok(name) = entry.file_name().into_string()
                && name != LOCK_FILE
                && entry.file_type().map_err(failed)?.is_file()
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, name: &str, length: u64) -> Result<RealFile, DiskError> {
        let path = self.file_path("create", name)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        let file = options.open(path).map_err(|error| disk_error("create", name, &error))?;
        reserve(&file, length).map_err(|error| disk_error("reserve space for", name, &error))?;
        Ok(RealFile::new(file, name))
    }

    fn open(&self, name: &str) -> Result<RealFile, DiskError> {
        let path = self.file_path("open", name)?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(path)
            .map_err(|error| disk_error("open", name, &error))?;
        Ok(RealFile::new(file, name))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let old = self.file_path("rename", from)?;
        let new = self.file_path("rename", to)?;
        std::fs::rename(old, new).map_err(|error| disk_error("rename", from, &error))
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        let path = self.file_path("remove", name)?;
        std::fs::remove_file(path).map_err(|error| disk_error("remove", name, &error))
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        let folder = self.0.path.display().to_string();
        sync_folder(&self.0.path).map_err(|error| disk_error("sync", &folder, &error))
    }
}

impl DiskFile for RealFile {
    fn length(&self) -> Result<u64, DiskError> {
        let data =
            self.file.metadata().map_err(|error| disk_error("measure", &self.name, &error))?;
        Ok(data.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.file.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(disk_error("read", &self.name, &error)),
            }
        }
        Ok(filled)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.cached_bytes = self.cached_bytes.saturating_add(bytes.len());
        self.file
            .write_all_at(bytes, offset)
            .map_err(|error| disk_error("write", &self.name, &error))
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        // This is fdatasync on Linux and F_FULLFSYNC on macOS, where fsync is not durable.
        self.file.sync_data().map_err(|error| disk_error("sync", &self.name, &error))?;
        if self.cached_bytes >= CACHED_BYTES_MAX {
            self.cached_bytes = 0;
            // Logs and snapshots are rarely read before the next start. In the page cache, they
            // would take fresh memory for every write and displace the files of other programs.
            althing_os::disk::evict_from_page_cache(&self.file);
        }
        Ok(())
    }
}

/// Locks the folder. The operating system releases the lock when the process exits.
fn lock(folder: &Path) -> Result<FolderLock, OpenError> {
    let name = folder.display().to_string();
    let failed = |error: io::Error| OpenError::Disk(disk_error("lock", &name, &error));
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
    let mut file = options.open(folder.join(LOCK_FILE)).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(std::fs::TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // The holder's process id only improves the error message, so read errors are ignored.
            let _ = file.take(16).read_to_string(&mut holder);
            return Err(OpenError::InUse { folder: name, process: holder.trim().parse().ok() });
        }
        Err(std::fs::TryLockError::Error(error)) => return Err(failed(error)),
    }
    // Ignore write errors, so that a node can start on a full disk.
    let owner = std::process::id();
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{owner}"));
    Ok(FolderLock { file, owner })
}

/// Allocates `length` zero bytes for the file.
fn reserve(file: &File, length: u64) -> io::Result<()> {
    if length == 0 {
        return Ok(());
    }
    if let Some(allocated) = althing_os::disk::allocate(file, length) {
        return allocated;
    }
    let zeros = [0; 64 << 10];
    let mut offset = 0;
    while offset < length {
        let piece =
            usize::try_from(length - offset).map_or(zeros.len(), |rest| rest.min(zeros.len()));
        file.write_all_at(&zeros[..piece], offset)?;
        offset += piece as u64;
    }
    Ok(())
}

pub(crate) fn has_content(file: &Path, content: &[u8]) -> bool {
    std::fs::read(file).is_ok_and(|it| it == content)
}

fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn is_sync_unavailable(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput)
}

fn disk_error(operation: &'static str, file: &str, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskErrorKind::Full,
        io::ErrorKind::NotFound => DiskErrorKind::NotFound,
        _ => DiskErrorKind::Failed(error.to_string()),
    };
    DiskError { operation, file: file.into(), kind }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_folder_can_be_locked_on_a_full_disk() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        std::os::unix::fs::symlink("/dev/full", folder.path().join(LOCK_FILE)).expect("it is new");
        let disk = RealDisk::open(folder.path()).expect("nothing need be written");
        assert_eq!(disk.list(), Ok(Vec::new()));
    }

    #[test]
    fn only_its_owner_unlocks_a_folder_whose_lock_a_child_has_inherited() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let held = lock(folder.path()).expect("it is not locked");
        let inherit = || FolderLock { file: held.file.try_clone().expect("a copy"), owner: 0 };

        drop(inherit());
        assert!(lock(folder.path()).is_err(), "a child that ends leaves it locked");

        let _starting_child = inherit();
        drop(held);
        lock(folder.path()).expect("its owner has unlocked it");
    }

    #[test]
    fn a_full_disk_has_its_own_error_kind() {
        let file = OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");
        let mut file = RealFile::new(file, "log");
        let error = file.write_at(0, b"x").expect_err("it is always full");
        assert_eq!(error.kind, DiskErrorKind::Full);
        assert_eq!(error.to_string(), "cannot write log: no space left on the disk");
    }
}
