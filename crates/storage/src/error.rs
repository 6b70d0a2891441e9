//! The errors of the store, the write-ahead log and the snapshots.

use std::fmt;

use althing_core::{ClusterId, DiskError, LogId, NodeId};

/// Why a store cannot be opened. No acknowledged data was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// The disk failed or is full.
    Disk(DiskError),
    /// Another process has the folder open.
    InUse {
        /// The path of the data folder.
        folder: String,
        /// The id of the process that holds the lock, if the lock file contains one.
        process: Option<u32>,
    },
    /// Durable data is corrupt or missing. The node must not run on the remaining data.
    Damaged {
        /// The name of the damaged file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
    /// The folder contains store files but no identity file.
    NoIdentity {
        /// One of the store files.
        file: String,
    },
    /// The folder belongs to another cluster.
    OtherCluster {
        /// The cluster id in the identity file.
        found: ClusterId,
        /// The cluster id that the caller passed.
        expected: ClusterId,
    },
    /// The folder belongs to another node.
    OtherNode {
        /// The node id in the identity file.
        found: NodeId,
        /// The node id that the caller passed.
        expected: NodeId,
    },
    /// The folder was written with another consensus protocol.
    OtherProtocol {
        /// The protocol in the identity file.
        found: String,
        /// The protocol that the caller passed.
        expected: String,
    },
    /// A file was written by a newer version of this software.
    NewerFormat {
        /// The name of the file.
        file: String,
        /// The file's format version.
        found: u32,
        /// The newest format version that this build reads.
        supported: u32,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::InUse { folder, process: Some(process) } => {
                write!(f, "the data folder {folder} is in use by process {process}")
            }
            Self::InUse { folder, process: None } => {
                write!(f, "the data folder {folder} is in use by another process")
            }
            Self::Damaged { file, offset, why } => write!(
                f,
                "{file} is damaged at byte {offset}: {why}; this node may have lost votes or \
                 acknowledged entries, so it must be rebuilt from its peers: remove it from the \
                 cluster and add it as a new node with an empty data folder"
            ),
            Self::NoIdentity { file } => write!(
                f,
                "the data folder contains {file} but no identity file, so its owner is unknown; \
                 restore the identity file, or use an empty folder"
            ),
            Self::OtherCluster { found, expected } => write!(
                f,
                "the data folder belongs to cluster {found}, not to {expected}; use this \
                 cluster's data folder or an empty one, or start with the member names, cluster \
                 token and write quorum that the folder was bootstrapped with"
            ),
            Self::OtherNode { found, expected } => write!(
                f,
                "the data folder belongs to node {found}, not to {expected}; use this node's \
                 data folder or an empty one"
            ),
            Self::OtherProtocol { found, expected } => write!(
                f,
                "the data folder was written under {found}, not under {expected}; start the \
                 node with the same consensus protocol, or with an empty data folder"
            ),
            Self::NewerFormat { file, found, supported } => write!(
                f,
                "{file} has format version {found}, but this build supports only up to \
                 {supported}; start the node with the Althing version that wrote it"
            ),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// Why a write to the log failed. The log rejects all further writes, and the node must stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WalWriteError {
    /// The disk failed or is full. Whether the records are durable is unknown until the store is
    /// opened again.
    Disk(DiskError),
    /// An earlier call failed.
    Poisoned,
}

impl fmt::Display for WalWriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Poisoned => {
                f.write_str("the write-ahead log rejects writes after an earlier disk error")
            }
        }
    }
}

impl std::error::Error for WalWriteError {}

impl From<DiskError> for WalWriteError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// Why a snapshot was not written, read or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotError {
    /// The disk failed or is full. The call did not make the snapshot durable.
    Disk(DiskError),
    /// The snapshot does not exist, or was removed.
    Missing(LogId),
    /// A local snapshot is corrupt.
    Damaged {
        /// The name of the damaged file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
    /// The bytes from a peer are not a valid snapshot with the announced id. They were discarded.
    Rejected {
        /// The byte offset of the error.
        offset: u64,
        /// The check that failed.
        why: &'static str,
    },
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Missing(id) => write!(f, "there is no snapshot at {id}"),
            Self::Damaged { file, offset, why } => write!(
                f,
                "{file} is damaged at byte {offset}: {why}; this node must be rebuilt from its \
                 peers: remove it from the cluster and add it as a new node with an empty data \
                 folder"
            ),
            Self::Rejected { offset, why } => {
                write!(f, "the received snapshot is invalid at byte {offset}: {why}")
            }
        }
    }
}

impl std::error::Error for SnapshotError {}

impl From<DiskError> for SnapshotError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}
