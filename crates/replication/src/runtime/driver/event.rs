//! The driver's input channels and internal events.

use althing_consensus::{Chunk, ChunkOutcome};
use althing_core::{Index, LogId, NodeId, Op};
use tokio::sync::mpsc;

use crate::runtime::handle::Request;
use crate::runtime::peers::InboundEvent;
use crate::runtime::snapshots::AnyState;

/// A report to the driver from another thread or task of this node.
#[derive(Debug)]
pub(crate) enum Event {
    /// The log is durable up to this write.
    Persisted(Op),
    /// Writing the log failed, or the thread of the log or of snapshots panicked. The node stops.
    LogFailed(String),
    /// Writing a snapshot finished or failed.
    SnapshotSaved { id: LogId, outcome: Result<(), String> },
    /// A snapshot chunk was read for a peer. `None` means that the snapshot is unavailable.
    ChunkLoaded { to: NodeId, chunk: Option<Chunk> },
    /// A snapshot chunk from a peer was stored or rejected.
    ChunkStored { id: LogId, stored: ChunkOutcome },
    /// The newest snapshot cannot be sent to this peer.
    SnapshotDamaged { to: NodeId },
    /// Loading a stored snapshot into a state finished or failed.
    Restored { id: LogId, outcome: Result<AnyState, String> },
    /// The state hash that member `to` requested is ready.
    Hashed { index: Index, to: NodeId, hash: Option<u64> },
    /// A peer reports that this node was removed from the cluster.
    ReportedRemoved { by: NodeId },
    /// A peer reports that this node once held the log up to `held`, but the local log ends at
    /// `last`.
    ReportedRollback { by: NodeId, held: Index, last: Index },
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
pub(crate) struct Inboxes<M, Q> {
    pub(crate) events: mpsc::UnboundedReceiver<Event>,
    pub(crate) received: mpsc::Receiver<InboundEvent<M>>,
    pub(crate) requests: Requests<Q>,
}

/// The requests that the driver serves itself, and the application's own.
#[derive(Debug)]
pub struct Requests<Q> {
    pub common: mpsc::Receiver<Request>,
    pub own: mpsc::Receiver<Q>,
}
