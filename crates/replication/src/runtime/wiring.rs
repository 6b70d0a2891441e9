//! Wires the threads and tasks of a recovered node together, and stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use althing_consensus::replication::{Machine, Message, Protocol};
use althing_consensus::{RecoveredState, Replica as _};
use althing_core::{Index, NodeId};
use althing_spawn::JoinSetExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::runtime::application::Application;
use crate::runtime::clock::Clock;
use crate::runtime::consensus::Consensus;
use crate::runtime::driver::{Driver, DriverConfig, Event, Inboxes, Requests, SnapshotPolicy};
use crate::runtime::handle::{Handle, Shared};
use crate::runtime::listener_set::{ListenerSet, Socket};
use crate::runtime::peers::{InboundEvent, NodeIdentity, PeerContext, Peers, Transport};
use crate::runtime::recovery::RecoveredNode;
use crate::runtime::rivalry::RivalWatch;
use crate::runtime::settings::Settings;
use crate::runtime::{NodeError, log_thread, random, snapshots};

/// Capacity of the channel from peers to the driver. When it is full, peer sockets are not read.
const PEER_QUEUE_CAPACITY: usize = 1024;

/// A recovered node with its application.
pub struct Runtime<A: Application> {
    pub settings: Settings,
    pub sockets: Vec<Socket>,
    pub transport: Arc<Transport>,
    pub recovered: RecoveredNode,
    pub handle: Handle,
    pub requests: Requests<A::Request>,
    pub application: A,
}

/// A node whose driver has ended. Its other threads finish their work and exit.
pub struct Stopping {
    pub outcome: Result<(), NodeError>,
    threads: [thread::JoinHandle<()>; 2],
}

impl<A: Application> Runtime<A> {
    /// Runs the node until `stop`, or until it fails. It needs a runtime that nothing blocks. All
    /// code below this point is generic over the protocol.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<Stopping, NodeError> {
        match self.settings.consensus {
            Consensus::Raft => self.run_with_protocol::<RaftRules>(stop).await,
            Consensus::Paxos => self.run_with_protocol::<PaxosRules>(stop).await,
        }
    }

    async fn run_with_protocol<P: Protocol>(
        self,
        stop: impl Future<Output = ()>,
    ) -> Result<Stopping, NodeError> {
        let Self { settings, sockets, transport, recovered, handle, requests, application } = self;
        let rivals = RivalWatch::new(&recovered, &handle, &transport);
        let RecoveredNode { opened, replica_state, stale_promise, predecessors, .. } = recovered;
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
        let applied = replica_state.begin;
        let replica = new_replica::<P>(shared.node, &settings, replica_state, clock);
        let replica = replica.committed_through(committed);
        publish_recovered_state(&*shared, &replica, applied.index);

        let context = PeerContext {
            identity: NodeIdentity { cluster: shared.cluster, node: shared.node },
            configured_cluster_id: settings.cluster_id(),
            names: settings.names.clone(),
            predecessors,
            transport,
            membership: shared.subscribe_membership(),
            own_addresses: settings.own_addresses(),
            handle: handle.clone(),
            peer_positions: Arc::clone(&peer_positions),
            cluster_identity: Arc::clone(&cluster_identity),
            events: report.clone(),
        };
        let peers = Peers::start(context, ListenerSet::new(sockets)?, deliver);
        let (jobs, snapshot_thread) =
            snapshots::start(opened.snapshots, newest, Arc::clone(&stopping), report)?;

        let driver = Driver::new(DriverConfig {
            replica,
            application,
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

        let mut tasks = JoinSet::new();
        tasks.spawn_boxed(peer_positions.save_periodically(handle.clone()));
        tasks.spawn_boxed(cluster_identity.persist_changes(handle.clone()));
        if let Some(promise) = stale_promise {
            tasks.spawn_boxed(promise.shorten_after_expiry());
        }

        let inboxes = Inboxes { events, received, requests };
        let outcome = tokio::select! {
            ended = driver.run(inboxes) => ended.map(|never| match never {}),
            error = rivals.run(&settings) => Err(error),
            () = stop => Ok(()),
        };
        stopping.store(true, Ordering::Relaxed);
        Ok(Stopping { outcome, threads: [log_thread, snapshot_thread] })
    }
}

impl Stopping {
    /// Waits until the log is closed.
    pub async fn join(self) -> Result<(), NodeError> {
        for thread in self.threads {
            join_thread(thread).await?;
        }
        self.outcome
    }
}

async fn join_thread(thread: thread::JoinHandle<()>) -> Result<(), NodeError> {
    let joined = althing_spawn::blocking_task(|| thread.join()).await;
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
