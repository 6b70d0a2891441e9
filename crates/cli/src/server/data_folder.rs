//! Keeps a node from serving an empty or outdated store in etcd's data folder, or one that it
//! cannot write.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use althing_node::Settings;
use althing_node::data_folder::{has_store, nested};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::etcd_files::two_stores_failure;
use super::layout::holds_etcd_data;
use super::replacement::reject_unfinished_replacement;
use crate::failure::{Failure, Kind};
use crate::output::shell_quote;
use crate::output::warn;

/// Fails if the data folder holds data of etcd that was not imported.
pub(crate) fn reject_unimported_data(settings: &Settings) -> Result<(), Failure> {
    let data = &settings.data;
    reject_two_nodes(data)?;
    if !holds_etcd_data(data) {
        return Ok(());
    }
    if althing_node::has_data(data) {
        return Err(two_stores_failure(data));
    }
    let folder = shell_quote(&data.to_string_lossy());
    let members = settings.members.iter().map(|member| format!("{}={}", member.name, member.peer));
    let cluster = match settings.members.len() {
        0 => "NAME=HOST:PORT,..".to_owned(),
        _ => shell_quote(&members.collect::<Vec<_>>().join(",")),
    };
    let options = format!(
        "--data {folder} --name {} --initial-cluster {cluster} --cluster-token {}",
        shell_quote(&settings.name),
        shell_quote(&settings.cluster_token),
    );
    let hint = match settings.members.len() {
        1 => format!(
            "run `althing server import {folder} {options}`. If the cluster has more members, list \
             all of them, and import the same snapshot file on each"
        ),
        _ => format!(
            "save one snapshot of etcd, and import that FILE on every member; here: `althing \
             import FILE {options}`. --initial-cluster must list all members"
        ),
    };
    let hint = match data.join("member/wal").exists() {
        true => hint,
        false => format!(
            "member/wal is missing; after a restore, pass its --wal-dir or repeat it. Otherwise, \
             {hint}"
        ),
    };
    Err(Failure::new(Kind::Other, format!("{} holds etcd's data", data.display()))
        .cause("it has not been imported, so this node would start with an empty store")
        .hint(hint))
}

/// Fails if the folder has a node in `member` and another beside it, or is between two nodes.
pub(super) fn reject_two_nodes(data: &Path) -> Result<(), Failure> {
    reject_unfinished_replacement(data)?;
    if has_store(data) && has_store(&nested(data)) {
        let message = format!("{} holds the data of two nodes", data.display());
        return Err(Failure::new(Kind::Removed, message)
            .hint("move either `member` or the files beside it out of the folder"));
    }
    Ok(())
}

/// Fails if this user can neither use the folder and its files nor create it. It changes nothing.
pub(crate) fn check_rights(data: &Path) -> Result<(), Failure> {
    if is_root_in_foreign_folder(data) {
        warn("root has every right; run this as the owner of the data folder to check the rights");
    }
    let Some((path, error)) = first_unwritable(data) else { return Ok(()) };
    let failure = Failure::new(Kind::Other, format!("cannot write to {}", path.display()));
    Err(failure.cause(error).hint(RIGHTS_HINT))
}

pub(super) const RIGHTS_HINT: &str =
    "run this as the user of the service, and give that user the folder with `chown -R`";

/// Returns the folder, its nearest parent that exists, or one of its files.
pub(super) fn first_unwritable(data: &Path) -> Option<(PathBuf, Errno)> {
    let within_member = (!has_store(data)).then(|| nested(data));
    first_unwritable_in(data).or_else(|| first_unwritable_in(&within_member?))
}

fn first_unwritable_in(data: &Path) -> Option<(PathBuf, Errno)> {
    let data = Path::new(".").join(data);
    let rights = Access::READ_OK | Access::WRITE_OK;
    let existing = data.ancestors().find(|it| it.exists()).unwrap_or(&data).to_owned();
    let entries = data.read_dir().into_iter().flatten().flatten();
    let files = entries.map(|it| (it.path(), rights)).filter(|(path, _)| path.is_file());
    let mut needs = std::iter::once((existing, rights | Access::EXEC_OK)).chain(files);
    needs.find_map(|(path, rights)| access(&path, rights).err().map(|error| (path, error)))
}

/// Call this after writing files into the folder.
pub(crate) fn warn_about_foreign_owner(data: &Path) {
    if is_root_in_foreign_folder(data) {
        let folder = shell_quote(&data.to_string_lossy());
        warn(&format!(
            "the new files belong to root; for a node that runs as the folder's owner, run \
             `chown -R --reference={folder} {folder}`"
        ));
    }
}

pub(super) fn is_root_in_foreign_folder(data: &Path) -> bool {
    geteuid().is_root() && data.metadata().is_ok_and(|it| it.uid() != 0)
}
