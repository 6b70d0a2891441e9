//! Starts and stops a node, and wires its threads together.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use althing_consensus::replication::{Machine, Message, Protocol};
use althing_consensus::{RecoveredState, Replica as _};
use althing_core::{Index, NodeId};
use althing_storage::{OpenError, OpenedStore, RealDisk};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::background::spawn_tasks;
use crate::client::serve_monitoring_on;
use crate::client_server::ClientServer;
use crate::clock::Clock;
use crate::cluster_identity::IdentityTracker;
use crate::consensus::Consensus;
use crate::driver::{Driver, DriverConfig, Event, Inboxes, SnapshotPolicy, StopReason};
use crate::handle::{Handle, Request, Shared};
use crate::known_commands::UnknownCommand;
use crate::listener_set::{ListenerSet, Socket};
use crate::peer_positions::PeerPositionTracker;
use crate::peers::{
    BootstrapCheck, BootstrapError, BootstrapRequest, InboundEvent, JoinError, Joiner,
    NodeIdentity, OtherProtocol, PeerContext, Peers,
};
use crate::recovery::{RecoveredNode, StaleLeasePromise, initial_configuration, recover_identity};
use crate::settings::{Settings, SettingsError, name_id};
use crate::tls::{ClientTls, ReloadingTls, Tls, TlsError};
use crate::{log_thread, snapshots};

/// The listening sockets of a node. The caller binds them, so that it can report address errors
/// itself.
#[derive(Debug)]
pub struct Listeners {
    /// The socket for client connections.
    pub client: TcpListener,
    /// The socket for peer connections.
    pub peer: TcpListener,
}

/// More listening sockets, for a node with several addresses.
#[derive(Debug, Default)]
pub struct AdditionalListeners {
    /// Sockets for client connections.
    pub client: Vec<TcpListener>,
    /// Sockets for client connections that never use TLS, even if the other sockets do.
    pub plain_client: Vec<TcpListener>,
    /// Sockets for peer connections.
    pub peer: Vec<TcpListener>,
}

/// All listening sockets of a node. Neither list may be empty.
#[derive(Debug)]
pub struct Sockets {
    /// Sockets for client connections.
    pub client: Vec<Socket>,
    /// Sockets for peer connections.
    pub peer: Vec<TcpListener>,
}

/// A running node. Dropping it stops the node.
#[derive(Debug)]
pub struct Node {
    handle: Handle,
    client_address: SocketAddr,
    client_tls: Option<Arc<ReloadingTls<ClientTls>>>,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<Result<(), NodeError>>,
    thread: Option<thread::JoinHandle<()>>,
}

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

impl From<StopReason> for NodeError {
    fn from(end: StopReason) -> Self {
        match end {
            StopReason::StorageFailed(why) => Self::StorageFailed(why),
            StopReason::Removed => Self::Removed,
            StopReason::LogRolledBack { held, last } => Self::LogRolledBack { held, last },
            StopReason::UnknownCommand(error) => Self::UnknownCommand(error),
        }
    }
}

/// Capacity of the channel from clients to the driver. Further requests fail as overloaded.
const REQUEST_QUEUE_CAPACITY: usize = 16_384;
/// Capacity of the channel from peers to the driver. When it is full, peer sockets are not read.
const PEER_QUEUE_CAPACITY: usize = 1024;

impl Node {
    /// Starts a node: opens and recovers its data folder, connects to its peers and serves clients.
    ///
    /// # Errors
    /// Fails if the settings or the data folder are unusable, the cluster rejects the node, or a
    /// thread or socket cannot be set up.
    pub fn start(settings: Settings, listeners: Listeners) -> Result<Self, NodeError> {
        Self::start_with(settings, listeners, AdditionalListeners::default())
    }

    /// Like [`Node::start`], with more listening sockets.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_with(
        settings: Settings,
        first: Listeners,
        more: AdditionalListeners,
    ) -> Result<Self, NodeError> {
        let client = [first.client].into_iter().chain(more.client).map(Socket::from);
        let plain = more.plain_client.into_iter().map(|it| Socket::from(it).without_tls());
        let peer = [first.peer].into_iter().chain(more.peer).collect();
        Self::start_on(settings, Sockets { client: client.chain(plain).collect(), peer })
    }

    /// Like [`Node::start`], with sockets of any kind.
    ///
    /// # Errors
    /// See [`Node::start`].
    pub fn start_on(settings: Settings, listeners: Sockets) -> Result<Self, NodeError> {
        settings.validate()?;
        let client_address = listeners.client.iter().find_map(Socket::tcp_address);
        let client_address = client_address.unwrap_or_else(|| (Ipv4Addr::UNSPECIFIED, 0).into());
        let tls = Tls::open(&settings)?;
        let disk = RealDisk::open(&settings.data).map_err(NodeError::Open)?;
        let identity = match recover_identity(&settings, &disk)? {
            Some(identity) => identity,
            None if settings.join.is_empty() => {
                let sockets = listeners.peer.iter().map(TcpListener::try_clone);
                let sockets = sockets.collect::<io::Result<_>>()?;
                block_on_thread(run_bootstrap_check(&settings, &tls, sockets))??
            }
            None => block_on_thread(request_identity_from_cluster(&settings, &tls))??,
        };
        let recovered = RecoveredNode::recover(&settings, disk, identity)?;
        if let Err(error) = settings.save_initial() {
            // A node with a full disk must still start.
            tracing::warn!("cannot record the initial settings in the data folder: {error}");
        }
        let runtime = new_current_thread_runtime()?;

        let (stop, stopped) = watch::channel(false);
        let info = settings.node_info(identity);
        let shared = Arc::new(Shared::new(info, random(), stopped.clone(), recovered.keyspace));
        let (requests, request_receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let handle = Handle::new(Arc::clone(&shared), requests);
        let client_tls = tls.client.clone();
        let (end, ended) = oneshot::channel();
        let run = ConsensusThread {
            settings,
            listeners,
            tls,
            shared,
            handle: handle.clone(),
            opened: recovered.opened,
            replica_state: recovered.replica_state,
            stale_promise: recovered.stale_promise,
            peer_positions: Arc::new(recovered.peer_positions),
            cluster_identity: Arc::new(recovered.cluster_identity),
            request_receiver,
            stopped,
        };
        let name = format!("althing-{}", run.settings.name);
        let thread = thread::Builder::new().name(name).spawn(move || {
            // Before each poll of the future that it blocks on, the runtime asks the kernel for
            // events. A task is polled without that system call.
            let task = runtime.spawn(run.run());
            let outcome = runtime.block_on(task).unwrap_or(Err(NodeError::Panicked));
            // The `Node` may have been dropped.
            let _ = end.send(outcome);
        })?;
        Ok(Self { handle, client_address, client_tls, stop, ended, thread: Some(thread) })
    }

    /// Returns the in-process API of this node.
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Works like [`serve_monitoring`](crate::client::serve_monitoring), but with the TLS of the
    /// client sockets, and until the future is dropped.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    pub fn serve_monitoring(
        &self,
        sockets: Vec<Socket>,
    ) -> impl Future<Output = io::Result<()>> + use<> {
        let tls = self.client_tls.clone();
        let handle = self.handle.clone();
        serve_monitoring_on(sockets, tls, handle, std::future::pending())
    }

    /// Returns the address of the first TCP socket for clients. Without one, its port is zero.
    pub const fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Waits until the node stops.
    ///
    /// # Errors
    /// Returns the failure that stopped the node.
    pub async fn ended(&mut self) -> Result<(), NodeError> {
        (&mut self.ended).await.unwrap_or(Err(NodeError::Panicked))
    }

    /// Stops the node. Waits for requests in flight and closes the log.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            // A panic has already been reported through `ended` and on stderr.
            let _ = thread.join();
        }
    }
}

fn new_current_thread_runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Blocks on a future in a temporary runtime. It uses a new thread, because the caller may already
/// be inside a runtime.
fn block_on_thread<T: Send>(future: impl Future<Output = T> + Send) -> io::Result<T> {
    let run = || new_current_thread_runtime().map(|runtime| runtime.block_on(future));
    let joined = thread::scope(|scope| scope.spawn(run).join());
    joined.map_err(|_| io::Error::other("the bootstrap thread panicked"))?
}

/// Checks with the other initial members that this node may bootstrap the cluster.
async fn run_bootstrap_check(
    settings: &Settings,
    tls: &Tls,
    sockets: Vec<TcpListener>,
) -> Result<NodeIdentity, NodeError> {
    let identity = settings.identity(None);
    let NodeIdentity { cluster, node } = identity;
    let protocol = settings.consensus.protocol().to_owned();
    let others = settings.members.iter().filter(|member| member.name != settings.name);
    let check = BootstrapCheck {
        request: BootstrapRequest { cluster, node, protocol },
        name_id: name_id(&settings.name),
        others: others.map(|member| member.peer.clone()).collect(),
        tls: tls.peer.clone(),
    };
    check.run(sockets).await?.map_err(|why| match why {
        BootstrapError::StartedBefore => NodeError::DataLost(node),
        BootstrapError::Removed => NodeError::Removed,
        BootstrapError::OtherProtocol(other) => NodeError::OtherProtocol(other),
    })?;
    tracing::info!("bootstrapping cluster {cluster} as member {node}");
    Ok(identity)
}

/// Requests this node's cluster and member ID from a running cluster.
async fn request_identity_from_cluster(
    settings: &Settings,
    tls: &Tls,
) -> Result<NodeIdentity, NodeError> {
    let joining = Joiner {
        members: &settings.join,
        address: &settings.advertise_peer,
        protocol: settings.consensus.protocol(),
        tls: &tls.peer,
    };
    let admitted = joining.run().await.map_err(|why| match why {
        JoinError::StartedBefore(node) => NodeError::StartedBefore(node),
        JoinError::OtherProtocol(other) => NodeError::OtherProtocol(other),
    })?;
    tracing::info!("joining cluster {} as member {}", admitted.cluster, admitted.node);
    Ok(admitted)
}

/// The state that moves to the consensus thread.
struct ConsensusThread {
    settings: Settings,
    listeners: Sockets,
    tls: Tls,
    shared: Arc<Shared>,
    handle: Handle,
    opened: OpenedStore<RealDisk>,
    replica_state: RecoveredState,
    stale_promise: Option<StaleLeasePromise>,
    peer_positions: Arc<PeerPositionTracker>,
    cluster_identity: Arc<IdentityTracker>,
    request_receiver: mpsc::Receiver<Request>,
    stopped: watch::Receiver<bool>,
}

impl ConsensusThread {
    /// Runs the node with the configured protocol. All code below this point is generic over it.
    async fn run(self) -> Result<(), NodeError> {
        match self.settings.consensus {
            Consensus::Raft => self.run_with::<RaftRules>().await,
            Consensus::Paxos => self.run_with::<PaxosRules>().await,
        }
    }

    async fn run_with<P: Protocol>(self) -> Result<(), NodeError> {
        let Self { settings, listeners, tls, shared, handle, opened, replica_state, .. } = self;
        let Self { stale_promise, peer_positions, cluster_identity, stopped, .. } = self;
        let clock = Clock::start();
        let (report, events) = mpsc::unbounded_channel::<Event>();
        let (deliver, received) = mpsc::channel::<InboundEvent<Message<P>>>(PEER_QUEUE_CAPACITY);
        let (log, log_thread) = log_thread::start(opened.wal, Arc::clone(&shared), report.clone())?;
        let stopping = Arc::new(AtomicBool::new(false));
        let newest = opened.snapshot;
        let initial = initial_configuration(&settings);
        let applied = replica_state.begin;
        let replica = new_replica::<P>(shared.node, &settings, replica_state, clock);
        publish_recovered_state(&shared, &replica, applied.index);
        let context = PeerContext {
            identity: NodeIdentity { cluster: shared.cluster, node: shared.node },
            configured_cluster_id: settings.cluster_id(),
            tls: tls.peer.clone(),
            membership: shared.subscribe_membership(),
            own_addresses: settings.own_addresses(),
            handle: handle.clone(),
            peer_positions: Arc::clone(&peer_positions),
            cluster_identity: Arc::clone(&cluster_identity),
            events: report.clone(),
        };
        let peers = Peers::start(context, ListenerSet::new(listeners.peer)?, deliver);
        let (jobs, snapshot_thread) =
            snapshots::start(opened.snapshots, newest, initial, Arc::clone(&stopping), report)?;

        let driver = Driver::new(DriverConfig {
            replica,
            clock,
            shared: Arc::clone(&shared),
            log,
            snapshots: jobs,
            peers,
            applied,
            snapshot_policy: snapshot_policy(&settings),
            request_timeout: settings.request_timeout,
            corruption_check_interval: settings.corrupt_check_time,
            read_retry: settings.election_timeout,
            first_read_id: random(),
            first_request_id: random(),
        });
        let tls_reloaders = tls.spawn_reloaders(&shared);
        let mut serving = ClientServer::start(
            &settings,
            listeners.client,
            tls.client,
            handle.clone(),
            stopped.clone(),
        )?;
        let no_leader_timeout = settings.election_timeout;
        let tasks =
            spawn_tasks(settings, clock, &handle, stale_promise, peer_positions, cluster_identity);
        let inboxes = Inboxes { events, received, requests: self.request_receiver };
        let outcome = tokio::select! {
            ended = driver.run(inboxes) => ended.map(|never| match never {}),
            () = graceful_shutdown(stopped, &mut serving, &shared, no_leader_timeout) => Ok(()),
        };
        stopping.store(true, Ordering::Relaxed);
        drop((tasks, tls_reloaders));
        match &outcome {
            Ok(()) => serving.finished().await,
            Err(end) => record_storage_failure(end, &shared),
        }
        drop(serving);
        // The driver and its senders are dropped, so both threads finish their work and exit.
        join_thread(log_thread).await?;
        join_thread(snapshot_thread).await?;
        outcome.map_err(NodeError::from)
    }
}

/// Waits for the stop signal, then for the clients to finish. The driver keeps running meanwhile,
/// because requests and lock cleanup need consensus. Returns early if there has been no leader for
/// `no_leader_timeout`.
async fn graceful_shutdown(
    mut stopped: watch::Receiver<bool>,
    serving: &mut ClientServer,
    shared: &Shared,
    no_leader_timeout: Duration,
) {
    // A dropped sender also means that the node should stop.
    let _ = stopped.wait_for(|stop| *stop).await;
    let leader_lost = async {
        let mut leader_seen_at = Instant::now();
        loop {
            if shared.has_leader() {
                leader_seen_at = Instant::now();
            } else if leader_seen_at.elapsed() >= no_leader_timeout {
                return;
            }
            sleep(no_leader_timeout / 10).await;
        }
    };
    tokio::select! {
        () = serving.finished() => {}
        () = leader_lost => {}
    }
}

fn record_storage_failure(end: &StopReason, shared: &Shared) {
    if let StopReason::StorageFailed(why) = end {
        // Keep the first failure.
        let _ = shared.storage_failed.set(why.clone());
        tracing::error!("storage failure: {why}");
    }
}

async fn join_thread(thread: thread::JoinHandle<()>) -> Result<(), NodeError> {
    let joined = tokio::task::spawn_blocking(|| thread.join()).await;
    if matches!(joined, Ok(Ok(()))) { Ok(()) } else { Err(NodeError::Panicked) }
}

/// Publishes the recovered consensus status and membership.
fn publish_recovered_state<P: Protocol>(shared: &Shared, replica: &Machine<P>, applied: Index) {
    let status = replica.status();
    shared.published.publish(&status, applied);
    shared.publish_configuration(status.configuration);
    if let Some(configuration) = replica.configuration_at(applied) {
        shared.publish_committed_configuration(applied, Arc::clone(configuration));
    }
}

fn new_replica<P: Protocol>(
    me: NodeId,
    settings: &Settings,
    replica_state: RecoveredState,
    clock: Clock,
) -> Machine<P> {
    Machine::new(me, settings.replica_options(), replica_state, random(), clock.now())
}

fn snapshot_policy(settings: &Settings) -> SnapshotPolicy {
    SnapshotPolicy {
        entries: settings.snapshot_entries,
        bytes: settings.snapshot_bytes,
        bytes_max: settings.snapshot_bytes.saturating_mul(8),
    }
}

/// Returns a non-cryptographic random number for election timeouts, salts and IDs.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
