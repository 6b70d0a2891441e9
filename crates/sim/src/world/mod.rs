//! The event loop of a run, and the life cycle of its nodes.

mod copies;
mod fate;
mod harm;
mod holders;
mod operator;
mod requests;
mod upgrade;

pub(crate) use operator::Order;

use copies::Copier;
use holders::Holders;

use std::collections::VecDeque;
use std::time::Duration;

use althing_consensus::Replica;
use althing_core::{Configuration, NodeId, Quorum, Random, Time};

use crate::client::Client;
use crate::clock::Clock;
use crate::coverage::Mark;
use crate::disk::{Ending, Lane, SimDisk};
use crate::invariants::Invariant;
use crate::linearizability::Operation;
use crate::profile::Profile;
use crate::server::{Death, Host, Server};
use crate::shared::{ClusterSpec, Event, Reply, Shared};
use crate::starting::Starting;
use crate::timeline::Timeline;
use crate::{Fault, Options, Protocol};

/// Maximum number of events in a run, plus `EVENTS_A_SECOND_MAX` for each second of the fault
/// phase. A run that exceeds it is livelocked.
const EVENTS_MAX: u64 = 3_000_000;
const EVENTS_A_SECOND_MAX: u64 = 1_000_000;
/// Maximum number of events queued for a paused node. Further messages are dropped, as by a full
/// socket buffer.
const BACKLOG_MAX: usize = 2_000;
/// Number of election timeouts within which the cluster must recover after the fault phase.
const CALM_TIMEOUTS: u32 = 60;

/// Number of extra clients during an overload.
const OVERLOAD_CLIENTS: usize = 8;

/// A simulated cluster with its clients and fault injectors.
pub(crate) struct World<P: Protocol> {
    protocol: P,
    shared: Shared,
    nodes: Vec<Node<P::Replica>>,
    clients: Vec<Client>,
    requests: Vec<Request>,
    stage: Stage,
    /// When the fault phase ends.
    calm_at: Time,
    /// The random source for outages, crash points and restart times.
    fate: Random,
    /// The random source for operator actions.
    operator: Random,
    /// The lease workload, if this run has one.
    holders: Option<Holders>,
    /// The disk rollback injector, if this run has one.
    copier: Option<Copier>,
    /// The random source for the rolling upgrade, if this run has one.
    upgrader: Option<Random>,
    /// The random source for degradations.
    harmer: Random,
    /// When the current overload ends.
    overload_until: Time,
    /// The logical clock of the client history. Each call and response increments it.
    moments: u64,
    /// Number of client requests so far, excluding those of an overload.
    calls: u64,
}

struct Node<R: Replica> {
    disk: SimDisk,
    clock: Clock,
    /// Number of crashes so far. Events of an earlier incarnation are ignored.
    life: u64,
    state: State<R>,
    /// The events queued during a pause, or `None` if the node is not paused.
    backlog: Option<VecDeque<Event>>,
    /// Whether the node stays down permanently.
    is_left_down: bool,
    /// Whether the disk was rolled back to an old copy.
    is_old_copy: bool,
    /// Whether the node runs the newer version.
    is_upgraded: bool,
    /// The delay with which a slow node handles every event.
    lag: Option<Duration>,
}

enum State<R: Replica> {
    Down,
    Starting(Box<Starting>),
    Up(Box<Server<R>>),
}

/// A client request and its response so far.
struct Request {
    operation: Operation,
    /// Whether the operation belongs in the history that is checked for linearizability.
    counts: bool,
}

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Faults are being injected.
    Stormy,
    /// The faults have stopped. A write and then a read that start after `since` must succeed.
    Calm { since: u64, wrote: Option<u64> },
    /// The clients have stopped, and all nodes must reach the same state.
    Settling,
    /// The nodes have converged.
    Over,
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
        let spares = profile.change.as_ref().map_or(0, |change| change.spares);
        let ids: Vec<NodeId> = (1..=(nodes + spares) as u64).filter_map(NodeId::new).collect();
        let founding = Configuration::of(ids.iter().copied().take(nodes))
            .with_write_quorum(profile.write_quorum)
            .with_witness(profile.has_witness.then(|| ids[nodes - 1]));
        let cluster = ClusterSpec { ids: ids.clone(), founding, law: protocol.law() };
        let mut shared = Shared::new(cluster, profile, timeline, options, random);
        shared.mark_founding();
        if !shared.mishaps.include(Fault::Delay) {
            shared.network.weather.is_ordered = true;
        }
        let mut fate = random.fork();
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
            let at = Time::ZERO + fate.duration(Duration::ZERO, election_timeout);
            shared.queue.push(at, Event::Restart { node, life: 0 });
        }
        for client in 0..clients.len() {
            shared.queue.push(Time::ZERO + election_timeout, Event::Think { client });
        }
        let calm_at = Time::ZERO + options.storm;
        shared.queue.push(Time::ZERO + election_timeout, Event::Fault);
        shared.queue.push(calm_at, Event::Calm);
        let operator = fate.clone().fork();
        if shared.profile.change.is_some() {
            shared.queue.push(Time::ZERO + election_timeout * 3, Event::Operate);
        }
        Self {
            protocol,
            shared,
            nodes,
            clients,
            requests: Vec::new(),
            stage: Stage::Stormy,
            calm_at,
            fate,
            operator,
            holders: None,
            copier: None,
            upgrader: None,
            harmer: Random::new(0),
            overload_until: Time::ZERO,
            moments: 0,
            calls: 0,
        }
    }

    /// Schedules the first degradation and adds the overload clients, if the profile has
    /// degradations.
    pub(crate) fn expect_harm(&mut self, mut random: Random) {
        if self.shared.profile.harms.is_none() {
            return;
        }
        let founders: Vec<NodeId> = self.shared.founding.voters().nodes();
        let extra = (0..OVERLOAD_CLIENTS)
            .map(|_| Client::new(&founders, &self.shared.profile.load, random.fork()));
        self.clients.extend(extra);
        self.harmer = random;
        let soon = Time::ZERO + self.shared.profile.timing.election_timeout;
        self.shared.queue.push(soon, Event::Harm);
    }

    /// Sets the random source that decides which restarts disable lease reads.
    pub(crate) fn expect_lapses(&mut self, random: Random) {
        self.shared.lapses = random;
    }

    /// Enables the lease workload in half of all runs.
    pub(crate) fn expect_holders(&mut self, mut random: Random) {
        if random.chance(0.5) {
            self.holders = Some(Holders::new(random));
            let soon = Time::ZERO + self.shared.profile.timing.election_timeout;
            self.shared.queue.push(soon, Event::Hold);
        }
    }

    /// Processes events until the nodes converge, time runs out or an invariant is violated.
    pub(crate) fn live(&mut self) {
        let patience = self.shared.profile.timing.election_timeout * CALM_TIMEOUTS;
        let end = self.calm_at + patience;
        let seconds = self.calm_at.since(Time::ZERO).as_secs();
        for _ in 0..EVENTS_MAX + seconds * EVENTS_A_SECOND_MAX {
            if self.stage == Stage::Over || !self.shared.checker.violations().is_empty() {
                break;
            }
            let Some((at, event)) = self.shared.queue.pop() else { break };
            if at > end {
                break;
            }
            self.shared.now = at;
            self.happen(event);
            self.hand_out_replies();
        }
        if self.shared.checker.violations().is_empty() {
            if self.stage != Stage::Over && !self.is_beyond_help() {
                let detail = self.what_is_missing();
                self.shared.checker.report(Invariant::Liveness, detail);
            }
            self.judge_history();
        }
    }

    pub(crate) fn into_shared(self) -> (Shared, u64) {
        (self.shared, self.calls)
    }

    pub(crate) const fn shared(&mut self) -> &mut Shared {
        &mut self.shared
    }

    /// Returns the first running node that believes it is the leader.
    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.server().is_some_and(Server::leads))
    }

    fn happen(&mut self, event: Event) {
        if let Some(node) = event.needs()
            && let Some(backlog) = &mut self.nodes[node].backlog
        {
            if backlog.len() < BACKLOG_MAX || !matches!(event, Event::Deliver { .. }) {
                backlog.push_back(event);
            }
            return;
        }
        let event = match event {
            Event::Late { event, .. } => *event,
            event => {
                let slow = event.needs().and_then(|node| Some((node, self.nodes[node].lag?)));
                if let Some((node, lag)) = slow {
                    let event = Box::new(event);
                    self.shared.queue.push(self.shared.now + lag, Event::Late { node, event });
                    return;
                }
                event
            }
        };
        self.shared.trace.word(self.shared.now.nanos());
        match event {
            Event::Deliver { to, from, .. } if !self.understand(from, to) => {}
            Event::Deliver { to, from, number, bytes } => {
                self.shared.arrived(from, to, number, &bytes);
                self.with_server(to, None, |server, shared| server.receive(shared, from, &bytes));
            }
            Event::Ask { node, life, request, key, ask } => {
                self.with_server(node, Some(life), |server, shared| {
                    server.ask(shared, request, key, &ask)
                });
            }
            Event::Alarm { node, life } => self.with_server(node, Some(life), Server::wake),
            Event::LogWritten { node, life } => {
                self.with_server(node, Some(life), Server::log_written);
            }
            Event::SnapshotWorked { node, life } => {
                self.with_server(node, Some(life), Server::snapshot_worked);
            }
            Event::Started { node, life } => self.started(node, life),
            Event::Restart { node, life } => self.restart(node, life),
            Event::Outgrown { node, life } => {
                self.with_server(node, Some(life), Server::forget_loyalty);
            }
            Event::Die { node, life, ending } => {
                if self.nodes[node].life == life && self.stage == Stage::Stormy {
                    self.kill(node, ending);
                }
            }
            Event::Resume { node } => self.resume(node),
            Event::DiskWell { node } => {
                self.nodes[node].disk.set_trouble(None);
                self.shared.is_slow[node] = [false; 2];
            }
            Event::Mend(cut) => self.shared.network.mend(&cut),
            Event::Fault => self.strike(),
            Event::Harm => self.harm(),
            Event::Hold => self.hold(),
            Event::Copy => self.copy(),
            Event::Upgrade => self.upgrade(),
            Event::Brisk { node } => self.nodes[node].lag = None,
            Event::Late { .. } => unreachable!("delayed events are unwrapped above"),
            Event::Operate => self.operate(),
            Event::Think { client } => self.think(client),
            Event::GiveUp { client, request } => self.give_up(client, request),
            Event::Calm => self.calm(),
            Event::Look => self.look(),
        }
    }

    /// Runs `act` on a server if it is up and in the given incarnation. A crash may follow.
    fn with_server(
        &mut self,
        node: usize,
        life: Option<u64>,
        act: impl FnOnce(&mut Server<P::Replica>, &mut Shared) -> Result<(), Death>,
    ) {
        let place = &mut self.nodes[node];
        if life.is_some_and(|life| life != place.life) {
            return;
        }
        let State::Up(server) = &mut place.state else { return };
        match act(server, &mut self.shared) {
            Ok(()) => {
                let risk = self.shared.profile.faults.death_at_step;
                let strikes = self.stage == Stage::Stormy && self.fate.chance(risk);
                let between = || format!("n{} between two inputs", node + 1);
                if strikes && self.shared.befalls(Fault::CrashPoint, between) {
                    let ending =
                        if self.fate.chance(0.7) { Ending::Power } else { Ending::Process };
                    self.kill(node, ending);
                }
            }
            Err(death) => self.end_itself(node, &death),
        }
    }

    /// Stops a server after a fatal error.
    fn end_itself(&mut self, node: usize, death: &Death) {
        match death {
            Death::Full => self.shared.mark(Mark::DiskFull),
            Death::Failed => self.shared.mark(Mark::DiskFailed),
            Death::Damaged => self.shared.mark(Mark::DamageFound),
            Death::Wrong => return,
        }
        self.shared.note(node, || format!("stops after a fatal error: {death:?}"));
        self.die(node, Ending::Process);
    }

    fn kill(&mut self, node: usize, ending: Ending) {
        if matches!(self.nodes[node].state, State::Down) {
            return;
        }
        self.shared.mark(match ending {
            Ending::Power => Mark::PowerLoss,
            Ending::Process => Mark::ProcessDeath,
        });
        self.shared.note(node, || format!("crashes: {ending:?}"));
        self.die(node, ending);
    }

    fn die(&mut self, node: usize, ending: Ending) {
        let place = &mut self.nodes[node];
        match std::mem::replace(&mut place.state, State::Down) {
            State::Down => return,
            State::Starting(_) => self.shared.mark(Mark::DeathDuringStart),
            State::Up(server) => {
                for _ in 0..self.shared.watches.died(node) {
                    self.shared.mark(Mark::WatchResumed);
                }
                let abandoned = server.abandoned(&mut self.shared);
                let gone = abandoned.into_iter().map(|request| (request, Reply::Gone));
                self.shared.replies.extend(gone);
            }
        }
        place.life += 1;
        place.backlog = None;
        if place.disk.end(ending) {
            self.shared.mark(Mark::TornWrite);
        }
        self.shared.checker.ended(self.shared.ids[node]);
        if !place.is_left_down {
            let life = place.life;
            let (least, most) = self.shared.profile.faults.restart;
            let at = self.shared.now + self.fate.duration(least, most);
            self.shared.queue.push(at, Event::Restart { node, life });
        }
    }

    fn restart(&mut self, node: usize, life: u64) {
        let place = &mut self.nodes[node];
        if place.life != life || place.is_left_down || !matches!(place.state, State::Down) {
            return;
        }
        place.disk.start(Lane::Log);
        match Starting::open(&mut self.shared, &self.protocol, node, &place.disk) {
            Ok(starting) if !self.is_let_in(node, starting.last()) => {}
            Ok(starting) => {
                self.nodes[node].state = State::Starting(Box::new(starting));
                let at = self.shared.now + self.shared.latency(node, Lane::Log);
                self.shared.queue.push(at, Event::Started { node, life });
            }
            Err(Death::Wrong) => {}
            Err(Death::Damaged) => self.found_damage(node),
            Err(Death::Full | Death::Failed) => {
                self.shared.mark(Mark::StartFailed);
                self.nodes[node].disk.end(Ending::Process);
                let at = self.shared.now + self.shared.profile.timing.election_timeout;
                self.shared.queue.push(at, Event::Restart { node, life });
            }
        }
    }

    fn started(&mut self, node: usize, life: u64) {
        let place = &mut self.nodes[node];
        if place.life != life {
            return;
        }
        let State::Starting(starting) = std::mem::replace(&mut place.state, State::Down) else {
            return;
        };
        place.disk.finish(Lane::Log);
        let host = Host { node, life, clock: place.clock, disk: place.disk.clone() };
        let server = Server::start(&mut self.shared, &self.protocol, host, *starting);
        place.state = State::Up(Box::new(server));
        self.with_server(node, Some(life), Server::wake);
    }

    fn resume(&mut self, node: usize) {
        let Some(backlog) = self.nodes[node].backlog.take() else { return };
        self.shared.note(node, || format!("resumes with {} queued events", backlog.len()));
        for event in backlog {
            self.happen(event);
        }
    }
}

impl<R: Replica> Node<R> {
    fn new(shared: &mut Shared, random: &mut Random) -> Self {
        let most = shared.profile.drift_max;
        let span = u64::try_from(2 * most + 1).expect("the maximum drift is not negative");
        let mut drift = i64::try_from(random.below(span)).expect("a drift is small") - most;
        if !shared.mishaps.include(Fault::ClockDrift) {
            drift = 0;
        }
        if drift.abs() > 10_000 {
            shared.mark(Mark::ClockDrift);
        }
        let offset = Time::from_nanos(random.below(3_600_000_000_000));
        Self {
            disk: SimDisk::new(random.fork(), shared.mishaps.include(Fault::TornWrite)),
            clock: Clock::new(offset, drift),
            life: 0,
            state: State::Down,
            backlog: None,
            is_left_down: false,
            is_old_copy: false,
            is_upgraded: false,
            lag: None,
        }
    }

    const fn server(&self) -> Option<&Server<R>> {
        match &self.state {
            State::Up(server) => Some(server),
            State::Down | State::Starting(_) => None,
        }
    }
}
