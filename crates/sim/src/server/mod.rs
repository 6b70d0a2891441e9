//! A simulated server: drives one replica, its storage and its keyspace.

mod applying;
mod lessor;
mod log;
mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{
    ChunkOutcome, MembershipStatus, Message, Output, ProposalId, ReadId, ReadIndexError,
    RecoveredState, Replica, TransferOutcome,
};
use althing_core::codec::Reader;
use althing_core::{
    Ballot, Configuration, DiskError, DiskErrorKind, Entry, Index, LogId, NodeId, Op, Outbox,
    Payload, Record, Time,
};
use althing_keyspace::{Command, Keyspace, LeaseTimers};
use althing_storage::{SnapshotStore, Store, Wal};

use self::log::Writing;
use self::snapshots::{Job, Worked};
use crate::client::Ask;
use crate::clock::Clock;
use crate::coverage::Mark;
use crate::disk::{Lane, SimDisk};
use crate::envelope::Envelope;
use crate::shared::{Event, Reply, Shared};
use crate::starting::Starting;
use crate::world::Order;
use crate::{Protocol, ServerBug};

/// A running server. It drives its replica as the real node does, but its threads are events and
/// its disk, clock and network are simulated.
pub(crate) struct Server<R: Replica> {
    node: usize,
    id: NodeId,
    life: u64,
    clock: Clock,
    disk: SimDisk,
    replica: R,
    outbox: Outbox<R::Message>,
    outputs: Vec<Output<R::Message>>,
    /// The simulated time of the next scheduled tick.
    alarm: Time,
    wal: Wal<SimDisk>,
    log_queue: Vec<(Op, Vec<Record>)>,
    writing: Option<Writing>,
    snapshots: SnapshotStore<SimDisk>,
    jobs: VecDeque<Job>,
    working: Option<Worked>,
    keyspace: Keyspace,
    /// The last applied entry.
    applied: LogId,
    /// The index of the latest snapshot, finished or queued.
    snapshotted: Index,
    leader: Option<NodeId>,
    numbers: u64,
    /// The index of the current configuration entry.
    configured: Index,
    is_removed: bool,
    /// Whether an operator requested the leadership transfer in progress.
    is_told_to_leave: bool,
    /// Pending proposals, with the client request and the ballot at submission.
    proposals: BTreeMap<ProposalId, (usize, Ballot)>,
    /// Reads that wait for a read index, with the client request and the key.
    reads: BTreeMap<ReadId, (usize, u32)>,
    /// Keep-alives that wait for the leadership to be confirmed.
    confirms: BTreeMap<ReadId, usize>,
    lessor: LeaseTimers,
    /// The lease timers propose nothing before this time, after a refused proposal.
    lessor_pause: Time,
    /// Reads that wait until their read index is applied.
    ready: Vec<(Index, usize, u32)>,
}

/// The simulated machine that a server starts on.
pub(crate) struct Host {
    /// The node's index in the simulation.
    pub(crate) node: usize,
    /// Number of times that the node has crashed.
    pub(crate) life: u64,
    pub(crate) clock: Clock,
    pub(crate) disk: SimDisk,
}

/// An error that stops a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// The disk is full.
    Full,
    /// The disk returned an I/O error.
    Failed,
    /// The data on the disk is corrupt.
    Damaged,
    /// An invariant was violated. The violation is already reported to the checker.
    Wrong,
}

impl From<DiskError> for Death {
    fn from(error: DiskError) -> Self {
        match error.kind {
            DiskErrorKind::Full => Self::Full,
            DiskErrorKind::NotFound | DiskErrorKind::Failed(_) => Self::Failed,
        }
    }
}

impl<R: Replica> Server<R> {
    pub(crate) fn start<P: Protocol<Replica = R>>(
        shared: &mut Shared,
        protocol: &P,
        host: Host,
        starting: Starting,
    ) -> Self {
        let Host { node, life, clock, disk } = host;
        let Starting { opened, keyspace, restart, keeps_leases, is_damaged } = starting;
        let id = shared.ids[node];
        let RecoveredState { promise, begin, entries, .. } = &restart;
        if is_damaged {
            shared.checker.snapshot_lost(id);
        }
        shared.checker.recovered(id, &restart, keyspace.applied_hash());
        shared.note(node, || {
            format!("starts with {promise}, log from {begin}, {} entries", entries.len())
        });
        let applied = *begin;
        let changed = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
        if restart.configuration != shared.founding_of(node) || entries.iter().any(changed) {
            shared.mark(Mark::ConfigurationRecovered);
        }
        let seed = shared.random.next_u64();
        let now = clock.show(shared.now);
        if !keeps_leases && !restart.no_vote_for.is_zero() {
            let over = clock.reaches(now + restart.no_vote_for);
            shared.queue.push(over, Event::Outgrown { node, life });
        }
        Self {
            node,
            id,
            life,
            clock,
            disk,
            replica: protocol.start(id, restart, keeps_leases, seed, now),
            outbox: Outbox::default(),
            outputs: Vec::new(),
            alarm: Time::NEVER,
            wal: opened.wal,
            log_queue: Vec::new(),
            writing: None,
            snapshots: opened.snapshots,
            jobs: VecDeque::new(),
            working: None,
            keyspace,
            applied,
            snapshotted: applied.index,
            leader: None,
            numbers: 0,
            configured: Index::ZERO,
            is_removed: false,
            is_told_to_leave: false,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            confirms: BTreeMap::new(),
            lessor: LeaseTimers::default(),
            lessor_pause: Time::ZERO,
            ready: Vec::new(),
        }
    }

    pub(crate) const fn set_clock(&mut self, clock: Clock) {
        self.clock = clock;
    }

    pub(crate) fn replica(&self) -> &R {
        &self.replica
    }

    pub(crate) const fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Clears the stored lease promise after it has expired.
    pub(crate) fn forget_loyalty(&mut self, shared: &mut Shared) -> Result<(), Death> {
        shared.note(self.node, || "clears its expired lease promise".into());
        // If this fails, the next start merely waits for the promise again.
        let _ = Store::save_lease_promise(&self.disk, Duration::ZERO);
        Ok(())
    }

    /// Returns whether this server believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// Returns whether no disk work is queued or in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.log_queue.is_empty()
            && self.writing.is_none()
            && self.jobs.is_empty()
            && self.working.is_none()
    }

    /// Consumes a crashing server and returns the requests that it leaves without a response.
    pub(crate) fn abandoned(self, shared: &mut Shared) -> Vec<usize> {
        if self.jobs.iter().any(|job| matches!(job, Job::Store(chunk) if !chunk.last))
            || matches!(
                self.working,
                Some(Worked::ChunkOutcome { stored: ChunkOutcome::Partial, .. })
            )
        {
            shared.mark(Mark::SnapshotInterrupted);
        }
        if self.writing.is_some() {
            shared.mark(Mark::DeathDuringWrite);
        }
        if self.configuration().is_joint() {
            shared.mark(Mark::DeathInJoint);
        }
        let proposals = self.proposals.into_values().map(|(request, _)| request);
        let reads = self.reads.into_values().map(|(request, _)| request);
        proposals
            .chain(reads)
            .chain(self.confirms.into_values())
            .chain(self.ready.into_iter().map(|(_, request, _)| request))
            .collect()
    }

    /// Handles a message from a peer.
    pub(crate) fn receive(
        &mut self,
        shared: &mut Shared,
        from: usize,
        bytes: &[u8],
    ) -> Result<(), Death> {
        let mut reader = Reader::new(bytes);
        let message = R::Message::decode(&mut reader)
            .and_then(|message| reader.finish().map(|()| message))
            .expect("peers send valid messages");
        shared.note(self.node, || format!("← n{} {message}", from + 1));
        let from = shared.ids[from];
        self.replica.receive(self.clock.show(shared.now), from, message);
        self.go_on(shared)
    }

    /// Handles a timer tick.
    pub(crate) fn wake(&mut self, shared: &mut Shared) -> Result<(), Death> {
        if shared.now >= self.alarm {
            self.alarm = Time::NEVER;
        }
        self.replica.tick(self.clock.show(shared.now));
        self.go_on(shared)
    }

    /// Handles a client request.
    pub(crate) fn ask(
        &mut self,
        shared: &mut Shared,
        request: usize,
        key: u32,
        ask: &Ask,
    ) -> Result<(), Death> {
        if self.is_witness() {
            shared.replies.push((request, Reply::Refused));
            return Ok(());
        }
        let now = self.clock.show(shared.now);
        let number = self.number(shared);
        match ask {
            Ask::Read => {
                if self.leader.is_some_and(|leader| leader != self.id) {
                    shared.mark(Mark::ReadForwarded);
                }
                self.reads.insert(ReadId(number), (request, key));
                self.replica.read(now, ReadId(number));
            }
            Ask::Write(command) => self.propose(shared, request, number, command),
            Ask::Renew(lease) => self.renew(shared, request, number, *lease),
        }
        self.go_on(shared)
    }

    /// Returns a new proposal or read ID. IDs increase and are unique across restarts.
    fn number(&mut self, shared: &Shared) -> u64 {
        self.numbers += 1;
        if shared.planted(ServerBug::ReusesNumbers) {
            return self.numbers;
        }
        self.life << 32 | self.numbers
    }

    fn propose(&mut self, shared: &mut Shared, request: usize, number: u64, command: &Command) {
        let (now, id) = (self.clock.show(shared.now), ProposalId(number));
        match self.replica.propose(now, id, Envelope::seal(self.id, id, command)) {
            Ok(ballot) => {
                if ballot.node != Some(self.id) {
                    shared.mark(Mark::ProposalForwarded);
                }
                self.proposals.insert(id, (request, ballot));
            }
            Err(_) => {
                shared.mark(Mark::ProposalRefused);
                shared.replies.push((request, Reply::Refused));
            }
        }
    }

    /// Returns this node's current configuration.
    pub(crate) fn configuration(&self) -> Arc<Configuration> {
        self.replica.status().configuration
    }

    /// Returns whether this node knows that it is the witness, which refuses clients.
    fn is_witness(&self) -> bool {
        self.configuration().is_witness(self.id)
    }

    /// Handles an operator's command.
    pub(crate) fn obey(&mut self, shared: &mut Shared, order: Order) -> Result<(), Death> {
        let now = self.clock.show(shared.now);
        match order {
            Order::Change(changes) => {
                let before = self.configuration();
                let outcome = self.replica.reconfigure(now, &changes);
                shared.mark_change(&before, &changes, outcome);
            }
            Order::Transfer(to) => {
                let begun = self.replica.transfer(now, to).is_ok();
                self.is_told_to_leave |= begun;
                shared.mark(if begun { Mark::TransferBegun } else { Mark::TransferRefused });
            }
        }
        self.go_on(shared)
    }

    /// Handles the completion of a job of the snapshot thread.
    pub(crate) fn snapshot_worked(&mut self, shared: &mut Shared) -> Result<(), Death> {
        self.disk.finish(Lane::Snapshots);
        let now = self.clock.show(shared.now);
        match self.working.take().expect("a job is in progress") {
            Worked::Written(id) => {
                shared.mark(Mark::SnapshotTaken);
                shared.checker.snapshotted(self.id, id);
                shared.note(self.node, || format!("wrote a snapshot at {id}"));
                self.replica.snapshotted(now, id);
            }
            Worked::Loaded { to, chunk } => {
                shared.mark(match chunk {
                    Some(_) => Mark::SnapshotChunkSent,
                    None => Mark::SnapshotGone,
                });
                self.replica.chunk_loaded(now, to, chunk);
            }
            Worked::ChunkOutcome { id, stored } => {
                if let ChunkOutcome::Complete { configuration } = &stored {
                    if **configuration != *self.configuration() {
                        shared.mark(Mark::ConfigurationInstalled);
                    }
                    shared.checker.snapshotted(self.id, id);
                }
                self.replica.chunk_stored(now, id, stored);
            }
            Worked::Removed => {}
        }
        self.go_on(shared)
    }

    /// Processes the replica's outputs, starts disk work and schedules the next tick.
    fn go_on(&mut self, shared: &mut Shared) -> Result<(), Death> {
        self.lease_clock_acts(shared);
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.drain(self.clock.show(shared.now), &mut outputs);
        let status = self.replica.status();
        let lease_until = self.clock.reaches(status.lease_until);
        shared.checker.leads(self.id, &status, shared.now, lease_until);
        for output in outputs.drain(..) {
            self.carry_out(shared, output)?;
        }
        self.outputs = outputs;
        if status.membership == MembershipStatus::Removed
            && !self.is_removed
            && !status.configuration.was_removed(self.id)
        {
            shared.mark(Mark::RemovalLearned);
        }
        self.is_removed |= status.membership == MembershipStatus::Removed;
        shared.checker.progressed(self.id, &status);
        if shared.checker.took_the_witness() {
            shared.mark(Mark::WitnessNeeded);
        }
        self.apply(shared, status.commit)?;
        while let Some((to, message)) = self.outbox.pop() {
            shared.send(self.node, to, &message);
        }
        self.write_log(shared)?;
        self.work(shared)?;
        let lessor = self.lessor.wake_at().max(self.lessor_pause);
        let wake = self.clock.reaches(self.replica.wake_at().min(lessor));
        if wake < self.alarm {
            self.alarm = wake.max(shared.now + Duration::from_nanos(1));
            let (node, life) = (self.node, self.life);
            shared.queue.push(self.alarm, Event::Alarm { node, life });
        }
        Ok(())
    }

    fn carry_out(&mut self, shared: &mut Shared, output: Output<R::Message>) -> Result<(), Death> {
        match output {
            Output::Persist { op, records } => self.persist(shared, op, records),
            Output::Send(message) => self.outbox.push(message),
            // Committed entries are applied after all outputs are processed.
            Output::Commit { .. } => {}
            Output::Refused { id, .. } => {
                shared.mark(Mark::ProposalRefused);
                self.refuse(shared, id);
            }
            Output::ReadReady { id, index } => {
                if let Some(request) = self.confirms.remove(&id) {
                    shared.replies.push((request, Reply::DoneUnobserved));
                }
                if let Some((request, key)) = self.reads.remove(&id) {
                    self.ready.push((index, request, key));
                    self.answer_reads(shared);
                }
            }
            Output::ReadRefused { id, reason } => {
                shared.mark(match reason {
                    ReadIndexError::NoLeader => Mark::ReadRefused,
                    ReadIndexError::Deposed => Mark::ReadDeposed,
                });
                let confirms = self.confirms.remove(&id);
                let reads = self.reads.remove(&id).map(|(request, _)| request);
                let refused = confirms.into_iter().chain(reads);
                shared.replies.extend(refused.map(|request| (request, Reply::Refused)));
            }
            Output::LoadChunk { to, snapshot: id, offset, header_only } => {
                self.jobs.push_back(Job::Load { to, id, offset, header_only });
            }
            Output::StoreChunk(chunk) => self.jobs.push_back(Job::Store(chunk)),
            Output::Install { snapshot } => self.install(shared, snapshot)?,
            Output::Transfer { to, outcome } => {
                shared.note(self.node, || format!("transfers leadership to {to}: {outcome:?}"));
                let done = outcome == TransferOutcome::Done;
                shared.mark(if done { Mark::TransferDone } else { Mark::TransferAbandoned });
                if !std::mem::take(&mut self.is_told_to_leave) && done {
                    shared.mark(Mark::StalledLeaderLeft);
                }
            }
            Output::Configured { index, configuration } => {
                if index < self.configured {
                    shared.mark(Mark::ConfigurationTakenBack);
                }
                self.configured = index;
                shared.note(self.node, || {
                    format!("uses configuration {configuration} from index {index}")
                });
            }
            Output::Leader { epoch, leader } => self.leader_known(shared, epoch, leader),
        }
        Ok(())
    }

    fn leader_known(&mut self, shared: &mut Shared, epoch: Ballot, leader: Option<NodeId>) {
        // The lease timers start again only after the new leader applies its first entry.
        self.lessor.end();
        if shared.planted(ServerBug::TimesEarly) && leader == Some(self.id) {
            self.lease_clock_begins(shared);
        }
        let led = std::mem::replace(&mut self.leader, leader) == Some(self.id);
        let status = self.replica.status();
        if led && leader != Some(self.id) {
            let removed = status.membership == MembershipStatus::Removed;
            shared.mark(if removed { Mark::LeaderRemovedItself } else { Mark::LeaderDeposed });
        }
        if leader == Some(self.id) && status.configuration.is_joint() {
            shared.mark(Mark::JointLedOn);
        }
        shared.note(self.node, || match leader {
            Some(leader) => format!("sees {leader} as leader of {epoch}"),
            None => format!("sees no leader in {epoch}"),
        });
    }

    fn refuse(&mut self, shared: &mut Shared, id: ProposalId) {
        shared.checker.proposal_refused(self.id, id);
        if let Some((request, _)) = self.proposals.remove(&id) {
            shared.replies.push((request, Reply::Refused));
        }
    }
}
