//! Model checks of single-decree Paxos with lost, duplicated and reordered messages. A chosen value
//! must never contradict an earlier one.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fmt::Debug;
use std::hash::Hash;

use althing_consensus::paxos::synod::register::{Operation, Versioned};
use althing_consensus::paxos::synod::{
    Accept, Accepted, Acceptor, Bug, Change, Decide, Learner, Prepare, Promise, Proposer, Refused,
};
use althing_core::{Ballot, Majority, NodeId, Quorum as _};
use stateright::{Checker, Model, Property};

use crate::search::breadth_first;

fn node(number: u64) -> NodeId {
    NodeId::new(number).expect("not zero")
}

fn group() -> Majority {
    Majority::new((1..=3).map(node))
}

/// The model: three acceptors, and proposers that each try a list of changes.
struct Group<V, C> {
    plans: Vec<Vec<C>>,
    bug: Option<Bug>,
    invariant: fn(&[(Ballot, V)]) -> bool,
}

/// A sent message can arrive at any time, any number of times, or never.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message<V> {
    Prepare(Ballot),
    Promise { from: NodeId, ballot: Ballot, accepted: Option<(Ballot, V)> },
    Accept(Ballot, V),
    Accepted { from: NodeId, ballot: Ballot, value: V },
    Refused { ballot: Ballot, promised: Ballot },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State<V, C> {
    proposers: Vec<Proposer<V, Majority, C>>,
    attempts: Vec<usize>,
    acceptors: Vec<Acceptor<V>>,
    /// Sorted, and without repeats. Copying a tree for each state is slower.
    sent: Vec<Message<V>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action<V> {
    Attempt(usize),
    ToAcceptor(usize, Message<V>),
    ToProposer(usize, Message<V>),
}

impl<V: Clone + Ord + Hash, C> State<V, C> {
    /// Returns the chosen values, in ascending ballot order.
    fn chosen(&self) -> Vec<(Ballot, V)> {
        let accepted = self.sent.iter().filter_map(|message| match message {
            Message::Accepted { from, ballot, value } => Some((*ballot, value, *from)),
            _ => None,
        });
        let accepted: BTreeSet<_> = accepted.collect();
        let mut chosen: Vec<(Ballot, V)> = Vec::new();
        for (ballot, value, _) in &accepted {
            let holds = |node| accepted.contains(&(*ballot, *value, node));
            let is_known = chosen.last().is_some_and(|last| last == &(*ballot, (*value).clone()));
            if group().is_phase_two_quorum(&holds) && !is_known {
                chosen.push((*ballot, (*value).clone()));
            }
        }
        chosen
    }

    /// Returns the values that learners learn from the acceptances: once in ascending order, and
    /// once in descending order with duplicates.
    fn learned(&self) -> Vec<(Ballot, V)> {
        let accepted = self.sent.iter().filter_map(|message| match message {
            Message::Accepted { from, ballot, value } => {
                Some((*from, Accepted { ballot: *ballot, value: value.clone() }))
            }
            _ => None,
        });
        let accepted: Vec<_> = accepted.collect();
        let mut learned = Vec::new();
        let mut listen = |order: &mut dyn Iterator<Item = &(NodeId, Accepted<V>)>| {
            let mut learner = Learner::new(group());
            for (from, accepted) in order {
                let heard = learner.on_accepted(*from, accepted.clone());
                learned.extend(heard.map(|value| (accepted.ballot, value)));
            }
        };
        listen(&mut accepted.iter());
        listen(&mut accepted.iter().rev().chain(&accepted));
        learned
    }
}

impl<V, C> Model for Group<V, C>
where
    V: Clone + Debug + Ord + Hash + 'static,
    C: Change<V> + Clone + Debug + Eq + Hash,
{
    type State = State<V, C>;
    type Action = Action<V>;

    fn init_states(&self) -> Vec<Self::State> {
        let proposer = |number| {
            let proposer = Proposer::new(node(number), group(), 0);
            match self.bug {
                Some(bug) => proposer.with_bug(bug),
                None => proposer,
            }
        };
        vec![State {
            proposers: (1..=self.plans.len() as u64).map(proposer).collect(),
            attempts: vec![0; self.plans.len()],
            acceptors: vec![Acceptor::default(); 3],
            sent: Vec::new(),
        }]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>) {
        for (position, plan) in self.plans.iter().enumerate() {
            if state.attempts[position] < plan.len() {
                actions.push(Action::Attempt(position));
            }
        }
        for message in &state.sent {
            match message {
                Message::Prepare(_) | Message::Accept(..) => {
                    actions.extend((0..3).map(|to| Action::ToAcceptor(to, message.clone())));
                }
                Message::Promise { ballot, .. } | Message::Refused { ballot, .. } => {
                    let proposer = ballot.node.expect("a proposer's ballot has a node");
                    let position = proposer.number() as usize - 1;
                    actions.push(Action::ToProposer(position, message.clone()));
                }
                Message::Accepted { .. } => {}
            }
        }
        // Stateright cannot replay a random path on which it has drawn an action without effect.
        if self.bug.is_some() {
            actions.retain(|action| self.next_state(state, action.clone()).is_some());
        }
    }

    fn next_state(&self, last: &Self::State, action: Self::Action) -> Option<Self::State> {
        let state = match action {
            Action::Attempt(position) => {
                let mut state = last.clone();
                let change = self.plans[position][state.attempts[position]].clone();
                state.attempts[position] += 1;
                let Prepare(ballot) = state.proposers[position].prepare(change).written();
                state.send(Message::Prepare(ballot));
                state
            }
            Action::ToAcceptor(to, message) => {
                let (acceptor, response) = last.ask_acceptor(to, message)?;
                let mut state = last.after(acceptor != last.acceptors[to], Some(response))?;
                state.acceptors[to] = acceptor;
                state.send_free_responses(to, &last.sent);
                state
            }
            Action::ToProposer(to, message) => {
                let (proposer, accept) = last.ask_proposer(to, message);
                let mut state = last.after(proposer != last.proposers[to], accept)?;
                state.proposers[to] = proposer;
                state
            }
        };
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "the chosen values are consistent",
                |model: &Self, state: &Self::State| (model.invariant)(&state.chosen()),
            ),
            Property::always("every learned value was chosen", |_, state: &Self::State| {
                let chosen = state.chosen();
                state.learned().iter().all(|learned| chosen.contains(learned))
            }),
            Property::sometimes("a value is learned", |_, state: &Self::State| {
                !state.learned().is_empty()
            }),
            Property::sometimes("a value is chosen again", |_, state: &Self::State| {
                state.chosen().len() > 1
            }),
        ]
    }
}

impl<V: Clone + Ord + Hash, C: Change<V> + Clone> State<V, C> {
    /// Returns a copy in which `message` is sent, unless the step has no effect.
    fn after(&self, changes_node: bool, message: Option<Message<V>>) -> Option<Self> {
        let message = message.filter(|message| self.sent.binary_search(message).is_err());
        let mut state = (changes_node || message.is_some()).then(|| self.clone())?;
        if let Some(message) = message {
            state.send(message);
        }
        Some(state)
    }

    fn send(&mut self, message: Message<V>) {
        let Err(position) = self.sent.binary_search(&message) else { return };
        self.sent.insert(position, message.clone());
        for to in 0..self.acceptors.len() {
            self.send_free_responses(to, std::slice::from_ref(&message));
        }
    }

    /// Sends each promise and refusal that leaves the acceptor unchanged. No behaviour is lost,
    /// because a message need not arrive, and no property reads these. Otherwise each subset of
    /// them is a state.
    fn send_free_responses(&mut self, to: usize, messages: &[Message<V>]) {
        for message in messages {
            if matches!(message, Message::Prepare(_) | Message::Accept(..))
                && let Some((after, response)) = self.ask_acceptor(to, message.clone())
                && after == self.acceptors[to]
                && !matches!(response, Message::Accepted { .. })
            {
                self.send(response);
            }
        }
    }

    /// Returns an acceptor as it is after a request, and its response.
    fn ask_acceptor(&self, to: usize, message: Message<V>) -> Option<(Acceptor<V>, Message<V>)> {
        let mut acceptor = self.acceptors[to].clone();
        let from = node(to as u64 + 1);
        let response = match message {
            Message::Prepare(ballot) => match acceptor.prepare(Prepare(ballot)) {
                Ok(promise) => {
                    let Promise { ballot, accepted } = promise.written();
                    let accepted = accepted.map(|accept| (accept.ballot, accept.value));
                    Message::Promise { from, ballot, accepted }
                }
                Err(Refused { ballot, promised }) => Message::Refused { ballot, promised },
            },
            Message::Accept(ballot, value) => match acceptor.accept(Accept { ballot, value }) {
                Ok(accepted) => {
                    let Accepted { ballot, value } = accepted.written();
                    Message::Accepted { from, ballot, value }
                }
                Err(Refused { ballot, promised }) => Message::Refused { ballot, promised },
            },
            _ => return None,
        };
        Some((acceptor, response))
    }

    /// Returns a proposer as it is after a response, and its next request.
    fn ask_proposer(
        &self,
        to: usize,
        message: Message<V>,
    ) -> (Proposer<V, Majority, C>, Option<Message<V>>) {
        let mut proposer = self.proposers[to].clone();
        let accept = match message {
            Message::Promise { from, ballot, accepted } => {
                let accepted = accepted.map(|(ballot, value)| Accept { ballot, value });
                proposer.on_promise(from, Promise { ballot, accepted }).ok().flatten()
            }
            Message::Refused { ballot, promised } => {
                proposer.on_refused(Refused { ballot, promised });
                None
            }
            _ => None,
        };
        (proposer, accept.map(|accept| Message::Accept(accept.ballot, accept.value)))
    }
}

/// The invariant of Paxos: only one value is ever chosen.
fn one_value<V: PartialEq>(chosen: &[(Ballot, V)]) -> bool {
    chosen.windows(2).all(|pair| pair[0].1 == pair[1].1)
}

/// The invariant of the register: versions never decrease, and equal versions have equal values.
fn is_monotonic(chosen: &[(Ballot, Versioned<char>)]) -> bool {
    chosen.windows(2).all(|pair| {
        let before = &pair[0].1;
        let after = &pair[1].1;
        before.version < after.version || before == after
    })
}

fn decide(attempts: [&[char]; 2], bug: Option<Bug>) -> Group<char, Decide<char>> {
    let plans = attempts.map(|values| values.iter().map(|value| Decide(*value)).collect());
    Group { plans: plans.to_vec(), bug, invariant: one_value }
}

/// Explores up to `states_max` states. Returns their number and the violated properties.
fn explore<V, C>(group: Group<V, C>, states_max: usize) -> (usize, Vec<&'static str>)
where
    V: Clone + Debug + Ord + Hash + 'static,
    C: Change<V> + Clone + Debug + Eq + Hash + 'static,
{
    let explored = breadth_first(&group, states_max);
    let (wanted, broken): (Vec<_>, Vec<_>) =
        explored.discoveries.into_iter().partition(|name| is_reachability_goal(name));
    assert!(!wanted.is_empty() || !broken.is_empty(), "nothing is ever chosen");
    (explored.unique_states, broken)
}

fn is_reachability_goal(property: &str) -> bool {
    property.starts_with("a value")
}

/// Returns the maximum number of states to explore. A soak test has no limit.
fn states_max() -> usize {
    if std::env::var_os("ALTHING_SOAK").is_some() { usize::MAX } else { 400_000 }
}

#[test]
fn only_one_value_is_chosen_in_whatever_order_messages_come() {
    let (states, broken) = explore(decide([&['a'], &['b']], None), usize::MAX);
    println!("two proposers, one attempt each: {states} states, all of them");
    assert_eq!(broken, [""; 0]);
    let (states, broken) = explore(decide([&['a', 'a'], &['b', 'b']], None), states_max());
    println!("two attempts each: {states} states");
    assert_eq!(broken, [""; 0]);
}

#[test]
fn the_search_agrees_with_stateright() {
    let group = || decide([&['a'], &['b']], None);
    let theirs = group().checker().spawn_bfs().join();
    let ours = breadth_first(&group(), usize::MAX);
    assert_eq!(ours.unique_states, theirs.unique_state_count());
    assert_eq!(ours.discoveries, theirs.discoveries().into_keys().collect());

    let (_, broken) =
        explore(Group { invariant: |chosen| chosen.len() < 2, ..group() }, usize::MAX);
    assert_eq!(broken, ["the chosen values are consistent"]);
}

#[test]
fn a_register_never_goes_back() {
    let cas = |version, value| Operation::CompareAndSet { version, value: Some(value) };
    let plans = vec![vec![cas(0, 'a')], vec![Operation::Set(Some('b')), Operation::Read]];
    let group = Group { plans, bug: None, invariant: is_monotonic };
    let (states, broken) = explore(group, states_max());
    println!("a register: {states} states");
    assert_eq!(broken, [""; 0]);
}

/// Shows that the checker detects incorrect proposers. It uses seeded random paths, because some
/// bugs are too deep for an exhaustive search.
#[cfg(feature = "planted-bugs")]
#[test]
fn every_planted_bug_is_found() {
    use stateright::{HasDiscoveries, UniformChooser};

    for bug in [Bug::IgnoresAccepted, Bug::TakesLeast, Bug::CountsNoQuorum, Bug::MixesBallots] {
        let group = decide([&['a', 'a'], &['b', 'b']], Some(bug));
        let checker = group.checker().target_state_count(1_000_000);
        let checker = checker.finish_when(HasDiscoveries::AnyFailures);
        let checker = checker.spawn_simulation(1, UniformChooser).join();
        let broken: Vec<_> =
            checker.discoveries().into_keys().filter(|name| !is_reachability_goal(name)).collect();
        println!("{bug:?} is found after {} states", checker.state_count());
        assert!(!broken.is_empty(), "{bug:?} is not found");
    }
}

#[test]
fn decide_keeps_an_existing_value() {
    let kept: Result<char, Infallible> = Decide('b').apply(Some(&'a'));
    assert_eq!(kept, Ok('a'));
    assert_eq!(Decide('b').apply(None), Ok('b'));
}
