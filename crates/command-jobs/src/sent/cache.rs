//! The folder in which a machine keeps the files of jobs. Its calls block.
//!
//! ```text
//! althing/sent/                locked while a place is chosen
//!     DIGESTS.BYTES.NUMBER/    locked by the one process that uses it; its time is the last use
//!         files/               what was sent
//! ```
//!
//! On a network disk, machines do not see these locks of each other, so each has its own folder
//! `althing/sent/machine-SCOPE`.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use althing_engine_api::{Error, ErrorKind};
use althing_os::files::{find_path, xdg_folder};
use althing_share::share::disk::{Heartbeat, discard, lock_scope};
use althing_text::format_size;

use crate::stored::Sent;

/// The folder of another machine is removed after this time without use.
const UNUSED_TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The number of other copies in which a new one looks for its pieces.
const SIMILAR_COPIES_MAX: usize = 3;

/// The folder for one copy. No other process uses or removes it until this is dropped.
pub(super) struct CacheSlot {
    pub(super) folder: PathBuf,
    /// The folders of the other places, the one that was used last first.
    others: Vec<PathBuf>,
    _lock: File,
    _heartbeat: Option<Heartbeat>,
}

/// A place that exists.
struct ExistingSlot {
    used: SystemTime,
    path: PathBuf,
    bytes: u64,
    /// `None` if it is in use.
    lock: Option<File>,
}

impl CacheSlot {
    /// Takes a free place with this content, or makes room for one within `limit` bytes. Returns
    /// `None` while the places in use leave no room.
    pub(super) fn take(sent: &[Sent], limit: u64) -> Result<Option<Self>, Error> {
        let bytes = sent.iter().fold(0, |sum: u64, sent| sum.saturating_add(sent.bytes));
        if bytes > limit {
            let [bytes, limit] = [bytes, limit].map(format_size);
            let message = format!("{bytes} do not fit into the cache of {limit}");
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint("raise --cache-size"));
        }

        let digits = sent.iter().flat_map(|sent| sent.digest.chars().take(20));
        let key = format!("{}.{bytes}.", String::from_iter(digits.filter(char::is_ascii_hexdigit)));
        take_slot_evicting(&key, bytes, limit).map_err(|error| cache_error(&root(), error))
    }

    /// Returns where the copy with this `name` belongs.
    pub(super) fn prepare_path(&self, name: &OsStr) -> PathBuf {
        let path = self.folder.join(name);
        if path.is_symlink() {
            // A task has left it, and a fetch would follow it.
            let _ = fs::remove_file(&path);
        }
        path
    }

    /// Returns the latest copies with this `name` in other places. They can vanish at any time.
    pub(super) fn similar_copies(&self, name: &OsStr) -> Vec<PathBuf> {
        let paths = self.others.iter().map(|folder| folder.join(name));
        paths.filter(|path| path.exists()).take(SIMILAR_COPIES_MAX).collect()
    }

    /// Removes all but `paths`, and makes them read-only. Results do not travel back, so a task
    /// must not leave any here.
    pub(super) fn prune_and_make_read_only(&self, paths: &[PathBuf]) -> Result<(), Error> {
        let tidy = || {
            let found =
                self.folder.read_dir()?.flatten().filter(|entry| !paths.contains(&entry.path()));
            found.into_iter().try_for_each(|entry| {
                if entry.file_type()?.is_dir() {
                    fs::remove_dir_all(entry.path())
                } else {
                    fs::remove_file(entry.path())
                }
            })
        };

        let seal = |path: &Path, found: &Metadata| {
            fs::set_permissions(path, fs::Permissions::from_mode(found.mode() & 0o555))
        };
        tidy()
            .and_then(|()| walk(&self.folder, seal))
            .map_err(|error| cache_error(&self.folder, error))
    }
}

pub(super) fn root() -> PathBuf {
    xdg_folder("XDG_CACHE_HOME", ".cache").unwrap_or_default().join("althing/sent")
}

/// Creates this machine's folder.
fn prepare_machine_root() -> io::Result<(PathBuf, Option<Heartbeat>)> {
    let create = |folder: &Path| DirBuilder::new().recursive(true).mode(0o700).create(folder);
    let root = root();
    create(&root)?;
    let scope = lock_scope(&root)?;
    if scope.is_empty() {
        return Ok((root, None));
    }

    let own = root.join(format!("machine{scope}"));
    create(&own)?;
    let heartbeat = Heartbeat::start(&own)?;
    heartbeat
        .abandoned(&root, "machine-", UNUSED_TIME_MAX)
        .iter()
        .for_each(|folder| discard(folder));
    Ok((own, Some(heartbeat)))
}

fn take_slot_evicting(key: &str, bytes: u64, limit: u64) -> io::Result<Option<CacheSlot>> {
    let (root, heartbeat) = prepare_machine_root()?;
    let choosing = File::open(&root)?;
    choosing.lock()?;

    let mut kept = Vec::from_iter(
        fs::read_dir(&root)?.filter_map(|entry| ExistingSlot::open(entry.ok()?.path())),
    );
    kept.sort_by_key(|place| place.used);
    let has_key = |place: &ExistingSlot| {
        place.path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(key))
    };
    let own = kept
        .iter()
        .rposition(|place| place.lock.is_some() && has_key(place))
        .map(|at| kept.remove(at));

    let sum = |places: &mut dyn Iterator<Item = &ExistingSlot>| {
        places.fold(bytes, |sum, place| sum.saturating_add(place.bytes))
    };
    if sum(&mut kept.iter().filter(|place| place.lock.is_none())) > limit {
        return Ok(None);
    }

    let mut total = sum(&mut kept.iter());
    let is_disk_full = || {
        let disk = rustix::fs::fstatvfs(&choosing).ok().filter(|disk| disk.f_blocks > 0);
        own.is_none()
            && disk.is_some_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < bytes)
    };
    for oldest in kept.iter().filter(|place| place.lock.is_some()) {
        if total > limit || is_disk_full() {
            make_writable(&oldest.path).and_then(|()| fs::remove_dir_all(&oldest.path))?;
            total -= oldest.bytes;
        }
    }

    if is_disk_full() && kept.iter().any(|place| place.lock.is_none()) {
        return Ok(None);
    }

    let own = match own {
        Some(own) => own,
        None => {
            let mut paths = (0..=kept.len()).map(|number| root.join(format!("{key}{number}")));
            let path = paths.find(|path| !path.exists()).ok_or(io::ErrorKind::AlreadyExists)?;
            fs::create_dir(&path)?;
            ExistingSlot::open(path).ok_or(io::ErrorKind::NotFound)?
        }
    };

    let lock = own.lock.ok_or(io::ErrorKind::WouldBlock)?;
    let folder = own.path.join("files");
    fs::create_dir_all(&folder).and_then(|()| make_writable(&folder))?;
    lock.set_modified(SystemTime::now())?;

    let others = kept.iter().rev().map(|other| other.path.join("files")).collect();
    Ok(Some(CacheSlot { folder, others, _lock: lock, _heartbeat: heartbeat }))
}

impl ExistingSlot {
    fn open(path: PathBuf) -> Option<Self> {
        let bytes = path.file_name()?.to_str()?.split('.').nth(1)?.parse().ok()?;
        let folder = File::open(&path).ok()?;
        let used = folder.metadata().and_then(|found| found.modified()).ok()?;
        Some(Self { used, path, bytes, lock: folder.try_lock().is_ok().then_some(folder) })
    }
}

fn make_writable(folder: &Path) -> io::Result<()> {
    walk(folder, |path, found| {
        if found.is_dir() {
            fs::set_permissions(path, fs::Permissions::from_mode(found.mode() | 0o700))
        } else {
            Ok(())
        }
    })
}

/// Visits all but links, and a folder before its content.
pub(super) fn walk(
    root: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    find_path(root, |path, found| Ok(!found.is_symlink() && visit(path, found).map(|()| false)?))
        .map(drop)
}

fn cache_error(path: &Path, error: io::Error) -> Error {
    Error::new(ErrorKind::Unsupported, format!("cannot use {path:?}"))
        .with_source(error)
        .with_hint("set XDG_CACHE_HOME to a folder with room")
}
