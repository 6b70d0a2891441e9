//! The hidden folder in which a fetch grows, until one rename makes it appear. Its calls block.
//!
//! ```text
//! FOLDER/.althing-XXXX[-SCOPE]/   locked while a fetch runs; XXXX stands for the name
//!     alive                       the heartbeat, for machines that do not see the lock
//!     digest                      of the manifest, once all files exist
//!     content-RANDOM              becomes FOLDER/NAME
//! ```
//!
//! The lock and the heartbeat only save work. A fetch takes over the content of another by renaming
//! it, so one that was taken for dead finds its files gone, and fails.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_swarm::{Digest, Entry, Kind, Layout, Manifest};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::content::Content;
use super::disk::{HEARTBEAT_FILE, Heartbeat, discard, force_remove, lock_scope};
use super::files::{
    BlockingWork, DISK_FULL_HINT, Root, changed_file_error, file_error, hidden_name_prefix,
};
use super::reuse;

/// Above this number of entries, one sync of the file system is faster than one for each.
const PER_ENTRY_SYNCS_MAX: usize = 100;
/// A fetch of another machine counts as stopped after this time without a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(120);
/// How a file system says that it has only the plain rename.
const RENAME_FLAGS_UNSUPPORTED: [Errno; 3] = [Errno::INVAL, Errno::NOSYS, Errno::NOTSUP];

pub(super) struct Staging {
    folder: PathBuf,
    content: PathBuf,
    lock: File,
    heartbeat: Heartbeat,
    target: PathBuf,
}

impl Staging {
    /// Fails if another fetch on this machine has the same `target`.
    pub(super) fn open(target: &Path) -> Result<Self, Error> {
        let parent = target.parent().expect("a target has a name");
        let unwritable = |error| file_error("write to", parent, error);
        let busy = || {
            Error::new(ErrorKind::Busy, format!("another process is fetching {target:?}"))
                .with_hint("wait until it has ended, or choose another folder")
        };

        fs::create_dir_all(parent).map_err(unwritable)?;
        let scope = lock_scope(&parent.join(".")).map_err(unwritable)?;
        let folder = parent.join(hidden_name_prefix(target) + &scope);
        DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(unwritable)?;

        // A fetch that ends removes the folder, also between these steps.
        let gone = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => busy(),
            _ => unwritable(error),
        };
        let lock = File::open(&folder).map_err(gone)?;
        lock.try_lock().map_err(|error| match error {
            fs::TryLockError::Error(error) => file_error("lock", &folder, error),
            fs::TryLockError::WouldBlock => busy(),
        })?;

        let found = fs::symlink_metadata(&folder).map_err(gone)?;
        // In a folder such as /tmp, another user could have put links there.
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            return Err(Error::new(ErrorKind::Denied, format!("{folder:?} is not this user's"))
                .with_hint("remove it, or choose another folder"));
        }
        if lock.metadata().map_err(gone)?.ino() != found.ino() {
            return Err(busy());
        }

        let heartbeat = Heartbeat::start(&folder).map_err(unwritable)?;
        let content = folder.join(format!("content-{:016x}", rand::random::<u64>()));
        Ok(Self { folder, content, lock, heartbeat, target: target.to_owned() })
    }

    pub(super) fn root(&self) -> Root {
        Root(self.content.clone())
    }

    /// Creates the files, or continues with those of the same content. Returns the stored pieces,
    /// with those that it has found at the target or in `similar` copies.
    pub(super) fn prepare(
        &self,
        content: &Content,
        digest: &Digest,
        similar: &[PathBuf],
        work: &BlockingWork,
    ) -> Result<Vec<u32>, Error> {
        let Manifest { layout, digests } = &content.manifest;
        let mark = self.folder.join("digest");
        let parent = self.folder.with_file_name(".");
        let stopped =
            self.heartbeat.abandoned(&parent, &hidden_name_prefix(&self.target), HEARTBEAT_TIMEOUT);

        let is_same = [&self.folder]
            .into_iter()
            .chain(&stopped)
            .any(|folder| self.take_over_stopped_fetch(folder, digest));
        stopped.iter().for_each(|folder| discard(folder));

        // A power loss or another process can have taken, cut or extended files.
        let is_usable = is_same && self.require_sizes(layout).is_ok();
        let found = is_usable.then(|| self.root().piece_digests(layout, work).ok()).flatten();
        work.check_not_cancelled()?;
        if found.is_none() {
            self.clear().map_err(|error| file_error("clear", &self.folder, error))?;
        }

        let mut stored: Vec<u32> = match &found {
            Some(found) => {
                let is_stored = |piece: &u32| found[*piece as usize] == digests[*piece as usize];
                (0..layout.piece_count()).filter(is_stored).collect()
            }
            None => reuse::zero_pieces(&content.manifest).collect(),
        };

        let stored_bytes: usize = stored.iter().map(|piece| layout.piece_length(*piece)).sum();
        self.require_disk_space(layout.size() - stored_bytes as u64)?;

        for (entry, mode) in content.entries() {
            work.check_not_cancelled()?;
            let path = self.root().entry_path(entry);
            match create_entry(entry, mode, &path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && found.is_some() => {}
                created => created.map_err(|error| file_error("create", &path, error))?,
            }
        }

        fs::write(&mark, digest).map_err(|error| file_error("write", &mark, error))?;

        for copy in [&self.target].into_iter().chain(similar) {
            reuse::copy_matching_pieces(copy, &self.root(), &content.manifest, &mut stored, work)?;
        }
        Ok(stored)
    }

    /// Reads the content back. Fails if another process has changed it since its pieces arrived.
    pub(super) fn verify(&self, content: &Content, work: &BlockingWork) -> Result<(), Error> {
        let Manifest { layout, .. } = &content.manifest;
        let root = self.root();
        if let Some(piece) = root.first_wrong_piece(&content.manifest, work)? {
            return Err(root.changed_piece_error(layout, piece));
        }

        layout.entries().iter().try_for_each(|entry| {
            let path = root.entry_path(entry);
            let is_intact = path.symlink_metadata().is_ok_and(|found| match &entry.kind {
                Kind::Folder => found.is_dir(),
                Kind::File { size, .. } => found.is_file() && found.len() == *size,
                Kind::Link(target) => {
                    path.read_link().is_ok_and(|to| to == OsStr::from_bytes(target))
                }
            });
            if is_intact { Ok(()) } else { Err(changed_file_error(&path, "")) }
        })
    }

    /// Makes the content durable.
    pub(super) fn sync(&self, content: &Content) -> Result<(), Error> {
        if content.manifest.layout.entries().len() > PER_ENTRY_SYNCS_MAX
            && let Some(synced) = althing_os::disk::sync_file_system(&self.lock)
        {
            return synced.map_err(|error| file_error("write", &self.folder, error));
        }
        content.files_and_folders().try_for_each(|(entry, _)| sync(&self.root().entry_path(entry)))
    }

    /// Moves the content into its place. Unless it `replaces`, it fails if that place is taken.
    pub(super) fn move_into_place(&self, replaces: bool) -> Result<(), Error> {
        let moved = match (replaces, self.content.is_dir()) {
            (true, is_folder) if is_folder || self.target.is_dir() => self.swap_with_target(),
            // A folder is renamed over nothing but an empty one.
            (true, _) | (false, true) => fs::rename(&self.content, &self.target),
            (false, false) => self.move_without_replacing(),
        };
        moved.map_err(|error| file_error("replace", &self.target, error))
    }

    /// Makes the rename durable, and removes what it has replaced.
    pub(super) fn sync_and_remove(self) -> Result<(), Error> {
        sync(&self.folder.with_file_name("."))?;
        drop(self.heartbeat);
        discard(&self.folder);
        Ok(())
    }

    fn move_without_replacing(&self) -> io::Result<()> {
        let _ = fs::remove_dir(&self.target);
        match renameat_with(CWD, &self.content, CWD, &self.target, RenameFlags::NOREPLACE) {
            Err(error) if RENAME_FLAGS_UNSUPPORTED.contains(&error) => {}
            moved => return Ok(moved?),
        }
        match fs::hard_link(&self.content, &self.target) {
            Err(_) if !self.target.exists() => fs::rename(&self.content, &self.target),
            linked => linked,
        }
    }

    fn swap_with_target(&self) -> io::Result<()> {
        // From here on, a crash can leave the former copy under the name of the content.
        let _ = fs::remove_file(self.folder.join("digest"));
        match renameat_with(CWD, &self.content, CWD, &self.target, RenameFlags::EXCHANGE) {
            Err(error) if RENAME_FLAGS_UNSUPPORTED.contains(&error) || error == Errno::XDEV => {}
            exchanged => return Ok(exchanged?),
        }

        let former = self.folder.join(format!("former-{:08x}", rand::random::<u32>()));
        match fs::rename(&self.target, &former) {
            // A folder of a container's image can be removed, but not moved.
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                force_remove(&self.target)?
            }
            moved => moved?,
        }
        fs::rename(&self.content, &self.target)
            .inspect_err(|_| _ = fs::rename(&former, &self.target))
    }

    /// Takes the content of a stopped fetch, if it has this `digest`.
    fn take_over_stopped_fetch(&self, folder: &Path, digest: &Digest) -> bool {
        let mut children = folder.read_dir().into_iter().flatten().flatten();
        fs::read(folder.join("digest")).is_ok_and(|found| found == digest)
            && children.any(|child| {
                child.file_name().as_bytes().starts_with(b"content")
                    && fs::rename(child.path(), &self.content).is_ok()
            })
    }

    fn require_sizes(&self, layout: &Layout) -> Result<(), Error> {
        let mut files =
            layout.entries().iter().filter(|entry| matches!(entry.kind, Kind::File { .. }));
        files.try_for_each(|entry| self.root().require_size(entry))
    }

    fn clear(&self) -> io::Result<()> {
        for child in fs::read_dir(&self.folder)? {
            let child = child?;
            if child.file_name() != HEARTBEAT_FILE {
                force_remove(&child.path())?;
            }
        }
        Ok(())
    }

    fn require_disk_space(&self, bytes: u64) -> Result<(), Error> {
        // Some file systems report no size.
        let found = rustix::fs::fstatvfs(&self.lock).ok().filter(|disk| disk.f_blocks > 0);
        let Some(free) = found.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) else {
            return Ok(());
        };
        if free >= bytes {
            return Ok(());
        }
        let message =
            format!("{:?} needs {bytes} more bytes, and its disk has {free}", self.target);
        Err(Error::new(ErrorKind::Server, message).with_hint(DISK_FULL_HINT))
    }
}

/// Fails if the path exists, as on a file system that takes `A` for `a`.
fn create_entry(entry: &Entry, mode: u32, path: &Path) -> io::Result<()> {
    match &entry.kind {
        Kind::Folder => DirBuilder::new().mode(mode | 0o700).create(path),
        Kind::Link(target) => symlink(OsStr::from_bytes(target), path),
        Kind::File { size, .. } => {
            let mode = mode | 0o600;
            File::options().write(true).create_new(true).mode(mode).open(path)?.set_len(*size)
        }
    }
}

fn sync(path: &Path) -> Result<(), Error> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .map_err(|error| file_error("write", path, error))
}
