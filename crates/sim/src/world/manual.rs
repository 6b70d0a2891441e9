//! A cluster that advances one event at a time, and in which a user injects faults and requests.

use std::time::Duration;

use althing_consensus::replication::{self, Machine};
use althing_core::{Random, Time};
use althing_keyspace::{Command, Put};

use super::{Phase, RequestRecord, World};
use crate::client::{Client, RequestKind};
use crate::convert::{key_name, padded_value_text};
use crate::disk::{CrashKind, DiskFault};
use crate::linearizability::{self, Observed, Operation, Verdict};
use crate::profile::Profile;
use crate::shared::{Event, Reply};
use crate::stepping::{Action, NodeAction, Note, Stepper, View};
use crate::timeline::Timeline;
use crate::{FaultSet, Invariant, Options, Protocol, Settings};

/// The simulated time for which a manual cluster runs.
const MANUAL_DURATION: Duration = Duration::from_secs(600);

pub(crate) struct Cluster<P: Protocol> {
    pub(super) world: World<P>,
    /// Whether only the user injects faults and requests. Such a run goes on after a violation.
    pub(super) is_manual: bool,
    pub(super) is_cut_off: Vec<bool>,
    pub(super) is_disk_full: Vec<bool>,
    pub(super) requests: Vec<ManualRequest>,
    /// The number of responses at the last check of the history.
    checked_responses: usize,
}

pub(super) enum ManualRequest {
    /// A write or a linearizable read, with the index of its record.
    Sent { node: usize, record: usize },
    /// A read of one node's own keyspace, which is not part of the history.
    Local { node: usize, value: Option<u64>, is_stale: bool },
}

impl<P: Protocol<Replica = Machine<R>>, R: replication::Protocol> Cluster<P> {
    /// Returns the cluster that [`crate::run`] simulates for this seed.
    pub(crate) fn drawn(
        seed: u64,
        options: &Options,
        protocol: fn(&Settings, &Options) -> P,
    ) -> Self {
        Self::new(crate::draw_world(seed, options, &protocol, 0).0, false)
    }

    pub(crate) fn manual(
        seed: u64,
        options: &Options,
        protocol: fn(&Settings, &Options) -> P,
    ) -> Self {
        let options = Options { faults: FaultSet::NONE, storm: MANUAL_DURATION, ..options.clone() };
        let mut random = Random::new(seed);
        let profile = Profile::manual(&mut random.fork());
        let (protocol, nodes) = (protocol(&profile.settings(), &options), options.nodes);
        crate::bug::plant(options.bug);
        let (nodes, timeline) = (nodes.unwrap_or(3), Timeline::new(0));
        let mut world = World::new(protocol, nodes, &options, profile, timeline, &mut random);
        // The nodes start together, so that the first picture has all of them.
        for node in 0..nodes {
            world.begin_startup(node, 0);
            world.shared.queue.remove(world.shared.queue.last_sequence());
            world.finish_startup(node, 0);
        }
        Self::new(world, true)
    }

    fn new(world: World<P>, is_manual: bool) -> Self {
        let none = vec![false; world.nodes.len()];
        let (is_cut_off, is_disk_full) = (none.clone(), none);
        Self { world, is_manual, is_cut_off, is_disk_full, requests: vec![], checked_responses: 0 }
    }

    fn act_on_node(&mut self, action: NodeAction, node: usize) {
        let world = &mut self.world;
        match action {
            NodeAction::Kill => {
                world.nodes[node].is_permanently_down = true;
                world.inject_crash(node, CrashKind::PowerLoss);
            }
            NodeAction::Start => {
                world.nodes[node].is_permanently_down = false;
                world.begin_startup(node, world.nodes[node].incarnation);
            }
            NodeAction::Pause => _ = world.nodes[node].backlog.get_or_insert_default(),
            NodeAction::Resume => world.resume(node),
            NodeAction::Cut | NodeAction::Join => {
                self.is_cut_off[node] = action == NodeAction::Cut;
                world.shared.network.partition(&self.is_cut_off);
                for flight in self.flights() {
                    if self.is_cut_off[flight.route.0] != self.is_cut_off[flight.route.1] {
                        self.world.shared.queue.remove(flight.id);
                    }
                }
            }
            NodeAction::Fill | NodeAction::Free => {
                self.is_disk_full[node] = action == NodeAction::Fill;
                let fault = self.is_disk_full[node].then_some(DiskFault::FullForOverwrites);
                world.nodes[node].disk.set_fault(fault);
            }
            NodeAction::Write | NodeAction::Read => self.send(node, action == NodeAction::Write),
            NodeAction::Peek => {
                let revision = world.nodes[node].server().map_or(0, |it| it.keyspace().revision());
                let seen = world.requests.iter().filter_map(|request| request.operation.observed);
                let is_stale = seen.map(|it| it.revision()).any(|it| it > revision.unsigned_abs());
                let value = self.local_value(node);
                self.requests.push(ManualRequest::Local { node, value, is_stale });
            }
            NodeAction::Begin | NodeAction::Refuse => {}
        }
    }

    /// Sends one request from a new client.
    fn send(&mut self, node: usize, is_write: bool) {
        let world = &mut self.world;
        let (client, request) = (world.clients.len(), world.requests.len());
        let writes = world.requests.iter().filter_map(|it| it.operation.action.resulting_value());
        let value = writes.count() as u64 + 1;
        let put = Put::new(key_name(0).as_str(), padded_value_text(value, 0).as_str());
        let (action, kind) = match is_write {
            true => (linearizability::Action::Put { value }, RequestKind::Write(Command::Put(put))),
            false => (linearizability::Action::Get, RequestKind::Read),
        };
        let mut new = Client::new(&world.shared.ids, &world.shared.profile.load, Random::new(0));
        (new.node, new.pending_request, new.is_manual) = (node, Some(request), true);
        world.clients.push(new);
        world.history_clock += 1;
        let (called, returned, observed) = (world.history_clock, None, None::<Observed>);
        let operation =
            Operation { client: client as u32, key: 0, called, returned, action, observed };
        world.requests.push(RequestRecord {
            operation,
            is_in_history: is_write,
            is_refused: false,
        });
        self.requests.push(ManualRequest::Sent { node, record: request });
        let deadline = world.shared.now + world.shared.profile.load.request_timeout;
        world.shared.queue.push(deadline, Event::ClientTimeout { client, request });
        if world.nodes[node].server().is_none() {
            return world.shared.replies.push((request, Reply::Refused));
        }
        let incarnation = world.nodes[node].incarnation;
        world.dispatch_or_defer(Event::ClientRequest { node, incarnation, request, key: 0, kind });
    }

    /// A drawn run checks its history at the end. A manual one has no end to wait for.
    fn check_history(&mut self) {
        let requests = &self.world.requests;
        let responses = requests.iter().filter(|it| it.operation.returned.is_some()).count();
        if std::mem::replace(&mut self.checked_responses, responses) == responses {
            return;
        }
        let history = requests.iter().filter(|it| it.is_in_history).map(|it| it.operation.clone());
        if let Verdict::Violated(fault) = linearizability::check(&history.collect::<Vec<_>>()) {
            self.world.shared.checker.report(Invariant::Linearizability, fault.to_string());
        }
    }

    fn finish_step(&mut self) {
        if self.is_manual {
            self.check_history();
        } else if self.world.is_over() {
            self.world.check_final_state();
            self.world.phase = Phase::Done;
        }
    }
}

impl<P: Protocol<Replica = Machine<R>>, R: replication::Protocol> Stepper for Cluster<P> {
    fn next_at(&self) -> Option<Time> {
        let (at, _) = self.world.shared.queue.peek()?;
        let is_over = if self.is_manual {
            at >= self.world.shared.faults_end_at
        } else {
            self.world.is_over()
        };
        (!is_over).then_some(at)
    }

    fn step(&mut self) -> Option<Note> {
        let before = self.observe_next_event();
        self.skip();
        self.narrate(before?)
    }

    fn skip(&mut self) {
        self.world.step();
        self.finish_step();
    }

    fn act(&mut self, action: &Action, at: Time) -> Option<Note> {
        self.world.shared.now = self.world.shared.now.max(at);
        let id = match *action {
            Action::Node(action, node) => {
                let actions = (node < self.world.nodes.len()).then(|| self.node(node).actions)?;
                actions.contains(&action).then(|| self.act_on_node(action, node))?;
                self.world.deliver_replies();
                self.finish_step();
                let has_stopped =
                    action == NodeAction::Write && self.world.nodes[node].server().is_none();
                return Some(Note::new(
                    if has_stopped { "disk-stops" } else { action.name() },
                    node,
                ));
            }
            Action::Drop(id) | Action::Delay(id) | Action::Copy(id) => id,
        };
        let flight = self.flights().into_iter().find(|flight| flight.id == id)?;
        let queue = &mut self.world.shared.queue;
        let Some((arrival, Event::Deliver { to, from, number, sent, bytes })) = queue.remove(id)
        else {
            unreachable!("a flight is a delivery in the queue");
        };
        for at in action.arrivals(arrival) {
            queue.push(at, Event::Deliver { to, from, number, sent, bytes: bytes.clone() });
        }
        Some(Note::about(action.name(), &flight))
    }

    fn view(&self) -> View {
        self.describe()
    }
}
