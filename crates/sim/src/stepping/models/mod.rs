//! The scenes that are not a cluster: a few parties on a network that only the user disturbs.
//!
//! Atomic commit, Paxos and the saga run the library's own state machines, and the lock service the
//! server's keyspace. The clients and services around them exist only here.

mod commitment;
mod locking;
mod ordering;
mod synod;
mod topology;

pub(super) use commitment::Commitment;
pub(super) use locking::{Locking, Variant};
pub(super) use ordering::Ordering;
pub(super) use synod::Synod;
pub(super) use topology::Topology;

use std::fmt::Display;
use std::time::Duration;

use althing_core::{NodeId, Time};

use super::{Action, Check, Flight, Node, NodeAction, Note, Status, Stepper, View};
use crate::queue::Queue;

/// The time of a message to the first node. Each further node is a little farther away, so that a
/// user can act between two arrivals.
const LATENCY: Duration = Duration::from_millis(100);
const LATENCY_PER_NODE: Duration = Duration::from_millis(12);

/// Parties that exchange messages. Each handler returns the rule that it applied.
pub(super) trait Model {
    type Message: Clone + Display;

    /// Returns each party's name, role, facts and own actions.
    fn nodes(&self) -> Vec<Node>;

    fn checks(&self) -> Vec<Check>;

    /// Starts a party, at the beginning or with only its durable state after a crash.
    fn start(&mut self, party: &mut Party<Self::Message>, is_restart: bool);

    fn receive(
        &mut self,
        party: &mut Party<Self::Message>,
        from: usize,
        message: Self::Message,
    ) -> &'static str;

    /// Returns `None` if the timer has no effect any more.
    fn time_out(&mut self, party: &mut Party<Self::Message>) -> Option<&'static str>;

    /// Applies one of the party's own actions.
    fn act(&mut self, party: &mut Party<Self::Message>, action: NodeAction);
}

/// The party that takes a step, and the effects of that step.
pub(super) struct Party<M> {
    index: usize,
    sends: Vec<(usize, M)>,
    /// A new timer, which replaces the party's earlier one.
    timer: Option<Duration>,
}

impl<M> Party<M> {
    fn send(&mut self, to: usize, message: M) {
        self.sends.push((to, message));
    }

    const fn wake_after(&mut self, millis: u64) {
        self.timer = Some(Duration::from_millis(millis));
    }
}

pub(super) struct Network<M: Model> {
    model: M,
    now: Time,
    queue: Queue<Event<M::Message>>,
    hosts: Vec<Host<M::Message>>,
}

enum Event<M> {
    Deliver { from: usize, to: usize, sent: Time, message: M },
    Timeout(usize),
}

struct Host<M> {
    status: Status,
    is_cut_off: bool,
    /// The sequence number and time of the timer in the queue.
    timer: Option<(u64, Time)>,
    /// The events of a pause.
    backlog: Vec<Event<M>>,
}

/// Maximum number of events that wait for a paused party. Further messages are lost.
const BACKLOG_MAX: usize = 100;

impl<M: Model> Network<M> {
    pub(super) fn new(model: M) -> Self {
        let host = |_| Host { status: Status::Up, is_cut_off: false, timer: None, backlog: vec![] };
        let hosts = model.nodes().iter().map(host).collect();
        let mut network = Self { model, now: Time::ZERO, queue: Queue::new(), hosts };
        for index in 0..network.hosts.len() {
            network.run(index, |model, party| model.start(party, false));
        }
        network
    }

    fn run<T>(
        &mut self,
        index: usize,
        step: impl FnOnce(&mut M, &mut Party<M::Message>) -> T,
    ) -> T {
        let mut party = Party { index, sends: Vec::new(), timer: None };
        let result = step(&mut self.model, &mut party);
        for (to, message) in party.sends {
            if self.hosts[index].is_cut_off == self.hosts[to].is_cut_off {
                let at = self.now + LATENCY + LATENCY_PER_NODE * to as u32;
                self.queue.push(at, Event::Deliver { from: index, to, sent: self.now, message });
            }
        }
        if let Some(delay) = party.timer {
            self.cancel_timer(index);
            self.queue.push(self.now + delay, Event::Timeout(index));
            self.hosts[index].timer = Some((self.queue.last_sequence(), self.now + delay));
        }
        result
    }

    fn cancel_timer(&mut self, index: usize) {
        if let Some((sequence, _)) = self.hosts[index].timer.take() {
            self.queue.remove(sequence);
        }
    }

    fn flights(&self) -> Vec<Flight> {
        self.queue.events().into_iter().filter_map(|(id, at, it)| flight(id, at, it)).collect()
    }

    fn act_on_node(&mut self, action: NodeAction, index: usize) {
        let host = &mut self.hosts[index];
        match action {
            NodeAction::Kill => {
                (host.status, host.backlog) = (Status::Down, Vec::new());
                self.cancel_timer(index);
            }
            NodeAction::Start => {
                host.status = Status::Up;
                self.run(index, |model, party| model.start(party, true));
            }
            NodeAction::Pause => host.status = Status::Paused,
            NodeAction::Resume => {
                host.status = Status::Up;
                host.backlog.drain(..).for_each(|event| self.queue.push(self.now, event));
            }
            NodeAction::Cut | NodeAction::Join => {
                host.is_cut_off = action == NodeAction::Cut;
                for Flight { id, route: (from, to), .. } in self.flights() {
                    if self.hosts[from].is_cut_off != self.hosts[to].is_cut_off {
                        self.queue.remove(id);
                    }
                }
            }
            own => self.run(index, |model, party| model.act(party, own)),
        }
    }
}

impl<M: Model> Stepper for Network<M> {
    fn next_at(&self) -> Option<Time> {
        self.queue.peek().map(|(at, _)| at)
    }

    fn step(&mut self) -> Option<Note> {
        let (at, event) = self.queue.pop()?;
        self.now = at;
        let flight = flight(0, at, &event);
        let (Event::Deliver { to: index, .. } | Event::Timeout(index)) = event;
        let host = &mut self.hosts[index];
        host.timer = host.timer.filter(|_| flight.is_some());
        let rule = match (host.status, event) {
            (Status::Down, _) => "lost",
            (Status::Paused, event) => {
                if host.backlog.len() < BACKLOG_MAX || flight.is_none() {
                    host.backlog.push(event);
                }
                flight.as_ref().map(|_| "waits")?
            }
            (Status::Up, Event::Timeout(_)) => self.run(index, M::time_out)?,
            (Status::Up, Event::Deliver { from, message, .. }) => {
                self.run(index, |model, party| model.receive(party, from, message))
            }
        };
        Some(flight.map_or_else(|| Note::new(rule, index), |flight| Note::about(rule, &flight)))
    }

    fn act(&mut self, action: &Action, at: Time) -> Option<Note> {
        self.now = self.now.max(at);
        let id = match *action {
            Action::Node(action, index) => {
                let is_possible = self.view().nodes.get(index)?.actions.contains(&action);
                is_possible.then(|| self.act_on_node(action, index))?;
                return Some(Note::new(action.name(), index));
            }
            Action::Drop(id) | Action::Delay(id) | Action::Copy(id) => id,
        };
        let flight = self.flights().into_iter().find(|flight| flight.id == id)?;
        if let Some((arrival, Event::Deliver { from, to, sent, message })) = self.queue.remove(id) {
            for at in action.arrivals(arrival) {
                self.queue.push(at, Event::Deliver { from, to, sent, message: message.clone() });
            }
        }
        Some(Note::about(action.name(), &flight))
    }

    fn view(&self) -> View {
        let mut nodes = self.model.nodes();
        for (node, host) in nodes.iter_mut().zip(&self.hosts) {
            (node.status, node.is_cut_off) = (host.status, host.is_cut_off);
            node.timer = host.timer.map(|(_, at)| at);
            let own = std::mem::take(&mut node.actions).into_iter();
            node.actions = node.faults();
            node.actions.extend(own.filter(|_| host.status == Status::Up));
        }
        let (flights, checks) = (self.flights(), self.model.checks());
        View { now: self.now, nodes, flights, checks, ..View::default() }
    }
}

fn flight<M: Display>(id: u64, at: Time, event: &Event<M>) -> Option<Flight> {
    let Event::Deliver { from, to, sent, message } = event else { return None };
    let text = message.to_string();
    let kind = text.split('(').next()?.to_owned();
    Some(Flight { id, route: (*from, *to), times: (*sent, at), kind, text })
}

fn node(name: &str, role: &'static str, facts: Vec<(&'static str, String)>) -> Node {
    Node { name: name.to_owned(), role, facts, ..Node::default() }
}

fn check(name: &str, holds: bool) -> Check {
    Check { name: name.to_owned(), violation: (!holds).then(String::new) }
}

fn id_of(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1).expect("it is not zero")
}

const fn index_of(id: NodeId) -> usize {
    id.number() as usize - 1
}
