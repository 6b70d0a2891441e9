//! Tests of the driver with a scripted replica.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use althing_consensus::raft::RaftRules;
use althing_consensus::replication::Message;
use althing_consensus::{
    Chunk, ChunkOutcome, MembershipStatus, Output, ProposalId, ProposeError, ReadId,
    ReconfigureError, Role, Status, TransferError,
};
use althing_core::{Ballot, Change, Configuration, Entry, Index, NodeId, Op, Payload};
use tokio::sync::{mpsc, oneshot};

use super::*;
use crate::applier::Applier;
use crate::runtime::clock::Clock;
use crate::runtime::cluster_identity::IdentityTracker;
use crate::runtime::driver::{DriverConfig, Event};
use crate::runtime::handle::Handle;
use crate::runtime::peer_positions::PeerPositionTracker;
use crate::runtime::peers::{NodeIdentity, PeerContext, Peers};
use crate::runtime::tests::{Sum, machine_host};

fn id(index: u64) -> LogId {
    LogId { ballot: Ballot::unvoted(1), index: Index(index) }
}

/// A follower with more committed entries than the driver applies in one batch.
struct LaggingReplica {
    begin: LogId,
    entries: Vec<Entry>,
    outputs: Vec<Output<Message<RaftRules>>>,
    configuration: Arc<Configuration>,
}

impl LaggingReplica {
    fn new() -> Self {
        let entry = |index| Entry { id: id(index), payload: Payload::Noop };
        Self {
            begin: LogId::default(),
            entries: (1..=3).map(entry).collect(),
            outputs: vec![Output::Commit { to: Index(3) }],
            configuration: Arc::default(),
        }
    }
}

impl Replica for LaggingReplica {
    type Message = Message<RaftRules>;

    fn receive(&mut self, _: Time, _: NodeId, _: Self::Message) {}
    fn tick(&mut self, _: Time) {}
    fn propose(&mut self, _: Time, _: ProposalId, _: Arc<[u8]>) -> Result<Ballot, ProposeError> {
        Err(ProposeError::NoLeader)
    }
    fn read(&mut self, _: Time, _: ReadId) {}
    fn reconfigure(&mut self, _: Time, _: &[Change]) -> Result<LogId, ReconfigureError> {
        Err(ReconfigureError::NotLeader(None))
    }
    fn transfer(&mut self, _: Time, _: NodeId) -> Result<(), TransferError> {
        Err(TransferError::NotLeader(None))
    }
    fn persisted(&mut self, _: Time, _: Op) {}
    fn snapshotted(&mut self, _: Time, _: LogId) {}
    fn chunk_loaded(&mut self, _: Time, _: NodeId, _: Option<Chunk>) {}
    fn chunk_stored(&mut self, _: Time, snapshot: LogId, _: ChunkOutcome) {
        self.begin = snapshot;
        self.outputs.push(Output::Install { snapshot });
    }
    fn drain(&mut self, _: Time, outputs: &mut Vec<Output<Self::Message>>) {
        outputs.append(&mut self.outputs);
    }
    fn wake_at(&self) -> Time {
        Time::NEVER
    }
    fn committed(&self, after: Index, _: usize) -> impl Iterator<Item = &Entry> {
        assert!(after >= self.begin.index, "{after} was compacted away");
        self.entries.iter().filter(move |entry| entry.id.index > after).take(1)
    }
    fn configuration_at(&self, _: Index) -> Option<&Arc<Configuration>> {
        None
    }
    fn status(&self) -> Status {
        Status {
            role: Role::Follower,
            promise: Ballot::unvoted(1),
            leader: None,
            last: id(3),
            durable: Index(3),
            commit: Index(3),
            begin: self.begin,
            matched: Vec::new(),
            membership: MembershipStatus::Voter,
            configuration: self.configuration.clone(),
            configured: Index::ZERO,
            transferring: None,
            lease_until: Time::ZERO,
        }
    }
}

async fn driver() -> (Driver<LaggingReplica, Applier<Sum>>, Receiver<SnapshotJob>) {
    let second = Duration::from_secs(1);
    let machine = machine_host();
    let application = Applier::start(machine.clone(), Vec::new()).expect("a thread");
    let shared: Arc<Shared> = machine;
    let cluster = shared.cluster;
    let (events, _events) = mpsc::unbounded_channel::<Event>();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = althing_storage::RealDisk::open(folder.path()).expect("an empty folder");
    let context = PeerContext {
        names: Default::default(),
        predecessors: Default::default(),
        identity: NodeIdentity { cluster, node: shared.node },
        configured_cluster_id: cluster,
        transport: Arc::default(),
        membership: shared.subscribe_membership(),
        own_addresses: Arc::new([]),
        handle: Handle::new(shared.clone()).0,
        cluster_identity: Arc::new(IdentityTracker::create(disk.clone(), false)),
        peer_positions: Arc::new(PeerPositionTracker::load(disk)),
        events,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (log, _log) = channel();
    let (snapshots, jobs) = channel();
    let driver = Driver::new(DriverConfig {
        application,
        replica: LaggingReplica::new(),
        clock: Clock::start(),
        peers: Peers::start::<Message<RaftRules>>(context, listener.into(), mpsc::channel(1).0),
        shared,
        log,
        snapshots,
        applied: id(0),
        snapshot_policy: SnapshotPolicy { entries: u64::MAX, bytes: u64::MAX, bytes_max: u64::MAX },
        request_timeout: second,
        corruption_check_interval: second,
        read_retry: second,
        first_read_id: 1,
        first_request_id: 1,
    });
    (driver, jobs)
}

#[tokio::test]
async fn a_snapshot_overtakes_running_work_and_entries_that_are_not_applied_yet() {
    let (mut driver, jobs) = driver().await;
    driver.step().expect("nothing fails");
    assert!(driver.application.is_busy());
    let stored = ChunkOutcome::Complete { configuration: Arc::default() };
    driver.on_event(Event::ChunkStored { id: id(3), stored }).expect("nothing fails");
    driver.step().expect("nothing fails");
    assert!(driver.application.finished().await.is_none());
    assert!(matches!(jobs.try_recv(), Ok(SnapshotJob::Restore { id: it, .. }) if it == id(3)));
}

#[tokio::test]
async fn no_request_times_out_behind_a_busy_application() {
    let (mut driver, _jobs) = driver().await;
    driver.periodic_tasks_at = Time::NEVER;
    let (respond, _outcome) = oneshot::channel();
    driver.progress.proposals.park(Time::ZERO, ProposalId(1), Arc::new([]), respond);
    let after_the_timeout = Time::ZERO + Duration::from_secs(10);
    for waiting in [1, 1, 0] {
        driver.step().expect("nothing fails");
        driver.run_periodic_tasks(after_the_timeout);
        let finished = driver.application.finished().await.expect("it is busy");
        driver.on_apply_finished(finished).expect("nothing fails");
        driver.run_periodic_tasks(after_the_timeout);
        assert_eq!(driver.progress.proposals.len(), waiting);
    }
}
