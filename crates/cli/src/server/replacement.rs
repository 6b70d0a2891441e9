//! Replaces the data of a stopped node, and keeps what the new data lacks.
//!
//! The new files are written to `member/althing.new`, and a rename to `member/althing.ready`
//! decides the replacement. If the later moves are interrupted, the next start finishes them.
//! The old files go to `set-aside`, beside `member`, where they form a data folder of their own.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use althing_etcd_file::Position;
use althing_node::data_folder::{self, has_store, nested};

use super::layout::{create_private_folder, is_empty_folder, keep_others_out};
use crate::failure::{Failure, Kind};

pub(super) const LOCK_FILE: &str = "lock";
/// The files that can lie with a node beside `member`, and that nothing reads.
const LEFTOVERS: [&str; 3] = ["etcd-position.json", "member-is-marked", "quota-follows-memory"];
/// Has the reason and the time, which name the folder for the old data.
const TARGET_FILE: &str = "replaced";
/// Tells whether etcd has run between the decision and a resumed replacement.
const LOG_END_FILE: &str = "replaced-log";
const SET_ASIDE: &str = "set-aside";

/// Why a folder gets new data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// `althing server import`, or `althing server snapshot restore`.
    Import,
    /// `etcdutl` has restored `member`.
    Restore,
    Force,
    /// The node's files go into `member`.
    Move,
}

impl Reason {
    const ALL: [Self; 4] = [Self::Import, Self::Restore, Self::Force, Self::Move];

    /// Returns why the node in `member` was put there, if that is recorded.
    pub(super) fn of_node(data: &Path) -> Option<Self> {
        Self::of_target(&fs::read_to_string(nested(data).join(TARGET_FILE)).ok()?)
    }

    /// A stored target can have only the time.
    fn of_target(target: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| target.starts_with(reason.name()))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Force => "force",
            Self::Move => "move",
        }
    }
}

/// Calls `write` with an empty folder, which then takes the place of all data in `data`. Returns
/// its result, and where the old data is kept.
pub(super) fn replace_and_keep<T>(
    data: &Path,
    reason: Reason,
    write: impl FnOnce(PathBuf) -> Result<T, Failure>,
) -> Result<(T, Option<PathBuf>), Failure> {
    let failed = |error| failure(data, &error);
    let _locks = lock(data).map_err(failed)?;
    reject_unfinished_replacement(data)?;

    let new = draft_folder(data);
    remove(&new).and_then(|()| create_private_folder(&new)).map_err(failed)?;
    let decided = write(new.clone())
        .and_then(|written| decide(data, reason, &new).map(|()| written).map_err(failed));
    // The rest of a failed attempt would keep a full disk full.
    let written = decided.inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
    Ok((written, swap(data).map_err(failed)?))
}

/// Like [`replace_and_keep`], for a node that is starting.
pub(crate) fn replace_data(
    data: &Path,
    reason: Reason,
    write: impl FnOnce(PathBuf) -> Result<(), Failure>,
) -> Result<(), Failure> {
    replace_and_keep(data, reason, write).map(|((), aside)| log_kept_data(aside))
}

/// Does nothing unless a replacement is decided.
pub(crate) fn finish_replacement(data: &Path) -> Result<(), Failure> {
    if !ready_folder(data).exists() {
        return Ok(());
    }
    let failed = |error| failure(data, &error);
    let _locks = lock(data).map_err(failed)?;

    let decided = fs::read_to_string(ready_folder(data).join(LOG_END_FILE)).ok();
    if end_of_etcds_log(data).zip(decided).is_some_and(|(now, then)| now != then) {
        let message = format!("etcd has run on {} after an interrupted start", data.display());
        return Err(Failure::new(Kind::Removed, message)
            .cause("this node would serve data that lacks etcd's writes")
            .hint(
                "to continue with Althing's data, move member/snap and member/wal out of the \
                 folder; to continue with etcd's, keep only those two",
            ));
    }
    swap(data).map(log_kept_data).map_err(failed)
}

/// Fails if a replacement is decided and not finished.
pub(crate) fn reject_unfinished_replacement(data: &Path) -> Result<(), Failure> {
    if !ready_folder(data).exists() {
        return Ok(());
    }
    let message = format!("a restore or a move in {} was interrupted", data.display());
    Err(Failure::new(Kind::Other, message).hint("start the node, which finishes it"))
}

/// Returns the latest data that was set aside for `reason`, and is still there.
pub(super) fn last_set_aside(data: &Path, reason: Reason) -> Option<PathBuf> {
    let entries = data.join(SET_ASIDE).read_dir().ok()?.flatten();
    entries
        .filter(|entry| Reason::of_target(&entry.file_name().to_string_lossy()) == Some(reason))
        .map(|entry| entry.path())
        .filter(|folder| folder.join("member").exists())
        .max()
}

pub(super) fn draft_folder(data: &Path) -> PathBuf {
    nested(data).with_extension("new")
}

fn ready_folder(data: &Path) -> PathBuf {
    nested(data).with_extension("ready")
}

fn log_kept_data(aside: Option<PathBuf>) {
    if let Some(aside) = aside {
        let folder = aside.display();
        tracing::warn!("the earlier data is kept in {folder}; delete it when the cluster is well");
    }
}

/// Excludes another replacement, a node in either place, and etcd.
fn lock(data: &Path) -> io::Result<Vec<File>> {
    type Lock = fn(&File) -> Result<(), TryLockError>;
    let holders: [(PathBuf, Lock, &str); 4] = [
        (data.to_owned(), File::try_lock, "another command writes to this folder"),
        (data.join(LOCK_FILE), File::try_lock, "a node runs on this folder"),
        (nested(data).join(LOCK_FILE), File::try_lock, "a node runs on this folder"),
        // Shared, because the replacement reads it.
        (data.join("member/snap/db"), File::try_lock_shared, "etcd runs on this folder"),
    ];

    create_private_folder(data)?;
    let mut locks = Vec::new();
    for (path, try_lock, holder) in holders {
        let Ok(file) = File::open(path) else { continue };
        if let Err(TryLockError::WouldBlock) = try_lock(&file) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, holder));
        }
        locks.push(file);
    }
    Ok(locks)
}

fn decide(data: &Path, reason: Reason, new: &Path) -> io::Result<()> {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
    let target = format!("{}-{time}", reason.name());
    let log_end = end_of_etcds_log(data).unwrap_or_default();
    for (name, text) in [(TARGET_FILE, target), (LOG_END_FILE, log_end)] {
        fs::write(new.join(name), text)?;
        sync(&new.join(name))?;
    }

    sync(new)?;
    fs::rename(new, ready_folder(data))?;
    sync(&data.join("member"))?;
    sync(data)
}

fn end_of_etcds_log(data: &Path) -> Option<String> {
    data.join("member/wal").read_dir().ok()?.next()?.ok()?;
    Position::of(data).ok().map(|end| format!("{} {}", end.index, end.checksum))
}

/// Every step can be repeated. A copy of what the new data contains is not kept, because
/// `etcdutl` restores only into an empty folder.
fn swap(data: &Path) -> io::Result<Option<PathBuf>> {
    let ready = ready_folder(data);
    let target = fs::read_to_string(ready.join(TARGET_FILE))?;
    let aside = data.join(SET_ASIDE).join(&target);
    let reason = Reason::of_target(&target);

    let contains_node = matches!(reason, Some(Reason::Force | Reason::Move));
    let has_node = [data, &nested(data), &nested(&aside)].into_iter().any(has_store);
    let node_goes_to = (has_node && !contains_node).then(|| nested(&aside));
    clear(&nested(data), node_goes_to.clone())?;
    let records = LEFTOVERS.into_iter().chain([LOCK_FILE]);
    for name in data_folder::files(data).into_iter().chain(records.map(str::to_owned)) {
        clear(&data.join(&name), node_goes_to.as_ref().map(|folder| folder.join(&name)))?;
    }

    let contains_etcds = reason == Some(Reason::Restore);
    for name in ["member/wal", "member/snap"] {
        let path = data.join(name);
        let is_guard = path.is_file() || is_empty_folder(&path);
        clear(&path, (!is_guard && !contains_etcds).then(|| aside.join(name)))?;
    }

    if node_goes_to.is_some() {
        keep_others_out(&aside)?;
    }
    keep_others_out(data)?;
    let changed = nested(&aside);
    for folder in changed.ancestors().filter(|path| path.starts_with(data) && path.exists()) {
        sync(folder)?;
    }
    fs::rename(ready, nested(data))?;
    sync(&data.join("member"))?;
    Ok(aside.exists().then_some(aside))
}

/// Moves `path` if it has a `target`, and otherwise removes it.
fn clear(path: &Path, target: Option<PathBuf>) -> io::Result<()> {
    let Some(target) = target.filter(|_| path.symlink_metadata().is_ok()) else {
        return remove(path);
    };
    target.parent().map_or(Ok(()), create_private_folder)?;
    fs::rename(path, target)
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(super) fn failure(data: &Path, error: &io::Error) -> Failure {
    let hint = match error.kind() {
        io::ErrorKind::ResourceBusy => "nothing is lost; stop what uses the folder, and try again",
        _ => "nothing is lost; check the free space and the owner of the folder, and try again",
    };
    Failure::new(Kind::Other, format!("cannot replace the data in {}", data.display()))
        .cause(error)
        .hint(hint)
}
