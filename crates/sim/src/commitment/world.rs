//! The event loop and fault injection for one simulated transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_atomic_commit::{Decision, Party, Step};
use althing_core::{NodeId, Random, Time};

use super::{Axiom, Options, Outcome, Violation};
use crate::queue::Queue;

const MILLISECOND: Duration = Duration::from_millis(1);
/// Duration of the fault phase.
const STORM: Duration = Duration::from_secs(2);
/// Time after the fault phase within which all parties must decide.
const PATIENCE: Duration = Duration::from_secs(60);

/// The parties of one transaction, with their network and disks.
pub(super) struct World<P: Party> {
    seed: u64,
    options: Options,
    is_possible: bool,
    /// The party that starts the transaction.
    first: NodeId,
    members: BTreeMap<NodeId, Member<P>>,
    queue: Queue<Event<P>>,
    now: Time,
    random: Random,
    /// Minimum time until a waiting party times out.
    patience: Duration,
    /// Probability of each of message loss, delay and duplication during the fault phase.
    mishap: f64,
    /// One side of the current partition, and when the partition ends.
    cut: (BTreeSet<NodeId>, Time),
    decided: BTreeSet<(NodeId, Decision)>,
    violations: Vec<Violation>,
    messages: u64,
    faults: u64,
}

struct Member<P: Party> {
    party: P,
    disk: Option<P::Record>,
    /// Incremented at each crash. Writes of an earlier incarnation are discarded.
    life: u32,
    /// Incremented when the timer is reset. Only the latest timer fires.
    alarm: u32,
    is_up: bool,
    /// When all queued writes complete.
    written_at: Time,
    /// Number of steps whose write or messages are still pending.
    unwritten: u32,
}

enum Event<P: Party> {
    Deliver { from: NodeId, to: NodeId, message: P::Message },
    Written { node: NodeId, life: u32, step: Step<P>, decision: Option<Decision> },
    TimeUp { node: NodeId, alarm: u32 },
    Crash(NodeId),
    Start(NodeId),
    Cut,
}

impl<P> World<P>
where
    P: Party,
    P::Record: Clone,
    P::Message: Clone,
{
    pub(super) fn new(
        seed: u64,
        options: &Options,
        parties: Vec<(NodeId, P)>,
        first: NodeId,
        is_possible: bool,
        mut random: Random,
    ) -> Self {
        let member = |party| Member {
            party,
            disk: None,
            life: 0,
            alarm: 0,
            is_up: true,
            written_at: Time::ZERO,
            unwritten: 0,
        };
        Self {
            seed,
            options: *options,
            is_possible,
            first,
            members: parties.into_iter().map(|(node, party)| (node, member(party))).collect(),
            queue: Queue::new(),
            now: Time::ZERO,
            patience: if options.has_faults && random.chance(0.4) { 3 } else { 30 } * MILLISECOND,
            mishap: if random.chance(0.3) { 0.3 } else { 0.05 },
            random,
            cut: (BTreeSet::new(), Time::ZERO),
            decided: BTreeSet::new(),
            violations: Vec::new(),
            messages: 0,
            faults: 0,
        }
    }

    pub(super) fn live(mut self) -> Outcome {
        self.expect_faults();
        for node in self.members.keys().copied().collect::<Vec<_>>() {
            self.step(node, P::begin);
            self.expect_time_up(node);
        }
        while let Some((at, event)) = self.queue.pop() {
            if at > Time::ZERO + STORM + PATIENCE
                || self.is_settled()
                || !self.violations.is_empty()
            {
                break;
            }
            self.now = at;
            self.happen(event);
        }
        self.judge_end();
        Outcome {
            seed: self.seed,
            decision: self.decided.iter().next().map(|(_, decision)| *decision),
            violations: self.violations,
            simulated: self.now.since(Time::ZERO),
            messages: self.messages,
            faults: self.faults,
        }
    }

    fn expect_faults(&mut self) {
        if self.options.loses_coordinator {
            let at = self.random.duration(Duration::ZERO, 20 * MILLISECOND);
            self.queue.push(Time::ZERO + at, Event::Crash(self.first));
        }
        if !self.options.has_faults {
            return;
        }
        let nodes: Vec<NodeId> = self.members.keys().copied().collect();
        for _ in 0..self.random.below(5) {
            let node = nodes[self.random.below(nodes.len() as u64) as usize];
            let at = Time::ZERO + self.early();
            self.queue.push(at, Event::Crash(node));
        }
        for _ in 0..self.random.below(5) {
            let at = Time::ZERO + self.early();
            self.queue.push(at, Event::Cut);
        }
    }

    /// Draws a time in the fault phase. Early times are more likely, because transactions are
    /// short.
    fn early(&mut self) -> Duration {
        let most = if self.random.chance(0.8) { 10 * self.patience } else { STORM };
        self.random.duration(Duration::ZERO, most)
    }

    /// Draws the duration of a fault: usually a few timeouts, sometimes much longer.
    fn span(&mut self) -> Duration {
        let most = if self.random.chance(0.7) { 10 * self.patience } else { STORM / 2 };
        self.random.duration(MILLISECOND, most)
    }

    fn happen(&mut self, event: Event<P>) {
        match event {
            Event::Deliver { from, to, message } => {
                if self.members.get(&to).is_some_and(|member| member.is_up) {
                    self.step(to, |party| party.receive(from, message));
                    self.expect_time_up(to);
                }
            }
            Event::Written { node, life, step, decision } => {
                if self.members[&node].life == life {
                    self.written(node, step, decision);
                }
            }
            Event::TimeUp { node, alarm } => {
                let member = &self.members[&node];
                if member.alarm == alarm && member.is_up && member.party.is_waiting() {
                    self.step(node, P::time_out);
                    self.expect_time_up(node);
                }
            }
            Event::Crash(node) => self.crash(node),
            Event::Start(node) => {
                let member = self.members.get_mut(&node).expect("the node is a party");
                member.party = member.party.restart(member.disk.clone());
                member.is_up = true;
                let decision = member.party.decision();
                self.expect_time_up(node);
                self.look(node, decision);
            }
            Event::Cut => {
                self.faults += 1;
                let nodes: Vec<NodeId> = self.members.keys().copied().collect();
                let side = nodes.into_iter().filter(|_| self.random.chance(0.5)).collect();
                let until = self.now + self.span();
                self.cut = (side, until.min(Time::ZERO + STORM));
            }
        }
    }

    fn crash(&mut self, node: NodeId) {
        let is_gone = self.is_gone(node);
        let member = self.members.get_mut(&node).expect("the node is a party");
        if !member.is_up {
            return;
        }
        self.faults += 1;
        member.is_up = false;
        member.life += 1;
        member.written_at = self.now;
        member.unwritten = 0;
        if !is_gone {
            let back = self.now + self.span();
            self.queue.push(back, Event::Start(node));
        }
    }

    /// Runs one step of a party. Its messages are sent after its write and all earlier ones
    /// complete.
    fn step(&mut self, node: NodeId, act: impl FnOnce(&mut P) -> Step<P>) {
        let member = self.members.get_mut(&node).expect("the node is a party");
        let step = act(&mut member.party);
        if step.state().is_some() {
            let takes = self.random.duration(MILLISECOND / 10, 2 * MILLISECOND);
            member.written_at = member.written_at.max(self.now) + takes;
        }
        member.unwritten += 1;
        let (at, life) = (member.written_at.max(self.now), member.life);
        let decision = member.party.decision();
        self.queue.push(at, Event::Written { node, life, step, decision });
    }

    fn written(&mut self, node: NodeId, step: Step<P>, decision: Option<Decision>) {
        let member = self.members.get_mut(&node).expect("the node is a party");
        member.unwritten -= 1;
        if let Some(record) = step.state() {
            member.disk = Some(record.clone());
        }
        self.look(node, decision);
        for (to, message) in step.written() {
            self.send(node, to, message);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: P::Message) {
        self.messages += 1;
        let is_storm = self.options.has_faults && self.now < Time::ZERO + STORM;
        let (side, until) = &self.cut;
        let is_cut = self.now < *until && side.contains(&from) != side.contains(&to);
        if is_cut || is_storm && self.random.chance(self.mishap) {
            self.faults += 1;
            return;
        }
        let copies = if is_storm && self.random.chance(self.mishap) { 2 } else { 1 };
        self.faults += copies - 1;
        for _ in 0..copies {
            let is_late = is_storm && self.random.chance(self.mishap);
            let takes = if is_late {
                self.span()
            } else {
                self.random.duration(MILLISECOND / 10, MILLISECOND)
            };
            let at = self.now + takes;
            self.queue.push(at, Event::Deliver { from, to, message: message.clone() });
        }
    }

    /// Restarts the party's timer with a random timeout.
    fn expect_time_up(&mut self, node: NodeId) {
        let at = self.now + self.random.duration(self.patience, 6 * self.patience);
        let member = self.members.get_mut(&node).expect("the node is a party");
        member.alarm += 1;
        self.queue.push(at, Event::TimeUp { node, alarm: member.alarm });
    }

    /// Records a party's durable decision and checks agreement and validity.
    fn look(&mut self, node: NodeId, decision: Option<Decision>) {
        let Some(decision) = decision.filter(|it| self.decided.insert((node, *it))) else { return };
        let others = self.decided.iter().any(|(_, other)| *other != decision);
        if others {
            self.report(Axiom::Agreement);
        } else if decision == Decision::Commit && !self.is_possible {
            self.report(Axiom::Validity);
        }
    }

    /// Returns whether all parties are finished, except for a permanently crashed coordinator.
    fn is_settled(&self) -> bool {
        self.members.iter().all(|(node, member)| {
            let is_busy = member.party.is_waiting() || member.unwritten > 0;
            if member.is_up { !is_busy } else { self.is_gone(*node) }
        })
    }

    fn is_gone(&self, node: NodeId) -> bool {
        self.options.loses_coordinator && node == self.first
    }

    fn judge_end(&mut self) {
        if !self.violations.is_empty() {
            return;
        }
        let is_commit = self.decided.iter().any(|(_, decision)| *decision == Decision::Commit);
        let is_calm = !self.options.has_faults && !self.options.loses_coordinator;
        if !self.is_settled() {
            self.report(Axiom::Termination);
        } else if is_calm && self.is_possible != is_commit {
            self.report(Axiom::Usefulness);
        }
    }

    fn report(&mut self, axiom: Axiom) {
        let waiting = self.members.iter().filter(|(_, member)| member.party.is_waiting());
        let waiting = waiting.map(|(node, _)| *node).collect();
        let decisions = self.decided.iter().copied().collect();
        self.violations.push(Violation { axiom, decisions, waiting });
    }
}
