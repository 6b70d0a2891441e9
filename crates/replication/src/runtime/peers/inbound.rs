//! Accepts peer connections, checks their handshakes and forwards their messages to the driver.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::Message;
use althing_core::{ClusterId, ClusterIdentity, NodeId};
use althing_spawn::JoinSetExt as _;
use althing_storage::recognition::{Introduction, Relation};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

use super::NodeIdentity;
use super::frame::{FrameError, FrameReader, HEADER_SIZE};
use super::handshake::{
    BootstrapRequest, BootstrapResponse, Handshake, Hello, HelloResponse, JoinRequest, JoinResponse,
};
use super::message::PeerMessage;
use super::offers::{OfferedConnection, OfferedConnections};
use super::transport::{Connection, Transport};
use crate::runtime::Names;
use crate::runtime::cluster_identity::{IdentityTracker, mismatch_message};
use crate::runtime::connection_limit::{ConnectionLimiter, Slot};
use crate::runtime::handle::Handle;
use crate::runtime::listener_set::{Accepted, ListenerSet};
use crate::runtime::members::{MemberInfo, MembershipView};
use crate::runtime::peer_positions::PeerPositionTracker;
use crate::runtime::probes::Probe;
use crate::runtime::settings::bootstrap_id_of_name;
use crate::runtime::succession::Predecessors;
use crate::runtime::tls::Stream;

/// Maximum time for a new connection to complete TLS and send its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the linearizable read that confirms that a member has never started.
const BOOTSTRAP_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of inbound peer connections: one per possible member, and as many again for
/// connections that are opening or closing. Connections without a handshake are evicted first.
const CONNECTIONS_MAX: usize = 128;

/// An event from a peer, with its sender.
#[derive(Debug)]
pub(crate) struct InboundEvent<M> {
    pub(crate) from: NodeId,
    pub(crate) event: PeerEvent<M>,
}

/// An event on an inbound peer connection.
#[derive(Debug)]
pub(crate) enum PeerEvent<M> {
    /// The peer connected and reported its addresses. They may be newer than the local
    /// configuration.
    Connected { addresses: Vec<String>, has_newer_addresses: bool },
    /// The peer sent a message.
    Message(PeerMessage<M>),
}

/// Accepts and serves inbound peer connections.
pub(super) struct Acceptor<M> {
    pub(super) identity: NodeIdentity,
    pub(super) configured_cluster_id: ClusterId,
    pub(super) names: Names,
    pub(super) predecessors: Predecessors,
    pub(super) transport: Arc<Transport>,
    pub(super) offers: Arc<OfferedConnections>,
    pub(super) membership: watch::Receiver<MembershipView>,
    /// Used to serve join and bootstrap requests.
    pub(super) handle: Handle,
    pub(super) received: mpsc::Sender<InboundEvent<M>>,
    /// The log positions that the peers have reported.
    pub(super) peer_positions: Arc<PeerPositionTracker>,
    pub(super) cluster_identity: Arc<IdentityTracker>,
    /// The members that have connected since this node started.
    pub(super) connected_once: Mutex<BTreeSet<NodeId>>,
}

impl<M: Message> Acceptor<M> {
    /// Accepts peers and forwards their messages to the driver, until dropped.
    pub(super) async fn accept_connections(
        self,
        mut listeners: ListenerSet,
        mut taken: mpsc::Receiver<OfferedConnection>,
    ) {
        let this = Arc::new(self);
        let limiter = ConnectionLimiter::new(CONNECTIONS_MAX);
        let mut connections = JoinSet::new();

        loop {
            while connections.try_join_next().is_some() {}
            let arrival = tokio::select! {
                accepted = listeners.accept() => accepted.map(Either::Left),
                Some(taken) = taken.recv() => Ok(Either::Right(taken)),
            };
            let arrival = match arrival {
                Ok(arrival) => arrival,
                Err(error) => {
                    tracing::warn!("cannot accept a peer connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };

            let Some(slot) = limiter.acquire() else {
                tracing::debug!("rejected a peer connection: connection limit reached");
                continue;
            };

            let this = Arc::clone(&this);
            connections.spawn_boxed(async move {
                let ended = tokio::select! {
                    ended = this.serve_connection(arrival, &slot) => ended,
                    () = slot.evicted() => Ok(()),
                };
                if let Err(error) = ended {
                    tracing::debug!("an inbound peer connection has ended: {error}");
                }
            });
        }
    }

    async fn read_handshake(&self, accepted: Accepted) -> Result<OfferedConnection, FrameError> {
        let mut connection = self.transport.accept(accepted).await?;
        let handshake = connection.reader.next().await?.to_vec();
        Ok((connection, handshake))
    }

    async fn serve_connection(
        &self,
        arrival: Either<Accepted, OfferedConnection>,
        slot: &Slot,
    ) -> Result<(), FrameError> {
        let (mut connection, handshake) = match arrival {
            Either::Left(accepted) => {
                timeout(HANDSHAKE_TIMEOUT, self.read_handshake(accepted)).await??
            }
            Either::Right(taken) => taken,
        };

        match Handshake::decode(&handshake)? {
            Handshake::Hello(hello) if self.is_replaced(&hello) => {
                let Hello { from, addresses, introduction, .. } = hello;
                tracing::warn!(
                    "told {from} at {addresses:?} that this cluster has replaced its own"
                );
                // A node believes only a peer that has its identity.
                let verdict = HelloResponse::Removed;
                connection
                    .send(|payload| verdict.encode_with_introduction(introduction, payload))
                    .await
            }
            Handshake::Hello(hello) => self.serve_member(hello, connection, slot).await,
            Handshake::Offer { cluster, from } => {
                if cluster == self.identity.cluster {
                    self.offers.deliver(from, connection);
                }
                Ok(())
            }
            Handshake::Join(request) => {
                let response = self.handle_join_request(&request).await;
                connection.send(|payload| response.encode(payload)).await
            }
            Handshake::Bootstrap(request) => {
                let response = self.handle_bootstrap_request(&request).await;
                connection.send(|payload| response.encode(payload)).await
            }
            Handshake::OtherVersion => {
                let refusal = HelloResponse::version_mismatch(M::PROTOCOL);
                connection.send(|payload| refusal.encode(payload)).await
            }
        }
    }

    /// A cluster that has never had a leader replaces nobody. It can be one member that was
    /// restored by mistake, beside a healthy majority.
    fn is_replaced(&self, hello: &Hello) -> bool {
        let theirs = (hello.cluster, hello.introduction.identity());
        self.predecessors.includes(theirs, self.identity.cluster)
            && (self.handle.has_leader() || self.cluster_identity.is_stored())
    }

    async fn serve_member(
        &self,
        hello: Hello,
        mut connection: Connection,
        slot: &Slot,
    ) -> Result<(), FrameError> {
        let from = hello.from;
        let ours = self.cluster_identity.introduction_for(from, &*self.handle.shared);
        let theirs = hello.introduction;
        let (response, has_newer_addresses) = self.handle_hello(&hello, ours.relation(theirs));
        connection.send(|payload| response.encode_with_introduction(ours, payload)).await?;

        if response != HelloResponse::Accepted {
            log_rejection(&hello, &response, ours, theirs);
            // Dial an unknown peer back. If it knows a longer log of this node, its handshake
            // response reveals that this node was rolled back.
            let is_unknown = self.membership.borrow().is_alone_without(self.identity.node, from);
            if is_unknown && response == HelloResponse::NotAMember {
                let event =
                    PeerEvent::Connected { addresses: hello.addresses, has_newer_addresses };
                let _ = self.received.send(InboundEvent { from, event }).await;
            }
            return Ok(());
        }

        self.cluster_identity.record_peer(from, theirs.stored());
        if self.membership.borrow().contains(from) {
            self.connected_once.lock().insert(from);
        }
        slot.mark_request_received();
        let _heard = self.offers.track_inbound_connection(from);

        let event = PeerEvent::Connected { addresses: hello.addresses, has_newer_addresses };
        if self.received.send(InboundEvent { from, event }).await.is_err() {
            return Ok(());
        }

        let mut membership = self.membership.clone();
        let removed = membership.wait_for(|membership| membership.was_removed(from));
        let reader = &mut connection.reader;
        tokio::select! {
            ended = self.forward_messages(from, theirs.stored(), reader, slot) => ended,
            // The removed peer reconnects and learns of its removal in the handshake.
            _ = removed => Ok(()),
        }
    }

    /// Returns the response to a hello, and whether the hello has newer addresses of the peer.
    fn handle_hello(&self, hello: &Hello, relation: Relation) -> (HelloResponse, bool) {
        let (response, has_newer_addresses) =
            check_hello(self.identity, &self.membership.borrow(), hello);
        let (protocol, names) = Names::split(&hello.protocol);
        let response = match self.peer_positions.detect_rollback(hello.from, hello.last) {
            _ if protocol != M::PROTOCOL || names.contradicts(&self.names) => {
                HelloResponse::OtherProtocol(self.named_protocol())
            }
            Some(held) if response == HelloResponse::Accepted => HelloResponse::RolledBack { held },
            _ => response,
        };

        let is_withheld = match response {
            HelloResponse::Accepted => relation == Relation::Strangers,
            HelloResponse::Removed | HelloResponse::RolledBack { .. } => {
                !self.may_reveal_rejection(hello, relation)
            }
            _ => false,
        };
        (if is_withheld { HelloResponse::NotAMember } else { response }, has_newer_addresses)
    }

    fn named_protocol(&self) -> String {
        self.names.after(M::PROTOCOL)
    }

    /// Whether the caller may hear that it was removed or rolled back.
    fn may_reveal_rejection(&self, hello: &Hello, relation: Relation) -> bool {
        match relation {
            Relation::Trusted | Relation::Unproven => true,
            // A stranger that advertises a member's address may be that member without its data.
            _ => {
                let known = self.membership.borrow().addresses().remove(&hello.from);
                known.iter().flatten().any(|address| hello.addresses.contains(address))
            }
        }
    }

    async fn forward_messages(
        &self,
        from: NodeId,
        mut stored: Option<ClusterIdentity>,
        reader: &mut FrameReader<tokio::io::ReadHalf<Stream>>,
        slot: &Slot,
    ) -> Result<(), FrameError> {
        let traffic = self.handle.metrics().peers.of(from);
        loop {
            let payload = reader.next().await?;
            traffic.received_bytes.add((HEADER_SIZE + payload.len()) as u64);
            let message = PeerMessage::decode(payload)?;
            slot.mark_active();

            if let PeerMessage::IdentityStored(identity) = message {
                stored = Some(identity);
                self.cluster_identity.record_peer(from, stored);
            }
            if self.cluster_identity.contradicts(stored) {
                return Ok(());
            }

            if let PeerMessage::Probe(Probe::Request { held, last, .. }) = message {
                if self.peer_positions.detect_rollback(from, last).is_some() {
                    // The probe may only be delayed. Close the connection, and let the next
                    // handshake decide.
                    return Ok(());
                }
                self.peer_positions.record(from, held);
            }

            let event = PeerEvent::Message(message);
            if self.received.send(InboundEvent { from, event }).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Responds to a bootstrap request. Local state is enough to reject the member, but only a
    /// linearizable read can confirm that it has never started.
    async fn handle_bootstrap_request(&self, request: &BootstrapRequest) -> BootstrapResponse {
        if Names::split(&request.protocol).1.contradicts(&self.names) {
            return BootstrapResponse::OtherProtocol(self.named_protocol());
        }

        let members = self.handle.members();
        let named =
            members.iter().find(|(_, member)| bootstrap_id_of_name(&member.name) == request.node);
        let node = named.map_or(request.node, |(id, _)| *id);

        if (request.cluster == self.configured_cluster_id || named.is_some())
            && self.configured_cluster_id != self.identity.cluster
        {
            // This cluster was restored from a backup, and the caller would start without it.
            return BootstrapResponse::StartedBefore;
        }

        if request.cluster != self.identity.cluster {
            return BootstrapResponse::OtherCluster(self.identity.cluster);
        }
        if request.protocol != self.named_protocol() {
            return BootstrapResponse::OtherProtocol(self.named_protocol());
        }

        if let Some(response) = self.bootstrap_rejection(node) {
            return response;
        }
        if self.handle.has_empty_log() {
            return BootstrapResponse::Empty;
        }
        if !self.handle.has_leader() {
            return BootstrapResponse::Unknown;
        }

        match timeout(BOOTSTRAP_READ_TIMEOUT, self.handle.linearizable_barrier()).await {
            Ok(Ok(())) => self.bootstrap_rejection(node).unwrap_or(BootstrapResponse::NeverStarted),
            Ok(Err(_)) | Err(_) => BootstrapResponse::Unknown,
        }
    }

    /// Returns a rejection if the local state shows that the member has started before or was
    /// removed.
    fn bootstrap_rejection(&self, node: NodeId) -> Option<BootstrapResponse> {
        if self.membership.borrow().was_removed(node) {
            return Some(BootstrapResponse::Removed);
        }
        self.has_member_started(node).then_some(BootstrapResponse::StartedBefore)
    }

    /// Whether the member has connected to this node or has recorded its start.
    fn has_member_started(&self, node: NodeId) -> bool {
        self.connected_once.lock().contains(&node)
            || self.handle.started_members().contains_key(&node)
    }

    /// Returns the one member that has not started, and whose URL leads to the same socket.
    async fn find_unstarted_member_at(
        &self,
        address: &str,
        members: &BTreeMap<NodeId, MemberInfo>,
    ) -> Option<NodeId> {
        let resolver = &self.transport.resolver;
        let sought = resolver.resolve(address).await.ok()?;

        let mut found = Vec::new();
        for (id, member) in members
            .iter()
            .filter(|(id, info)| info.name.is_empty() && !self.has_member_started(**id))
        {
            for url in &member.peer_urls {
                let known = resolver
                    .resolve(crate::runtime::members::address(url))
                    .await
                    .unwrap_or_default();
                found.extend(known.iter().any(|socket| sought.contains(socket)).then_some(*id));
            }
        }

        found.dedup();
        found.pop().filter(|_| found.is_empty())
    }

    /// Responds to a join request by looking up its address after a linearizable read.
    async fn handle_join_request(&self, request: &JoinRequest) -> JoinResponse {
        if request.protocol != self.named_protocol() {
            return JoinResponse::OtherProtocol(self.named_protocol());
        }
        if self.handle.linearizable_barrier().await.is_err() {
            return JoinResponse::Unknown;
        }

        let members = self.handle.members();
        let is_there = |url: &String| crate::runtime::members::address(url) == request.address;
        let found = members.iter().find(|(_, member)| member.peer_urls.iter().any(is_there));
        let found = match found {
            None => self.find_unstarted_member_at(&request.address, &members).await,
            Some((id, _)) => Some(*id),
        };

        match found {
            None => JoinResponse::NotAMember,
            Some(node) if self.has_member_started(node) => JoinResponse::StartedBefore(node),
            Some(node) => JoinResponse::Member { cluster: self.identity.cluster, node },
        }
    }
}

fn log_rejection(
    hello: &Hello,
    response: &HelloResponse,
    ours: Introduction,
    theirs: Introduction,
) {
    let Hello { from, cluster, protocol, addresses, .. } = hello;
    match response {
        HelloResponse::OtherCluster(own) => tracing::warn!(
            "rejected peer {from} of cluster {cluster}, because this is cluster {own}; all members \
             need the same initial cluster and token, and the same snapshot if they were imported \
             or restored"
        ),
        _ if ours.relation(theirs) == Relation::Strangers => {
            tracing::warn!(
                "rejected peer {from} at {addresses:?}: {}",
                mismatch_message(ours, theirs)
            );
        }
        // Start scripts wait for these words of etcd.
        HelloResponse::OtherNode(_) => {
            tracing::warn!(%from, to = %hello.to, "ignored streaming request; ID mismatch")
        }
        // These concern only the peer, which logs them.
        HelloResponse::Removed | HelloResponse::NotAMember => {}
        _ => tracing::warn!(
            "rejected peer {from} (cluster {cluster}, protocol {protocol}): {response:?}"
        ),
    }
}

/// Decides whether to accept a peer. Also returns whether its addresses may be newer than the local
/// ones.
///
/// An unknown peer that was not removed is accepted. It may have been added while this node was
/// down, and may even be the leader or need this node's vote. Its configuration index proves
/// nothing, because it may have just restarted. The exception is a node that is the only voter,
/// because no member can be added without it.
fn check_hello(
    identity: NodeIdentity,
    membership: &MembershipView,
    hello: &Hello,
) -> (HelloResponse, bool) {
    let has_newer_addresses =
        !membership.contains(hello.from) || hello.committed_index > membership.committed_index;

    let response = if hello.cluster != identity.cluster {
        HelloResponse::OtherCluster(identity.cluster)
    } else if hello.to != identity.node {
        HelloResponse::OtherNode(identity.node)
    } else if membership.was_removed(hello.from) {
        HelloResponse::Removed
    } else if membership.is_alone_without(identity.node, hello.from) {
        HelloResponse::NotAMember
    } else {
        HelloResponse::Accepted
    };
    (response, has_newer_addresses)
}

#[cfg(test)]
mod tests {
    use althing_core::{Change, ClusterId, Configuration, Index};

    use super::*;
    use crate::runtime::tests::node;

    fn hello(from: u64, committed_index: u64) -> Hello {
        Hello {
            cluster: ClusterId(7),
            from: node(from),
            to: node(1),
            protocol: String::new(),
            committed_index: Index(committed_index),
            last: Index::ZERO,
            addresses: Vec::new(),
            introduction: Introduction::NEW,
        }
    }

    fn membership(committed: Configuration, committed_index: u64) -> MembershipView {
        let committed = Arc::new(committed);
        let committed_index = Index(committed_index);
        MembershipView {
            current: Arc::clone(&committed),
            committed,
            committed_index,
            ..MembershipView::default()
        }
    }

    #[test]
    fn unknown_peers_are_accepted_and_removed_ones_rejected() {
        let identity = NodeIdentity { cluster: ClusterId(7), node: node(1) };
        let removal = [Change::Remove { node: node(3) }];
        let joint =
            Configuration::of((1..=3).map(node)).changed(&removal).expect("the change is valid");
        let membership = membership(joint.leave_joint(), 10);
        let check_hello = |hello: &Hello| check_hello(identity, &membership, hello);
        assert_eq!(check_hello(&hello(2, 10)), (HelloResponse::Accepted, false));
        assert_eq!(
            check_hello(&hello(2, 11)),
            (HelloResponse::Accepted, true),
            "it may have moved"
        );
        assert_eq!(
            check_hello(&hello(3, 11)),
            (HelloResponse::Removed, true),
            "removal is permanent"
        );
        assert_eq!(check_hello(&hello(4, 11)), (HelloResponse::Accepted, true), "added meanwhile");
        assert_eq!(
            check_hello(&hello(4, 0)),
            (HelloResponse::Accepted, true),
            "added and then restarted"
        );
        let elsewhere = Hello { cluster: ClusterId(8), ..hello(2, 10) };
        assert_eq!(check_hello(&elsewhere).0, HelloResponse::OtherCluster(ClusterId(7)));
        let mistaken = Hello { to: node(2), ..hello(2, 10) };
        assert_eq!(check_hello(&mistaken).0, HelloResponse::OtherNode(node(1)));
    }

    #[test]
    fn a_sole_voter_rejects_unknown_peers() {
        let identity = NodeIdentity { cluster: ClusterId(7), node: node(1) };
        let alone = membership(Configuration::of([node(1)]), 10);
        assert_eq!(check_hello(identity, &alone, &hello(4, 11)).0, HelloResponse::NotAMember);
    }

    #[test]
    fn a_node_without_a_configuration_accepts_peers() {
        let identity = NodeIdentity { cluster: ClusterId(7), node: node(1) };
        let empty = membership(Configuration::default(), 0);
        assert_eq!(check_hello(identity, &empty, &hello(2, 0)), (HelloResponse::Accepted, true));
    }
}
