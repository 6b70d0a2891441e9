use althing_consensus::{Chunk, ChunkOutcome};
use althing_core::{Index, LogId, NodeId, Op};
use althing_keyspace::Keyspace;
use tokio::sync::mpsc;

use crate::handle::Request;
use crate::peers::Inbound;

/// What the node's other threads report.
#[derive(Debug)]
pub(crate) enum Event {
    /// The log is durable up to this write.
    Persisted(Op),
    /// The log cannot be written any more. The node stops.
    LogFailed(String),
    /// A snapshot was written, or not.
    SnapshotSaved { id: LogId, outcome: Result<(), String> },
    /// A piece of a snapshot was read for a peer; `None` if that snapshot is gone.
    ChunkLoaded { to: NodeId, chunk: Option<Chunk> },
    /// A piece of a snapshot from a peer was stored, or was not usable.
    ChunkStored { id: LogId, stored: ChunkOutcome },
    /// A stored snapshot became a keyspace.
    Restored { id: LogId, outcome: Result<Box<Keyspace>, String> },
    /// The state right after an entry was hashed, as this member asked.
    Hashed { index: Index, to: NodeId, hash: u64 },
    /// Another member says that this one was removed.
    ToldRemoved { by: NodeId },
    /// Another member says that this one once held the log up to `held`. It ends at `last`.
    ToldForgotten { held: Index, last: Index },
}

/// Why a driver ends that was not told to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The storage failed; the node must not go on.
    StorageFailed(String),
    /// The cluster goes on without this node.
    Removed,
    /// This node once held the log up to `held`, and started with one that ends at `last`.
    Forgot { held: Index, last: Index },
}

impl From<String> for End {
    fn from(why: String) -> Self {
        Self::StorageFailed(why)
    }
}

/// Held by a thread of the node, it tells the driver if the thread panics.
pub(crate) struct Alarm {
    pub(crate) thread: &'static str,
    pub(crate) events: mpsc::UnboundedSender<Event>,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Without a driver nobody is left to care.
            let why = format!("the {} thread panicked; this is a bug", self.thread);
            let _ = self.events.send(Event::LogFailed(why));
        }
    }
}

/// Where the driver's inputs come from.
#[derive(Debug)]
pub(crate) struct Inboxes<M> {
    pub(crate) events: mpsc::UnboundedReceiver<Event>,
    pub(crate) received: mpsc::Receiver<Inbound<M>>,
    pub(crate) requests: mpsc::Receiver<Request>,
}
