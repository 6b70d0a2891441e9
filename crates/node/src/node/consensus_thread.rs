//! Wires the threads and tasks of a recovered node together, and stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use althing_consensus::replication::{Machine, Message, Protocol};
use althing_consensus::{RecoveredState, Replica as _};
use althing_core::{Index, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::{NodeError, random};
use crate::background::spawn_tasks;
use crate::client_server::ClientServer;
use crate::clock::Clock;
use crate::consensus::Consensus;
use crate::driver::{Driver, DriverConfig, Event, Inboxes, SnapshotPolicy, StopReason};
use crate::handle::{Handle, Request, Shared};
use crate::life::Admission;
use crate::listener_set::{ListenerSet, Socket};
use crate::peers::{InboundEvent, NodeIdentity, PeerContext, Peers, Transport};
use crate::recovery::{RecoveredNode, initial_configuration};
use crate::settings::Settings;
use crate::tls::Tls;
use crate::{log_thread, snapshots};

/// Capacity of the channel from peers to the driver. When it is full, peer sockets are not read.
const PEER_QUEUE_CAPACITY: usize = 1024;

/// The state that moves to the consensus thread.
pub(super) struct ConsensusThread {
    pub(super) settings: Settings,
    pub(super) peer_sockets: Vec<Socket>,
    pub(super) tls: Tls,
    pub(super) transport: Arc<Transport>,
    pub(super) admission: Admission,
    pub(super) handle: Handle,
    pub(super) recovered: RecoveredNode,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) stopped: watch::Receiver<bool>,
}

impl ConsensusThread {
    /// Runs the node with the configured protocol. All code below this point is generic over it.
    pub(super) async fn run(self, serving: ClientServer) -> Result<(), NodeError> {
        match self.settings.consensus {
            Consensus::Raft => self.run_with::<RaftRules>(serving).await,
            Consensus::Paxos => self.run_with::<PaxosRules>(serving).await,
        }
    }

    async fn run_with<P: Protocol>(self, mut serving: ClientServer) -> Result<(), NodeError> {
        let Self { settings, tls, transport, handle, recovered, requests, stopped, .. } = self;
        let RecoveredNode { opened, replica_state, stale_promise, .. } = recovered;
        let RecoveredNode { committed, commit_mark, peer_positions, cluster_identity, .. } =
            recovered;
        let shared = Arc::clone(&handle.shared);
        let clock = Clock::start();
        let (report, events) = mpsc::unbounded_channel::<Event>();
        let (deliver, received) = mpsc::channel::<InboundEvent<Message<P>>>(PEER_QUEUE_CAPACITY);
        let (log, log_thread) =
            log_thread::start(opened.wal, commit_mark, Arc::clone(&shared), report.clone())?;
        let stopping = Arc::new(AtomicBool::new(false));
        let newest = opened.snapshot;
        let initial = initial_configuration(&settings);
        let applied = replica_state.begin;
        let replica = new_replica::<P>(shared.node, &settings, replica_state, clock);
        let replica = replica.committed_through(committed);
        publish_recovered_state(&shared, &replica, applied.index);
        let context = PeerContext {
            identity: NodeIdentity { cluster: shared.cluster, node: shared.node },
            configured_cluster_id: settings.cluster_id(),
            transport,
            membership: shared.subscribe_membership(),
            own_addresses: settings.own_addresses(),
            handle: handle.clone(),
            peer_positions: Arc::clone(&peer_positions),
            cluster_identity: Arc::clone(&cluster_identity),
            events: report.clone(),
        };
        let peers = Peers::start(context, ListenerSet::new(self.peer_sockets)?, deliver);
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
        let admission = self.admission.run(handle.clone(), committed);
        let no_leader_timeout = settings.election_timeout;
        let mut tasks =
            spawn_tasks(settings, clock, &handle, stale_promise, peer_positions, cluster_identity);
        tasks.spawn(admission);
        let inboxes = Inboxes { events, received, requests };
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
