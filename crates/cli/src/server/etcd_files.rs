//! Checks the files of etcd in a folder that also has a node.

use std::os::unix::fs::symlink;
use std::path::Path;

use althing_etcd_file::{Error, Restored};
use althing_node::data_folder::{has_store, nested};

use crate::failure::{Failure, Kind};

/// What to do with a folder that has a node beside etcd's `member`.
pub(super) const CHOICE_HINT: &str = "to continue with Althing's data, move `member` out of the \
    folder, or start `althing server etcd` with --move-into-member. To continue with etcd's, stop \
    all members, move every file beside `member` out of the folder on each, and import a new \
    snapshot";

pub(super) const NESTED_HINT: &str = "to continue with Althing's data, move member/snap and \
    member/wal out of the folder; to continue with etcd's, move member/althing out";

/// Makes `member` whole if `etcdutl` has restored its log into another folder.
pub(crate) fn link_log_of_restore(data: &Path, log: &Path) -> Result<(), Failure> {
    let place = data.join("member/wal");
    if index_of_restore(data).is_none() || place.exists() || !log.exists() {
        return Ok(());
    }
    let linked = log.canonicalize().and_then(|log| symlink(log, place));
    linked.map_err(|error| unreadable(data, &error.into()))
}

/// Returns the restore by `etcdutl` that has arrived since a node last ran on the folder.
pub(crate) fn new_restore(data: &Path) -> Result<Option<Restored>, Failure> {
    if index_of_restore(data).is_none() || has_store(data) {
        return Ok(None);
    }
    Restored::read(data).map_err(|error| unreadable(data, &error))
}

/// Returns the refusal of a folder in which both etcd and a node have data.
pub(super) fn two_stores_failure(data: &Path) -> Failure {
    let message = format!("{} has data of etcd beside that of a node", data.display());
    Failure::new(Kind::Removed, message)
        .cause("this node would serve its own data, which lacks what etcd has written or restored")
        .hint(if has_store(data) { CHOICE_HINT } else { NESTED_HINT })
}

/// Returns the index of the Raft snapshot that a restore writes. Only that has term 1.
fn index_of_restore(data: &Path) -> Option<u64> {
    data.join("member/snap").read_dir().ok()?.flatten().find_map(|file| {
        let name = file.file_name();
        let index = name.to_str()?.strip_prefix("0000000000000001-")?.strip_suffix(".snap")?;
        u64::from_str_radix(index, 16).ok()
    })
}

pub(super) fn unreadable(data: &Path, error: &Error) -> Failure {
    let hint = match error {
        Error::InUse => "stop etcd",
        _ if has_store(&nested(data)) => NESTED_HINT,
        Error::NoLog => {
            "if etcd has --wal-dir, make member/wal a symbolic link to that folder; if a restore \
             was interrupted or etcd's data is not needed, move `member` out of the folder"
        }
        _ => "check the permissions; if etcd's data is not needed, move `member` out of the folder",
    };
    let message = format!("cannot check etcd's data in {}", data.display());
    Failure::new(Kind::Other, message).cause(error).hint(hint)
}
