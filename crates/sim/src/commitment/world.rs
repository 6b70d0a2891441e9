//! The event loop and fault injection for one simulated transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use althing_atomic_commit::{Decision, Party, Step};
use althing_core::{NodeId, Random, Time};

use super::{Options, Outcome, Property, Violation, check_decision};
use crate::queue::Queue;

const MILLISECOND: Duration = Duration::from_millis(1);
/// Duration of the fault phase.
const FAULT_PHASE: Duration = Duration::from_secs(2);
/// Time after the fault phase within which all parties must decide.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);

/// The parties of one transaction, with their network and disks.
pub(super) struct World<P: Party> {
    seed: u64,
    options: Options,
    all_vote_yes: bool,
    /// The party that starts the transaction.
    first: NodeId,
    members: BTreeMap<NodeId, Process<P>>,
    queue: Queue<Event<P>>,
    now: Time,
    random: Random,
    /// Minimum time until a waiting party times out.
    timeout_min: Duration,
    /// Probability of each of message loss, delay and duplication during the fault phase.
    fault_rate: f64,
    /// One side of the current partition, and when the partition ends.
    cut: (BTreeSet<NodeId>, Time),
    decided: BTreeSet<(NodeId, Decision)>,
    violations: Vec<Violation>,
    messages: u64,
    faults: u64,
}

struct Process<P: Party> {
    party: P,
    disk: Option<P::Record>,
    /// Incremented at each crash. Writes of an earlier incarnation are discarded.
    incarnation: u32,
    /// Incremented when the timer is reset. Only the latest timer fires.
    timer: u32,
    is_up: bool,
    /// When all queued writes complete.
    written_at: Time,
    /// Number of steps whose write or messages are still pending.
    pending_steps: u32,
}

enum Event<P: Party> {
    Deliver { from: NodeId, to: NodeId, message: P::Message },
    Written { node: NodeId, incarnation: u32, step: Step<P>, decision: Option<Decision> },
    Timeout { node: NodeId, timer: u32 },
    Crash(NodeId),
    Start(NodeId),
    Partition,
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
        all_vote_yes: bool,
        mut random: Random,
    ) -> Self {
        let member = |party| Process {
            party,
            disk: None,
            incarnation: 0,
            timer: 0,
            is_up: true,
            written_at: Time::ZERO,
            pending_steps: 0,
        };
        Self {
            seed,
            options: *options,
            all_vote_yes,
            first,
            members: parties.into_iter().map(|(node, party)| (node, member(party))).collect(),
            queue: Queue::new(),
            now: Time::ZERO,
            timeout_min: if options.has_faults && random.chance(0.4) { 3 } else { 30 }
                * MILLISECOND,
            fault_rate: if random.chance(0.3) { 0.3 } else { 0.05 },
            random,
            cut: (BTreeSet::new(), Time::ZERO),
            decided: BTreeSet::new(),
            violations: Vec::new(),
            messages: 0,
            faults: 0,
        }
    }

    pub(super) fn run(mut self) -> Outcome {
        self.schedule_faults();
        for node in self.members.keys().copied().collect::<Vec<_>>() {
            self.step_party(node, P::begin);
            self.reset_timer(node);
        }
        while let Some((at, event)) = self.queue.pop() {
            if at > Time::ZERO + FAULT_PHASE + DECISION_TIMEOUT
                || self.is_finished()
                || !self.violations.is_empty()
            {
                break;
            }
            self.now = at;
            self.handle(event);
        }
        self.check_final_state();
        Outcome {
            seed: self.seed,
            decision: self.decided.iter().next().map(|(_, decision)| *decision),
            violations: self.violations,
            simulated: self.now.since(Time::ZERO),
            messages: self.messages,
            faults: self.faults,
        }
    }

    fn schedule_faults(&mut self) {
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
            let at = Time::ZERO + self.draw_fault_time();
            self.queue.push(at, Event::Crash(node));
        }
        for _ in 0..self.random.below(5) {
            let at = Time::ZERO + self.draw_fault_time();
            self.queue.push(at, Event::Partition);
        }
    }

    /// Draws a time in the fault phase. Early times are more likely, because transactions are
    /// short.
    fn draw_fault_time(&mut self) -> Duration {
        let most = if self.random.chance(0.8) { 10 * self.timeout_min } else { FAULT_PHASE };
        self.random.duration(Duration::ZERO, most)
    }

    /// Draws the duration of a fault: usually a few timeouts, sometimes much longer.
    fn draw_fault_duration(&mut self) -> Duration {
        let most = if self.random.chance(0.7) { 10 * self.timeout_min } else { FAULT_PHASE / 2 };
        self.random.duration(MILLISECOND, most)
    }

    fn handle(&mut self, event: Event<P>) {
        match event {
            Event::Deliver { from, to, message } => {
                if self.members.get(&to).is_some_and(|member| member.is_up) {
                    self.step_party(to, |party| party.receive(from, message));
                    self.reset_timer(to);
                }
            }
            Event::Written { node, incarnation, step, decision } => {
                if self.members[&node].incarnation == incarnation {
                    self.on_write_done(node, step, decision);
                }
            }
            Event::Timeout { node, timer } => {
                let member = &self.members[&node];
                if member.timer == timer && member.is_up && member.party.is_waiting() {
                    self.step_party(node, P::time_out);
                    self.reset_timer(node);
                }
            }
            Event::Crash(node) => self.crash(node),
            Event::Start(node) => {
                let member = self.members.get_mut(&node).expect("the node is a party");
                member.party = member.party.restart(member.disk.clone());
                member.is_up = true;
                let decision = member.party.decision();
                self.reset_timer(node);
                self.record_and_check_decision(node, decision);
            }
            Event::Partition => {
                self.faults += 1;
                let nodes: Vec<NodeId> = self.members.keys().copied().collect();
                let side = nodes.into_iter().filter(|_| self.random.chance(0.5)).collect();
                let until = self.now + self.draw_fault_duration();
                self.cut = (side, until.min(Time::ZERO + FAULT_PHASE));
            }
        }
    }

    fn crash(&mut self, node: NodeId) {
        let is_permanently_down = self.is_permanently_down(node);
        let member = self.members.get_mut(&node).expect("the node is a party");
        if !member.is_up {
            return;
        }
        self.faults += 1;
        member.is_up = false;
        member.incarnation += 1;
        member.written_at = self.now;
        member.pending_steps = 0;
        if !is_permanently_down {
            let back = self.now + self.draw_fault_duration();
            self.queue.push(back, Event::Start(node));
        }
    }

    /// Runs one step of a party. Its messages are sent after its write and all earlier ones
    /// complete.
    fn step_party(&mut self, node: NodeId, act: impl FnOnce(&mut P) -> Step<P>) {
        let member = self.members.get_mut(&node).expect("the node is a party");
        let step = act(&mut member.party);
        if step.state().is_some() {
            let takes = self.random.duration(MILLISECOND / 10, 2 * MILLISECOND);
            member.written_at = member.written_at.max(self.now) + takes;
        }
        member.pending_steps += 1;
        let at = member.written_at.max(self.now);
        let incarnation = member.incarnation;
        let decision = member.party.decision();
        self.queue.push(at, Event::Written { node, incarnation, step, decision });
    }

    fn on_write_done(&mut self, node: NodeId, step: Step<P>, decision: Option<Decision>) {
        let member = self.members.get_mut(&node).expect("the node is a party");
        member.pending_steps -= 1;
        if let Some(record) = step.state() {
            member.disk = Some(record.clone());
        }
        self.record_and_check_decision(node, decision);
        for (to, message) in step.written() {
            self.send(node, to, message);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: P::Message) {
        self.messages += 1;
        let is_fault_phase = self.options.has_faults && self.now < Time::ZERO + FAULT_PHASE;
        let (side, until) = &self.cut;
        let is_cut = self.now < *until && side.contains(&from) != side.contains(&to);
        if is_cut || is_fault_phase && self.random.chance(self.fault_rate) {
            self.faults += 1;
            return;
        }
        let copies = if is_fault_phase && self.random.chance(self.fault_rate) { 2 } else { 1 };
        self.faults += copies - 1;
        for _ in 0..copies {
            let is_late = is_fault_phase && self.random.chance(self.fault_rate);
            let takes = if is_late {
                self.draw_fault_duration()
            } else {
                self.random.duration(MILLISECOND / 10, MILLISECOND)
            };
            let at = self.now + takes;
            self.queue.push(at, Event::Deliver { from, to, message: message.clone() });
        }
    }

    /// Restarts the party's timer with a random timeout.
    fn reset_timer(&mut self, node: NodeId) {
        let at = self.now + self.random.duration(self.timeout_min, 6 * self.timeout_min);
        let member = self.members.get_mut(&node).expect("the node is a party");
        member.timer += 1;
        self.queue.push(at, Event::Timeout { node, timer: member.timer });
    }

    /// Records a party's durable decision and checks agreement and validity.
    fn record_and_check_decision(&mut self, node: NodeId, decision: Option<Decision>) {
        let Some(decision) = decision.filter(|it| self.decided.insert((node, *it))) else { return };
        if let Some(property) = check_decision(decision, &self.decided, self.all_vote_yes) {
            self.report_violation(property);
        }
    }

    /// Returns whether all parties are finished, except for a permanently crashed coordinator.
    fn is_finished(&self) -> bool {
        self.members.iter().all(|(node, member)| {
            let is_busy = member.party.is_waiting() || member.pending_steps > 0;
            if member.is_up { !is_busy } else { self.is_permanently_down(*node) }
        })
    }

    fn is_permanently_down(&self, node: NodeId) -> bool {
        self.options.loses_coordinator && node == self.first
    }

    fn check_final_state(&mut self) {
        if !self.violations.is_empty() {
            return;
        }
        let is_commit = self.decided.iter().any(|(_, decision)| *decision == Decision::Commit);
        let is_fault_free = !self.options.has_faults && !self.options.loses_coordinator;
        if !self.is_finished() {
            self.report_violation(Property::Termination);
        } else if is_fault_free && self.all_vote_yes != is_commit {
            self.report_violation(Property::NonTriviality);
        }
    }

    fn report_violation(&mut self, property: Property) {
        let waiting = self.members.iter().filter(|(_, member)| member.party.is_waiting());
        let waiting = waiting.map(|(node, _)| *node).collect();
        let decisions = self.decided.iter().copied().collect();
        self.violations.push(Violation { property, decisions, waiting });
    }
}
