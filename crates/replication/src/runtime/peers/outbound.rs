//! Dials peers, reconnects with backoff and sends queued frames.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use althing_core::codec::{DecodeError, Writer};
use althing_core::{Index, NodeId};
use althing_storage::recognition::{Introduction, Relation};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

use super::frame::{FrameReader, FrameWriter};
use super::handshake::{
    BootstrapRequest, BootstrapResponse, Handshake, Hello, HelloResponse, JoinRequest,
    JoinResponse, OtherProtocol,
};
use super::message::encode_identity;
use super::offers::OfferedConnections;
use super::transport::{Connection, Transport, with_timeout};
use super::{Arc, NodeIdentity};
use crate::runtime::Names;
use crate::runtime::cluster_identity::{IdentityTracker, mismatch_message};
use crate::runtime::driver::Event;
use crate::runtime::handle::Handle;
use crate::runtime::members::MembershipView;
use crate::runtime::metrics::PeerTraffic;
use crate::runtime::tls::Stream;

/// Maximum time to connect to a peer and complete the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a join request, which includes a linearizable read on the peer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a bootstrap request, which can include a linearizable read on the peer.
pub(super) const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The capacity to which an idle send buffer shrinks, in bytes.
const IDLE_BUFFER_BYTES: usize = 1 << 20;
/// A send buffer keeps its capacity for this long after a large write, because more may follow.
const BUFFER_RETENTION: Duration = Duration::from_secs(1);

/// Frames that wait to be sent to one peer.
#[derive(Debug)]
pub(super) struct SendQueue {
    frames: Mutex<Vec<u8>>,
    is_connected: AtomicBool,
    filled: Notify,
    traffic: Arc<PeerTraffic>,
}

impl SendQueue {
    /// Maximum number of queued bytes. Consensus flow control stays far below it, so it only limits
    /// a peer that stops reading.
    const BYTES_MAX: usize = 64 << 20;

    pub(super) fn new(traffic: Arc<PeerTraffic>) -> Self {
        let is_connected = AtomicBool::new(false);
        Self { frames: Mutex::default(), is_connected, filled: Notify::new(), traffic }
    }

    /// Appends a frame, unless the peer is disconnected or the queue is full.
    pub(super) fn push(&self, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_connected.load(Ordering::Relaxed) {
            self.traffic.send_failures.increment();
            return;
        }
        let mut frames = self.frames.lock();
        if frames.len() < Self::BYTES_MAX {
            write(&mut frames);
        } else {
            self.traffic.send_failures.increment();
        }
    }

    pub(super) fn wake_sender(&self) {
        if !self.frames.lock().is_empty() {
            self.filled.notify_one();
        }
    }

    /// Whether the outbound connection is established.
    pub(super) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    fn open(&self) {
        self.frames.lock().clear();
        self.is_connected.store(true, Ordering::Relaxed);
        self.traffic.connections.set(1);
    }

    fn close(&self) {
        self.is_connected.store(false, Ordering::Relaxed);
        self.traffic.connections.set(0);
    }
}

/// The addresses of a peer, and whether to keep dialing it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DialTarget {
    /// The addresses as `host:port`, the most likely one first.
    pub(super) addresses: Vec<String>,
    /// Whether the peer is a member. Dialing a non-member stops after a few failures.
    pub(super) is_member: bool,
}

/// The task that maintains the outbound connection to one peer.
pub(super) struct PeerSender {
    pub(super) identity: NodeIdentity,
    pub(super) peer: NodeId,
    pub(super) protocol: &'static str,
    pub(super) names: Names,
    pub(super) transport: Arc<Transport>,
    pub(super) offers: Arc<OfferedConnections>,
    pub(super) queue: Arc<SendQueue>,
    pub(super) dial_target: watch::Receiver<DialTarget>,
    pub(super) membership: watch::Receiver<MembershipView>,
    pub(super) handle: Handle,
    pub(super) cluster_identity: Arc<IdentityTracker>,
    /// The peer addresses of this node.
    pub(super) own_addresses: Arc<[String]>,
    /// Notifies the driver if the peer reports that this node was removed or rolled back.
    pub(super) events: mpsc::UnboundedSender<Event>,
}

/// A connection on which the peer has responded to a hello.
struct GreetedConnection {
    connection: Connection,
    /// The peer's introduction, or `None` if it has another version.
    introduction: Option<Introduction>,
    response: HelloResponse,
}

impl PeerSender {
    /// Maximum number of consecutive failed attempts to dial a non-member.
    const NON_MEMBER_DIAL_ATTEMPTS_MAX: usize = 5;

    /// Connects to the peer, sends the queued frames, and reconnects after failures.
    pub(super) async fn run(self) {
        let mut offered = self.offers.subscribe(self.peer);
        loop {
            let (greeted, address) = tokio::select! {
                dialed = self.dial_until_accepted() => match dialed {
                    Some((greeted, address)) => (greeted, Some(address)),
                    None => return,
                },
                Some(greeted) = self.accept_offered_connection(&mut offered) => (greeted, None),
            };

            // Start scripts wait for these words of etcd.
            tracing::info!("established TCP streaming connection with remote peer {}", self.peer);
            let is_current = greeted.introduction.is_some();
            self.queue.open();
            let end = tokio::select! {
                end = send_frames(greeted.connection, &self.queue) => end,
                never = self.announce_stored_identity(), if is_current => match never {},
                never = self.offer_reverse_connections(address), if is_current => match never {},
            };

            self.queue.close();
            tracing::info!("lost TCP streaming connection with remote peer {}: {end}", self.peer);
            // An offer from before the loss is stale.
            let _ = offered.try_recv();
            sleep(BACKOFF_MIN).await;
        }
    }

    /// Returns a connection with its address, or `None` if the peer is no longer worth dialing.
    async fn dial_until_accepted(&self) -> Option<(GreetedConnection, String)> {
        let mut dial_target = self.dial_target.clone();
        let mut backoff = BACKOFF_MIN;
        let mut failures = 0_usize;
        loop {
            let DialTarget { addresses, is_member } = dial_target.borrow_and_update().clone();
            if !is_member && failures >= Self::NON_MEMBER_DIAL_ATTEMPTS_MAX {
                return None;
            }

            // For a member, try the first address on every second attempt. The others may be
            // obsolete and slow to fail.
            let turn = match (is_member, failures % 2) {
                (false, _) => failures,
                (true, 0) => 0,
                (true, _) => failures / 2,
            };

            match addresses.get(turn % addresses.len().max(1)) {
                Some(address) => match self.connect(address, None).await {
                    Ok(greeted) => {
                        addresses
                            .iter()
                            .for_each(|known| _ = self.transport.record_attempt(known, None));
                        return Some((greeted, address.clone()));
                    }
                    Err(why) => {
                        failures += 1;
                        self.queue.traffic.send_failures.increment();
                        if let Some(why) = self.transport.record_attempt(address, Some(why)) {
                            // A start script looks for this field in a JSON log.
                            let error =
                                Some("cluster ID mismatch").filter(|start| why.starts_with(start));
                            tracing::info!(error, "cannot reach {} at {address}: {why}", self.peer);
                        }
                    }
                },
                None => failures += 1,
            }

            tokio::select! {
                () = sleep(backoff) => backoff = (backoff * 2).min(BACKOFF_MAX),
                changed = dial_target.changed() => {
                    changed.ok()?;
                    (failures, backoff) = (0, BACKOFF_MIN);
                }
            }
        }
    }

    /// Returns a connection that both sides have accepted. It dials unless one is `offered`.
    async fn connect(
        &self,
        address: &str,
        offered: Option<Connection>,
    ) -> Result<GreetedConnection, String> {
        let last = self.handle.last_index();
        let ours = self.cluster_identity.introduction_for(self.peer, &*self.handle.shared);
        let greeted = self.send_hello(address, offered, last, ours).await?;
        let Some(theirs) = greeted.introduction else {
            return Err(self.refusal_message(greeted.response));
        };
        let relation = ours.relation(theirs);

        // A sole initial member that has lost its data founds a new cluster. Only the members that
        // were added to the old one can tell it so.
        let is_alone = self.membership.borrow().is_alone_without(self.identity.node, self.peer);

        // The ID of a member that has joined is in no other cluster.
        let has_joined = self.membership.borrow().initial_members.is_empty();
        let is_believed =
            relation == Relation::Trusted || (relation == Relation::Unproven && has_joined);
        let verdict = match greeted.response {
            HelloResponse::Removed if is_believed => Some(Event::ReportedRemoved { by: self.peer }),
            HelloResponse::RolledBack { held } if is_believed || is_alone => {
                Some(Event::ReportedRollback { by: self.peer, held, last })
            }
            HelloResponse::OtherCluster(_) => None,
            HelloResponse::OtherProtocol(ref theirs)
                if Names::split(theirs).1.contradicts(&self.names) =>
            {
                None
            }
            _ if relation == Relation::Strangers => return Err(mismatch_message(ours, theirs)),
            HelloResponse::Accepted => {
                self.cluster_identity.record_peer(self.peer, theirs.stored());
                return Ok(greeted);
            }
            _ => None,
        };

        if matches!(verdict, Some(Event::ReportedRemoved { .. })) {
            self.cluster_identity.record_removal(self.peer);
        }
        // The driver may have stopped already.
        let _ = verdict.map(|event| self.events.send(event));
        Err(self.refusal_message(greeted.response))
    }

    async fn send_hello(
        &self,
        address: &str,
        offered: Option<Connection>,
        last: Index,
        introduction: Introduction,
    ) -> Result<GreetedConnection, String> {
        let hello = Handshake::Hello(Hello {
            cluster: self.identity.cluster,
            from: self.identity.node,
            to: self.peer,
            protocol: self.names.after(self.protocol),
            committed_index: self.membership.borrow().committed_index,
            last,
            addresses: self.own_addresses.to_vec(),
            introduction,
        });

        let (connection, payload) = match offered {
            Some(mut connection) => {
                let payload =
                    with_timeout(HANDSHAKE_TIMEOUT, connection.exchange_handshake(&hello)).await?;
                (connection, payload)
            }
            None => self.transport.dial(address, &hello, HANDSHAKE_TIMEOUT).await?,
        };

        let decoded = HelloResponse::decode_with_introduction(&payload);
        let (introduction, response) = decoded.map_err(|error| not_a_peer_error(&error))?;
        Ok(GreetedConnection { connection, introduction, response })
    }

    async fn accept_offered_connection(
        &self,
        offered: &mut mpsc::Receiver<Connection>,
    ) -> Option<GreetedConnection> {
        loop {
            match self.connect("", Some(offered.recv().await?)).await {
                Ok(greeted) => return Some(greeted),
                Err(why) => tracing::debug!("cannot use a connection from {}: {why}", self.peer),
            }
        }
    }

    /// Offers the peer a connection each second, for as long as it has none to this node.
    async fn offer_reverse_connections(&self, address: Option<String>) -> Infallible {
        let offer = Handshake::Offer { cluster: self.identity.cluster, from: self.identity.node };
        loop {
            sleep(BACKOFF_MAX).await;
            if let Some(address) =
                address.as_ref().filter(|_| !self.offers.has_inbound_connection(self.peer))
                && let Ok(taken) = self.transport.dial(address, &offer, HANDSHAKE_TIMEOUT).await
            {
                // The acceptor stops only with the node.
                let _ = self.offers.acceptor.send(taken).await;
            }
        }
    }

    /// Tells the peer when this node has stored the identity, which may be after the handshake.
    async fn announce_stored_identity(&self) -> Infallible {
        let identity = self.cluster_identity.wait_until_stored().await;
        self.queue.push(|buffer| {
            FrameWriter::write(buffer, |payload| encode_identity(identity, &mut Writer(payload)));
        });
        self.queue.wake_sender();
        std::future::pending().await
    }

    fn refusal_message(&self, refusal: HelloResponse) -> String {
        match refusal {
            HelloResponse::OtherProtocol(theirs) => {
                let ours = self.names.after(self.protocol);
                OtherProtocol { ours, theirs }.to_string()
            }
            refusal => refusal.to_string(),
        }
    }
}

/// Sends a join request to `address` and returns the response.
pub(super) async fn request_join(
    transport: &Transport,
    address: &str,
    request: JoinRequest,
) -> Result<JoinResponse, String> {
    let (_, response) = transport.dial(address, &Handshake::Join(request), JOIN_TIMEOUT).await?;
    JoinResponse::decode(&response).map_err(|error| not_a_peer_error(&error))
}

/// Sends a bootstrap request to `address` and returns the response.
pub(super) async fn request_bootstrap(
    transport: &Transport,
    address: &str,
    request: BootstrapRequest,
) -> Result<BootstrapResponse, String> {
    let handshake = Handshake::Bootstrap(request);
    let (_, response) = transport.dial(address, &handshake, BOOTSTRAP_TIMEOUT).await?;
    BootstrapResponse::decode(&response).map_err(|error| not_a_peer_error(&error))
}

fn not_a_peer_error(error: &DecodeError) -> String {
    format!("not an Althing peer port: {error}")
}

/// Sends queued frames until the connection closes, and returns the reason.
async fn send_frames(
    Connection { mut reader, mut writer }: Connection,
    queue: &SendQueue,
) -> String {
    let mut sending = Vec::new();
    let mut large_write_at = Instant::now();
    let ended = reader.closed();
    tokio::pin!(ended);

    loop {
        tokio::select! {
            biased;
            () = queue.filled.notified() => {}
            end = &mut ended => return end,
        }

        std::mem::swap(&mut *queue.frames.lock(), &mut sending);
        if let Err(error) = writer.write_all(&sending).await {
            return error.to_string();
        }
        // TLS buffers the last partial record until it is flushed.
        if let Err(error) = writer.flush().await {
            return error.to_string();
        }
        queue.traffic.sent_bytes.add(sending.len() as u64);

        let size = sending.len();
        sending.clear();
        if size > IDLE_BUFFER_BYTES / 2 {
            large_write_at = Instant::now();
        } else if sending.capacity() > IDLE_BUFFER_BYTES
            && large_write_at.elapsed() > BUFFER_RETENTION
        {
            sending.shrink_to(IDLE_BUFFER_BYTES);
        }
    }
}

impl FrameReader<ReadHalf<Stream>> {
    /// Waits until the peer closes the connection. The peer sends nothing on it after the
    /// handshake.
    async fn closed(&mut self) -> String {
        let mut nothing = [0; 1];
        match self.stream().read(&mut nothing).await {
            Ok(0) => "the peer closed the connection".to_owned(),
            Ok(_) => "the peer sent unexpected data".to_owned(),
            Err(error) => error.to_string(),
        }
    }
}
