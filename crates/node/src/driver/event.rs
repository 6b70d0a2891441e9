//! The driver's input channels, internal events and stop reasons.

use althing_consensus::{Chunk, ChunkOutcome};
use althing_core::{Index, LogId, NodeId, Op};
use althing_keyspace::Keyspace;
use tokio::sync::mpsc;

use crate::handle::Request;
use crate::known_commands::UnknownCommand;
use crate::peers::InboundEvent;

/// A report to the driver from another thread or task of this node.
#[derive(Debug)]
pub(crate) enum Event {
    /// The log is durable up to this write.
    Persisted(Op),
    /// Writing the log failed. The node stops.
    LogFailed(String),
    /// Writing a snapshot finished or failed.
    SnapshotSaved { id: LogId, outcome: Result<(), String> },
    /// A snapshot chunk was read for a peer. `None` means that the snapshot is unavailable.
    ChunkLoaded { to: NodeId, chunk: Option<Chunk> },
    /// A snapshot chunk from a peer was stored or rejected.
    ChunkStored { id: LogId, stored: ChunkOutcome },
    /// Loading a stored snapshot into a keyspace finished or failed.
    Restored { id: LogId, outcome: Result<Box<Keyspace>, String> },
    /// The state hash that member `to` requested is ready.
    Hashed { index: Index, to: NodeId, hash: u64 },
    /// A peer reports that this node was removed from the cluster.
    ReportedRemoved { by: NodeId },
    /// A peer reports that this node once held the log up to `held`, but the local log ends at
    /// `last`.
    ReportedRollback { held: Index, last: Index },
}

/// The reason why the driver stopped without a shutdown request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// The storage failed, so the node must not continue.
    StorageFailed(String),
    /// This node was removed from the cluster.
    Removed,
    /// This node once held the log up to `held`, and started with one that ends at `last`.
    LogRolledBack {
        held: Index,
        last: Index,
    },
    UnknownCommand(UnknownCommand),
}

impl From<String> for StopReason {
    fn from(why: String) -> Self {
        Self::StorageFailed(why)
    }
}

/// Reports a panic of its thread to the driver when dropped.
pub(crate) struct PanicGuard {
    pub(crate) thread: &'static str,
    pub(crate) events: mpsc::UnboundedSender<Event>,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // The driver may have stopped already.
            let why = format!("the {} thread panicked; this is a bug", self.thread);
            let _ = self.events.send(Event::LogFailed(why));
        }
    }
}

/// The driver's input channels.
#[derive(Debug)]
pub(crate) struct Inboxes<M> {
    pub(crate) events: mpsc::UnboundedReceiver<Event>,
    pub(crate) received: mpsc::Receiver<InboundEvent<M>>,
    pub(crate) requests: mpsc::Receiver<Request>,
}
