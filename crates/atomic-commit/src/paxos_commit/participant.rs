//! The participant role of Paxos Commit.

use althing_core::{Ballot, NodeId};

use super::{Message, Record};
use crate::party::{send, to_all, write};
use crate::{Decision, Party, Step};

/// A resource manager. It sends its vote to the acceptors, not to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Participant {
    me: NodeId,
    leaders: Vec<NodeId>,
    acceptors: Vec<NodeId>,
    can_commit: bool,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    Working,
    Prepared,
    Decided(Decision),
}

impl Participant {
    /// Creates a participant that has done its work and votes yes if `can_commit`.
    pub fn new(me: NodeId, leaders: &[NodeId], acceptors: &[NodeId], can_commit: bool) -> Self {
        let leaders = leaders.to_vec();
        let acceptors = acceptors.to_vec();
        Self { me, leaders, acceptors, can_commit, state: State::Working }
    }

    /// Returns the phase 2(a) messages of ballot 0. Only this participant uses that ballot, so
    /// phase 1 is unnecessary.
    fn vote_messages(&self, is_yes: bool) -> Vec<(NodeId, Message)> {
        to_all(&self.acceptors, &Message::Accept(Ballot::ZERO, [(self.me, is_yes)].into()))
    }

    fn prepare(&mut self) -> Step<Self> {
        match self.state {
            State::Working if self.can_commit => {
                self.state = State::Prepared;
                write(Record::Prepared, self.vote_messages(true))
            }
            State::Working | State::Decided(Decision::Abort) => self.abort(),
            State::Prepared => send(self.vote_messages(true)),
            State::Decided(Decision::Commit) => send(Vec::new()),
        }
    }

    /// Aborts unilaterally. This is safe because commit requires this participant's yes vote.
    fn abort(&mut self) -> Step<Self> {
        self.state = State::Decided(Decision::Abort);
        write(Record::Decided(Decision::Abort), self.vote_messages(false))
    }
}

impl Party for Participant {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        send(Vec::new())
    }

    fn receive(&mut self, _: NodeId, message: Message) -> Step<Self> {
        match (message, self.state) {
            (Message::Prepare, _) => self.prepare(),
            (Message::Decide(Decision::Abort), State::Working) => self.abort(),
            (Message::Decide(decision), State::Prepared) => {
                self.state = State::Decided(decision);
                write(Record::Decided(decision), Vec::new())
            }
            _ => send(Vec::new()),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        match self.state {
            State::Working => self.abort(),
            State::Prepared => {
                let mut messages = self.vote_messages(true);
                messages.extend(to_all(&self.leaders, &Message::Ask));
                send(messages)
            }
            State::Decided(_) => send(Vec::new()),
        }
    }

    fn decision(&self) -> Option<Decision> {
        let State::Decided(decision) = self.state else { return None };
        Some(decision)
    }

    /// A participant that crashes before it is prepared loses its work and aborts.
    fn restart(&self, record: Option<Record>) -> Self {
        let state = match record {
            Some(Record::Prepared) => State::Prepared,
            Some(Record::Decided(decision)) => State::Decided(decision),
            _ => State::Decided(Decision::Abort),
        };
        Self { state, ..self.clone() }
    }
}
