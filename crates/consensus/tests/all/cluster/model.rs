//! Model checks of a small group: explores the orders of message deliveries, timeouts, disk writes
//! and crashes, up to a state limit. An undelivered message counts as lost.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use stateright::{Checker, HasDiscoveries, Model, Property, UniformChooser};

use super::*;
use crate::search::{breadth_first, fingerprint};

/// The group size and the budget for each kind of event.
#[derive(Clone, Copy, Debug)]
struct Plan {
    nodes: u64,
    /// The number of timeouts for each of the first nodes.
    timeouts: &'static [usize],
    proposals: usize,
    /// The number of duplicated messages.
    duplicates: usize,
    /// The number of crashes, each followed by an immediate restart.
    crashes: usize,
    /// The node whose writes complete only as explicit steps.
    slow: Option<u64>,
    bug: Option<Bug>,
}

/// One state of the model: the cluster and the remaining budget.
#[derive(Clone)]
struct GroupState<P: Protocol> {
    cluster: Cluster<P>,
    /// The fingerprint of each member. It is costly, and a step changes only one member.
    fingerprints: BTreeMap<NodeId, u64>,
    timeouts: Vec<usize>,
    proposals: usize,
    duplicates: usize,
    crashes: usize,
    /// An invariant was violated on the path to this state.
    is_broken: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Delivers the in-flight message at this position, oldest first.
    Deliver(usize),
    /// Delivers a copy of this message, and keeps it in flight.
    Duplicate(usize),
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

impl<P: Protocol> GroupState<P> {
    fn first(plan: &Plan) -> Self {
        let mut cluster = Cluster { bug: plan.bug, ..Cluster::default() };
        cluster.build(
            &initial_configuration(plan.nodes),
            0,
            Options { bug: plan.bug, ..Options::default() },
            64,
        );
        if let Some(slow) = plan.slow {
            cluster.set_disk(Mode::Manual, &[Node(node(slow))]).expect("the node exists");
        }
        let timeouts = plan.timeouts.to_vec();
        let Plan { proposals, duplicates, crashes, .. } = *plan;
        let members = cluster.members.iter();
        let fingerprints = members.map(|(id, member)| (*id, fingerprint(&member.dump()))).collect();
        Self { cluster, fingerprints, timeouts, proposals, duplicates, crashes, is_broken: false }
    }

    fn take(&mut self, step: Step) {
        let cluster = &mut self.cluster;
        let actor = match step {
            Step::Deliver(at) | Step::Duplicate(at) => cluster.network.in_flight()[at].to,
            Step::Timeout(node)
            | Step::Propose(node)
            | Step::Persist(node)
            | Step::Restart(node) => node,
        };
        match step {
            Step::Deliver(at) => {
                let envelope = cluster.network.take_at(at);
                cluster.deliver(vec![envelope]);
            }
            Step::Duplicate(at) => {
                self.duplicates -= 1;
                let envelope = cluster.network.in_flight()[at].clone();
                cluster.deliver(vec![envelope]);
            }
            Step::Timeout(node) => {
                self.timeouts[node.number() as usize - 1] -= 1;
                cluster.tick(&[Node(node)], Member::wake_at).expect("the node is running");
            }
            Step::Propose(node) => {
                self.proposals -= 1;
                let commands = [format!("x={}", self.proposals)];
                cluster
                    .apply_input(Node(node), |member| member.propose(&commands))
                    .expect("the node is running");
            }
            Step::Persist(node) => {
                cluster
                    .apply_input(Node(node), |member| member.persist(1))
                    .expect("the node is running");
            }
            Step::Restart(node) => {
                self.crashes -= 1;
                let options = cluster.options.clone();
                let member = cluster.member(node).expect("the node exists");
                member.crash();
                member.start(&options);
            }
        }
        self.fingerprints.insert(actor, fingerprint(&cluster.members[&actor].dump()));
    }

    fn steps(&self, steps: &mut Vec<Step>) {
        let in_flight = self.cluster.network.in_flight();
        steps.extend((0..in_flight.len()).map(Step::Deliver));
        if self.duplicates > 0 {
            steps.extend((0..in_flight.len()).map(Step::Duplicate));
        }
        let may_time_out = self.timeouts.iter().zip(1..).filter(|(left, _)| **left > 0);
        steps.extend(may_time_out.map(|(_, number)| Step::Timeout(node(number))));
        for (id, member) in &self.cluster.members {
            let leads = member.status().is_some_and(|status| status.role == Role::Leader);
            if leads && self.proposals > 0 {
                steps.push(Step::Propose(*id));
            }
            if member.disk.is_busy() {
                steps.push(Step::Persist(*id));
            }
            if self.crashes > 0 {
                steps.push(Step::Restart(*id));
            }
        }
    }
}

impl<P: Protocol> GroupState<P> {
    /// Returns a key that is equal for equivalent states, so each is explored once.
    fn name(&self) -> impl Hash + PartialEq {
        let mut in_flight: Vec<String> =
            self.cluster.network.in_flight().iter().map(ToString::to_string).collect();
        in_flight.sort_unstable();
        let left = (&self.timeouts, self.proposals, self.duplicates, self.crashes);
        (in_flight, &self.fingerprints, left, self.is_broken)
    }
}

impl<P: Protocol> Hash for GroupState<P> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.name().hash(hasher);
    }
}

impl<P: Protocol> PartialEq for GroupState<P> {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl<P: Protocol> fmt::Debug for GroupState<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.cluster.members.values().map(describe)).finish()
    }
}

struct Group<P: Protocol>(Plan, PhantomData<fn() -> P>);

impl<P: Protocol> Model for Group<P> {
    type State = GroupState<P>;
    type Action = Step;

    fn init_states(&self) -> Vec<GroupState<P>> {
        vec![GroupState::first(&self.0)]
    }

    fn actions(&self, state: &GroupState<P>, steps: &mut Vec<Step>) {
        if !state.is_broken {
            state.steps(steps);
        }
    }

    fn next_state(&self, state: &GroupState<P>, step: Step) -> Option<GroupState<P>> {
        let mut next = state.clone();
        // The cluster's invariant checks and the replicas' assertions both panic.
        let taken = catch_unwind(AssertUnwindSafe(|| next.take(step)));
        next.is_broken |= taken.is_err();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |_, state: &GroupState<P>| !state.is_broken),
            Property::sometimes(LED, |_, state: &GroupState<P>| !state.cluster.leaders.is_empty()),
        ]
    }
}

/// Returns the maximum number of states to explore. A soak test explores 100 times as many.
fn states_max(usual: usize) -> usize {
    if std::env::var_os("ALTHING_SOAK").is_some() { usual * 100 } else { usual }
}

const SAFE: &str = "no invariant is broken";
const LED: &str = "an epoch has a leader";

/// Explores up to `limit` states breadth first. Returns the number of unique states.
fn explore<P: Protocol>(plan: Plan, limit: usize) -> usize {
    let explored = breadth_first(&Group::<P>(plan, PhantomData), limit);
    let found = explored.discoveries;
    assert!(!found.contains(&SAFE), "{plan:?}");
    assert!(found.contains(&LED), "no leader was ever elected: {plan:?}");
    explored.unique_states
}

/// Follows seeded random paths until `limit` states were seen or an invariant is violated. Returns
/// the number of states and whether there was a violation.
fn walk<P: Protocol>(plan: Plan, limit: usize) -> (usize, bool) {
    let checker = Group::<P>(plan, PhantomData).checker().target_state_count(limit);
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
    duplicates: 0,
    crashes: 1,
    slow: Some(3),
    bug: None,
};
/// Two successive leaders, two proposals and one duplicated message.
const LOG: Plan = Plan { proposals: 2, duplicates: 1, crashes: 0, slow: None, ..ELECTION };
/// Repeated elections on all nodes, and one crash.
const REELECTIONS: Plan = Plan { timeouts: &[2, 2, 1], duplicates: 0, crashes: 1, ..LOG };

fn check_safety<P: Protocol>(plan: Plan) {
    let explored = explore::<P>(plan, states_max(60_000));
    let (walked, is_broken) = walk::<P>(plan, states_max(60_000));
    println!("{}: {explored} states breadth first, {walked} at random: {plan:?}", P::NAME);
    assert!(!is_broken, "{plan:?}");
}

#[test]
fn raft_is_safe_in_all_explored_orders_of_an_election() {
    check_safety::<RaftRules>(ELECTION);
}

#[test]
fn raft_is_safe_in_all_explored_orders_of_replication() {
    check_safety::<RaftRules>(LOG);
}

#[test]
fn raft_is_safe_in_all_explored_orders_of_repeated_elections() {
    check_safety::<RaftRules>(REELECTIONS);
}

#[test]
fn multi_paxos_is_safe_in_all_explored_orders_of_an_election() {
    check_safety::<PaxosRules>(ELECTION);
}

#[test]
fn multi_paxos_is_safe_in_all_explored_orders_of_replication() {
    check_safety::<PaxosRules>(LOG);
}

#[test]
fn multi_paxos_is_safe_in_all_explored_orders_of_repeated_elections() {
    check_safety::<PaxosRules>(REELECTIONS);
}

/// Uses random paths, because most bugs are too deep for an exhaustive search.
#[cfg(feature = "planted-bugs")]
fn assert_detected<P: Protocol>(bug: Bug, plan: Plan) {
    let (walked, is_broken) = walk::<P>(Plan { bug: Some(bug), ..plan }, 1_000_000);
    println!("{}: {bug:?} is found after {walked} states", P::NAME);
    assert!(is_broken, "{bug:?} is not found");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn the_model_checker_finds_planted_bugs() {
    assert_detected::<RaftRules>(Bug::ForgetsVote, REELECTIONS);
    assert_detected::<RaftRules>(Bug::AcknowledgesEarly, ELECTION);
    assert_detected::<RaftRules>(Bug::KeepsConflicts, REELECTIONS);
    assert_detected::<PaxosRules>(Bug::ForgetsPromise, REELECTIONS);
    assert_detected::<PaxosRules>(Bug::ReusesBallot, REELECTIONS);
    assert_detected::<PaxosRules>(Bug::TellsNothing, REELECTIONS);
}
