//! Keeps a node from serving an empty or outdated store in etcd's data folder, or one that it
//! cannot write.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use althing_node::Settings;
use rustix::fs::{Access, access};
use rustix::process::geteuid;

use super::handover::{holds_etcd_data, reject_outdated_import};
use crate::failure::{Failure, Kind};
use crate::output::warn;

/// Fails if the data folder holds data of etcd that was not imported.
pub(crate) fn reject_unimported_data(settings: &Settings) -> Result<(), Failure> {
    let data = &settings.data;
    if !holds_etcd_data(data) {
        return Ok(());
    }
    if althing_node::has_data(data) {
        return reject_outdated_import(data);
    }
    let folder = quote(&data.to_string_lossy());
    let members = settings.members.iter().map(|member| format!("{}={}", member.name, member.peer));
    let cluster = match settings.members.len() {
        0 => "NAME=HOST:PORT,..".to_owned(),
        _ => quote(&members.collect::<Vec<_>>().join(",")),
    };
    let options = format!(
        "--data {folder} --name {} --initial-cluster {cluster} --cluster-token {}",
        quote(&settings.name),
        quote(&settings.cluster_token),
    );
    let hint = match settings.members.len() {
        1 => format!(
            "run `althing import {folder} {options}`. If the cluster has more members, list all \
             of them, and import the same snapshot file on each"
        ),
        _ => format!(
            "save one snapshot of etcd, and import that FILE on every member; here: `althing \
             import FILE {options}`. --initial-cluster must list all members"
        ),
    };
    Err(Failure::new(Kind::Other, format!("{} holds etcd's data", data.display()))
        .cause("it has not been imported, so this node would start with an empty store")
        .hint(hint))
}

/// Fails if this user can neither write to the folder nor create it. It changes nothing.
pub(crate) fn check_rights(data: &Path) -> Result<(), Failure> {
    let data = Path::new(".").join(data);
    let existing = data.ancestors().find(|it| it.exists()).unwrap_or(&data);
    let owner = data.metadata().map(|it| it.uid());
    if geteuid().is_root() && owner.is_ok_and(|user| user != 0) {
        warn("root has every right; run this as the owner of the data folder to check the rights");
    }
    access(existing, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        Failure::new(Kind::Other, format!("cannot write to {}", existing.display()))
            .cause(error)
            .hint("run this as the user of the service, and give that user the folder")
    })
}

/// Quotes a word for a POSIX shell if it needs that.
fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
