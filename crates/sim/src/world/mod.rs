//! The event loop of a run, and the crashes and restarts of its nodes.

mod clients;
mod degradations;
mod lease_holders;
mod operator;
mod outages;
mod rollback;
mod stepped;
mod upgrade;

pub(crate) use operator::AdminCommand;
pub(crate) use stepped::{Cluster, Timers, Topic};

use lease_holders::LeaseHolders;
use rollback::RollbackInjector;

use std::collections::VecDeque;
use std::time::Duration;

use althing_consensus::Replica;
use althing_core::{Configuration, Index, NodeId, Quorum, Random, Time};

use crate::client::Client;
use crate::clock::Clock;
use crate::coverage::Mark;
use crate::disk::{CrashKind, Lane, SimDisk};
use crate::invariants::Invariant;
use crate::linearizability::Operation;
use crate::profile::Profile;
use crate::server::{FatalError, Host, Server};
use crate::shared::{ClusterSpec, Event, Reply, Shared};
use crate::startup::Startup;
use crate::timeline::Timeline;
use crate::{Fault, Options, Protocol};

/// Maximum number of events in a run, plus `EVENTS_PER_SECOND_MAX` for each second of the fault
/// phase. A run that exceeds it is livelocked.
const EVENTS_MAX: u64 = 3_000_000;
const EVENTS_PER_SECOND_MAX: u64 = 1_000_000;
/// Maximum number of events queued for a paused node. Further messages are dropped, as by a full
/// socket buffer.
const PAUSE_BACKLOG_MAX: usize = 2_000;
/// Number of election timeouts within which the cluster must recover after the fault phase.
const RECOVERY_ELECTION_TIMEOUTS: u32 = 60;

/// Number of extra clients during an overload.
const OVERLOAD_CLIENTS: usize = 8;

/// A simulated cluster with its clients and fault injectors.
pub(crate) struct World<P: Protocol> {
    protocol: P,
    shared: Shared,
    nodes: Vec<Node<P::Replica>>,
    clients: Vec<Client>,
    requests: Vec<RequestRecord>,
    phase: Phase,
    /// The random source for outages, crash points and restart times.
    outage_random: Random,
    /// The random source for operator actions.
    operator_random: Random,
    /// The lease workload, if this run has one.
    holders: Option<LeaseHolders>,
    /// The disk rollback injector, if this run has one.
    rollback: Option<RollbackInjector>,
    /// The random source for the rolling upgrade, if this run has one.
    upgrade_random: Option<Random>,
    /// The random source for degradations.
    degradation_random: Random,
    /// When the current overload ends.
    overload_until: Time,
    /// The logical clock of the client history. Each call and response increments it.
    history_clock: u64,
    /// Number of client requests so far, excluding those of an overload.
    request_count: u64,
}

struct Node<R: Replica> {
    disk: SimDisk,
    clock: Clock,
    /// Number of crashes so far. Events of an earlier incarnation are ignored.
    incarnation: u64,
    state: State<R>,
    /// The events queued during a pause, or `None` if the node is not paused.
    backlog: Option<VecDeque<Event>>,
    /// Whether the node stays down permanently.
    is_permanently_down: bool,
    /// Whether the disk was rolled back to an old copy.
    is_old_copy: bool,
    /// Whether the node runs the newer version.
    is_upgraded: bool,
    /// The delay with which a slow node handles every event.
    lag: Option<Duration>,
    /// The replica at the last crash, from which the lab draws the log of a node that is down.
    crashed: Option<Box<R>>,
}

enum State<R: Replica> {
    Down,
    Starting(Box<Startup>),
    Up(Box<Server<R>>),
}

/// A client request and its response so far.
struct RequestRecord {
    operation: Operation,
    /// Whether the operation belongs in the history that is checked for linearizability.
    is_in_history: bool,
    is_refused: bool,
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Faults are being injected.
    Injecting,
    /// The faults have stopped. A write and then a read that start after `since` must succeed.
    Recovering { since: u64, wrote: Option<u64> },
    /// The clients have stopped, and all nodes must reach the same state.
    Converging,
    /// The nodes have converged.
    Done,
}

impl<P: Protocol> World<P> {
    pub(crate) fn new(
        protocol: P,
        nodes: usize,
        options: &Options,
        profile: Profile,
        timeline: Timeline,
        random: &mut Random,
    ) -> Self {
        let spares = profile.operator.as_ref().map_or(0, |operator| operator.spares);
        let ids: Vec<NodeId> = (1..=(nodes + spares) as u64).filter_map(NodeId::new).collect();
        let initial = Configuration::of(ids.iter().copied().take(nodes))
            .with_write_quorum(profile.write_quorum)
            .with_witness(profile.has_witness.then(|| ids[nodes - 1]));
        let cluster = ClusterSpec { ids: ids.clone(), initial, guarantee: protocol.guarantee() };
        let mut shared = Shared::new(cluster, profile, timeline, options, random);
        shared.mark_bootstrap();
        if !shared.injector.is_enabled(Fault::Delay) {
            shared.network.conditions.is_ordered = true;
        }
        let mut outage_random = random.fork();
        let count = nodes;
        let nodes: Vec<Node<P::Replica>> =
            ids.iter().map(|_| Node::new(&mut shared, random)).collect();
        let mut clients: Vec<Client> = (0..shared.profile.load.clients)
            .map(|_| Client::new(&ids[..count], &shared.profile.load, random.fork()))
            .collect();
        if let Some(period) = shared.profile.load.period {
            // Stagger the clients evenly over one period.
            let between = period / u32::try_from(clients.len()).expect("there are few clients");
            let mut due = Time::ZERO;
            for client in &mut clients {
                client.due = due;
                due = due + between;
            }
        }
        let election_timeout = shared.profile.timing.election_timeout;
        for node in 0..nodes.len() {
            let at = Time::ZERO + outage_random.duration(Duration::ZERO, election_timeout);
            shared.queue.push(at, Event::Restart { node, incarnation: 0 });
        }
        for client in 0..clients.len() {
            shared.queue.push(Time::ZERO + election_timeout, Event::NextRequest { client });
        }
        shared.queue.push(Time::ZERO + election_timeout, Event::InjectOutage);
        shared.queue.push(shared.faults_end_at, Event::EndFaults);
        let operator_random = outage_random.clone().fork();
        if shared.profile.operator.is_some() {
            shared.queue.push(Time::ZERO + election_timeout * 3, Event::OperatorAction);
        }
        Self {
            protocol,
            shared,
            nodes,
            clients,
            requests: Vec::new(),
            phase: Phase::Injecting,
            outage_random,
            operator_random,
            holders: None,
            rollback: None,
            upgrade_random: None,
            degradation_random: Random::new(0),
            overload_until: Time::ZERO,
            history_clock: 0,
            request_count: 0,
        }
    }

    /// Schedules the first degradation and adds the overload clients, if the profile has
    /// degradations.
    pub(crate) fn enable_degradations(&mut self, mut random: Random) {
        if self.shared.profile.degradations.is_none() {
            return;
        }
        let initial_voters: Vec<NodeId> = self.shared.initial.voters().nodes();
        let extra = (0..OVERLOAD_CLIENTS)
            .map(|_| Client::new(&initial_voters, &self.shared.profile.load, random.fork()));
        self.clients.extend(extra);
        self.degradation_random = random;
        let soon = Time::ZERO + self.shared.profile.timing.election_timeout;
        self.shared.queue.push(soon, Event::InjectDegradation);
    }

    /// Sets the random source that decides which restarts disable lease reads.
    pub(crate) fn enable_lease_toggling(&mut self, random: Random) {
        self.shared.lease_toggle_random = random;
    }

    /// Enables the lease workload in half of all runs.
    pub(crate) fn maybe_enable_lease_holders(&mut self, mut random: Random) {
        if random.chance(0.5) {
            self.holders = Some(LeaseHolders::new(random));
            let soon = Time::ZERO + self.shared.profile.timing.election_timeout;
            self.shared.queue.push(soon, Event::LeaseRequest);
        }
    }

    /// Processes events until the nodes converge, time runs out or an invariant is violated.
    pub(crate) fn run(&mut self) {
        let seconds = self.shared.faults_end_at.since(Time::ZERO).as_secs();
        for _ in 0..EVENTS_MAX + seconds * EVENTS_PER_SECOND_MAX {
            if self.is_over() {
                break;
            }
            self.step();
        }
        self.check_final_state();
    }

    fn is_over(&self) -> bool {
        let recovery_timeout =
            self.shared.profile.timing.election_timeout * RECOVERY_ELECTION_TIMEOUTS;
        let end = self.shared.faults_end_at + recovery_timeout;
        self.phase == Phase::Done
            || !self.shared.checker.violations().is_empty()
            || self.shared.queue.peek().is_none_or(|(at, _)| at > end)
    }

    /// Processes the next event.
    fn step(&mut self) {
        let Some((at, event)) = self.shared.queue.pop() else { return };
        self.shared.now = at;
        self.dispatch_or_defer(event);
        self.deliver_replies();
    }

    fn check_final_state(&mut self) {
        if self.shared.checker.violations().is_empty() {
            if self.phase != Phase::Done && !self.is_unrecoverable() {
                let detail = self.describe_liveness_failure();
                self.shared.checker.report(Invariant::Liveness, detail);
            }
            self.check_linearizability();
        }
    }

    pub(crate) fn into_shared_and_request_count(self) -> (Shared, u64) {
        (self.shared, self.request_count)
    }

    pub(crate) const fn shared(&mut self) -> &mut Shared {
        &mut self.shared
    }

    /// Returns the first running node that believes it is the leader.
    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.server().is_some_and(Server::leads))
    }

    /// Dispatches an event, unless its node is paused or slow and must receive it later.
    fn dispatch_or_defer(&mut self, event: Event) {
        if let Some(node) = event.target_node()
            && let Some(backlog) = &mut self.nodes[node].backlog
        {
            if backlog.len() < PAUSE_BACKLOG_MAX || !matches!(event, Event::Deliver { .. }) {
                backlog.push_back(event);
            }
            return;
        }
        let event = match event {
            Event::Delayed { event, .. } => *event,
            event => {
                let slow = event.target_node().and_then(|node| Some((node, self.nodes[node].lag?)));
                if let Some((node, lag)) = slow {
                    let event = Box::new(event);
                    self.shared.queue.push(self.shared.now + lag, Event::Delayed { node, event });
                    return;
                }
                event
            }
        };
        self.shared.trace.write_u64(self.shared.now.nanos());
        self.dispatch(event);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Deliver { to, from, .. } if !self.check_same_version(from, to) => {}
            Event::Deliver { to, from, number, bytes, .. } => {
                self.shared.record_arrival(from, to, number, &bytes);
                self.step_server(to, None, |server, shared| server.receive(shared, from, &bytes));
            }
            Event::ClientRequest { node, incarnation, request, key, kind } => {
                self.step_server(node, Some(incarnation), |server, shared| {
                    server.on_request(shared, request, key, &kind)
                });
            }
            Event::Tick { node, incarnation } => {
                self.step_server(node, Some(incarnation), Server::on_tick)
            }
            Event::LogWritten { node, incarnation } => {
                self.step_server(node, Some(incarnation), Server::on_log_written);
            }
            Event::SnapshotJobDone { node, incarnation } => {
                self.step_server(node, Some(incarnation), Server::on_snapshot_job_done);
            }
            Event::Started { node, incarnation } => self.finish_startup(node, incarnation),
            Event::Restart { node, incarnation } => self.begin_startup(node, incarnation),
            Event::LeasePromiseExpired { node, incarnation } => {
                self.step_server(node, Some(incarnation), Server::clear_lease_promise);
            }
            Event::Crash { node, incarnation, crash_kind } => {
                if self.nodes[node].incarnation == incarnation && self.phase == Phase::Injecting {
                    self.inject_crash(node, crash_kind);
                }
            }
            Event::Resume { node } => self.resume(node),
            Event::DiskRecovered { node } => {
                self.nodes[node].disk.set_fault(None);
                self.shared.is_slow[node] = [false; 2];
            }
            Event::HealPartition(cut) => self.shared.network.heal(&cut),
            Event::InjectOutage => self.inject_outage(),
            Event::InjectDegradation => self.inject_degradation(),
            Event::LeaseRequest => self.send_lease_request(),
            Event::DiskRollback => self.advance_disk_rollback(),
            Event::Upgrade => self.upgrade_random_node(),
            Event::SlowdownEnded { node } => self.nodes[node].lag = None,
            Event::Delayed { .. } => unreachable!("`dispatch_or_defer` unwraps delayed events"),
            Event::OperatorAction => self.run_operator_action(),
            Event::NextRequest { client } => self.send_request(client),
            Event::ClientTimeout { client, request } => self.on_client_timeout(client, request),
            Event::EndFaults => self.end_faults(),
            Event::CheckConvergence => self.poll_convergence(),
        }
    }

    /// Runs `act` on a server if it is up and in the given incarnation. A crash may follow.
    fn step_server(
        &mut self,
        node: usize,
        incarnation: Option<u64>,
        act: impl FnOnce(&mut Server<P::Replica>, &mut Shared) -> Result<(), FatalError>,
    ) {
        let target = &mut self.nodes[node];
        if incarnation.is_some_and(|incarnation| incarnation != target.incarnation) {
            return;
        }
        let State::Up(server) = &mut target.state else { return };
        match act(server, &mut self.shared) {
            Ok(()) => {
                let risk = self.shared.profile.outages.crash_at_step;
                let is_drawn = self.phase == Phase::Injecting && self.outage_random.chance(risk);
                let between = || format!("n{} between two inputs", node + 1);
                if is_drawn && self.shared.should_inject(Fault::CrashPoint, between) {
                    let crash_kind = if self.outage_random.chance(0.7) {
                        CrashKind::PowerLoss
                    } else {
                        CrashKind::Process
                    };
                    self.inject_crash(node, crash_kind);
                }
            }
            Err(error) => self.stop_on_error(node, &error),
        }
    }

    /// Stops a server after a fatal error.
    fn stop_on_error(&mut self, node: usize, error: &FatalError) {
        match error {
            FatalError::DiskFull => self.shared.mark(Mark::DiskFull),
            FatalError::DiskFailed => self.shared.mark(Mark::DiskFailed),
            FatalError::Corruption => self.shared.mark(Mark::DamageFound),
            FatalError::Violation => return,
        }
        self.shared.log_to_timeline(node, || format!("stops after a fatal error: {error:?}"));
        self.crash(node, CrashKind::Process);
    }

    fn inject_crash(&mut self, node: usize, crash_kind: CrashKind) {
        if matches!(self.nodes[node].state, State::Down) {
            return;
        }
        self.shared.mark(match crash_kind {
            CrashKind::PowerLoss => Mark::PowerLoss,
            CrashKind::Process => Mark::ProcessDeath,
        });
        self.shared.log_to_timeline(node, || format!("crashes: {crash_kind:?}"));
        self.crash(node, crash_kind);
    }

    fn crash(&mut self, node: usize, crash_kind: CrashKind) {
        let target = &mut self.nodes[node];
        match std::mem::replace(&mut target.state, State::Down) {
            State::Down => return,
            State::Starting(_) => self.shared.mark(Mark::DeathDuringStart),
            State::Up(server) => {
                for _ in 0..self.shared.watches.on_crash(node) {
                    self.shared.mark(Mark::WatchResumed);
                }
                let (replica, pending) = server.crash(&mut self.shared);
                target.crashed = Some(Box::new(replica));
                let unknown = pending.into_iter().map(|request| (request, Reply::Unknown));
                self.shared.replies.extend(unknown);
            }
        }
        target.incarnation += 1;
        target.backlog = None;
        if target.disk.crash(crash_kind) {
            self.shared.mark(Mark::TornWrite);
        }
        self.shared.checker.record_crash(self.shared.ids[node]);
        if !target.is_permanently_down {
            let incarnation = target.incarnation;
            let (least, most) = self.shared.profile.outages.restart;
            let at = self.shared.now + self.outage_random.duration(least, most);
            self.shared.queue.push(at, Event::Restart { node, incarnation });
        }
    }

    fn begin_startup(&mut self, node: usize, incarnation: u64) {
        let target = &mut self.nodes[node];
        if target.incarnation != incarnation
            || target.is_permanently_down
            || !matches!(target.state, State::Down)
        {
            return;
        }
        target.disk.begin_io(Lane::Log);
        match Startup::open(&mut self.shared, &self.protocol, node, &target.disk) {
            Ok(startup) if !self.admit_or_retire_node(node, startup.last_index()) => {}
            Ok(startup) => {
                self.nodes[node].state = State::Starting(Box::new(startup));
                let at = self.shared.now + self.shared.draw_disk_latency(node, Lane::Log);
                self.shared.queue.push(at, Event::Started { node, incarnation });
            }
            Err(FatalError::Violation) => {}
            Err(FatalError::Corruption) => self.on_corruption_detected(node),
            Err(FatalError::DiskFull | FatalError::DiskFailed) => {
                self.shared.mark(Mark::StartFailed);
                self.nodes[node].disk.crash(CrashKind::Process);
                let at = self.shared.now + self.shared.profile.timing.election_timeout;
                self.shared.queue.push(at, Event::Restart { node, incarnation });
            }
        }
    }

    fn finish_startup(&mut self, node: usize, incarnation: u64) {
        let target = &mut self.nodes[node];
        if target.incarnation != incarnation {
            return;
        }
        let State::Starting(startup) = std::mem::replace(&mut target.state, State::Down) else {
            return;
        };
        target.disk.complete_io(Lane::Log);
        let last = target.crashed.as_ref().filter(|_| !target.is_old_copy).map(|it| it.status());
        let committed = last.map_or(Index::ZERO, |it| it.commit.min(it.durable));
        let disk = target.disk.clone();
        let host = Host { node, incarnation, clock: target.clock, disk, committed };
        let server = Server::start(&mut self.shared, &self.protocol, host, *startup);
        target.state = State::Up(Box::new(server));
        self.step_server(node, Some(incarnation), Server::on_tick);
    }

    fn resume(&mut self, node: usize) {
        let Some(backlog) = self.nodes[node].backlog.take() else { return };
        self.shared
            .log_to_timeline(node, || format!("resumes with {} queued events", backlog.len()));
        for event in backlog {
            self.dispatch_or_defer(event);
        }
    }
}

impl<R: Replica> Node<R> {
    fn new(shared: &mut Shared, random: &mut Random) -> Self {
        let most = shared.profile.drift_max;
        let span = u64::try_from(2 * most + 1).expect("the maximum drift is not negative");
        let mut drift = i64::try_from(random.below(span)).expect("a drift is small") - most;
        if !shared.injector.is_enabled(Fault::ClockDrift) {
            drift = 0;
        }
        if drift.abs() > 10_000 {
            shared.mark(Mark::ClockDrift);
        }
        let offset = Time::from_nanos(random.below(3_600_000_000_000));
        Self {
            disk: SimDisk::new(random.fork(), shared.injector.is_enabled(Fault::TornWrite)),
            clock: Clock::new(offset, drift),
            incarnation: 0,
            state: State::Down,
            backlog: None,
            is_permanently_down: false,
            is_old_copy: false,
            is_upgraded: false,
            lag: None,
            crashed: None,
        }
    }

    const fn server(&self) -> Option<&Server<R>> {
        match &self.state {
            State::Up(server) => Some(server),
            State::Down | State::Starting(_) => None,
        }
    }
}
