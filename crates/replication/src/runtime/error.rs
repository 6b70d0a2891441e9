//! Why a node stops, and why a request fails.

use std::{fmt, io};

use althing_core::{Index, NodeId};
use althing_storage::OpenError;

use crate::runtime::peers::OtherProtocol;
use crate::runtime::settings::SettingsError;
use crate::runtime::tls::TlsError;

/// The reason why a node failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// A TLS certificate, key or CA file is invalid or unreadable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data folder cannot be opened.
    #[error("{0}")]
    Open(OpenError),
    /// The newest snapshot cannot be loaded.
    #[error("{0}")]
    Snapshot(String),
    /// The operating system failed to provide a thread or a socket.
    #[error("cannot start: {0}")]
    Start(#[from] io::Error),
    /// Writing the log failed. Acknowledged writes are safe. Restart the node once the disk is
    /// repaired.
    #[error("storage failure: {0}")]
    StorageFailed(String),
    /// This node was removed from the cluster.
    #[error("this member was permanently removed from the cluster")]
    Removed,
    /// A peer knows that this member once had a longer log than its data folder contains.
    #[error(
        "log rollback detected: this member once held the log up to index {held}, but its data \
         folder ends at {last}; the folder is an old copy, or the disk lost synced writes"
    )]
    LogRolledBack {
        /// The last committed index that this member had stored durably.
        held: Index,
        /// The last index of the local log.
        last: Index,
    },
    /// The member that this node would join as has started before, with a different data folder.
    #[error("member {0} has started before, and its data is not in this data folder")]
    StartedBefore(NodeId),
    /// This initial member has started before, but its data folder is empty. Starting again could
    /// break its earlier votes.
    #[error(
        "member {0} has started before, but the data folder is empty: its votes and log are lost"
    )]
    DataLost(NodeId),
    /// The data folder belongs to an initial member, but the settings tell the node to join.
    #[error(
        "the data folder belongs to {0}, an initial member of its cluster, but the settings \
         tell it to join"
    )]
    InitialMemberCannotJoin(NodeId),
    /// The node expects peers, but was imported or restored as the only member.
    #[error("each member that was imported or restored alone would be a separate cluster")]
    RestoredAlone,
    /// The cluster uses a different consensus protocol or protocol version.
    #[error(transparent)]
    OtherProtocol(OtherProtocol),
    /// The log holds a command of a newer version.
    #[error(transparent)]
    UnknownCommand(UnknownCommand),
    /// A thread of the node panicked, which is a bug.
    #[error("the node thread panicked; this is a bug")]
    Panicked,
}

/// A committed entry that only a newer version can apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("log entry {index} is from a newer version: {cause}")]
pub struct UnknownCommand {
    index: Index,
    cause: String,
}

impl UnknownCommand {
    #[doc(hidden)]
    pub fn new(index: Index, cause: impl fmt::Display) -> Self {
        Self { index, cause: cause.to_string() }
    }
}

/// The reason why the driver has not served a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing changed.
    #[error("there is no leader")]
    NoLeader,
    /// A command may have been applied, or may be applied later.
    #[error("the request has timed out")]
    TimedOut,
    /// Nothing changed.
    #[error("too many requests are pending")]
    Overloaded,
    /// A command may have been applied.
    #[error("the node has stopped")]
    Stopped,
}
