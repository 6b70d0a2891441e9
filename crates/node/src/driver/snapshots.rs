//! When the keyspace goes into a snapshot, and when a snapshot takes its place.

use std::sync::Arc;

use althing_consensus::Replica;
use althing_core::{LogId, Time};
use althing_keyspace::Keyspace;

use super::Driver;
use crate::snapshots::Job;

/// When snapshots are taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    /// After this many entries,
    pub(crate) entries: u64,
    /// or after this many bytes of entries and at least as many as the keyspace holds, so that
    /// writing snapshots costs no more than writing the log,
    pub(crate) bytes: u64,
    /// but after this many bytes in any case, for the log is held in memory.
    pub(crate) bytes_max: u64,
}

/// What was applied since the last snapshot.
#[derive(Debug, Default)]
pub(super) struct SinceSnapshot {
    pub(super) entries: u64,
    pub(super) bytes: u64,
    pub(super) is_saving: bool,
}

impl<R: Replica> Driver<R> {
    pub(super) fn snapshot_job(&self, job: Job) -> Result<(), String> {
        self.snapshots.send(job).map_err(|_| "the snapshots' thread has ended".to_owned())
    }

    /// Starts to write a snapshot when it is time. The keyspace goes on meanwhile.
    pub(super) fn save_snapshot(&mut self, now: Time) -> Result<(), String> {
        let since = &mut self.since_snapshot;
        let SnapshotPolicy { entries, bytes, bytes_max } = self.policy;
        if since.is_saving || (since.entries < entries && since.bytes < bytes) {
            return Ok(());
        }
        let held = self.shared.keyspace().size_bytes();
        let is_due = since.entries >= entries || since.bytes >= held.clamp(bytes, bytes_max);
        // The log keeps about as much behind the next one: what follows the lent one has to fit.
        let is_lending = now < self.lending_until && since.bytes < bytes_max / 4 * 3;
        if !is_due || is_lending || self.installing.is_some() {
            return Ok(());
        }
        let Some(configuration) = self.replica.configuration_at(self.applied.index) else {
            return Ok(());
        };
        let configuration = Arc::clone(configuration);
        *since = SinceSnapshot { is_saving: true, ..SinceSnapshot::default() };
        let snapshot = self.shared.keyspace().snapshot();
        self.snapshot_job(Job::Save { id: self.applied, configuration, snapshot })
    }

    /// A snapshot from the leader takes the keyspace's place.
    pub(super) fn restored(&mut self, id: LogId, keyspace: Keyspace) {
        if self.installing != Some(id) {
            return;
        }
        self.installing = None;
        self.leases.restored();
        self.applied = id;
        self.since_snapshot.entries = 0;
        self.since_snapshot.bytes = 0;
        let mut present = self.shared.keyspace_mut();
        let replaced = std::mem::replace(&mut *present, keyspace);
        self.shared.show_users(&present);
        self.shared.watches.notice(&present);
        drop(present);
        if let Some(configuration) = self.replica.configuration_at(id.index) {
            self.shared.settle(id.index, Arc::clone(configuration));
        }
        // If nobody is there to do it elsewhere, it is freed here.
        let _ = self.snapshots.send(Job::Discard(Box::new(replaced)));
        self.show_applied();
        tracing::info!("continues from the leader's snapshot {id}");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::time::Duration;

    use althing_consensus::raft::Terms;
    use althing_consensus::replication::Message;
    use althing_consensus::{
        ChangeRefusal, Chunk, Output, ProposalId, ReadId, Refusal, Role, Standing, Status, Stored,
        TransferRefusal,
    };
    use althing_core::{
        Ballot, Change, ClusterId, Configuration, Entry, Index, NodeId, Op, Payload,
    };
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

    #[tokio::test]
    async fn a_snapshot_overtakes_entries_that_are_not_applied_yet() {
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
        let shared = Arc::new(Shared::new(facts, 1, stopping, Keyspace::default()));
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
        let mut driver = Driver::new(Parts {
            replica: Late::new(),
            clock: Clock::start(),
            peers: Peers::start::<Message<Terms>>(surroundings, listener, mpsc::channel(1).0),
            shared,
            log,
            snapshots,
            applied: LogId::default(),
            policy: SnapshotPolicy { entries: u64::MAX, bytes: u64::MAX, bytes_max: u64::MAX },
            request_timeout: second,
            compare_interval: second,
            read_retry: second,
            first_read: 1,
            first_question: 1,
        });
        driver.step().expect("nothing fails");
        assert!(driver.can_apply(), "it is late");
        let stored = Stored::Whole { configuration: Arc::default() };
        driver.event(Event::ChunkStored { id: id(3), stored }).expect("nothing fails");
        driver.step().expect("nothing fails");
        assert!(matches!(jobs.try_recv(), Ok(Job::Restore { id: it }) if it == id(3)));
    }
}
