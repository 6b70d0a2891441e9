//! etcd's recovery procedures: a restored `member` and `--force-new-cluster`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use althing_etcd_file::Restored;
use althing_node::backup::{Backup, restore};
use althing_node::data_folder::{Predecessors, has_store, locate, nested};
use althing_node::{MemberAddress, Settings, Startup};

use super::cluster;
use super::convert::{self, Purpose};
use super::url::Url;
use super::values::Values;
use crate::failure::{Failure, Kind};
use crate::server::{self, Launch, Reason};

/// Makes the data folder hold what the operator has asked for.
pub(super) async fn prepare(values: &Values) -> Result<(), Failure> {
    let data = convert::data_folder(values);
    server::finish_replacement(&data)?;
    if let Some(log) = values.text("wal-dir") {
        server::link_log_of_restore(&data, Path::new(log))?;
    }
    let restored = server::new_restore(&data)?;
    let is_forced = values.is_true("force-new-cluster");
    if !is_forced {
        // It is mostly absent.
        let _ = fs::remove_file(force_mark(&data));
    }
    if restored.is_none() && !is_forced {
        return Ok(());
    }
    // A mistake in the flags must not change the folder.
    let mut node = convert::server(values, Purpose::Check)?.launch.node;
    let name = convert::name(values).to_owned();
    let is_renamed = node.name != name && values.text("name").is_some();
    let stored = node.members.iter().find(|it| it.name == node.name);
    let stored = stored.filter(|_| values.text("initial-advertise-peer-urls").is_none());
    let peer = stored.map_or(&node.advertise_peer, |it| &it.peer).clone();
    node = Settings {
        members: vec![MemberAddress { name: name.clone(), peer }],
        name,
        join: Vec::new(),
        write_quorum: None,
        ..node
    };
    if let Some(restored) = restored {
        adopt(values, node.clone(), &restored)?;
    }
    if !is_forced {
        return Ok(());
    }

    require_no_leader(values, &data).await?;
    force_new_cluster(node, is_renamed)?;
    mark_as_forced(&data).map_err(|error| {
        Failure::new(Kind::Other, format!("cannot write to {}", data.display())).cause(error)
    })
}

fn mark_as_forced(data: &Path) -> io::Result<()> {
    server::create_private_folder(&nested(data))?;
    fs::write(force_mark(data), "")
}

/// This file exists if the last start had `--force-new-cluster`.
fn force_mark(data: &Path) -> PathBuf {
    nested(data).join("forced")
}

/// After a power cut, no leader tells a forgotten flag from a second disaster.
fn reject_forgotten_flag(data: &Path, members: usize) -> Result<(), Failure> {
    let mark = force_mark(data);
    if members <= 1 || !mark.exists() {
        return Ok(());
    }
    Err(Failure::usage("the last start had --force-new-cluster too, and the cluster has grown")
        .cause("forcing it again would drop the writes that only other members have")
        .hint(format!("remove the flag; to force a second time, delete {}", mark.display())))
}

/// A flag that stays in the settings of one member would otherwise split a healthy cluster.
async fn require_no_leader(values: &Values, data: &Path) -> Result<(), Failure> {
    let former = Predecessors::of_stopped_nodes(&[locate(data)]);
    let Launch { node, options, addresses, .. } = convert::server(values, Purpose::Check)?.launch;
    // The start itself reports that.
    let Ok(startup) = Startup::new(node, options) else { return Ok(()) };

    let is_plain = addresses.peer.iter().all(|it| it.is_plain);
    let Some(peer) = startup.find_serving_peer(former.peers(), is_plain).await else {
        return Ok(());
    };
    Err(Failure::usage(format!("the member at {peer} has a leader, so no new cluster is forced"))
        .cause("both clusters would accept writes")
        .hint("remove --force-new-cluster; to leave those members all the same, stop them first"))
}

/// Only the operator can decide that etcd's data beside a node is outdated.
pub(super) fn move_into_member(values: &Values) -> Result<(), Failure> {
    let data = convert::data_folder(values);
    if !values.moves_into_member || !has_store(&data) {
        return Ok(());
    }
    server::move_into_member(&convert::server(values, Purpose::Serve)?.launch.node)
}

/// `node` is alone, and has the name of the flags.
fn adopt(values: &Values, mut node: Settings, restored: &Restored) -> Result<(), Failure> {
    let backup = Backup::read(&node.data).map_err(|error| unreadable(&node.data, error))?;
    let expects_peers = restored.members.len() > 1 || cluster::lists_peers(values);
    if restored.name != node.name && expects_peers && !values.is_true("force-new-cluster") {
        return Err(Failure::usage(format!(
            "the folder was restored for `{}`, not `{}`",
            restored.name, node.name
        ))
        .cause("members that are restored alike would be separate clusters, or vote as one")
        .hint(
            "restore on each member with its --name and with --initial-cluster, or start only \
                 this one with --force-new-cluster",
        ));
    }
    if restored.name == node.name {
        let member = |(name, url): &(String, String)| {
            let url = Url::parse(url).map_err(|error| unreadable(&node.data, error))?;
            Ok(MemberAddress { name: name.clone(), peer: url.address.to_string() })
        };
        node.members = restored.members.iter().map(member).collect::<Result<_, Failure>>()?;
    }
    node.cluster_token = format!("{:x}", restored.cluster);
    tracing::warn!(revision = backup.keyspace.revision(), "adopting the restored `member` folder");
    install(node, Reason::Restore, backup)
}

fn force_new_cluster(node: Settings, is_renamed: bool) -> Result<(), Failure> {
    let data = &node.data;
    let backup = if althing_node::has_data(data) {
        server::reject_unimported_data(&node)?;
        let backup = Backup::of_stopped_node(data).map_err(|error| unreadable(data, error))?;
        reject_forgotten_flag(data, backup.members)?;
        let is_done = backup.members == 1 && !is_renamed && !server::may_be_alone_by_mistake(data);
        (!is_done).then_some(backup)
    } else if server::holds_etcd_data(data) {
        Some(Backup::read(data).map_err(|error| unreadable(data, error))?)
    } else {
        None
    };
    tracing::warn!("--force-new-cluster drops all other members; remove it before you add any");
    backup.map_or(Ok(()), |backup| install(node, Reason::Force, backup))
}

fn install(node: Settings, reason: Reason, backup: Backup) -> Result<(), Failure> {
    let failed = |cause: &dyn std::fmt::Display| {
        Failure::new(Kind::Other, "cannot write the data of the new cluster")
            .cause(cause)
            .hint("the earlier data is unchanged; free disk space, and start again")
    };

    let replaced = server::replaced_clusters(&node.data);
    server::replace_data(&node.data.clone(), reason, |data| {
        restore(&Settings { data: data.clone(), ..node }, backup, 0).map_err(|it| failed(&it))?;
        replaced.save(&data).map_err(|it| failed(&it))
    })
}

fn unreadable(data: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::new(Kind::Other, format!("cannot start a new cluster from {}", data.display()))
        .cause(error)
        .hint("use the folder of another member, or restore a snapshot with etcdutl")
}
