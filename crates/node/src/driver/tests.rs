//! The driver with a scripted replica.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use althing_consensus::raft::Terms;
use althing_consensus::replication::Message;
use althing_consensus::{
    ChangeRefusal, Chunk, Output, ProposalId, ReadId, Refusal, Role, Standing, Status, Stored,
    TransferRefusal,
};
use althing_core::{Ballot, Change, ClusterId, Configuration, Entry, Index, NodeId, Op, Payload};
use althing_keyspace::Keyspace;
use tokio::sync::{mpsc, watch};

use super::*;
use crate::Consensus;
use crate::clock::Clock;
use crate::driver::{Event, Parts};
use crate::handle::{Facts, Handle, RequestLimits, Shared};
use crate::peers::{Membership, Peers, Surroundings};
use crate::recollection::Recollection;

fn id(index: u64) -> LogId {
    LogId { ballot: Ballot::unvoted(1), index: Index(index) }
}

/// A follower that knows of more commits than a driver applies at a time.
struct Late {
    begin: LogId,
    entries: Vec<Entry>,
    outputs: Vec<Output<Message<Terms>>>,
    configuration: Arc<Configuration>,
}

impl Late {
    fn new() -> Self {
        let payload = || Payload::Command(vec![0; 1 << 20].into());
        let entry = |index| Entry { id: id(index), payload: payload() };
        Self {
            begin: LogId::default(),
            entries: (1..=3).map(entry).collect(),
            outputs: vec![Output::Commit { to: Index(3) }],
            configuration: Arc::default(),
        }
    }
}

impl Replica for Late {
    type Message = Message<Terms>;

    fn receive(&mut self, _: Time, _: NodeId, _: Self::Message) {}
    fn tick(&mut self, _: Time) {}
    fn propose(&mut self, _: Time, _: ProposalId, _: Arc<[u8]>) -> Result<Ballot, Refusal> {
        Err(Refusal::NoLeader)
    }
    fn read(&mut self, _: Time, _: ReadId) {}
    fn reconfigure(&mut self, _: Time, _: &[Change]) -> Result<LogId, ChangeRefusal> {
        Err(ChangeRefusal::NotLeader(None))
    }
    fn transfer(&mut self, _: Time, _: NodeId) -> Result<(), TransferRefusal> {
        Err(TransferRefusal::NotLeader(None))
    }
    fn persisted(&mut self, _: Time, _: Op) {}
    fn snapshotted(&mut self, _: Time, _: LogId) {}
    fn chunk_loaded(&mut self, _: Time, _: NodeId, _: Option<Chunk>) {}
    fn chunk_stored(&mut self, _: Time, snapshot: LogId, _: Stored) {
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
            standing: Standing::Voter,
            configuration: self.configuration.clone(),
            configured: Index::ZERO,
            transferring: None,
            lease_until: Time::ZERO,
        }
    }
}

async fn driver(replica: Late, keyspace: Keyspace) -> (Driver<Late>, Receiver<Job>) {
    let applied = id(keyspace.applied().0);
    let (node, cluster) = (NodeId::new(1).expect("not zero"), ClusterId(1));
    let second = Duration::from_secs(1);
    let (_stop, stopping) = watch::channel(false);
    let facts = Facts {
        cluster,
        node,
        name: "late".into(),
        consensus: Consensus::Raft,
        founding: [].into(),
        quota_bytes: u64::MAX,
        limits: RequestLimits { timeout: second, lease_seconds_min: 1, token_time: second },
    };
    let shared = Arc::new(Shared::new(facts, 1, stopping, keyspace));
    let (events, _events) = mpsc::unbounded_channel::<Event>();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = althing_storage::RealDisk::open(folder.path()).expect("an empty folder");
    let surroundings = Surroundings {
        membership: Membership { cluster, node },
        founded: cluster,
        tls: None,
        roster: shared.follow_roster(),
        own: Arc::new([]),
        handle: Handle::new(shared.clone(), mpsc::channel(1).0),
        recollection: Arc::new(Recollection::of(disk)),
        events,
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (log, _log) = channel();
    let (snapshots, jobs) = channel();
    let driver = Driver::new(Parts {
        replica,
        clock: Clock::start(),
        peers: Peers::start::<Message<Terms>>(surroundings, listener, mpsc::channel(1).0),
        shared,
        log,
        snapshots,
        applied,
        policy: SnapshotPolicy { entries: u64::MAX, bytes: u64::MAX, bytes_max: u64::MAX },
        request_timeout: second,
        compare_interval: second,
        read_retry: second,
        first_read: 1,
        first_question: 1,
    });
    (driver, jobs)
}

#[tokio::test]
async fn a_snapshot_overtakes_entries_that_are_not_applied_yet() {
    let (mut driver, jobs) = driver(Late::new(), Keyspace::new()).await;
    driver.step().expect("nothing fails");
    assert!(driver.can_apply(), "it is late");
    let stored = Stored::Whole { configuration: Arc::default() };
    driver.event(Event::ChunkStored { id: id(3), stored }).expect("nothing fails");
    driver.step().expect("nothing fails");
    assert!(matches!(jobs.try_recv(), Ok(Job::Restore { id: it }) if it == id(3)));
}
