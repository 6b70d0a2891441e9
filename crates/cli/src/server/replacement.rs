//! Replaces the data of a stopped node, and keeps the old data.
//!
//! The new files are written to `member/althing.new`, and a rename to `member/althing.ready`
//! decides the replacement. If the later moves are interrupted, the next start finishes them.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use althing_etcd_file::Position;
use althing_node::data_folder::{self, has_store, locate, nested};

use super::handover;
use crate::failure::{Failure, Kind};

const LOCK_FILE: &str = "lock";
/// Version 0.2.0 writes it.
const QUOTA_MARK: &str = "quota-follows-memory";
/// Names the folder for the old data, so that a resumed replacement does not scatter it.
const TARGET_FILE: &str = "replaced";
/// Tells whether etcd has run between the decision and a resumed replacement.
const LOG_END_FILE: &str = "replaced-log";

/// Calls `write` with an empty folder, which then takes the place of all data in `data`.
pub(crate) fn replace_data(
    data: &Path,
    write: impl FnOnce(PathBuf) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let failed = |error| failure(data, &error);
    let _lock = lock(data).map_err(failed)?;
    let new = nested(data).with_extension("new");
    if new.exists() {
        fs::remove_dir_all(&new).map_err(failed)?;
    }
    create_private_folder(&new).map_err(failed)?;
    // The rest of a failed attempt would keep a full disk full.
    write(new.clone()).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
    decide(data, &new).map_err(failed)?;
    finish_replacement(data)
}

/// Replaces the files beside `member` with copies within it.
pub(crate) fn move_into_member(data: &Path) -> Result<(), Failure> {
    replace_data(data, |new| {
        let names = data_folder::files(data);
        let copy = |name| {
            fs::copy(data.join(name), new.join(name))?;
            sync(&new.join(name))
        };
        names.iter().try_for_each(copy).map_err(|error| failure(data, &error))
    })
}

/// Does nothing unless a replacement is decided.
pub(crate) fn finish_replacement(data: &Path) -> Result<(), Failure> {
    if !ready_folder(data).exists() {
        return Ok(());
    }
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
    let aside = swap(data).map_err(|error| failure(data, &error))?;
    let what = if has_store(&aside) { "the earlier data" } else { "the source of the conversion" };
    tracing::warn!("{what} is kept in {}; delete it when you no longer need it", aside.display());
    Ok(())
}

/// Fails if a replacement is decided and not finished.
pub(crate) fn reject_unfinished_replacement(data: &Path) -> Result<(), Failure> {
    if !ready_folder(data).exists() {
        return Ok(());
    }
    let message = format!("a restore or a move in {} was interrupted", data.display());
    Err(Failure::new(Kind::Other, message).hint("start `althing etcd`, which finishes it"))
}

pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn ready_folder(data: &Path) -> PathBuf {
    nested(data).with_extension("ready")
}

/// A node writes this file each time that it opens its folder.
pub(super) fn lock_file(data: &Path) -> PathBuf {
    locate(data).join(LOCK_FILE)
}

fn lock(data: &Path) -> io::Result<Option<File>> {
    let Ok(file) = File::open(lock_file(data)) else { return Ok(None) };
    file.try_lock().map_err(|_| io::Error::other("a node runs on this folder"))?;
    Ok(Some(file))
}

fn decide(data: &Path, new: &Path) -> io::Result<()> {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
    let log_end = end_of_etcds_log(data).unwrap_or_default();
    for (name, text) in [(TARGET_FILE, time), (LOG_END_FILE, log_end)] {
        fs::write(new.join(name), text)?;
        sync(&new.join(name))?;
    }
    sync(new)?;
    fs::rename(new, ready_folder(data))?;
    sync(&data.join("member"))
}

fn end_of_etcds_log(data: &Path) -> Option<String> {
    data.join("member/wal").read_dir().ok()?.next()?.ok()?;
    Position::of(data).ok().map(|it| format!("{} {}", it.index, it.checksum))
}

/// Returns the place of the old data, which is a data folder itself.
fn swap(data: &Path) -> io::Result<PathBuf> {
    let ready = ready_folder(data);
    let aside = data.join("member/set-aside").join(fs::read_to_string(ready.join(TARGET_FILE))?);
    let restored = aside.join("etcd/member");
    create_private_folder(&aside)?;
    if nested(data).exists() {
        fs::rename(nested(data), &aside)?;
    }
    let records = [handover::FILE, QUOTA_MARK, LOCK_FILE].map(str::to_owned);
    for name in data_folder::files(data).iter().chain(&records).filter(|it| data.join(it).exists())
    {
        fs::rename(data.join(name), aside.join(name))?;
    }
    if handover::holds_etcd_data(data) {
        create_private_folder(&restored)?;
        for name in ["wal", "snap"].into_iter().filter(|it| data.join("member").join(it).exists()) {
            fs::rename(data.join("member").join(name), restored.join(name))?;
        }
    }
    for folder in aside.ancestors().take_while(|it| it.starts_with(data)) {
        sync(folder)?;
    }
    fs::rename(ready, nested(data))?;
    sync(&data.join("member"))?;
    Ok(aside)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn failure(data: &Path, error: &io::Error) -> Failure {
    Failure::new(Kind::Other, format!("cannot replace the data in {}", data.display()))
        .cause(error)
        .hint("nothing is lost; check the free space and the owner of `member`, and start again")
}
