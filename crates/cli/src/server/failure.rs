//! Explains why a node has stopped or cannot start.

use std::path::Path;

use althing_node::{NodeError, OpenError};
use rustix::io::Errno;

use super::data_folder::{RIGHTS_HINT, first_unwritable};
use crate::failure::{Failure, Kind};

/// Converts a node's fatal error to a failure with a next step.
pub(crate) fn node_failure(data: &Path, error: &NodeError) -> Failure {
    let folder = data.display();
    let kind = exit_kind(error);
    let (message, hint) = match error {
        NodeError::Removed => return removal(data),
        NodeError::Settings(_) => ("the settings are inconsistent", "althing server serve --help"),
        NodeError::Tls(_) => {
            return Failure::new(Kind::Other, "cannot load a TLS certificate, key or CA")
                .cause(error)
                .hint("`althing server certificate` creates valid certificates");
        }
        NodeError::Open(OpenError::OtherProtocol { found, .. }) => {
            let message =
                format!("the data folder was created with the protocol {found} ({folder})");
            return Failure::new(Kind::Other, message).cause(error).hint(format!(
                "start with --consensus {found}, or choose an empty folder with --data"
            ));
        }
        NodeError::Open(error) => explain_open_error(data, error),
        NodeError::Snapshot(_) => (UNUSABLE_FOLDER, REJOIN_HINT),
        NodeError::InitialMemberCannotJoin(_) => (
            "an initial member cannot be started with --join",
            "start it with --initial-cluster, as before; if it was removed and added again, use \
             an empty --data",
        ),
        NodeError::RestoredAlone => (
            "this node would be a cluster of one beside other members",
            "if another cluster serves, each can have writes that the other lacks: back both up, \
             and keep one stopped. If --initial-cluster lists several members, import or restore \
             the same snapshot on each with all of them, or list only this one",
        ),
        NodeError::Start(_) => {
            ("the node cannot start", "check the resource limits of this process")
        }
        NodeError::StorageFailed(_) => (
            "the node stopped because its storage failed; acknowledged writes are safe",
            "free disk space or repair the disk, then restart the node",
        ),
        NodeError::DataLost(_) => (
            "this member lost its data and must not bootstrap again",
            "restore its data folder; or run `althing server member delete` and `althing server \
             member add`, then start it with --join instead of --initial-cluster. If the other \
             members were restored from a backup, restore this one from the same backup",
        ),
        NodeError::LogRolledBack { .. } => (
            "this member's data is older than what it acknowledged",
            "restore its latest data folder; or run `althing server member delete` and `althing \
             server member add`, then start it with --join and an empty folder. If the cluster was \
             restored from a backup, a node of the old cluster is running: stop that node",
        ),
        NodeError::StartedBefore(_) => (
            "this node cannot join: the member at its address has already started with other data",
            "start it with that data folder, or run `althing server member delete` and add it \
             again",
        ),
        NodeError::OtherProtocol(_) => (
            "this node cannot join the cluster",
            "start it with the cluster's --consensus and the cluster's version of althing",
        ),
        NodeError::UnknownCommand(_) => (
            "this version cannot apply the cluster's log",
            "start it with the version of althing that the other members run",
        ),
        NodeError::Panicked => ("the node panicked", "report this bug with the log lines above"),
    };
    Failure::new(kind, format!("{message} ({folder})")).cause(error).hint(hint)
}

/// A forced or restored cluster removes members too.
fn removal(data: &Path) -> Failure {
    let folder = data.display();
    Failure::new(Kind::Removed, format!("this node was removed from the cluster ({folder})"))
        .cause("a removed member cannot rejoin with its old data")
        .hint(format!(
            "run `althing server member add`, then start the node with --join and an empty --data. \
             After a forced or restored cluster, keep the old folder: it can have writes that the \
             new cluster lacks. To undo that recovery, stop the new cluster and delete \
             {folder}/removed"
        ))
}

/// Replacing a member needs a quorum, which its failure may have cost. This adds the other way.
pub(super) fn with_advice_without_quorum(
    failure: Failure,
    error: &NodeError,
    longer_log: Option<&str>,
    follows_etcd: bool,
) -> Failure {
    if !matches!(exit_kind(error), Kind::Removed) || matches!(error, NodeError::Removed) {
        return failure;
    }

    let member = match longer_log {
        Some(name) => format!("{name}, whose log is longer (or the member that {name} names),"),
        None => "the member with the longest log,".to_owned(),
    };
    let step = if follows_etcd {
        "and start it once with --force-new-cluster"
    } else {
        "run `althing server snapshot save FILE --data FOLDER` there, and restore FILE on all \
         members"
    };
    let hint = failure.hint.map(|hint| format!("{hint}. Without a quorum, stop {member} {step}"));
    Failure { hint, ..failure }
}

/// Tells a supervisor whether a restart can help. It cannot if the member or its data is gone.
const fn exit_kind(error: &NodeError) -> Kind {
    match error {
        NodeError::Removed
        | NodeError::LogRolledBack { .. }
        | NodeError::DataLost(_)
        | NodeError::StartedBefore(_)
        | NodeError::Snapshot(_)
        | NodeError::Open(OpenError::Damaged { .. } | OpenError::NoIdentity { .. }) => {
            Kind::Removed
        }
        _ => Kind::Other,
    }
}

const UNUSABLE_FOLDER: &str = "the data folder cannot be used";
const REJOIN_HINT: &str = "\
    run `althing server member delete` and `althing server member add`, then start the \
                           node with --join and an empty --data; restore a single-node cluster \
                           with `althing server snapshot restore`";

/// Returns the message and hint for a data folder that cannot be opened. An empty folder would
/// bootstrap a different cluster at the same address, so it is suggested only together with
/// `--join`.
fn explain_open_error(data: &Path, error: &OpenError) -> (&'static str, &'static str) {
    match error {
        OpenError::OtherCluster { .. } | OpenError::OtherNode { .. }
            if !althing_node::has_initial_settings(data) =>
        {
            (
                "the data folder has no initial-settings.json, and does not fit these settings",
                "start it with the --name, --initial-cluster, --cluster-token and --write-quorum \
                 that created it, or with --join if it joined. The default token of an import or a \
                 restore is althing-cluster",
            )
        }
        OpenError::OtherCluster { .. } | OpenError::OtherNode { .. } => (
            "the data folder belongs to another member",
            "start it with its original --name, --initial-cluster, --cluster-token and \
             --write-quorum, or with --join if it joined. If it was imported or restored without \
             all members in --initial-cluster, repeat that on every member",
        ),
        OpenError::Disk(_) if first_unwritable(data).is_some_and(|it| it.1 == Errno::ACCESS) => {
            (UNUSABLE_FOLDER, RIGHTS_HINT)
        }
        OpenError::Disk(_) => (UNUSABLE_FOLDER, "free disk space or repair the disk"),
        OpenError::InUse { .. } => {
            (UNUSABLE_FOLDER, "stop the other process, or choose another folder with --data")
        }
        OpenError::NewerFormat { .. } => {
            (UNUSABLE_FOLDER, "start it with the version that wrote it")
        }
        _ => (UNUSABLE_FOLDER, REJOIN_HINT),
    }
}
