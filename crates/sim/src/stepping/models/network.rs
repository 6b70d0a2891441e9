//! Runs the parties of a model: their messages, their timers, and the user's faults.

use std::time::Duration;

use althing_core::Time;

use super::{Model, Party, Rule};
use crate::queue::Queue;
use crate::stepping::{Action, Flight, NodeAction, Note, Partition, Status, Stepper, View};

/// The time of a message to the first node. Each further node is a little farther away, so that a
/// user can act between two arrivals.
const LATENCY: Duration = Duration::from_millis(100);
const LATENCY_PER_NODE: Duration = Duration::from_millis(12);
/// Maximum number of events that wait for a paused party. Further messages are lost.
const BACKLOG_MAX: usize = 100;

pub(in crate::stepping) struct Network<M: Model> {
    model: M,
    now: Time,
    queue: Queue<Event<M::Message>>,
    hosts: Vec<Host<M::Message>>,
    partition: Partition,
}

#[derive(Clone)]
enum Event<M> {
    Deliver { from: usize, to: usize, sent: Time, message: M },
    Timeout(usize),
}

struct Host<M> {
    status: Status,
    /// The sequence number and time of the timer in the queue.
    timer: Option<(u64, Time)>,
    /// The events of a pause.
    backlog: Vec<Event<M>>,
}

impl<M: Model + 'static> Network<M> {
    pub(in crate::stepping) fn new(model: M) -> Self {
        let count = model.nodes().len();
        let host = |_| Host { status: Status::Up, timer: None, backlog: Vec::new() };
        let hosts = (0..count).map(host).collect();
        let partition = Partition::new(count);
        let mut network = Self { model, now: Time::ZERO, queue: Queue::new(), hosts, partition };
        (0..count).for_each(|index| network.start(index));
        network
    }

    pub(in crate::stepping) fn boxed(model: M) -> Box<dyn Stepper> {
        Box::new(Self::new(model))
    }

    pub(in crate::stepping) fn run_for(mut self, time: Duration) -> Self {
        while self.next_at().is_some_and(|at| at < Time::ZERO + time) {
            self.step();
        }
        self
    }

    fn start(&mut self, index: usize) {
        self.run(index, |model, party| {
            model.start(party);
            None
        });
    }

    fn run(
        &mut self,
        index: usize,
        step: impl FnOnce(&mut M, &mut Party<M::Message>) -> Option<Rule>,
    ) -> Option<Note> {
        let now = self.now;
        let timer = self.hosts[index].timer.map(|(_, at)| at);
        let mut party = Party { index, now, timer, sends: Vec::new(), values: Vec::new() };
        let rule = step(&mut self.model, &mut party);
        for (to, message, size) in party.sends {
            let at = now + LATENCY + LATENCY_PER_NODE * to as u32 + size;
            self.queue.push(at, Event::Deliver { from: index, to, sent: now, message });
            self.partition.inspect(self.queue.last_sequence(), index, to);
        }
        if party.timer != timer {
            self.set_timer(index, party.timer);
        }
        Some(Note { values: party.values, ..Note::new(rule?, index) })
    }

    fn set_timer(&mut self, index: usize, at: Option<Time>) {
        if let Some((sequence, _)) = self.hosts[index].timer.take() {
            self.queue.remove(sequence);
        }
        if let Some(at) = at {
            self.queue.push(at.max(self.now), Event::Timeout(index));
            self.hosts[index].timer = Some((self.queue.last_sequence(), at));
        }
    }

    fn flights(&self) -> Vec<Flight> {
        self.queue.events().into_iter().filter_map(|(id, at, it)| self.flight(id, at, it)).collect()
    }

    fn flight(&self, id: u64, at: Time, event: &Event<M::Message>) -> Option<Flight> {
        let Event::Deliver { from, to, sent, message } = event else { return None };
        let (label, tone) = self.model.label(message);
        Some(Flight {
            id,
            route: (*from, *to),
            times: (*sent, at),
            kind: label.split(' ').next()?.to_owned(),
            text: label.clone(),
            label,
            tone,
            is_blocked: self.partition.is_blocked(id),
        })
    }

    fn act_on_node(&mut self, action: NodeAction, index: usize) -> Option<Note> {
        let host = &mut self.hosts[index];
        match action {
            NodeAction::Kill => {
                (host.status, host.backlog) = (Status::Down, Vec::new());
                self.set_timer(index, None);
                self.model.crash(index);
            }
            NodeAction::Start => {
                host.status = Status::Up;
                self.start(index);
            }
            NodeAction::Pause => host.status = Status::Paused,
            NodeAction::Resume => {
                host.status = Status::Up;
                for event in std::mem::take(&mut host.backlog) {
                    match event {
                        Event::Timeout(_) => self.set_timer(index, Some(self.now)),
                        Event::Deliver { .. } => self.queue.push(self.now, event),
                    }
                }
            }
            NodeAction::Cut | NodeAction::Join => {
                self.partition.set_cut_off(index, action == NodeAction::Cut);
                for Flight { id, route: (from, to), .. } in self.flights() {
                    self.partition.inspect(id, from, to);
                }
            }
            own => return self.run(index, |model, party| Some(model.act(party, own))),
        }
        Some(Note::new(action.name(), index))
    }
}

impl<M: Model + 'static> Stepper for Network<M> {
    fn next_at(&self) -> Option<Time> {
        self.queue.peek().map(|(at, _)| at)
    }

    fn step(&mut self) -> Option<Note> {
        let id = self.queue.next_sequence()?;
        let (at, event) = self.queue.pop()?;
        self.now = at;
        let about = self.flight(id, at, &event).map(|flight| Note::about("", &flight));
        let (Event::Deliver { to: index, .. } | Event::Timeout(index)) = event;
        let host = &mut self.hosts[index];
        host.timer = host.timer.filter(|_| about.is_some());
        let own = match (host.status, event) {
            _ if self.partition.take(id) => Note::new("blocked", index),
            (Status::Down, _) => Note::new("lost", index),
            (Status::Paused, event) => {
                if host.backlog.len() < BACKLOG_MAX || about.is_none() {
                    host.backlog.push(event);
                }
                about.as_ref().map(|_| Note::new("waits", index))?
            }
            (Status::Up, Event::Timeout(_)) => return self.run(index, M::time_out),
            (Status::Up, Event::Deliver { from, message, .. }) => {
                self.run(index, |model, party| Some(model.receive(party, from, message)))?
            }
        };
        let about = about?;
        Some(Note { rule: own.rule, values: [about.values, own.values].concat(), ..about })
    }

    fn act(&mut self, action: &Action) -> Option<Note> {
        let id = match *action {
            Action::Node(action, index) => {
                let is_possible = self.view().nodes.get(index)?.actions.contains(&action);
                return is_possible.then(|| self.act_on_node(action, index))?;
            }
            Action::Drop(id) | Action::Delay(id) | Action::Copy(id) => id,
        };
        let flight = self.flights().into_iter().find(|flight| flight.id == id)?;
        let (arrival, event) = self.queue.remove(id)?;
        self.partition.take(id);
        for at in action.arrivals(arrival) {
            self.queue.push(at, event.clone());
            self.partition.inspect(self.queue.last_sequence(), flight.route.0, flight.route.1);
        }
        Some(Note::about(action.name(), &flight))
    }

    fn view(&self) -> View {
        let mut nodes = self.model.nodes();
        for (index, (node, host)) in nodes.iter_mut().zip(&self.hosts).enumerate() {
            (node.status, node.is_cut_off) = (host.status, self.partition.is_cut_off(index));
            node.timer = host.timer.map(|(_, at)| at).filter(|_| M::SHOWS_TIMERS);
            node.actions.retain(|_| host.status == Status::Up);
            node.actions.extend(node.faults());
        }
        let flights = self.flights();
        let checks = self.model.checks();
        View { now: self.now, nodes, flights, checks, ..View::default() }
    }
}
