//! The peer transport: framed TCP, with one connection per direction between each pair of members.
//!
//! Every member dials every other member and sends on that connection, or on one of [`offers`]. A
//! handshake verifies the cluster ID, the cluster identity and the protocol. Messages that cannot
//! be sent are dropped, because consensus retransmits.
//!
//! The active configuration determines which peers are dialed. A node also dials **guests**, which
//! are not in that configuration. A recently removed member is a guest, because it may need to
//! learn of its removal. An unknown peer that connected is a guest, because it may know a newer
//! configuration and needs responses.

mod bootstrap;
mod frame;
mod handshake;
mod inbound;
mod joining;
mod message;
mod offers;
mod outbound;
mod resolver;
mod rivals;
mod transport;

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_consensus::{Message, Status};
use althing_core::codec::Writer;
use althing_core::{ClusterId, NodeId};
use althing_spawn::JoinSetExt as _;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use bootstrap::{BootstrapCheck, BootstrapError};
use frame::FrameWriter;
pub(crate) use handshake::BootstrapRequest;
pub use handshake::OtherProtocol;
use inbound::Acceptor;
pub(crate) use inbound::{InboundEvent, PeerEvent};
pub(crate) use joining::{JoinError, Joiner};
pub(crate) use message::PeerMessage;
use offers::OfferedConnections;
use outbound::{DialTarget, PeerSender, SendQueue};
pub(crate) use rivals::RivalSearch;
pub use transport::{PlainText, Transport};

use crate::runtime::Names;
use crate::runtime::cluster_identity::IdentityTracker;
use crate::runtime::corruption_check::StateHashMessage;
use crate::runtime::driver::Event;
use crate::runtime::handle::Handle;
use crate::runtime::listener_set::ListenerSet;
use crate::runtime::members::{MemberChangeMessage, MemberInfo, MembershipView};
use crate::runtime::peer_positions::PeerPositionTracker;
use crate::runtime::probes::Probe;
use crate::runtime::succession::Predecessors;

/// The cluster and member ID of this node.
#[derive(Clone, Copy, Debug)]
pub struct NodeIdentity {
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// The node state that peer connections need.
#[derive(Debug)]
pub(crate) struct PeerContext {
    pub(crate) identity: NodeIdentity,
    /// The cluster ID derived from the settings alone. It differs from the actual ID if the cluster
    /// was restored from a backup.
    pub(crate) configured_cluster_id: ClusterId,
    pub(crate) names: Names,
    pub(crate) predecessors: Predecessors,
    pub(crate) transport: Arc<Transport>,
    pub(crate) membership: watch::Receiver<MembershipView>,
    /// The peer addresses of this node, as `host:port`.
    pub(crate) own_addresses: Arc<[String]>,
    pub(crate) handle: Handle,
    pub(crate) peer_positions: Arc<PeerPositionTracker>,
    pub(crate) cluster_identity: Arc<IdentityTracker>,
    /// Notifies the driver if a peer reports that this node was removed or rolled back.
    pub(crate) events: mpsc::UnboundedSender<Event>,
}

/// The driver's connections to all peers.
#[derive(Debug)]
pub(crate) struct Peers {
    context: PeerContext,
    protocol: &'static str,
    connections: BTreeMap<NodeId, PeerConnection>,
    offers: Arc<OfferedConnections>,
    tasks: JoinSet<()>,
}

/// The send queue and the dialing task for one peer.
#[derive(Debug)]
struct PeerConnection {
    queue: Arc<SendQueue>,
    dial_target: watch::Sender<DialTarget>,
    task: AbortHandle,
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    /// Maximum number of non-members to dial.
    const DIALED_NON_MEMBERS_MAX: usize = 64;

    /// Starts to accept peer connections, but dials no peer yet. Dropping the result closes all
    /// connections.
    pub(crate) fn start<M: Message>(
        context: PeerContext,
        listeners: ListenerSet,
        received: mpsc::Sender<InboundEvent<M>>,
    ) -> Self {
        let mut tasks = JoinSet::new();
        let (offers, taken) = OfferedConnections::new();
        let acceptor = Acceptor {
            offers: Arc::clone(&offers),
            identity: context.identity,
            configured_cluster_id: context.configured_cluster_id,
            names: context.names.clone(),
            predecessors: context.predecessors.clone(),
            transport: context.transport.clone(),
            membership: context.membership.clone(),
            handle: context.handle.clone(),
            peer_positions: Arc::clone(&context.peer_positions),
            cluster_identity: Arc::clone(&context.cluster_identity),
            received,
            connected_once: Mutex::default(),
        };

        tasks.spawn_boxed(acceptor.accept_connections(listeners, taken));
        Self { context, protocol: M::PROTOCOL, connections: BTreeMap::new(), offers, tasks }
    }

    /// Sets the members to dial and their addresses. Former members become guests.
    pub(crate) fn set_members(&mut self, members: BTreeMap<NodeId, Vec<String>>) {
        let view = self.context.membership.borrow().clone();
        self.context.transport.learn_urls(
            view.member_infos(&view.current).into_values().flat_map(|info| info.peer_urls),
        );

        for (peer, connection) in &self.connections {
            if !members.contains_key(peer) {
                connection
                    .dial_target
                    .send_if_modified(|known| std::mem::replace(&mut known.is_member, false));
            }
        }

        for (peer, addresses) in members {
            // A new member replays configurations without addresses, and needs the reported ones.
            let addresses = match self.connections.get(&peer) {
                Some(known) if addresses.is_empty() => known.dial_target.borrow().addresses.clone(),
                _ => addresses,
            };
            if peer != self.context.identity.node {
                self.dial(peer, DialTarget { addresses, is_member: true });
            }
        }
    }

    /// Merges the addresses from a peer's handshake into the known ones, and dials the peer. They
    /// are tried first if `has_newer_addresses` is set.
    pub(crate) fn merge_addresses_and_dial(
        &mut self,
        peer: NodeId,
        reported: Vec<String>,
        has_newer_addresses: bool,
    ) {
        let known = self.connections.get(&peer).filter(|connection| !connection.task.is_finished());
        let (known, is_member) = match known {
            Some(connection) => {
                let known = connection.dial_target.borrow();
                (known.addresses.clone(), known.is_member)
            }
            None => (Vec::new(), false),
        };

        let (mut addresses, others) =
            if has_newer_addresses { (reported, known) } else { (known, reported) };
        for address in others {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses.truncate(2 * MemberInfo::URLS_MAX);
        self.dial(peer, DialTarget { addresses, is_member });
    }

    /// Resumes dialing a peer that has sent a message, because it may be waiting for a response.
    pub(crate) fn redial_if_stopped(&mut self, peer: NodeId) {
        if let Some(connection) =
            self.connections.get(&peer).filter(|connection| connection.task.is_finished())
        {
            let dial_target = connection.dial_target.borrow().clone();
            self.dial(peer, dial_target);
        }
    }

    fn dial(&mut self, peer: NodeId, dial_target: DialTarget) {
        while self.tasks.try_join_next().is_some() {}

        if let Some(connection) =
            self.connections.get(&peer).filter(|connection| !connection.task.is_finished())
        {
            connection.dial_target.send_if_modified(|known| {
                let is_changed = *known != dial_target;
                *known = dial_target;
                is_changed
            });
            return;
        }

        if !dial_target.is_member && !self.can_dial_non_member() {
            return;
        }

        let queue = Arc::new(SendQueue::new(self.context.handle.metrics().peers.of(peer)));
        let (dial_target, seen) = watch::channel(dial_target);
        let sender = PeerSender {
            identity: self.context.identity,
            peer,
            protocol: self.protocol,
            names: self.context.names.clone(),
            transport: self.context.transport.clone(),
            offers: Arc::clone(&self.offers),
            queue: Arc::clone(&queue),
            dial_target: seen,
            membership: self.context.membership.clone(),
            handle: self.context.handle.clone(),
            own_addresses: Arc::clone(&self.context.own_addresses),
            cluster_identity: Arc::clone(&self.context.cluster_identity),
            events: self.context.events.clone(),
        };

        let task = self.tasks.spawn_boxed(sender.run());
        self.connections.insert(peer, PeerConnection { queue, dial_target, task });
    }

    fn can_dial_non_member(&mut self) -> bool {
        // Keep stopped connections for as long as possible: their addresses are needed if the peer
        // sends again.
        if self.connections.len() > 2 * Self::DIALED_NON_MEMBERS_MAX {
            self.connections.retain(|_, connection| !connection.task.is_finished());
        }
        let is_guest = |connection: &&PeerConnection| {
            !connection.task.is_finished() && !connection.dial_target.borrow().is_member
        };
        self.connections.values().filter(is_guest).count() < Self::DIALED_NON_MEMBERS_MAX
    }

    /// Whether the outbound connection to `peer` is established.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.connections.get(&peer).is_some_and(|connection| connection.queue.is_connected())
    }

    /// Returns the members with an established outbound connection.
    pub(crate) fn connected_members(&self) -> impl Iterator<Item = NodeId> {
        let is_reached = |connection: &PeerConnection| {
            connection.queue.is_connected() && connection.dial_target.borrow().is_member
        };
        self.connections
            .iter()
            .filter(move |(_, connection)| is_reached(connection))
            .map(|(peer, _)| *peer)
    }

    /// Records the peers' log positions from the leader's match indexes, without waiting for their
    /// probes.
    pub(crate) fn record_positions(&self, status: &Status) {
        for (member, matched) in &status.matched {
            self.context.peer_positions.record(*member, status.commit.min(*matched));
        }
    }

    /// Queues a consensus message for the next [`Self::flush`].
    pub(crate) fn push_consensus<M: Message>(&self, to: NodeId, message: &M) {
        self.push_frame(to, |writer| PeerMessage::encode_consensus(message, writer));
    }

    /// Queues a message of the application for the next [`Self::flush`].
    pub(crate) fn push_application(&self, to: NodeId, encode: impl FnOnce(&mut Writer<'_>)) {
        self.push_frame(to, |writer| message::encode_application(encode, writer));
    }

    /// Queues a membership message for the next [`Self::flush`].
    pub(crate) fn push_member_change(&self, to: NodeId, message: &MemberChangeMessage) {
        self.push_frame(to, |writer| message::encode_member_change(message, writer));
    }

    /// Queues a probe for the next [`Self::flush`].
    pub(crate) fn push_probe(&self, to: NodeId, probe: Probe) {
        self.push_frame(to, |writer| message::encode_probe(probe, writer));
    }

    /// Queues a corruption check message for the next [`Self::flush`].
    pub(crate) fn push_hash_message(&self, to: NodeId, message: StateHashMessage) {
        self.push_frame(to, |writer| message::encode_hash_message(message, writer));
    }

    fn push_frame(&self, to: NodeId, encode: impl FnOnce(&mut Writer<'_>)) {
        if let Some(connection) = self.connections.get(&to) {
            connection
                .queue
                .push(|buffer| FrameWriter::write(buffer, |payload| encode(&mut Writer(payload))));
        }
    }

    /// Wakes the sender tasks that have queued messages.
    pub(crate) fn flush(&self) {
        for connection in self.connections.values() {
            connection.queue.wake_sender();
        }
    }
}
