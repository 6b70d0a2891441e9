//! The errors of the store, the write-ahead log and the snapshots.

use althing_core::{ClusterId, DiskError, LogId, NodeId};

/// Why a store cannot be opened. No acknowledged data was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The disk failed or is full.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another process has the folder open.
    #[error("the data folder {folder} is in use by {}", holder(*.process))]
    InUse {
        /// The path of the data folder.
        folder: String,
        /// The id of the process that holds the lock, if the lock file contains one.
        process: Option<u32>,
    },
    /// Durable data is corrupt or missing. The node must not run on the remaining data.
    #[error(
        "{file} is damaged at byte {offset}: {why}; this node may have lost votes or \
         acknowledged entries, so it must be rebuilt from its peers: remove it from the cluster \
         and add it as a new node with an empty data folder"
    )]
    Damaged {
        /// The name of the damaged file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
    /// The folder contains store files but no identity file.
    #[error(
        "the data folder contains {file} but no identity file, so its owner is unknown; restore \
         the identity file, or use an empty folder"
    )]
    NoIdentity {
        /// One of the store files.
        file: String,
    },
    /// The folder belongs to another cluster.
    #[error(
        "the data folder belongs to cluster {found}, not to {expected}; use this cluster's data \
         folder or an empty one, or start with the member names, cluster token and write quorum \
         that the folder was bootstrapped with"
    )]
    OtherCluster {
        /// The cluster id in the identity file.
        found: ClusterId,
        /// The cluster id that the caller passed.
        expected: ClusterId,
    },
    /// The folder belongs to another node.
    #[error(
        "the data folder belongs to node {found}, not to {expected}; use this node's data folder \
         or an empty one"
    )]
    OtherNode {
        /// The node id in the identity file.
        found: NodeId,
        /// The node id that the caller passed.
        expected: NodeId,
    },
    /// The folder was written with another consensus protocol.
    #[error(
        "the data folder was written under {found}, not under {expected}; start the node with \
         the same consensus protocol, or with an empty data folder"
    )]
    OtherProtocol {
        /// The protocol in the identity file.
        found: String,
        /// The protocol that the caller passed.
        expected: String,
    },
    /// A file was written by a newer version of this software.
    #[error(
        "{file} has format version {found}, but this build supports only up to {supported}; \
         start the node with the Althing version that wrote it"
    )]
    NewerFormat {
        /// The name of the file.
        file: String,
        /// The file's format version.
        found: u32,
        /// The newest format version that this build reads.
        supported: u32,
    },
}

/// Why a write to the log failed. The log rejects all further writes, and the node must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalWriteError {
    /// The disk failed or is full. Whether the records are durable is unknown until the store is
    /// opened again.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An earlier call failed.
    #[error("the write-ahead log rejects writes after an earlier disk error")]
    Poisoned,
}

/// Why a snapshot was not written, read or received.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The disk failed or is full. The call did not make the snapshot durable.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The snapshot does not exist, or was removed.
    #[error("there is no snapshot at {0}")]
    Missing(LogId),
    /// A local snapshot is corrupt.
    #[error(
        "{file} is damaged at byte {offset}: {why}; this node must be rebuilt from its peers: \
         remove it from the cluster and add it as a new node with an empty data folder"
    )]
    Damaged {
        /// The name of the damaged file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
    /// The bytes from a peer are not a valid snapshot with the announced id. They were discarded.
    #[error("the received snapshot is invalid at byte {offset}: {why}")]
    Rejected {
        /// The byte offset of the error.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
}

fn holder(process: Option<u32>) -> String {
    process.map_or_else(|| "another process".to_owned(), |id| format!("process {id}"))
}
