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

/// A running server: the replica, and everything that drives it, as a real node has it; only that
/// its threads are events and its disk, clock and network are the world's.
pub(crate) struct Server<R: Replica> {
    node: usize,
    id: NodeId,
    life: u64,
    clock: Clock,
    disk: SimDisk,
    replica: R,
    outbox: Outbox<R::Message>,
    outputs: Vec<Output<R::Message>>,
    /// When the next alarm rings, on the world's clock.
    alarm: Time,
    wal: Wal<SimDisk>,
    log_queue: Vec<(Op, Vec<Record>)>,
    writing: Option<Writing>,
    snapshots: SnapshotStore<SimDisk>,
    jobs: VecDeque<Job>,
    working: Option<Worked>,
    keyspace: Keyspace,
    /// The last entry that the keyspace has.
    applied: LogId,
    /// The last entry that was put into a snapshot, or is about to be.
    snapshotted: Index,
    leader: Option<NodeId>,
    numbers: u64,
    /// Where its members stand in the log.
    configured: Index,
    is_removed: bool,
    /// It is handing over because an operator said so.
    is_told_to_leave: bool,
    /// Proposals that wait, with the client's request.
    proposals: BTreeMap<ProposalId, (usize, Ballot)>,
    /// Reads that wait for the leader's word.
    reads: BTreeMap<ReadId, (usize, u32)>,
    /// Renewals of leases that wait for the word that this server leads.
    confirms: BTreeMap<ReadId, usize>,
    lessor: LeaseTimers,
    /// The clock of the leases proposes nothing before.
    lessor_pause: Time,
    /// Reads that wait until this much is applied.
    ready: Vec<(Index, usize, u32)>,
}

/// Why a server ends itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// Its disk is full.
    Full,
    /// Its disk failed.
    Failed,
    /// Its disk is damaged.
    Damaged,
    /// It found what must never be found, and said so to the checker.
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
        (node, life, clock): (usize, u64, Clock),
        disk: SimDisk,
        starting: Starting,
    ) -> Self {
        let Starting { opened, keyspace, restart, keeps_leases, is_damaged } = starting;
        let id = shared.ids[node];
        let RecoveredState { promise, begin, entries, acceptances, .. } = &restart;
        let log = (&entries[..], acceptances);
        if is_damaged {
            shared.checker.snapshot_lost(id);
        }
        shared.checker.recovered(id, *promise, *begin, log, keyspace.applied_hash());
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

    /// What it promised with earlier settings is over.
    pub(crate) fn forget_loyalty(&mut self, shared: &mut Shared) -> Result<(), Death> {
        shared.note(self.node, || "is loyal to nobody any more".into());
        // If that fails, the next start waits as this one did.
        let _ = Store::save_lease_promise(&self.disk, Duration::ZERO);
        Ok(())
    }

    /// Whether it thinks that it leads.
    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// Whether everything that it wanted to do is done.
    pub(crate) fn is_idle(&self) -> bool {
        self.log_queue.is_empty()
            && self.writing.is_none()
            && self.jobs.is_empty()
            && self.working.is_none()
    }

    /// The requests that it will never answer, now that it dies.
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

    /// A message arrived.
    pub(crate) fn receive(
        &mut self,
        shared: &mut Shared,
        from: usize,
        bytes: &[u8],
    ) -> Result<(), Death> {
        let mut reader = Reader::new(bytes);
        let message = R::Message::decode(&mut reader)
            .and_then(|message| reader.finish().map(|()| message))
            .expect("what a peer encoded can be decoded");
        shared.note(self.node, || format!("← n{} {message}", from + 1));
        let from = shared.ids[from];
        self.replica.receive(self.clock.show(shared.now), from, message);
        self.go_on(shared)
    }

    /// Time passed.
    pub(crate) fn wake(&mut self, shared: &mut Shared) -> Result<(), Death> {
        if shared.now >= self.alarm {
            self.alarm = Time::NEVER;
        }
        self.replica.tick(self.clock.show(shared.now));
        self.go_on(shared)
    }

    /// A client asks.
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

    /// Numbers are never used twice, in whatever life, and only grow.
    fn number(&mut self, shared: &Shared) -> u64 {
        self.numbers += 1;
        let life = if shared.has(ServerBug::ReusesNumbers) { 0 } else { self.life };
        life << 32 | self.numbers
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

    /// The members, as far as this node knows.
    pub(crate) fn configuration(&self) -> Arc<Configuration> {
        self.replica.status().configuration
    }

    /// Whether it knows that it keeps no keys, and sends clients away.
    fn is_witness(&self) -> bool {
        self.configuration().is_witness(self.id)
    }

    /// An operator wants something.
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

    /// The snapshot thread is done with one piece of work.
    pub(crate) fn snapshot_worked(&mut self, shared: &mut Shared) -> Result<(), Death> {
        self.disk.finish(Lane::Snapshots);
        let now = self.clock.show(shared.now);
        match self.working.take().expect("work was under way") {
            Worked::Written(id) => {
                shared.mark(Mark::SnapshotTaken);
                shared.checker.snapshotted(self.id, id);
                shared.note(self.node, || format!("has a snapshot at {id}"));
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

    /// Carries out what the replica wants, and gives the other threads their work.
    fn go_on(&mut self, shared: &mut Shared) -> Result<(), Death> {
        self.lease_clock_acts(shared);
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.drain(self.clock.show(shared.now), &mut outputs);
        let status = self.replica.status();
        let lease_until = self.clock.reaches(status.lease_until);
        shared.checker.leads(self.id, &status, (shared.now, lease_until));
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
            // The committed entries are taken once all outputs are carried out.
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
                shared.note(self.node, || format!("hands over to {to}: {outcome:?}"));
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
                shared.note(self.node, || format!("has members {configuration} by {index}"));
            }
            Output::Leader { epoch, leader } => self.leader_known(shared, epoch, leader),
        }
        Ok(())
    }

    fn leader_known(&mut self, shared: &mut Shared, epoch: Ballot, leader: Option<NodeId>) {
        // Whose clock counts shows when an entry of the new leadership is applied.
        self.lessor.end();
        if shared.has(ServerBug::TimesEarly) && leader == Some(self.id) {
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
            Some(leader) => format!("knows {leader} as leader of {epoch}"),
            None => format!("knows no leader in {epoch}"),
        });
    }

    fn refuse(&mut self, shared: &mut Shared, id: ProposalId) {
        shared.checker.proposal_refused(self.id, id);
        if let Some((request, _)) = self.proposals.remove(&id) {
            shared.replies.push((request, Reply::Refused));
        }
    }
}
