//! A simulated server: drives one replica, its storage and its keyspace.

mod applying;
mod lease_timers;
mod log;
mod snapshots;
mod turns;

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
use althing_storage::{SnapshotStore, SnapshotTurns, Store, Wal};

use self::log::LogBatch;
use self::snapshots::{Job, JobResult};
use crate::client::RequestKind;
use crate::clock::Clock;
use crate::coverage::Mark;
use crate::disk::{Lane, SimDisk};
use crate::machine::Step;
use crate::proposed_command::ProposedCommand;
use crate::shared::{Event, Reply, Shared};
use crate::startup::Startup;
use crate::world::AdminCommand;
use crate::{Protocol, ServerBug};

/// A running server. It drives its replica as the real node does, but its threads are events and
/// its disk, clock and network are simulated.
pub(crate) struct Server<R: Replica> {
    node: usize,
    id: NodeId,
    incarnation: u64,
    clock: Clock,
    disk: SimDisk,
    replica: R,
    outbox: Outbox<R::Message>,
    outputs: Vec<Output<R::Message>>,
    /// The simulated time of the next scheduled tick.
    next_tick: Time,
    wal: Wal<SimDisk>,
    log_queue: Vec<(Op, Vec<Record>)>,
    writing: Option<LogBatch>,
    snapshots: SnapshotStore<SimDisk>,
    jobs: VecDeque<Job>,
    running_job: Option<JobResult>,
    keyspace: Keyspace,
    /// The last applied entry.
    applied: LogId,
    /// The index of the latest snapshot, finished or queued.
    snapshotted: Index,
    turns: SnapshotTurns,
    /// Whether a snapshot of this server's turn is queued or being written.
    is_saving: bool,
    leader: Option<NodeId>,
    last_id: u64,
    /// The index of the current configuration entry.
    configured: Index,
    is_removed: bool,
    /// Whether an operator requested the leadership transfer in progress.
    is_transfer_requested: bool,
    /// Pending proposals, with the client request and the ballot at submission.
    proposals: BTreeMap<ProposalId, (usize, Ballot)>,
    /// Reads that wait for a read index, with the client request and the key.
    reads: BTreeMap<ReadId, (usize, u32)>,
    /// Keep-alives that wait for the leadership to be confirmed.
    pending_renewals: BTreeMap<ReadId, usize>,
    lease_timers: LeaseTimers,
    /// The lease timers propose nothing before this time, after a refused proposal.
    lease_timers_paused_until: Time,
    /// Reads that wait until their read index is applied.
    ready: Vec<(Index, usize, u32)>,
}

/// The simulated machine that a server starts on.
pub(crate) struct Host {
    /// The node's index in the simulation.
    pub(crate) node: usize,
    /// Number of times that the node has crashed.
    pub(crate) incarnation: u64,
    pub(crate) clock: Clock,
    pub(crate) disk: SimDisk,
    /// The newest commit mark that the node can have written.
    pub(crate) committed: Index,
}

/// An error that stops a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FatalError {
    /// The disk is full.
    DiskFull,
    /// The disk returned an I/O error.
    DiskFailed,
    /// The data on the disk is corrupt.
    Corruption,
    /// An invariant was violated. The violation is already reported to the checker.
    Violation,
}

impl From<DiskError> for FatalError {
    fn from(error: DiskError) -> Self {
        match error.kind {
            DiskErrorKind::Full => Self::DiskFull,
            DiskErrorKind::NotFound | DiskErrorKind::Failed(_) => Self::DiskFailed,
        }
    }
}

impl<R: Replica> Server<R> {
    pub(crate) fn start<P: Protocol<Replica = R>>(
        shared: &mut Shared,
        protocol: &P,
        host: Host,
        startup: Startup,
    ) -> Self {
        let Host { node, incarnation, clock, disk, committed } = host;
        let Startup { opened, keyspace, restart, uses_lease_reads, is_corrupted } = startup;
        let id = shared.ids[node];
        let RecoveredState { promise, begin, entries, .. } = &restart;
        if is_corrupted {
            shared.checker.allow_snapshot_loss(id);
        }
        shared.checker.check_recovery(id, &restart, keyspace.applied_hash());
        shared.log_to_timeline(node, || {
            format!("starts with {promise}, log from {begin}, {} entries", entries.len())
        });
        let applied = *begin;
        shared.record_step(id, Step::Start(applied.index));
        let changed = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
        if restart.configuration != shared.initial_configuration_of(node)
            || entries.iter().any(changed)
        {
            shared.mark(Mark::ConfigurationRecovered);
        }
        let seed = shared.random.next_u64();
        let now = clock.local_time(shared.now);
        if !uses_lease_reads && !restart.no_vote_for.is_zero() {
            let over = clock.simulated_time_at(now + restart.no_vote_for);
            shared.queue.push(over, Event::LeasePromiseExpired { node, incarnation });
        }
        let replica = protocol.start(id, restart, uses_lease_reads, seed, now);
        let replica = protocol.resume(replica, committed);
        let turns = SnapshotTurns::new(id, incarnation as u32, &replica.status().configuration);
        Self {
            node,
            id,
            incarnation,
            clock,
            disk,
            replica,
            outbox: Outbox::default(),
            outputs: Vec::new(),
            next_tick: Time::NEVER,
            wal: opened.wal,
            log_queue: Vec::new(),
            writing: None,
            snapshots: opened.snapshots,
            jobs: VecDeque::new(),
            running_job: None,
            keyspace,
            applied,
            snapshotted: applied.index,
            turns,
            is_saving: false,
            leader: None,
            last_id: 0,
            configured: Index::ZERO,
            is_removed: false,
            is_transfer_requested: false,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            pending_renewals: BTreeMap::new(),
            lease_timers: LeaseTimers::default(),
            lease_timers_paused_until: Time::ZERO,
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
    pub(crate) fn clear_lease_promise(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        shared.log_to_timeline(self.node, || "clears its expired lease promise".into());
        // If this fails, the next start merely waits for the promise again.
        let _ = Store::save_lease_promise(&self.disk, Duration::ZERO);
        Ok(())
    }

    /// Returns whether this server believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// Returns whether no disk work is queued or in progress.
    pub(crate) fn is_disk_idle(&self) -> bool {
        self.log_queue.is_empty()
            && self.writing.is_none()
            && self.jobs.is_empty()
            && self.running_job.is_none()
    }

    /// Consumes the server. Returns its replica, and the requests that are left without a response.
    pub(crate) fn crash(self, shared: &mut Shared) -> (R, Vec<usize>) {
        if self.jobs.iter().any(|job| matches!(job, Job::Store(chunk) if !chunk.last))
            || matches!(
                self.running_job,
                Some(JobResult::Stored { stored: ChunkOutcome::Partial, .. })
            )
        {
            shared.mark(Mark::SnapshotInterrupted);
        }
        shared.saving_in_turn.remove(&self.node);
        if self.writing.is_some() {
            shared.mark(Mark::DeathDuringWrite);
        }
        if self.configuration().is_joint() {
            shared.mark(Mark::DeathInJoint);
        }
        let proposals = self.proposals.into_values().map(|(request, _)| request);
        let reads = self.reads.into_values().map(|(request, _)| request);
        let pending = proposals
            .chain(reads)
            .chain(self.pending_renewals.into_values())
            .chain(self.ready.into_iter().map(|(_, request, _)| request));
        (self.replica, pending.collect())
    }

    /// Handles a message from a peer.
    pub(crate) fn receive(
        &mut self,
        shared: &mut Shared,
        from: usize,
        bytes: &[u8],
    ) -> Result<(), FatalError> {
        let mut reader = Reader::new(bytes);
        let message = R::Message::decode(&mut reader)
            .and_then(|message| reader.finish().map(|()| message))
            .expect("peers send valid messages");
        shared.log_to_timeline(self.node, || format!("← n{} {message}", from + 1));
        let from = shared.ids[from];
        self.replica.receive(self.clock.local_time(shared.now), from, message);
        self.process_outputs(shared)
    }

    /// Handles a timer tick.
    pub(crate) fn on_tick(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        if shared.now >= self.next_tick {
            self.next_tick = Time::NEVER;
        }
        self.replica.tick(self.clock.local_time(shared.now));
        self.process_outputs(shared)
    }

    /// Handles a client request.
    pub(crate) fn on_request(
        &mut self,
        shared: &mut Shared,
        request: usize,
        key: u32,
        kind: &RequestKind,
    ) -> Result<(), FatalError> {
        if self.is_witness() {
            shared.replies.push((request, Reply::Refused));
            return Ok(());
        }
        let now = self.clock.local_time(shared.now);
        let number = self.next_request_id(shared);
        match kind {
            RequestKind::Read => {
                if self.leader.is_some_and(|leader| leader != self.id) {
                    shared.mark(Mark::ReadForwarded);
                }
                self.reads.insert(ReadId(number), (request, key));
                self.replica.read(now, ReadId(number));
            }
            RequestKind::Write(command) => self.propose(shared, request, number, command),
            RequestKind::Renew(lease) => self.on_keep_alive(shared, request, number, *lease),
        }
        self.process_outputs(shared)
    }

    /// Returns a new proposal or read ID. IDs increase and are unique across restarts.
    fn next_request_id(&mut self, shared: &Shared) -> u64 {
        self.last_id += 1;
        if shared.is_planted(ServerBug::ReusesNumbers) {
            return self.last_id;
        }
        self.incarnation << 32 | self.last_id
    }

    fn propose(&mut self, shared: &mut Shared, request: usize, number: u64, command: &Command) {
        let now = self.clock.local_time(shared.now);
        let id = ProposalId(number);
        match self.replica.propose(now, id, ProposedCommand::encode(self.id, id, command)) {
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
    pub(crate) fn on_admin_command(
        &mut self,
        shared: &mut Shared,
        command: AdminCommand,
    ) -> Result<(), FatalError> {
        let now = self.clock.local_time(shared.now);
        match command {
            AdminCommand::Change(changes) => {
                let before = self.configuration();
                let outcome = self.replica.reconfigure(now, &changes);
                shared.mark_reconfiguration(&before, &changes, outcome);
            }
            AdminCommand::Transfer(to) => {
                let begun = self.replica.transfer(now, to).is_ok();
                self.is_transfer_requested |= begun;
                shared.mark(if begun { Mark::TransferBegun } else { Mark::TransferRefused });
            }
        }
        self.process_outputs(shared)
    }

    /// Handles the completion of a job of the snapshot thread.
    pub(crate) fn on_snapshot_job_done(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        self.disk.complete_io(Lane::Snapshots);
        let now = self.clock.local_time(shared.now);
        match self.running_job.take().expect("a job is in progress") {
            JobResult::Written(id) => {
                shared.mark(Mark::SnapshotTaken);
                shared.checker.record_snapshot(self.id, id);
                shared.log_to_timeline(self.node, || format!("wrote a snapshot at {id}"));
                self.replica.snapshotted(now, id);
                self.end_turn(shared);
            }
            JobResult::Loaded { to, chunk } => {
                shared.mark(match chunk {
                    Some(_) => Mark::SnapshotChunkSent,
                    None => Mark::SnapshotGone,
                });
                self.replica.chunk_loaded(now, to, chunk);
            }
            JobResult::Stored { id, stored } => {
                if let ChunkOutcome::Complete { configuration } = &stored {
                    if **configuration != *self.configuration() {
                        shared.mark(Mark::ConfigurationInstalled);
                    }
                    shared.checker.record_snapshot(self.id, id);
                }
                self.replica.chunk_stored(now, id, stored);
            }
            JobResult::Removed => {}
        }
        self.process_outputs(shared)
    }

    /// Processes the replica's outputs, starts disk work and schedules the next tick.
    fn process_outputs(&mut self, shared: &mut Shared) -> Result<(), FatalError> {
        self.propose_due_lease_commands(shared);
        self.propose_turn_message(shared);
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.drain(self.clock.local_time(shared.now), &mut outputs);
        let status = self.replica.status();
        let lease_until = self.clock.simulated_time_at(status.lease_until);
        shared.checker.check_role_and_promise(self.id, &status, shared.now, lease_until);
        for output in outputs.drain(..) {
            self.handle_output(shared, output)?;
        }
        self.outputs = outputs;
        if status.membership == MembershipStatus::Removed
            && !self.is_removed
            && !status.configuration.was_removed(self.id)
        {
            shared.mark(Mark::RemovalLearned);
        }
        self.is_removed |= status.membership == MembershipStatus::Removed;
        shared.checker.check_commit_and_configuration(self.id, &status);
        if shared.checker.take_witness_was_needed() {
            shared.mark(Mark::WitnessNeeded);
        }
        self.apply_and_serve(shared, status.commit)?;
        while let Some((to, message)) = self.outbox.pop() {
            shared.send(self.node, to, &message);
        }
        self.start_log_write(shared)?;
        self.start_next_job(shared)?;
        let lease_timers = self.lease_timers.wake_at().max(self.lease_timers_paused_until);
        let wake = self.clock.simulated_time_at(self.replica.wake_at().min(lease_timers));
        if wake < self.next_tick {
            self.next_tick = wake.max(shared.now + Duration::from_nanos(1));
            let node = self.node;
            let incarnation = self.incarnation;
            shared.queue.push(self.next_tick, Event::Tick { node, incarnation });
        }
        Ok(())
    }

    fn handle_output(
        &mut self,
        shared: &mut Shared,
        output: Output<R::Message>,
    ) -> Result<(), FatalError> {
        match output {
            Output::Persist { op, records } => self.queue_log_records(shared, op, records),
            Output::Send(message) => self.outbox.push(message),
            // Committed entries are applied after all outputs are processed.
            Output::Commit { .. } => {}
            Output::Refused { id, .. } => {
                shared.mark(Mark::ProposalRefused);
                self.refuse_proposal(shared, id);
            }
            Output::ReadReady { id, index } => {
                if let Some(request) = self.pending_renewals.remove(&id) {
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
                let pending_renewals = self.pending_renewals.remove(&id);
                let reads = self.reads.remove(&id).map(|(request, _)| request);
                let refused = pending_renewals.into_iter().chain(reads);
                shared.replies.extend(refused.map(|request| (request, Reply::Refused)));
            }
            Output::LoadChunk { to, snapshot: id, offset, header_only } => {
                self.jobs.push_back(Job::Load { to, id, offset, header_only });
            }
            Output::StoreChunk(chunk) => self.jobs.push_back(Job::Store(chunk)),
            Output::Install { snapshot } => self.install_snapshot(shared, snapshot)?,
            Output::Transfer { to, outcome } => {
                shared.log_to_timeline(self.node, || {
                    format!("transfers leadership to {to}: {outcome:?}")
                });
                let done = outcome == TransferOutcome::Done;
                shared.mark(if done { Mark::TransferDone } else { Mark::TransferAbandoned });
                if !std::mem::take(&mut self.is_transfer_requested) && done {
                    shared.mark(Mark::StalledLeaderLeft);
                }
            }
            Output::Configured { index, configuration } => {
                if index < self.configured {
                    shared.mark(Mark::ConfigurationTakenBack);
                }
                self.configured = index;
                self.turns.set_members(&configuration);
                shared.log_to_timeline(self.node, || {
                    format!("uses configuration {configuration} from index {index}")
                });
            }
            Output::Leader { epoch, leader } => self.on_leader_change(shared, epoch, leader),
        }
        Ok(())
    }

    fn on_leader_change(&mut self, shared: &mut Shared, epoch: Ballot, leader: Option<NodeId>) {
        // The lease timers start again only after the new leader applies its first entry.
        self.lease_timers.stop_leading();
        if shared.is_planted(ServerBug::TimesEarly) && leader == Some(self.id) {
            self.start_lease_timers(shared);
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
        shared.log_to_timeline(self.node, || match leader {
            Some(leader) => format!("sees {leader} as leader of {epoch}"),
            None => format!("sees no leader in {epoch}"),
        });
    }

    fn refuse_proposal(&mut self, shared: &mut Shared, id: ProposalId) {
        shared.checker.record_refused_proposal(self.id, id);
        if let Some((request, _)) = self.proposals.remove(&id) {
            shared.replies.push((request, Reply::Refused));
        }
    }
}
