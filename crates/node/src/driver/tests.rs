//! Tests of the driver with a scripted replica.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use althing_consensus::raft::RaftRules;
use althing_consensus::replication::Message;
use althing_consensus::{
    Chunk, ChunkOutcome, MembershipStatus, Output, ProposalId, ProposeError, ReadId,
    ReconfigureError, Role, Status, TransferError,
};
use althing_core::{Ballot, Change, ClusterId, Configuration, Entry, Index, NodeId, Op, Payload};
use althing_keyspace::{Command, DeleteRange, KeyRange, Keyspace, Principal, Put};
use tokio::sync::{mpsc, oneshot, watch};

use super::*;
use crate::Consensus;
use crate::clock::Clock;
use crate::cluster_identity::IdentityTracker;
use crate::driver::{DriverConfig, Event};
use crate::handle::{Handle, NodeInfo, Shared, TimeLimits};
use crate::peer_positions::PeerPositionTracker;
use crate::peers::{NodeIdentity, PeerContext, Peers};
use crate::proposed_command::ProposedCommand;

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
        let mut payload = vec![0; 16];
        Command::Put(Put::new("key", vec![0; 1 << 20])).encode(&mut payload);
        let entry = |index| Entry { id: id(index), payload: Payload::Command(payload[..].into()) };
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

async fn driver(
    replica: LaggingReplica,
    keyspace: Keyspace,
) -> (Driver<LaggingReplica>, Receiver<SnapshotJob>) {
    let applied = id(keyspace.applied().0);
    let node = NodeId::new(1).expect("not zero");
    let cluster = ClusterId(1);
    let second = Duration::from_secs(1);
    let (_stop, stopping) = watch::channel(false);
    let info = NodeInfo {
        options: crate::Options::default(),
        cluster,
        node,
        name: "late".into(),
        consensus: Consensus::Raft,
        initial_members: [].into(),
        quota_bytes: u64::MAX,
        limits: TimeLimits { timeout: second, lease_seconds_min: 1, token_ttl: second },
    };
    let shared = Arc::new(Shared::new(info, 1, stopping, keyspace));
    let (events, _events) = mpsc::unbounded_channel::<Event>();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = althing_storage::RealDisk::open(folder.path()).expect("an empty folder");
    let context = PeerContext {
        identity: NodeIdentity { cluster, node },
        configured_cluster_id: cluster,
        transport: Arc::default(),
        membership: shared.subscribe_membership(),
        own_addresses: Arc::new([]),
        handle: Handle::new(shared.clone(), mpsc::channel(1).0),
        cluster_identity: Arc::new(IdentityTracker::create(disk.clone(), false)),
        peer_positions: Arc::new(PeerPositionTracker::load(disk)),
        events,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (log, _log) = channel();
    let (snapshots, jobs) = channel();
    let driver = Driver::new(DriverConfig {
        replica,
        clock: Clock::start(),
        peers: Peers::start::<Message<RaftRules>>(context, listener.into(), mpsc::channel(1).0),
        shared,
        log,
        snapshots,
        applied,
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
async fn a_snapshot_overtakes_entries_that_are_not_applied_yet() {
    let (mut driver, jobs) = driver(LaggingReplica::new(), Keyspace::new()).await;
    driver.step().expect("nothing fails");
    assert!(driver.can_apply(), "entries remain to be applied");
    let stored = ChunkOutcome::Complete { configuration: Arc::default() };
    driver.on_event(Event::ChunkStored { id: id(3), stored }).expect("nothing fails");
    driver.step().expect("nothing fails");
    assert!(matches!(jobs.try_recv(), Ok(SnapshotJob::Restore { id: it }) if it == id(3)));
}

#[tokio::test]
async fn a_command_of_a_newer_version_stops_the_node_but_a_malformed_one_does_not() {
    let truncated_put = [1, 1];
    let unknown_command = [1, 200];
    let unknown_version = [200, 1];
    for (command, stops) in
        [(truncated_put, false), (unknown_command, true), (unknown_version, true)]
    {
        let mut replica = LaggingReplica::new();
        replica.entries[0].payload = Payload::Command([&[0; 16][..], &command].concat().into());
        let (mut driver, _jobs) = driver(replica, Keyspace::new()).await;
        let has_stopped = matches!(driver.step(), Err(StopReason::UnknownCommand(_)));
        assert_eq!(
            (has_stopped, driver.applied.index == Index::ZERO),
            (stops, stops),
            "{command:?}"
        );
    }
}

const KEYS: usize = long_command::INLINE_KEYS_MAX + 1;

/// Returns a driver whose next entries are a long delete (proposal 1) and a put (proposal 2).
async fn before_a_long_delete() -> (Driver<LaggingReplica>, Receiver<SnapshotJob>) {
    let mut keyspace = Keyspace::new();
    for number in 0..KEYS {
        let put = Command::Put(Put::new(format!("k{number}").as_str(), ""));
        keyspace.apply_command(keyspace.applied().next(), put).expect("a valid put");
    }
    let entry = |number, command| {
        let command =
            keyspace.authorize(&Principal::Anonymous, &command).expect("there are no users");
        let bytes =
            ProposedCommand::encode(NodeId::new(1).expect("not zero"), ProposalId(number), command);
        Entry { id: id(KEYS as u64 + number), payload: Payload::Command(bytes) }
    };
    let delete = DeleteRange { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let entries =
        vec![entry(1, Command::DeleteRange(delete)), entry(2, Command::Put(Put::new("k0", "")))];
    let outputs = vec![Output::Commit { to: entries[1].id.index }];
    driver(LaggingReplica { entries, outputs, ..LaggingReplica::new() }, keyspace).await
}

#[tokio::test]
async fn the_driver_keeps_running_during_a_long_delete() {
    let (mut driver, _jobs) = before_a_long_delete().await;
    let shared = Arc::clone(&driver.shared);
    driver.periodic_tasks_at = Time::NEVER;
    let outcomes = [1, 2].map(|number| {
        let (respond, outcome) = oneshot::channel();
        driver.proposals.park(Time::ZERO, ProposalId(number), Arc::new([]), respond);
        outcome
    });
    let after_the_timeout = Time::ZERO + Duration::from_secs(10);
    for _ in 0..3 {
        driver.step().expect("nothing fails");
        driver.run_periodic_tasks(after_the_timeout);
        assert_eq!(shared.keyspace().key_count(), KEYS, "readers see the old state");
    }
    let mailbox = Arc::default();
    let _watches =
        [(1, "k5", ""), (2, "a", "k0"), (3, "k5x", ""), (4, "a", "z")].map(|(id, key, end)| {
            let range = KeyRange::new(key.into(), end.into()).expect("not empty");
            shared.watches.subscribe(&range, id, &mailbox)
        });

    let finished = LongCommand::finished(&mut driver.long_command).await;
    driver.finish_long_command(finished.expect("the delete was running"));
    assert_eq!(shared.keyspace().key_count(), 0);
    let revision = shared.keyspace().revision();
    assert_eq!(mailbox.take(), [(1, revision), (4, revision)].into());
    driver.run_periodic_tasks(after_the_timeout);
    driver.step().expect("nothing fails");
    assert_eq!(shared.keyspace().key_count(), 1, "the put follows the delete");
    for mut outcome in outcomes {
        assert!(matches!(outcome.try_recv(), Ok(Ok(_))), "no request times out");
    }
}

#[tokio::test]
async fn a_snapshot_discards_a_running_long_command() {
    let (mut driver, _jobs) = before_a_long_delete().await;
    driver.step().expect("nothing fails");
    assert!(driver.long_command.is_some());
    let stored = ChunkOutcome::Complete { configuration: Arc::default() };
    driver.on_event(Event::ChunkStored { id: id(2 * KEYS as u64), stored }).expect("nothing fails");
    assert!(LongCommand::finished(&mut driver.long_command).await.is_none());
}
