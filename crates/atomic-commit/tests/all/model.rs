//! Model checks of small transactions with lost, delayed, duplicated and reordered messages,
//! crashes, restarts and spurious timeouts. The checks run the library's own state machines.
//! `ALTHING_SOAK=1` explores more states.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::Hash;

use althing_atomic_commit::three_phase::{Site, Termination};
use althing_atomic_commit::{Decision, Party, Step, Vote, paxos_commit, two_phase};
use althing_core::{Majority, NodeId};
use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::search::{Explored, breadth_first};

/// The faults that the parties must tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FaultModel {
    /// Messages may be lost, delayed or duplicated, and crashed parties restart.
    Unreliable,
    /// Messages arrive exactly once, crashed parties stay down, and timeouts fire only if no
    /// message is in flight (perfect failure detection).
    FailStop,
}

struct Transaction<P> {
    parties: Vec<(NodeId, P)>,
    /// Whether all participants can commit.
    is_possible: bool,
    fault_model: FaultModel,
    crashes_max: usize,
    time_outs_max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State<P, R, M> {
    parties: BTreeMap<NodeId, P>,
    disks: BTreeMap<NodeId, R>,
    /// Sender, receiver and message.
    sent: BTreeSet<(NodeId, NodeId, M)>,
    decided: BTreeSet<(NodeId, Decision)>,
    crashes: usize,
    time_outs: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action<M> {
    Deliver(NodeId, NodeId, M),
    TimeOut(NodeId),
    Crash(NodeId),
}

impl<P: Party, R, M> State<P, R, M>
where
    P: Party<Record = R, Message = M> + Clone + Eq,
    R: Clone,
    M: Ord,
{
    fn take(&mut self, node: NodeId, step: Step<P>) {
        if let Some(record) = step.state().clone() {
            self.disks.insert(node, record);
        }
        self.sent.extend(step.written().into_iter().map(|(to, message)| (node, to, message)));
        let decision = self.parties[&node].decision();
        self.decided.extend(decision.map(|decision| (node, decision)));
    }

    /// Returns whether a delivery changes nothing. That is common, and needs no copy of the state.
    fn ignores(&self, from: NodeId, to: NodeId, message: M) -> bool {
        let mut party = self.parties[&to].clone();
        let step = party.receive(from, message);
        let is_sent = |(next, message)| self.sent.contains(&(to, next, message));
        party == self.parties[&to]
            && party.decision().is_none_or(|decision| self.decided.contains(&(to, decision)))
            && step.state().is_none()
            && step.written().into_iter().all(is_sent)
    }

    fn has_decided(&self, wanted: Decision) -> bool {
        self.decided.iter().any(|(_, decision)| *decision == wanted)
    }
}

impl<P> Model for Transaction<P>
where
    P: Party + Clone + Debug + Eq + Hash,
    P::Record: Clone + Debug + Eq + Hash,
    P::Message: Clone + Debug + Ord + Hash,
{
    type State = State<P, P::Record, P::Message>;
    type Action = Action<P::Message>;

    fn init_states(&self) -> Vec<Self::State> {
        let mut state = State {
            parties: self.parties.iter().cloned().collect(),
            disks: BTreeMap::new(),
            sent: BTreeSet::new(),
            decided: BTreeSet::new(),
            crashes: 0,
            time_outs: 0,
        };
        for (node, _) in &self.parties {
            let step = state.parties.get_mut(node).expect("the party exists").begin();
            state.take(*node, step);
        }
        vec![state]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        let sent = state.sent.iter().filter(|(_, to, _)| state.parties.contains_key(to));
        let deliver =
            |(from, to, message): &(_, _, P::Message)| Action::Deliver(*from, *to, message.clone());
        actions.extend(sent.map(deliver));
        let is_silent = self.fault_model == FaultModel::Unreliable || actions.is_empty();
        if state.time_outs < self.time_outs_max && is_silent {
            let waiting = state.parties.iter().filter(|(_, party)| party.is_waiting());
            actions.extend(waiting.map(|(node, _)| Action::TimeOut(*node)));
        }
        if state.crashes < self.crashes_max {
            actions.extend(state.parties.keys().map(|node| Action::Crash(*node)));
        }
    }

    fn next_state(&self, last: &Self::State, action: Self::Action) -> Option<Self::State> {
        if self.fault_model == FaultModel::Unreliable
            && let Action::Deliver(from, to, message) = &action
            && last.ignores(*from, *to, message.clone())
        {
            return None;
        }
        let mut state = last.clone();
        match action {
            Action::Deliver(from, to, message) => {
                if self.fault_model == FaultModel::FailStop {
                    state.sent.remove(&(from, to, message.clone()));
                }
                let step = state.parties.get_mut(&to)?.receive(from, message);
                state.take(to, step);
            }
            Action::TimeOut(node) => {
                state.time_outs += 1;
                let step = state.parties.get_mut(&node)?.time_out();
                state.take(node, step);
            }
            Action::Crash(node) => {
                state.crashes += 1;
                let party = state.parties.remove(&node)?;
                if self.fault_model == FaultModel::Unreliable {
                    let disk = state.disks.get(&node).cloned();
                    state.parties.insert(node, party.restart(disk));
                }
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("all decisions agree and are final", |_, state: &Self::State| {
                !(state.has_decided(Decision::Commit) && state.has_decided(Decision::Abort))
            }),
            Property::always(
                "commit requires a yes from all",
                |model: &Self, state: &Self::State| {
                    model.is_possible || !state.has_decided(Decision::Commit)
                },
            ),
            Property::sometimes("reached: commit", |model: &Self, state: &Self::State| {
                !model.is_possible || state.has_decided(Decision::Commit)
            }),
            Property::sometimes("reached: abort", |_, state: &Self::State| {
                state.has_decided(Decision::Abort)
            }),
        ]
    }
}

impl<P> Transaction<P> {
    const fn new(parties: Vec<(NodeId, P)>, is_possible: bool) -> Self {
        let fault_model = FaultModel::Unreliable;
        Self { parties, is_possible, fault_model, crashes_max: 2, time_outs_max: 3 }
    }
}

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

/// Returns the maximum number of states to explore.
fn states_max() -> usize {
    if std::env::var_os("ALTHING_SOAK").is_some() { 20_000_000 } else { 100_000 }
}

/// The order in which states are explored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Search {
    /// Shortest paths first.
    BreadthFirst,
    /// Each path to its end. Rare states may not be reached.
    DepthFirst,
}

/// Returns the properties that were violated or never reached.
fn explore<P>(name: &str, transaction: Transaction<P>, search: Search) -> Vec<&'static str>
where
    P: Party + Clone + Debug + Eq + Hash + Send + Sync + 'static,
    P::Record: Clone + Debug + Eq + Hash + Send + Sync + 'static,
    P::Message: Clone + Debug + Ord + Hash + Send + Sync + 'static,
{
    let properties = transaction.properties().into_iter().map(|property| property.name);
    let Explored { unique_states, discoveries: found } = match search {
        Search::BreadthFirst => breadth_first(&transaction, states_max()),
        Search::DepthFirst => {
            let checker = transaction.checker().target_state_count(states_max());
            let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
            let discoveries = checker.discoveries().into_keys().collect();
            Explored { unique_states: checker.unique_state_count(), discoveries }
        }
    };
    println!("{name}: {unique_states} states");
    let is_broken = |name: &&str| match name.starts_with("reached") {
        true => search == Search::BreadthFirst && !found.contains(name),
        false => found.contains(name),
    };
    properties.filter(is_broken).collect()
}

#[test]
fn two_phase_commit_is_atomic_whatever_happens() {
    for second in [Vote::Yes, Vote::No, Vote::ReadOnly] {
        for has_last_agent in [false, true] {
            let votes = [(node(2), Vote::Yes), (node(3), second)];
            let parties = two_phase::Role::all_parties(node(1), &votes, has_last_agent);
            let name = format!("two phases, yes and {second}, last agent: {has_last_agent}");
            let found =
                explore(&name, Transaction::new(parties, second != Vote::No), Search::BreadthFirst);
            assert_eq!(found, [""; 0], "{name}");
        }
    }
}

fn sites(termination: Termination, votes: [bool; 3]) -> Vec<(NodeId, Site)> {
    let group = Majority::new((1..=3).map(node));
    let site = |(number, is_able): (u64, bool)| {
        (node(number), Site::new(node(number), group.clone(), node(1), termination, is_able))
    };
    (1..).zip(votes).map(site).collect()
}

#[test]
fn three_phase_commit_by_quorum_is_atomic_whatever_happens() {
    for last in [true, false] {
        let parties = sites(Termination::Quorum, [true, true, last]);
        let found = explore(
            "three phases, by quorum",
            Transaction::new(parties, last),
            Search::BreadthFirst,
        );
        assert_eq!(found, [""; 0]);
    }
}

/// Skeen's protocol is atomic under its fail-stop assumption, and only then.
#[test]
fn three_phase_commit_without_quorum_is_atomic_only_under_fail_stop() {
    let parties = || sites(Termination::Reachable, [true; 3]);
    let mut transaction = Transaction::new(parties(), true);
    transaction.fault_model = FaultModel::FailStop;
    transaction.time_outs_max = 6;
    assert_eq!(explore("three phases, fail-stop", transaction, Search::BreadthFirst), [""; 0]);
    let transaction = Transaction::new(parties(), true);
    let found = explore("three phases, unreliable network", transaction, Search::BreadthFirst);
    assert!(found.contains(&"all decisions agree and are final"), "{found:?}");
}

#[test]
fn paxos_commit_is_atomic_whatever_happens_after_two_yes_votes() {
    check_paxos_commit(true);
}

#[test]
fn paxos_commit_is_atomic_whatever_happens_after_a_no_vote() {
    check_paxos_commit(false);
}

fn check_paxos_commit(second: bool) {
    let votes = [(node(1), true), (node(2), second)];
    for (acceptors, search) in
        [(&[11][..], Search::BreadthFirst), (&[11, 12, 13], Search::DepthFirst)]
    {
        let acceptors: Vec<NodeId> = acceptors.iter().copied().map(node).collect();
        let parties = paxos_commit::Role::all_parties(&[21, 22].map(node), &acceptors, &votes);
        let name = format!("Paxos Commit, acceptors: {}", acceptors.len());
        assert_eq!(explore(&name, Transaction::new(parties, second), search), [""; 0], "{name}");
    }
}
