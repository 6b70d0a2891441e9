//! Single-decree Paxos with two proposers, three acceptors and a learner.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

use althing_consensus::paxos::synod::{
    Accept, Accepted, Acceptor, Decide, Learner, Prepare, Promise, Proposer, Refused,
};
use althing_core::{Ballot, Majority};

use super::{Model, Party, check, id_of, node};
use crate::stepping::{Check, Node, NodeAction};

type Value = &'static str;
type Deciding = Proposer<Value, Majority, Decide<Value>>;

const NAMES: [&str; 6] = ["P1", "P2", "A", "B", "C", "L"];
/// The value of each proposer.
const VALUES: [Value; 2] = ["value1", "value2"];
const ACCEPTORS: Range<usize> = 2..5;
const LEARNER: usize = 5;

pub(crate) struct Synod {
    /// Each proposer, and the round on its disk.
    proposers: [(Deciding, u64); 2],
    /// An acceptor writes every change to disk, so a restart changes nothing.
    acceptors: [Acceptor<Value>; 3],
    learner: Learner<Value, Majority>,
    learned: BTreeSet<Value>,
}

#[derive(Clone)]
pub(crate) enum Message {
    Prepare(Prepare),
    Promise(Promise<Value>),
    Accept(Accept<Value>),
    Accepted(Accepted<Value>),
    Refused(Refused),
}

impl Synod {
    pub(crate) fn new() -> Self {
        Self {
            proposers: [0, 1].map(|index| (Proposer::new(id_of(index), quorum(), 0), 0)),
            acceptors: Default::default(),
            learner: Learner::new(quorum()),
            learned: BTreeSet::new(),
        }
    }
}

impl Model for Synod {
    type Message = Message;

    fn nodes(&self) -> Vec<Node> {
        let proposers = VALUES.iter().zip(NAMES).map(|(value, name)| Node {
            actions: vec![NodeAction::Begin],
            ..node(name, "proposer", vec![("wants", (*value).to_owned())])
        });
        let acceptors = self.acceptors.iter().zip(&NAMES[ACCEPTORS]).map(|(acceptor, name)| {
            let accepted =
                acceptor.accepted().map(|it| format!("{} {}", show(it.ballot), it.value));
            let (promised, accepted) = (show(acceptor.promised()), accepted.unwrap_or_default());
            node(name, "acceptor", vec![("promised", promised), ("accepted", accepted)])
        });
        let learned = self.learned.iter().copied().collect::<Vec<_>>().join(", ");
        let learner = node(NAMES[LEARNER], "learner", vec![("chosen", learned)]);
        proposers.chain(acceptors).chain([learner]).collect()
    }

    fn checks(&self) -> Vec<Check> {
        vec![check("Agreement", self.learned.len() <= 1)]
    }

    fn start(&mut self, party: &mut Party<Message>, _: bool) {
        if let Some((proposer, round)) = self.proposers.get_mut(party.index) {
            *proposer = Proposer::new(id_of(party.index), quorum(), *round);
        }
    }

    fn receive(
        &mut self,
        party: &mut Party<Message>,
        from: usize,
        message: Message,
    ) -> &'static str {
        let (index, acceptor) = (party.index, party.index.wrapping_sub(ACCEPTORS.start));
        let response = match message {
            Message::Prepare(prepare) => (self.acceptors[acceptor].prepare(prepare))
                .map(|it| (from, Message::Promise(it.written()), "promises")),
            Message::Accept(accept) => (self.acceptors[acceptor].accept(accept))
                .map(|it| (LEARNER, Message::Accepted(it.written()), "accepts")),
            Message::Promise(promise) => {
                let Ok(accept) = self.proposers[index].0.on_promise(id_of(from), promise);
                let Some(accept) = accept else { return "counts-promise" };
                ACCEPTORS.for_each(|to| party.send(to, Message::Accept(accept.clone())));
                return if accept.value == VALUES[index] { "proposes" } else { "adopts-value" };
            }
            Message::Refused(refused) => {
                self.proposers[index].0.on_refused(refused);
                return "is-outbid";
            }
            Message::Accepted(accepted) => {
                let chosen = self.learner.on_accepted(id_of(from), accepted);
                self.learned.extend(chosen);
                return if chosen.is_some() { "learns" } else { "counts-accepted" };
            }
        };
        let refuse = |refused| (from, Message::Refused(refused), "refuses-ballot");
        let (to, message, rule) = response.unwrap_or_else(refuse);
        party.send(to, message);
        rule
    }

    fn time_out(&mut self, _: &mut Party<Message>) -> Option<&'static str> {
        None
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) {
        let (proposer, round) = &mut self.proposers[party.index];
        let prepare = proposer.prepare(Decide(VALUES[party.index]));
        *round = *prepare.state();
        let prepare = prepare.written();
        ACCEPTORS.for_each(|to| party.send(to, Message::Prepare(prepare)));
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prepare(Prepare(ballot)) => write!(f, "Prepare({})", show(*ballot)),
            Self::Promise(Promise { ballot, accepted: None }) => {
                write!(f, "Promise({})", show(*ballot))
            }
            Self::Promise(Promise { ballot, accepted: Some(it) }) => {
                write!(f, "Promise({}, {} {})", show(*ballot), show(it.ballot), it.value)
            }
            Self::Accept(it) => write!(f, "Accept({}, {})", show(it.ballot), it.value),
            Self::Accepted(it) => write!(f, "Accepted({}, {})", show(it.ballot), it.value),
            Self::Refused(it) => write!(f, "Refused({} < {})", show(it.ballot), show(it.promised)),
        }
    }
}

fn quorum() -> Majority {
    Majority::new(ACCEPTORS.map(id_of))
}

/// Returns the round and the number of its proposer, such as `1.2`.
fn show(ballot: Ballot) -> String {
    ballot.node.map(|node| format!("{}.{}", ballot.round, node.number())).unwrap_or_default()
}
