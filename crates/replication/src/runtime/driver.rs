//! The event loop that connects the consensus replica to clients, peers, storage and the state.

mod apply;
mod corruption_check;
mod event;
mod members;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use althing_consensus::{MembershipStatus, Output, Replica};
use althing_core::{Index, LogId, NodeId, Outbox, Time};
use althing_storage::SnapshotTurns;
use tokio::time::sleep_until;

pub use self::apply::Progress;
use self::corruption_check::PendingHashRequest;
pub use self::event::Requests;
pub(crate) use self::event::{Event, Inboxes, PanicGuard};
pub(crate) use self::snapshots::SnapshotPolicy;
use crate::runtime::application::Application;
use crate::runtime::clock::Clock;
use crate::runtime::corruption_check::CorruptionCheck;
use crate::runtime::forwarded::ForwardedRequests;
use crate::runtime::handle::{Request, Shared};
use crate::runtime::log_thread::LogWrite;
use crate::runtime::members::{FORWARDED_CHANGES_MAX, MemberChangeResponse};
use crate::runtime::peers::{InboundEvent, PeerEvent, PeerMessage, Peers};
use crate::runtime::probes::{LogPosition, Probe, Probes};
use crate::runtime::reads::Reads;
use crate::runtime::snapshots::SnapshotJob;
use crate::runtime::{Context, NodeError};

/// Runs a consensus replica: feeds it inputs, executes its outputs and applies committed entries.
///
/// Pending inputs are drained before anything is sent. Concurrent requests therefore share one log
/// write, one message per peer and one wake-up of each thread.
pub(crate) struct Driver<R: Replica, A: Application> {
    application: A,
    replica: R,
    clock: Clock,
    shared: Arc<Shared>,
    outbox: Outbox<R::Message>,
    outputs: Vec<Output<R::Message>>,
    log: Sender<LogWrite>,
    snapshots: Sender<SnapshotJob>,
    peers: Peers,
    /// Where the program's settings have members, which can have moved while they were apart.
    listed_addresses: BTreeMap<NodeId, String>,
    progress: Progress<A::Output>,
    reads: Reads,
    /// Membership changes that were forwarded to the leader and await a response.
    member_requests: ForwardedRequests<MemberChangeResponse>,
    probes: Probes,
    /// The current round of the corruption check, if this node started one as leader.
    corruption_check: Option<CorruptionCheck>,
    /// When the next corruption check is due.
    corruption_check_at: Time,
    corruption_check_interval: Duration,
    /// Number of consecutive times that the corruption check was postponed.
    check_postponements: u32,
    pending_hash: Option<PendingHashRequest>,
    /// Whether the snapshot thread is computing a state hash.
    is_hashing: bool,
    /// Clients that wait for a leadership transfer.
    transfers: Vec<members::PendingTransfer>,
    /// When to stop, once this node has been removed from the cluster.
    stop_at: Option<Time>,
    /// How long a removed node keeps running to send its last messages.
    removal_grace: Duration,
    leader: Option<NodeId>,
    /// The commit index, up to which entries can be applied.
    commit: Index,
    /// The last entry that had to wait for a busy application.
    delayed_through: Index,
    snapshot_policy: SnapshotPolicy,
    /// The snapshot that is being installed. No entries are applied meanwhile.
    installing: Option<LogId>,
    /// The earliest time for another leadership transfer during a snapshot installation.
    next_transfer_at: Time,
    /// The scheduled wake-up time, used to detect stalls.
    wake_at: Time,
    /// Until this time, a peer is assumed to be downloading a snapshot, so new snapshots are
    /// deferred.
    snapshot_download_until: Time,
    periodic_tasks_at: Time,
}

/// The components and settings of a [`Driver`].
pub(crate) struct DriverConfig<R, A> {
    pub(crate) application: A,
    pub(crate) replica: R,
    pub(crate) clock: Clock,
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: Sender<LogWrite>,
    pub(crate) snapshots: Sender<SnapshotJob>,
    pub(crate) peers: Peers,
    /// The last entry applied to the state.
    pub(crate) applied: LogId,
    pub(crate) snapshot_policy: SnapshotPolicy,
    pub(crate) request_timeout: Duration,
    /// Interval between corruption checks.
    pub(crate) corruption_check_interval: Duration,
    /// Time after which an unanswered read index request is retried.
    pub(crate) read_retry: Duration,
    /// The first read ID. It must differ between runs.
    pub(crate) first_read_id: u64,
    /// The first ID for forwarded requests and probes. It must differ between runs.
    pub(crate) first_request_id: u64,
}

/// How long after a chunk request a peer still counts as downloading the snapshot.
const DOWNLOAD_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often pending requests are checked for timeouts.
const PERIODIC_TASK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of inputs per channel to process before outputs are sent.
const INPUTS_PER_DRAIN_MAX: usize = 4096;

impl<R: Replica, A: Application> Driver<R, A> {
    pub(crate) fn new(config: DriverConfig<R, A>) -> Self {
        let periodic_tasks_at = config.clock.now() + PERIODIC_TASK_INTERVAL;
        config.shared.published.publish_applied_ballot(config.applied.ballot);
        let run = config.first_request_id as u32;
        let members = config.replica.status().configuration;
        let snapshot_turns = SnapshotTurns::new(config.shared.node, run, &members);

        Self {
            replica: config.replica,
            clock: config.clock,
            shared: config.shared,
            outbox: Outbox::default(),
            outputs: Vec::new(),
            log: config.log,
            snapshots: config.snapshots,
            peers: config.peers,
            listed_addresses: BTreeMap::new(),
            application: config.application,
            progress: Progress::new(config.applied, config.request_timeout, snapshot_turns),
            reads: Reads::new(config.request_timeout, config.read_retry, config.first_read_id),
            member_requests: ForwardedRequests::new(
                FORWARDED_CHANGES_MAX,
                config.read_retry,
                config.first_request_id,
            ),
            probes: Probes::new(config.first_request_id),
            corruption_check: None,
            corruption_check_at: config.clock.now() + config.corruption_check_interval,
            corruption_check_interval: config.corruption_check_interval,
            check_postponements: 0,
            pending_hash: None,
            is_hashing: false,
            transfers: Vec::new(),
            stop_at: None,
            removal_grace: config.read_retry,
            leader: None,
            commit: config.applied.index,
            delayed_through: Index::ZERO,
            snapshot_policy: config.snapshot_policy,
            installing: None,
            next_transfer_at: Time::ZERO,
            wake_at: periodic_tasks_at,
            snapshot_download_until: Time::ZERO,
            periodic_tasks_at,
        }
    }

    /// Runs the event loop until the future is dropped.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub(crate) async fn run(
        mut self,
        mut inboxes: Inboxes<R::Message, A::Request>,
    ) -> Result<Infallible, NodeError> {
        self.update_peer_connections();
        let timer = sleep_until(tokio::time::Instant::now());
        tokio::pin!(timer);
        loop {
            // An early wake-up is harmless, and cheaper than resetting the timer on every
            // heartbeat.
            let wake_at = self.replica.wake_at().min(self.application.wake_at());
            let wake_at = wake_at.min(self.periodic_tasks_at);
            self.wake_at = wake_at;
            let wake_at = self.clock.instant(wake_at).into();
            if timer.is_elapsed() || wake_at < timer.deadline() {
                timer.as_mut().reset(wake_at);
            }

            tokio::select! {
                biased;
                Some(finished) = self.application.finished() => self.on_apply_finished(finished)?,
                Some(event) = inboxes.events.recv() => self.on_event(event)?,
                Some(inbound) = inboxes.received.recv() => self.on_peer_event(inbound),
                Some(request) = inboxes.requests.own.recv() => self.on_own_request(request),
                Some(request) = inboxes.requests.common.recv() => self.on_request(request),
                () = &mut timer => {}
            }

            loop {
                self.drain_inboxes(&mut inboxes)?;
                self.step()?;
                if self.stop_at.is_some_and(|end| self.clock.now() >= end) {
                    return Err(NodeError::Removed);
                }
                if !self.can_apply() {
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
    }

    /// Processes the inputs that are already queued, without waiting.
    fn drain_inboxes(
        &mut self,
        inboxes: &mut Inboxes<R::Message, A::Request>,
    ) -> Result<(), NodeError> {
        for _ in 0..INPUTS_PER_DRAIN_MAX {
            let Ok(event) = inboxes.events.try_recv() else { break };
            self.on_event(event)?;
        }
        for _ in 0..INPUTS_PER_DRAIN_MAX {
            let Ok(inbound) = inboxes.received.try_recv() else { break };
            self.on_peer_event(inbound);
        }
        for _ in 0..INPUTS_PER_DRAIN_MAX {
            let Ok(request) = inboxes.requests.own.try_recv() else { break };
            self.on_own_request(request);
        }
        for _ in 0..INPUTS_PER_DRAIN_MAX {
            let Ok(request) = inboxes.requests.common.try_recv() else { break };
            self.on_request(request);
        }
        Ok(())
    }

    fn on_peer_event(&mut self, InboundEvent { from, event }: InboundEvent<R::Message>) {
        // Read the clock after receiving, as in `step`: the message may be a follower's read
        // request.
        let now = self.clock.now();
        self.peers.redial_if_stopped(from);
        match event {
            PeerEvent::Message(PeerMessage::Consensus(message)) => {
                self.replica.receive(now, from, message)
            }
            PeerEvent::Message(PeerMessage::Application(message)) => {
                self.call(now, |application, context| {
                    application.on_message(from, &message, context)
                });
            }
            PeerEvent::Message(PeerMessage::Members(message)) => {
                self.on_member_message(now, from, message)
            }
            PeerEvent::Message(PeerMessage::StateHash(message)) => {
                self.on_hash_message(from, message)
            }
            PeerEvent::Message(PeerMessage::Probe(Probe::Request { number, .. })) => {
                self.peers.push_probe(from, Probe::Response { number });
            }
            PeerEvent::Message(PeerMessage::Probe(Probe::Response { number })) => {
                if let Some(time) = self.probes.on_response(now, from, number) {
                    self.shared.metrics().round_trips.observe(from, time);
                }
            }
            // The connection has recorded it.
            PeerEvent::Message(PeerMessage::IdentityStored(_)) => {}
            PeerEvent::Connected { addresses, has_newer_addresses } => {
                self.peers.merge_addresses_and_dial(from, addresses, has_newer_addresses);
            }
        }
    }

    fn call(&mut self, now: Time, call: impl FnOnce(&mut A, Context<'_, R, A::Output>)) {
        let Self { application, replica, peers, shared, progress, leader, .. } = self;
        let proposals = &mut progress.proposals;
        call(application, Context { now, leader: *leader, proposals, replica, peers, shared });
    }

    fn on_own_request(&mut self, request: A::Request) {
        self.call(self.clock.now(), |application, context| {
            application.on_request(request, context)
        });
    }

    fn on_request(&mut self, request: Request) {
        let now = self.clock.now();
        match request {
            Request::Read { respond } => self.reads.push(now, respond),
            Request::Members { change, respond } => {
                self.request_member_change(now, change, respond)
            }
            Request::Transfer { to, respond } => self.start_transfer(now, to, respond),
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), NodeError> {
        let now = self.clock.now();
        match event {
            Event::Persisted(op) => {
                self.outbox.persisted(op);
                self.replica.persisted(now, op);
            }
            Event::LogFailed(why) => return Err(NodeError::StorageFailed(why)),
            Event::SnapshotSaved { id, outcome } => self.on_snapshot_saved(now, id, outcome),
            Event::ChunkLoaded { to, chunk } => self.replica.chunk_loaded(now, to, chunk),
            Event::SnapshotDamaged { to } => {
                self.progress.since_snapshot.is_damaged = true;
                self.replica.chunk_loaded(now, to, None);
            }
            Event::ChunkStored { id, stored } => {
                self.replica.chunk_stored(now, id, stored);
                // A complete snapshot can replace unapplied entries. Process its output before
                // applying any more entries.
                self.execute_outputs(now)?;
            }
            Event::Restored { id, outcome } => {
                self.install_snapshot(id, outcome.map_err(NodeError::StorageFailed)?)
            }
            Event::Hashed { index, to, hash } => self.on_hash_computed(index, to, hash),
            Event::ReportedRemoved { by } => self.schedule_stop_after_removal(now, Some(by)),
            Event::ReportedRollback { by, held, last } => {
                self.shared.member_with_longer_log.get_or_init(|| self.shared.member_name(by));
                return Err(NodeError::LogRolledBack { held, last });
            }
        }
        Ok(())
    }

    /// Runs timers, applies entries and executes the replica's outputs until none are left.
    fn step(&mut self) -> Result<(), NodeError> {
        // The leader checks its read lease against this time. Every read attempted below was
        // dequeued earlier, so it was issued before `now`. If the lease is valid at `now`, no other
        // leader existed then, and the commit index covers every write acknowledged before the
        // read. A process pause after this line is harmless: a read may return any state that is
        // not older than its request.
        let now = self.clock.now();
        self.application.on_wake(now, now.max(self.wake_at).since(self.wake_at));

        if now >= self.periodic_tasks_at {
            self.run_periodic_tasks(now);
        }
        if now >= self.replica.wake_at() {
            self.replica.tick(now);
        }

        loop {
            // Apply first, because a new leader's no-op entry can show that proposals must be
            // resubmitted.
            self.apply_committed_batch(now)?;
            let replica = &mut self.replica;
            self.progress.proposals.submit_parked(|id, payload| replica.propose(now, id, payload));
            self.call(now, |application, context| application.propose_due(context));
            self.update_snapshot_turn(now);
            if let Some(id) = self.reads.start_attempt(now, self.leader.is_some()) {
                self.replica.read(now, id);
            }
            if self.execute_outputs(now)? == 0 {
                break;
            }
        }

        while let Some((to, message)) = self.outbox.pop() {
            self.peers.push_consensus(to, &message);
        }
        self.peers.flush();
        self.save_snapshot_if_due(now)?;
        self.shared.metrics().proposals_pending.set(self.progress.proposals.len() as i64);

        let status = self.replica.status();
        self.shared.published.publish(&status, self.progress.applied.index);
        self.peers.record_positions(&status);
        if status.membership == MembershipStatus::Removed {
            self.schedule_stop_after_removal(now, None);
        }
        Ok(())
    }

    /// Drains and executes the replica's outputs. Returns their number.
    fn execute_outputs(&mut self, now: Time) -> Result<usize, NodeError> {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.replica.drain(now, &mut outputs);
        let count = outputs.len();
        for output in outputs.drain(..) {
            self.execute_output(output)?;
        }
        self.outputs = outputs;
        Ok(count)
    }

    fn execute_output(&mut self, output: Output<R::Message>) -> Result<(), NodeError> {
        match output {
            Output::Persist { op, records } => self
                .log
                .send(LogWrite { op, records })
                .map_err(|_| NodeError::StorageFailed("the log thread has stopped".to_owned()))?,
            Output::Send(message) => self.outbox.push(message),
            Output::Commit { to } => self.commit = to,
            Output::Refused { id, reason } => self.progress.proposals.on_rejected(id, reason),
            Output::ReadReady { id, index } => {
                self.reads.on_read_index(id, index);
                self.reads.on_applied(self.progress.applied.index);
            }
            Output::ReadRefused { id, .. } => self.reads.on_rejected(id),
            Output::LoadChunk { to, .. }
                if self.application.standing(self.shared.node).has_diverged =>
            {
                self.replica.chunk_loaded(self.clock.now(), to, None);
            }
            Output::LoadChunk { to, snapshot, offset, header_only } => {
                if offset == 0 {
                    self.call(self.clock.now(), |application, context| {
                        application.on_snapshot_sent(to, context)
                    });
                }
                self.snapshot_download_until = self.clock.now() + DOWNLOAD_IDLE_TIMEOUT;
                self.send_snapshot_job(SnapshotJob::Load {
                    to,
                    id: snapshot,
                    offset,
                    header_only,
                })?;
            }
            Output::StoreChunk(chunk) => self.send_snapshot_job(SnapshotJob::Store(chunk))?,
            Output::Install { snapshot } => {
                self.progress.proposals.mark_in_doubt();
                self.application.abandon();
                self.installing = Some(snapshot);
                let factory = self.application.factory();
                self.send_snapshot_job(SnapshotJob::Restore {
                    id: snapshot,
                    restore: Box::new(move |store, id| {
                        Ok(Box::new(A::restore(&factory, store, id)?))
                    }),
                })?;
            }
            Output::Transfer { to, outcome } => self.on_transfer_finished(to, outcome),
            Output::Configured { configuration, .. } => {
                self.progress.snapshot_turns.set_members(&configuration);
                self.on_configuration(configuration);
            }
            Output::Leader { epoch, leader } => {
                if self.leader.is_some() && leader != self.leader {
                    self.shared.metrics().leader_changes_seen.increment();
                }
                self.leader = leader;
                self.reads.requeue_attempts();
                self.application.on_leader_change(leader);
                match leader {
                    Some(leader) if leader == self.shared.node => {
                        tracing::info!("became leader, term {epoch}");
                    }
                    Some(leader) => {
                        let leader = self.shared.member_name(leader);
                        tracing::info!("became follower of {leader}, term {epoch}");
                    }
                    None => tracing::debug!("no known leader, term {epoch}"),
                }
            }
        }
        Ok(())
    }

    /// Sends each peer a probe, if one is due, to measure the round-trip time and report the local
    /// log position.
    fn send_probes_if_due(&mut self, now: Time) {
        if !self.probes.is_due(now) {
            return;
        }

        let status = self.replica.status();
        let held = status.durable.min(status.commit);
        let position = LogPosition { held, last: status.last.index };
        for (peer, probe) in self.probes.start_round(now, position, self.peers.connected_members())
        {
            self.peers.push_probe(peer, probe);
        }
        self.peers.flush();
    }

    fn run_periodic_tasks(&mut self, now: Time) {
        self.periodic_tasks_at = now + PERIODIC_TASK_INTERVAL;

        let unknown = self.progress.proposals.expire(now - self.timeout_extension());
        self.reads.expire_and_retry(now, self.timeout_extension());
        self.member_requests.expire(now);
        self.propose_cluster_identity(now);
        self.follow_listed_addresses();
        self.auto_promote_learner(now);
        self.resign_if_installing_snapshot(now);
        self.send_probes_if_due(now);
        self.start_corruption_check_if_due(now);
        self.shared.metrics().proposals_failed.add(unknown);
    }
}
