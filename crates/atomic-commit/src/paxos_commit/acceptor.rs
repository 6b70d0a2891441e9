//! The acceptor role of Paxos Commit.

use std::collections::BTreeMap;

use althing_core::{Ballot, NodeId};

use super::{Message, Record, Votes};
use crate::party::{send, write};
use crate::planted::{Bug, planted};
use crate::{Decision, Party, Step};

/// A Paxos acceptor that stores the participants' votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor {
    /// The leader that receives the acceptances of ballot 0.
    first_leader: Option<NodeId>,
    promised: Ballot,
    accepted: BTreeMap<NodeId, (Ballot, bool)>,
}

impl Acceptor {
    /// Creates an acceptor with no promise. It reports the participants' own votes (ballot 0) to
    /// `first_leader`.
    pub const fn new(first_leader: Option<NodeId>) -> Self {
        Self { first_leader, promised: Ballot::ZERO, accepted: BTreeMap::new() }
    }

    /// Returns a step that persists the current state and then responds.
    fn persist_and_reply(&self, to: Option<NodeId>, response: Message) -> Step<Self> {
        let response = to.map(|to| (to, response)).into_iter().collect();
        if planted(Bug::AcceptorForgets) {
            return send(response);
        }
        write(Record::Acceptor(self.promised, self.accepted.clone()), response)
    }

    fn refuse(&self, leader: Option<NodeId>) -> Step<Self> {
        send(leader.map(|leader| (leader, Message::Refuse(self.promised))).into_iter().collect())
    }

    fn accept(&mut self, ballot: Ballot, votes: Votes) -> Step<Self> {
        let leader = ballot.node.or(self.first_leader);
        let is_stale = ballot < self.promised;
        let is_stale = is_stale && !planted(Bug::AcceptsBelowPromise);
        if is_stale {
            return self.refuse(leader);
        }
        self.promised = self.promised.max(ballot);
        self.accepted.extend(votes.iter().map(|(node, is_yes)| (*node, (ballot, *is_yes))));
        self.persist_and_reply(leader, Message::Accepted(ballot, votes))
    }
}

impl Party for Acceptor {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        send(Vec::new())
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match message {
            Message::Inquire(ballot) if ballot >= self.promised => {
                self.promised = ballot;
                self.persist_and_reply(Some(from), Message::Promise(ballot, self.accepted.clone()))
            }
            Message::Inquire(_) => self.refuse(Some(from)),
            Message::Accept(ballot, votes) => self.accept(ballot, votes),
            _ => send(Vec::new()),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        send(Vec::new())
    }

    /// Returns `None`: an acceptor never learns the outcome.
    fn decision(&self) -> Option<Decision> {
        None
    }

    fn is_waiting(&self) -> bool {
        false
    }

    fn restart(&self, record: Option<Record>) -> Self {
        let new = Self::new(self.first_leader);
        match record {
            Some(Record::Acceptor(promised, accepted)) => Self { promised, accepted, ..new },
            _ => new,
        }
    }
}
