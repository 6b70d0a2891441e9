//! The hidden folder in which a fetch grows, until one rename makes it appear. Its calls block.
//!
//! ```text
//! FOLDER/.althing-XXXX/   locked while a fetch runs; XXXX stands for the name
//!     digest              of the manifest, once all files exist
//!     content             becomes FOLDER/NAME
//! ```

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, symlink,
};
use std::path::{Path, PathBuf};

use althing_swarm::{Digest, Entry, Kind, Layout, Manifest};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::files::{ROOM_HINT, Root, Work, digest, failed};
use super::tracker::hex;
use crate::{Error, ErrorKind};

/// Above this number of entries, one sync of the file system is faster than one for each.
const SYNCS_MAX: usize = 100;

pub(super) struct Staging {
    folder: PathBuf,
    lock: File,
    target: PathBuf,
}

impl Staging {
    /// Fails if another fetch has the same `target`.
    pub(super) fn open(target: &Path) -> Result<Self, Error> {
        let name = target.file_name().expect("a layout's first entry has a name").as_bytes();
        let folder = target.with_file_name(format!(".althing-{}", hex(&digest(name)[..8])));
        let parent = folder.parent().expect("it has a name");
        require_no_mount(target)?;
        let create = || {
            fs::create_dir_all(parent)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            Ok((File::open(&folder)?, fs::symlink_metadata(&folder)?))
        };
        let (lock, found) = create().map_err(|error| failed("write to", parent, error))?;
        // In a folder such as /tmp, another user could have put links there.
        if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
            return Err(Error::new(ErrorKind::Denied, format!("{folder:?} is not this user's"))
                .with_hint("remove it, or choose another folder"));
        }
        match lock.try_lock() {
            Ok(()) => Ok(Self { folder, lock, target: target.to_owned() }),
            Err(fs::TryLockError::Error(error)) => Err(failed("lock", &folder, error)),
            Err(fs::TryLockError::WouldBlock) => {
                Err(Error::new(ErrorKind::Busy, format!("another process is fetching {target:?}"))
                    .with_hint("wait until it has ended, or choose another folder"))
            }
        }
    }

    pub(super) fn root(&self) -> Root {
        Root(self.folder.join("content"))
    }

    /// Creates the files, or continues with those of the same content. Returns the stored pieces.
    pub(super) fn prepare(
        &self,
        (manifest, digest): (&Manifest, &Digest),
        work: &Work,
    ) -> Result<Vec<u32>, Error> {
        let (Manifest { layout, digests }, mark) = (manifest, self.folder.join("digest"));
        let is_same = fs::read(&mark).is_ok_and(|it| it == digest);
        // A power loss or another process can have taken, cut or extended files.
        let is_usable = is_same && self.require_sizes(layout).is_ok();
        let found = is_usable.then(|| self.root().digests(layout, work).ok()).flatten();
        work.check()?;
        if found.is_none() {
            self.clear().map_err(|error| failed("clear", &self.folder, error))?;
        }
        let is_stored = |piece: &u32| {
            found.as_ref().is_some_and(|it| it[*piece as usize] == digests[*piece as usize])
        };
        let stored: Vec<u32> = (0..layout.piece_count()).filter(is_stored).collect();
        let stored_bytes: usize = stored.iter().map(|it| layout.piece_length(*it)).sum();
        self.require_room(layout.size() - stored_bytes as u64)?;
        for entry in layout.entries() {
            work.check()?;
            let path = self.root().path(entry);
            match create(entry, &path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && found.is_some() => {}
                created => created.map_err(|error| failed("create", &path, error))?,
            }
        }
        fs::write(&mark, digest).map_err(|error| failed("write", &mark, error))?;
        Ok(stored)
    }

    /// Makes the content durable. Fails if another process has removed or cut a file.
    pub(super) fn sync(&self, layout: &Layout) -> Result<(), Error> {
        self.require_sizes(layout)?;
        #[cfg(target_os = "linux")]
        if layout.entries().len() > SYNCS_MAX {
            let synced = rustix::fs::syncfs(&self.lock);
            return synced.map_err(|error| failed("write", &self.folder, error.into()));
        }
        let mut entries = layout.entries().iter().filter(|it| !matches!(it.kind, Kind::Link(_)));
        entries.try_for_each(|entry| sync(&self.root().path(entry)))
    }

    /// Moves the content into its place, in one step also if it `replaces` a folder.
    pub(super) fn publish(&self, replaces: bool) -> Result<Root, Error> {
        let (from, to) = (self.root().0, &self.target);
        if !replaces && !is_vacant(to) {
            return Err(occupied(to, to));
        }
        require_no_mount(to)?;
        let moved = match to.symlink_metadata().is_ok_and(|it| it.is_dir() || from.is_dir()) {
            true => renameat_with(CWD, &from, CWD, to, RenameFlags::EXCHANGE).map_err(Into::into),
            false => fs::rename(&from, to),
        };
        moved.map_err(|error| failed("replace", to, error))?;
        Ok(Root(to.clone()))
    }

    /// Makes the rename durable, and removes what it has replaced.
    pub(super) fn close(self) -> Result<(), Error> {
        sync(&self.folder.join(".."))?;
        // What cannot be removed must not be in the way of the next fetch.
        let former = self.folder.with_extension(format!("old-{:08x}", rand::random::<u32>()));
        fs::rename(&self.folder, &former).map_err(|error| failed("move", &self.folder, error))?;
        walk_folders(&former, |folder, _| {
            let _ = fs::set_permissions(folder, fs::Permissions::from_mode(0o700));
            false
        });
        if let Err(error) = fs::remove_dir_all(&former) {
            tracing::warn!(
                "{:?} is replaced, and old files stay in {former:?}: {error}",
                self.target
            );
        }
        Ok(())
    }

    fn require_sizes(&self, layout: &Layout) -> Result<(), Error> {
        let mut files = layout.entries().iter().filter(|it| matches!(it.kind, Kind::File { .. }));
        files.try_for_each(|entry| self.root().require_size(entry))
    }

    fn clear(&self) -> io::Result<()> {
        for child in fs::read_dir(&self.folder)? {
            let child = child?;
            let remove =
                if child.file_type()?.is_dir() { fs::remove_dir_all } else { fs::remove_file };
            remove(child.path())?;
        }
        Ok(())
    }

    fn require_room(&self, bytes: u64) -> Result<(), Error> {
        // Some file systems report no size.
        let found = rustix::fs::fstatvfs(&self.lock).ok().filter(|it| it.f_blocks > 0);
        let Some(free) = found.map(|it| it.f_bavail.saturating_mul(it.f_frsize)) else {
            return Ok(());
        };
        if free >= bytes {
            return Ok(());
        }
        let message =
            format!("{:?} needs {bytes} more bytes, and its disk has {free}", self.target);
        Err(Error::new(ErrorKind::Server, message).with_hint(ROOM_HINT))
    }
}

/// Returns whether nothing is lost if a share takes this place.
pub(super) fn is_vacant(target: &Path) -> bool {
    let is_empty = || target.read_dir().is_ok_and(|mut children| children.next().is_none());
    target.symlink_metadata().ok().is_none_or(|it| it.is_dir() && is_empty())
}

pub(super) fn occupied(target: &Path, difference: &Path) -> Error {
    let place = if target == difference { String::new() } else { format!(" at {difference:?}") };
    Error::new(ErrorKind::Input, format!("{target:?} exists, and differs from the share{place}"))
        .with_hint("choose another folder, or delete all of it with --replace")
}

/// A mount point cannot be moved, and removing a folder would empty the mounts in it.
fn require_no_mount(target: &Path) -> Result<(), Error> {
    let device = target.with_file_name(".").metadata().map(|it| it.dev()).ok();
    let is_mount = |folder: &Path, found: &Metadata| {
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};
            let found = statx(CWD, folder, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
            if found.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)) {
                return true;
            }
        }
        device != Some(found.dev())
    };
    walk_folders(target, is_mount).map_or(Ok(()), |mount| {
        Err(Error::new(
            ErrorKind::Input,
            format!("{mount:?} is a mount point, and cannot be replaced"),
        )
        .with_hint("unmount it, or choose another folder"))
    })
}

/// Returns the first folder that `is_wanted`, from `root` down. It follows no link.
fn walk_folders(root: &Path, is_wanted: impl Fn(&Path, &Metadata) -> bool) -> Option<PathBuf> {
    let mut unread = vec![root.to_owned()];
    while let Some(path) = unread.pop() {
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() && is_wanted(&path, &found) => return Some(path),
            Ok(found) if found.is_dir() => {
                unread.extend(path.read_dir().into_iter().flatten().flatten().map(|it| it.path()));
            }
            _ => {}
        }
    }
    None
}

/// Fails if the path exists, as on a file system that takes `A` for `a`.
fn create(entry: &Entry, path: &Path) -> io::Result<()> {
    let mode = if entry.is_private { 0o700 } else { 0o777 };
    match &entry.kind {
        Kind::Folder => DirBuilder::new().mode(mode).create(path),
        Kind::Link(target) => symlink(OsStr::from_bytes(target), path),
        Kind::File { size, is_executable } => {
            let mode = if *is_executable { mode } else { mode & 0o666 };
            File::options().write(true).create_new(true).mode(mode).open(path)?.set_len(*size)
        }
    }
}

fn sync(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|it| it.sync_all()).map_err(|error| failed("write", path, error))
}
