//! Connections that a node opens for a peer that cannot dial it, as when its new address is not in
//! DNS yet.
//!
//! The peer sends its hello on such a connection as on one that it has dialed, so every check of
//! the handshake applies.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_core::NodeId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::transport::Connection;

/// Passes connections between the acceptor and the senders of one node.
#[derive(Debug)]
pub(super) struct OfferedConnections {
    /// The sender of each peer takes the connections that this peer offers.
    senders: Mutex<BTreeMap<NodeId, mpsc::Sender<Connection>>>,
    /// The acceptor serves those that this node has offered.
    pub(super) acceptor: mpsc::Sender<OfferedConnection>,
    /// The peers that have an inbound connection. Each such connection holds a clone.
    heard: Mutex<BTreeMap<NodeId, Arc<()>>>,
}

/// An offered connection, with the peer's hello.
pub(super) type OfferedConnection = (Connection, Vec<u8>);

impl OfferedConnections {
    pub(super) fn new() -> (Arc<Self>, mpsc::Receiver<OfferedConnection>) {
        let (acceptor, taken) = mpsc::channel(1);
        (Arc::new(Self { senders: Mutex::default(), acceptor, heard: Mutex::default() }), taken)
    }

    pub(super) fn subscribe(&self, peer: NodeId) -> mpsc::Receiver<Connection> {
        let (sender, offered) = mpsc::channel(1);
        let mut senders = self.senders.lock();
        senders.retain(|_, sender| !sender.is_closed());
        senders.insert(peer, sender);
        offered
    }

    /// Closes the connection if nothing wants it. The peer offers another.
    pub(super) fn deliver(&self, peer: NodeId, connection: Connection) {
        let _ = self.senders.lock().get(&peer).map(|sender| sender.try_send(connection).is_ok());
    }

    /// Counts the peer as able to send to this node, until the result is dropped.
    pub(super) fn track_inbound_connection(&self, peer: NodeId) -> Arc<()> {
        let mut heard = self.heard.lock();
        heard.retain(|_, count| Arc::strong_count(count) > 1);
        Arc::clone(heard.entry(peer).or_default())
    }

    pub(super) fn has_inbound_connection(&self, peer: NodeId) -> bool {
        self.heard.lock().get(&peer).is_some_and(|count| Arc::strong_count(count) > 1)
    }
}
