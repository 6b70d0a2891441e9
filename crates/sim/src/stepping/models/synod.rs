//! Single-decree Paxos with two proposers, three acceptors and a learner.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use althing_consensus::paxos::synod::{
    Accept, Accepted, Acceptor, Bug, Decide, Learner, Prepare, Promise, Proposer, Refused,
};
use althing_core::{Ballot, Majority};

use super::{Model, Party, Rule, check, id_of, latest, node, show};
use crate::stepping::{Check, Node, NodeAction, Tone};

type Value = &'static str;

const NAMES: [&str; 6] = ["P1", "P2", "A", "B", "C", "L"];
/// The value of each proposer.
const VALUES: [Value; 2] = ["value1", "value2"];
const ACCEPTORS: Range<usize> = 2..5;
const LEARNER: usize = 5;

pub(crate) struct Synod {
    proposers: [Proposing; 2],
    /// An acceptor writes every change to disk, so a restart changes nothing.
    acceptors: [Acceptor<Value>; 3],
    learner: Learner<Value, Majority>,
    /// The acceptors of each ballot that the learner has heard from.
    heard: BTreeMap<Ballot, BTreeSet<usize>>,
    learned: BTreeSet<Value>,
    bug: Option<Bug>,
}

struct Proposing {
    machine: Proposer<Value, Majority, Decide<Value>>,
    /// Its last ballot, which is on its disk.
    ballot: Ballot,
    /// The values that the promises for that ballot report, by acceptor.
    promises: BTreeMap<usize, Option<Value>>,
}

#[derive(Clone)]
pub(crate) enum Message {
    Prepare(Prepare),
    Promise(Promise<Value>),
    Accept(Accept<Value>),
    Accepted(Accepted<Value>),
    Refused(Refused),
}

impl Proposing {
    fn new(index: usize, ballot: Ballot, bug: Option<Bug>) -> Self {
        let machine = Proposer::new(id_of(index), quorum(), ballot.round);
        let machine = bug.into_iter().fold(machine, Proposer::with_bug);
        Self { machine, ballot, promises: BTreeMap::new() }
    }

    fn on_promise(&mut self, party: &mut Party<Message>, from: usize, it: Promise<Value>) -> Rule {
        if it.ballot != self.ballot {
            return "receives";
        }
        self.promises.insert(from, it.accepted.as_ref().map(|accepted| accepted.value));
        party.tell("votes", self.promises.len());
        let Ok(accept) = self.machine.on_promise(id_of(from), it);
        let Some(accept) = accept else { return "counts-promise" };
        ACCEPTORS.for_each(|to| party.send(to, Message::Accept(accept.clone())));
        party.tell("value", accept.value);
        let reported: Vec<Value> = self.promises.values().flatten().copied().collect();
        match reported[..] {
            [] => "proposes",
            _ if reported.contains(&accept.value) => "adopts-value",
            _ => "ignores-value",
        }
    }
}

impl Synod {
    pub(crate) fn new(bug: Option<Bug>) -> Self {
        Self {
            proposers: [0, 1].map(|index| Proposing::new(index, Ballot::ZERO, bug)),
            acceptors: Default::default(),
            learner: Learner::new(quorum()),
            heard: BTreeMap::new(),
            learned: BTreeSet::new(),
            bug,
        }
    }
}

impl Model for Synod {
    type Message = Message;

    fn nodes(&self) -> Vec<Node> {
        let count = |count: usize| format!("{count}/{}", ACCEPTORS.len());
        let proposers = self.proposers.iter().enumerate().map(|(index, it)| {
            let facts = vec![
                ("wants", VALUES[index].to_owned()),
                ("ballot", show(it.ballot)),
                ("promises", count(it.promises.len())),
            ];
            Node { actions: vec![NodeAction::Begin], ..node(NAMES[index], "proposer", facts) }
        });
        let acceptors = self.acceptors.iter().zip(&NAMES[ACCEPTORS]).map(|(acceptor, name)| {
            let accepted = acceptor.accepted();
            let facts = vec![
                ("promised", show(acceptor.promised())),
                ("accepted", accepted.map(|it| show(it.ballot)).unwrap_or_default()),
                ("value", accepted.map(|it| it.value).unwrap_or_default().to_owned()),
            ];
            let tone = if accepted.is_some() { Tone::Data } else { Tone::Plain };
            Node { tone, ..node(name, "acceptor", facts) }
        });
        let heard = self.heard.values().last().map_or(0, BTreeSet::len);
        let facts = vec![("accepts", count(heard)), ("chosen", latest(&self.learned))];
        let tone = [Tone::Plain, Tone::Good, Tone::Bad][self.learned.len()];
        let learner = Node { tone, ..node(NAMES[LEARNER], "learner", facts) };
        proposers.chain(acceptors).chain([learner]).collect()
    }

    fn checks(&self) -> Vec<Check> {
        vec![check("One Value", self.learned.len() <= 1)]
    }

    fn label(&self, message: &Message) -> (String, Tone) {
        match message {
            Message::Prepare(Prepare(it)) => (format!("Prepare {}", show(*it)), Tone::Active),
            Message::Promise(Promise { ballot, accepted }) => {
                let reported = accepted.as_ref().map(|it| format!(" ({})", it.value));
                (format!("Promise {}{}", show(*ballot), reported.unwrap_or_default()), Tone::Good)
            }
            Message::Accept(it) => (format!("Accept {} {}", show(it.ballot), it.value), Tone::Data),
            Message::Accepted(it) => (format!("Accepted {}", it.value), Tone::Good),
            Message::Refused(it) => (format!("Refused {}", show(it.ballot)), Tone::Bad),
        }
    }

    fn crash(&mut self, index: usize) {
        if let Some(proposer) = self.proposers.get_mut(index) {
            *proposer = Proposing::new(index, proposer.ballot, self.bug);
        }
    }

    fn receive(&mut self, party: &mut Party<Message>, from: usize, message: Message) -> Rule {
        let index = party.index;
        let acceptor = party.index.wrapping_sub(ACCEPTORS.start);
        let response = match message {
            Message::Prepare(prepare) => (self.acceptors[acceptor].prepare(prepare))
                .map(|it| (from, Message::Promise(it.written()), "promises")),
            Message::Accept(accept) => (self.acceptors[acceptor].accept(accept))
                .map(|it| (LEARNER, Message::Accepted(it.written()), "accepts")),
            Message::Promise(it) => return self.proposers[index].on_promise(party, from, it),
            Message::Refused(refused) => {
                self.proposers[index].machine.on_refused(refused);
                party.tell("ballot", show(refused.promised));
                return "is-outbid";
            }
            Message::Accepted(accepted) => {
                self.heard.entry(accepted.ballot).or_default().insert(from);
                party.tell("value", accepted.value);
                let chosen = self.learner.on_accepted(id_of(from), accepted);
                self.learned.extend(chosen);
                return if chosen.is_some() { "learns" } else { "counts-accepted" };
            }
        };
        party.tell("ballot", show(self.acceptors[acceptor].promised()));
        let refuse = |refused| (from, Message::Refused(refused), "refuses-ballot");
        let (to, message, rule) = response.unwrap_or_else(refuse);
        party.send(to, message);
        rule
    }

    fn time_out(&mut self, _: &mut Party<Message>) -> Option<Rule> {
        None
    }

    fn act(&mut self, party: &mut Party<Message>, _: NodeAction) -> Rule {
        let proposer = &mut self.proposers[party.index];
        let prepare = proposer.machine.prepare(Decide(VALUES[party.index])).written();
        (proposer.ballot, proposer.promises) = (prepare.0, BTreeMap::new());
        ACCEPTORS.for_each(|to| party.send(to, Message::Prepare(prepare)));
        party.tell("ballot", show(prepare.0));
        "begins-ballot"
    }
}

fn quorum() -> Majority {
    Majority::new(ACCEPTORS.map(id_of))
}
