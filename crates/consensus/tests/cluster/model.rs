//! Model checks of a small group: explores the orders of message deliveries, timeouts, disk writes
//! and crashes, up to a state limit. An undelivered message counts as lost.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use stateright::{Checker, CheckerBuilder, HasDiscoveries, Model, Property, UniformChooser};

use super::*;

/// The group size and the budget for each kind of event.
#[derive(Clone, Copy, Debug)]
struct Plan {
    nodes: u64,
    /// The number of timeouts for each of the first nodes.
    timeouts: &'static [usize],
    proposals: usize,
    /// The number of duplicated messages.
    repeats: usize,
    /// The number of crashes, each followed by an immediate restart.
    deaths: usize,
    /// The node whose writes complete only as explicit steps.
    slow: Option<u64>,
    bug: Option<Bug>,
}

/// One state of the model: the cluster and the remaining budget.
#[derive(Clone)]
struct Moment<P: Protocol> {
    cluster: Cluster<P>,
    timeouts: Vec<usize>,
    proposals: usize,
    repeats: usize,
    deaths: usize,
    /// An invariant was violated on the path to this state.
    is_broken: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Delivers the in-flight message at this position, oldest first.
    Deliver(usize),
    /// Delivers a copy of this message, and keeps it in flight.
    Repeat(usize),
    /// Fires this node's election or heartbeat timer.
    Timeout(NodeId),
    /// Proposes a command on this leader.
    Propose(NodeId),
    /// Completes one write on this node's disk.
    Persist(NodeId),
    /// Crashes this node and restarts it from its durable state.
    Restart(NodeId),
}

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

impl<P: Protocol> Moment<P> {
    fn first(plan: &Plan) -> Self {
        let mut cluster = Cluster { bug: plan.bug, ..Cluster::default() };
        cluster.build(
            &founding(plan.nodes),
            0,
            Options { bug: plan.bug, ..Options::default() },
            64,
        );
        if let Some(slow) = plan.slow {
            cluster.set_disk(Mode::Manual, &[Node(node(slow))]).expect("there is such a node");
        }
        let timeouts = plan.timeouts.to_vec();
        let Plan { proposals, repeats, deaths, .. } = *plan;
        Self { cluster, timeouts, proposals, repeats, deaths, is_broken: false }
    }

    fn take(&mut self, step: Step) {
        let cluster = &mut self.cluster;
        match step {
            Step::Deliver(at) => {
                let flight = cluster.network.take_at(at);
                cluster.deliver(vec![flight]);
            }
            Step::Repeat(at) => {
                self.repeats -= 1;
                let flight = cluster.network.flying()[at].clone();
                cluster.deliver(vec![flight]);
            }
            Step::Timeout(node) => {
                self.timeouts[node.number() as usize - 1] -= 1;
                cluster.tick(&[Node(node)], Member::wake_at).expect("it lives");
            }
            Step::Propose(node) => {
                self.proposals -= 1;
                let commands = [format!("x={}", self.proposals)];
                cluster
                    .settle_at(Node(node), |member| member.propose(&commands))
                    .expect("it lives");
            }
            Step::Persist(node) => {
                cluster.settle_at(Node(node), |member| member.persist(1)).expect("it lives");
            }
            Step::Restart(node) => {
                self.deaths -= 1;
                let options = cluster.options.clone();
                let member = cluster.member(node).expect("there is such a node");
                member.crash();
                member.start(&options);
            }
        }
    }

    fn steps(&self, steps: &mut Vec<Step>) {
        let flying = self.cluster.network.flying();
        steps.extend((0..flying.len()).map(Step::Deliver));
        if self.repeats > 0 {
            steps.extend((0..flying.len()).map(Step::Repeat));
        }
        let patient = self.timeouts.iter().zip(1..).filter(|(left, _)| **left > 0);
        steps.extend(patient.map(|(_, number)| Step::Timeout(node(number))));
        for (id, member) in &self.cluster.members {
            let leads = member.status().is_some_and(|status| status.role == Role::Leader);
            if leads && self.proposals > 0 {
                steps.push(Step::Propose(*id));
            }
            if member.disk.is_busy() {
                steps.push(Step::Persist(*id));
            }
            if self.deaths > 0 {
                steps.push(Step::Restart(*id));
            }
        }
    }
}

impl<P: Protocol> Moment<P> {
    /// Returns a key that is equal for equivalent states, so each is explored once.
    fn name(&self) -> impl Hash + PartialEq {
        let mut flying: Vec<String> =
            self.cluster.network.flying().iter().map(ToString::to_string).collect();
        flying.sort_unstable();
        let members: Vec<String> = self.cluster.members.values().map(Member::dump).collect();
        let left = (self.timeouts.clone(), self.proposals, self.repeats, self.deaths);
        (flying, members, left, self.is_broken)
    }
}

impl<P: Protocol> Hash for Moment<P> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.name().hash(hasher);
    }
}

impl<P: Protocol> PartialEq for Moment<P> {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl<P: Protocol> fmt::Debug for Moment<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.cluster.members.values().map(describe)).finish()
    }
}

struct Group<P: Protocol>(Plan, PhantomData<fn() -> P>);

impl<P: Protocol> Group<P> {
    fn checker_of(plan: Plan) -> CheckerBuilder<Self> {
        Self(plan, PhantomData).checker()
    }
}

impl<P: Protocol> Model for Group<P> {
    type State = Moment<P>;
    type Action = Step;

    fn init_states(&self) -> Vec<Moment<P>> {
        vec![Moment::first(&self.0)]
    }

    fn actions(&self, moment: &Moment<P>, steps: &mut Vec<Step>) {
        if !moment.is_broken {
            moment.steps(steps);
        }
    }

    fn next_state(&self, moment: &Moment<P>, step: Step) -> Option<Moment<P>> {
        let mut next = moment.clone();
        // The cluster's invariant checks and the replicas' assertions both panic.
        let taken = catch_unwind(AssertUnwindSafe(|| next.take(step)));
        next.is_broken |= taken.is_err();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, moment: &Moment<P>| !moment.is_broken),
            Property::sometimes(LED, |_, moment: &Moment<P>| !moment.cluster.leaders.is_empty()),
        ]
    }
}

/// Returns the maximum number of states to explore. A soak test explores 100 times as many.
fn moments(usual: usize) -> usize {
    if std::env::var_os("ALTHING_SOAK").is_some() { usual * 100 } else { usual }
}

const SAFE: &str = "no invariant is broken";
const LED: &str = "an epoch has a leader";

/// Explores up to `most` states breadth first. Returns the number of unique states.
fn explore<P: Protocol>(plan: Plan, most: usize) -> usize {
    let checker = Group::<P>::checker_of(plan).target_state_count(most);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let found: Vec<_> = checker.discoveries().into_keys().collect();
    assert!(!found.contains(&SAFE), "{plan:?}");
    assert!(found.contains(&LED), "no leader was ever elected: {plan:?}");
    checker.unique_state_count()
}

/// Follows seeded random paths until `most` states were seen or an invariant is violated. Returns
/// the number of states and whether there was a violation.
fn walk<P: Protocol>(plan: Plan, most: usize) -> (usize, bool) {
    let checker = Group::<P>::checker_of(plan).target_state_count(most);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_simulation(1, UniformChooser).join();
    let is_broken = checker.discoveries().contains_key(SAFE);
    (checker.state_count(), is_broken)
}

/// Two candidates, a voter with a slow disk, and one crash.
const ELECTION: Plan = Plan {
    nodes: 3,
    timeouts: &[1, 1],
    proposals: 0,
    repeats: 0,
    deaths: 1,
    slow: Some(3),
    bug: None,
};
/// Two successive leaders, two proposals and one duplicated message.
const LOG: Plan = Plan { proposals: 2, repeats: 1, deaths: 0, slow: None, ..ELECTION };
/// Repeated elections on all nodes, and one crash.
const TURNS: Plan = Plan { timeouts: &[2, 2, 1], repeats: 0, deaths: 1, ..LOG };

fn nothing_breaks<P: Protocol>() {
    for plan in [ELECTION, LOG, TURNS] {
        let explored = explore::<P>(plan, moments(60_000));
        let (walked, is_broken) = walk::<P>(plan, moments(60_000));
        println!("{}: {explored} states breadth first, {walked} at random: {plan:?}", P::NAME);
        assert!(!is_broken, "{plan:?}");
    }
}

#[test]
fn nothing_breaks_raft_in_whatever_order_things_happen() {
    nothing_breaks::<RaftRules>();
}

#[test]
fn nothing_breaks_multi_paxos_in_whatever_order_things_happen() {
    nothing_breaks::<PaxosRules>();
}

/// Uses random paths, because most bugs are too deep for an exhaustive search.
#[cfg(feature = "planted-bugs")]
fn is_found<P: Protocol>(bug: Bug, plan: Plan) {
    let (walked, is_broken) = walk::<P>(Plan { bug: Some(bug), ..plan }, 1_000_000);
    println!("{}: {bug:?} is found after {walked} states", P::NAME);
    assert!(is_broken, "{bug:?} is not found");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn planted_bugs_break_something_in_some_order() {
    is_found::<RaftRules>(Bug::ForgetsVote, TURNS);
    is_found::<RaftRules>(Bug::AcknowledgesEarly, ELECTION);
    is_found::<RaftRules>(Bug::KeepsConflicts, TURNS);
    is_found::<PaxosRules>(Bug::ForgetsPromise, TURNS);
    is_found::<PaxosRules>(Bug::ReusesBallot, TURNS);
    is_found::<PaxosRules>(Bug::TellsNothing, TURNS);
}
