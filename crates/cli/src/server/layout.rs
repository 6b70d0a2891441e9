//! Keeps a node's files in `member/althing`, and other programs from starting empty on them.
//!
//! A node whose files lie directly in the data folder moves there at its first start.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use althing_node::Settings;
use althing_node::backup::Backup;
use althing_node::data_folder::{self, Predecessors, has_store, locate, nested};

use super::data_folder::{RIGHTS_HINT, is_root_in_foreign_folder, reject_two_nodes};
use super::replacement::{self, Reason, replace_data};
use crate::failure::{Failure, Kind};

/// The rest of an interrupted import or restore of a node beside `member`.
const DRAFT_BESIDE_MEMBER: &str = "restoring";
const GUARD_NOTE: &str = "This file keeps etcd from starting without Althing's data.\n";

/// Points `node` to the place of its files. Call it after the checks of the folder.
pub(super) fn settle(node: &mut Settings) -> Result<(), Failure> {
    let data = node.data.clone();
    if data.canonicalize().is_ok_and(|real| real.ends_with(nested(Path::new("")))) {
        return Ok(());
    }

    if has_store(&data) {
        move_into_member(node)?;
    }
    if !althing_node::has_data(&data) && node.join.is_empty() {
        reject_lost_import(&data)?;
    }
    // The node itself reports a folder that it cannot write.
    let _ = create_private_folder(&nested(&data)).and_then(|()| keep_others_out(&data));
    node.data = nested(&data);
    Ok(())
}

/// Moves the files of a node that lie beside `member`, and sets etcd's aside.
pub(crate) fn move_into_member(node: &Settings) -> Result<(), Failure> {
    let data = &node.data;
    reject_two_nodes(data)?;
    if is_root_in_foreign_folder(data) {
        let message = format!("the node must move into {}", nested(data).display());
        let cause = "the owner of the folder could not use the files that root adds";
        return Err(Failure::new(Kind::Other, message).cause(cause).hint(RIGHTS_HINT));
    }

    let is_alone = || Backup::of_stopped_node(data).is_ok_and(|backup| backup.members <= 1);
    // Afterwards, a node that was imported alone by mistake would look like a recovery.
    if node.expects_peers && node.members.len() == 1 && is_alone() {
        return Err(Failure::usage("the node is alone, and --initial-cluster lists other members")
            .hint("list only this member, or import the same snapshot on all of them"));
    }

    // Links need no space, and the node is whole in both places until the move is decided.
    let link = |from: &Path, to: &Path| {
        fs::hard_link(from, to).or_else(|_| fs::copy(from, to).and_then(|_| replacement::sync(to)))
    };
    replace_data(data, Reason::Move, |new| {
        let names = data_folder::files(data);
        let linked = names.iter().try_for_each(|name| link(&data.join(name), &new.join(name)));
        linked.map_err(|error| replacement::failure(data, &error))
    })?;
    tracing::warn!(
        "the node has moved to {}; removing `member` now wipes it",
        nested(data).display()
    );
    Ok(())
}

/// Returns whether the node can be alone because its import listed no other member. A recovery
/// leaves a node alone on purpose.
pub(crate) fn may_be_alone_by_mistake(data: &Path) -> bool {
    has_store(data) || Reason::of_node(data) == Some(Reason::Import)
}

/// Returns the clusters that new data replaces: that of the node, and those of each `member` that
/// was renamed within the data folder, the last name first.
pub(crate) fn replaced_clusters(data: &Path) -> Predecessors {
    let entries = data.read_dir().into_iter().flatten().flatten();
    let renamed = entries.filter(|entry| entry.file_name() != "member");
    let places = renamed.map(|entry| entry.path().join("althing"));
    let mut folders = Vec::from_iter(places.filter(|place| has_store(place)));
    folders.sort_unstable();
    folders.push(locate(data));
    folders.reverse();
    Predecessors::of_stopped_nodes(&folders)
}

/// A new cluster would hide that the imported keys are missing.
fn reject_lost_import(data: &Path) -> Result<(), Failure> {
    let folder = data.display();
    let drafts = [replacement::draft_folder(data), data.join(DRAFT_BESIDE_MEMBER)];
    if let Some(draft) = drafts.iter().find(|draft| draft.exists()) {
        return Err(Failure::new(Kind::Other, format!("a restore into {folder} has not finished"))
            .cause("this node would start with an empty store")
            .hint(format!("repeat it, or delete {} to start without data", draft.display())));
    }

    let Some(aside) = replacement::last_set_aside(data, Reason::Import) else { return Ok(()) };
    Err(Failure::new(Kind::Removed, format!("the imported node is missing from {folder}"))
        .cause("it was in `member`, and this node would start with an empty store")
        .hint(format!(
            "put that `member` back, or replace this member. To start empty, move {} away, which \
             has etcd's data from before the import",
            aside.display()
        )))
}

/// A program that does not know `member/althing` takes an empty `wal` for etcd's data, and stops.
pub(super) fn keep_others_out(data: &Path) -> io::Result<()> {
    create_private_folder(&data.join("member/wal"))?;
    keep_etcd_out(data)
}

/// etcd stops if `snap` is no folder.
fn keep_etcd_out(data: &Path) -> io::Result<()> {
    let guard = data.join("member/snap");
    if guard.exists() {
        return Ok(());
    }
    create_private_folder(&data.join("member"))?;
    fs::write(guard, GUARD_NOTE)
}

/// Returns whether etcd has run on the folder, or `etcdutl` has restored it.
pub(crate) fn holds_etcd_data(data: &Path) -> bool {
    let log = data.join("member/wal");
    let is_guard = nested(data).exists() && is_empty_folder(&log);
    data.join("member/snap/db").exists() || log.exists() && !is_guard
}

pub(super) fn is_empty_folder(path: &Path) -> bool {
    path.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
