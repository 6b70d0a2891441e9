//! The participant role of two-phase commit.

use althing_core::NodeId;

use super::{Message, Record};
use crate::party::{send, write};
use crate::planted::{Bug, has};
use crate::{Decision, Party, Step, Vote};

/// A resource manager that does part of the work and votes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Participant {
    coordinator: NodeId,
    vote: Vote,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum State {
    /// Has not voted, and can still abort unilaterally.
    Working,
    /// Voted read-only and takes no further part.
    Left,
    /// In doubt: voted yes and waits for the decision.
    Prepared,
    Over(Decision),
}

impl Participant {
    /// Creates a participant that has done its work and responds to `Prepare` with `vote`.
    pub const fn new(coordinator: NodeId, vote: Vote) -> Self {
        Self { coordinator, vote, state: State::Working }
    }

    fn answer(&self, message: Message) -> Vec<(NodeId, Message)> {
        vec![(self.coordinator, message)]
    }

    fn prepare(&mut self) -> Step<Self> {
        if self.state == State::Working {
            self.state = match self.vote {
                Vote::Yes => State::Prepared,
                Vote::ReadOnly => State::Left,
                Vote::No => State::Over(Decision::Abort),
            };
            if self.state == State::Prepared && !has(Bug::VotesUnwritten) {
                return write(Record::Prepared, self.answer(Message::Vote(Vote::Yes)));
            }
        }
        // A repeated `Prepare` gets the same vote, because the first response may have been lost.
        match self.state {
            State::Prepared => send(self.answer(Message::Vote(Vote::Yes))),
            State::Left => send(self.answer(Message::Vote(Vote::ReadOnly))),
            State::Over(Decision::Abort) => send(self.answer(Message::Vote(Vote::No))),
            State::Working | State::Over(Decision::Commit) => send(Vec::new()),
        }
    }

    /// Decides the transaction as the last agent.
    fn decide(&mut self) -> Step<Self> {
        let is_able = self.state == State::Working && self.vote != Vote::No;
        if is_able {
            self.state = State::Over(Decision::Commit);
            let answer = self.answer(Message::Decide(Decision::Commit));
            return write(Record::Over(Decision::Commit), answer);
        }
        if self.state == State::Working {
            self.state = State::Over(Decision::Abort);
        }
        self.tell()
    }

    /// Reports the local outcome. A participant that reports "not committed" must never commit
    /// later.
    fn tell(&mut self) -> Step<Self> {
        if self.state == State::Working {
            if has(Bug::AnswersUnfenced) {
                return send(self.answer(Message::Decide(Decision::Abort)));
            }
            self.state = State::Over(Decision::Abort);
        }
        let State::Over(decision) = self.state else { return send(Vec::new()) };
        send(self.answer(Message::Decide(decision)))
    }

    fn obey(&mut self, decision: Decision) -> Step<Self> {
        match (self.state, decision) {
            (State::Prepared, _) => self.state = State::Over(decision),
            (State::Working, Decision::Abort) => {
                self.state = State::Over(Decision::Abort);
                return send(Vec::new());
            }
            // A repeated commit, or a commit of a read-only participant, only needs an
            // acknowledgement.
            (State::Over(Decision::Commit), Decision::Commit) => {
                return send(self.answer(Message::Done));
            }
            (_, Decision::Commit) if self.vote == Vote::ReadOnly => {
                return send(self.answer(Message::Done));
            }
            _ => return send(Vec::new()),
        }
        match decision {
            Decision::Commit if has(Bug::ConfirmsUnwritten) => send(self.answer(Message::Done)),
            Decision::Commit => write(Record::Over(decision), self.answer(Message::Done)),
            Decision::Abort => write(Record::Over(decision), Vec::new()),
        }
    }
}

impl Party for Participant {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        send(Vec::new())
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        if from != self.coordinator {
            return send(Vec::new());
        }
        match message {
            Message::Prepare => self.prepare(),
            Message::Delegate => self.decide(),
            Message::Ask => self.tell(),
            Message::Decide(decision) => self.obey(decision),
            Message::Vote(_) | Message::Done => send(Vec::new()),
        }
    }

    /// Aborts if the participant has not voted. Queries the coordinator if it is in doubt.
    fn time_out(&mut self) -> Step<Self> {
        match self.state {
            State::Working => self.state = State::Over(Decision::Abort),
            State::Prepared if has(Bug::AbortsInDoubt) => {
                self.state = State::Over(Decision::Abort);
            }
            State::Prepared if has(Bug::CommitsInDoubt) => {
                self.state = State::Over(Decision::Commit);
            }
            State::Prepared => return send(self.answer(Message::Ask)),
            State::Left | State::Over(_) => {}
        }
        send(Vec::new())
    }

    /// Returns `None` for a read-only participant, which does not learn the outcome.
    fn decision(&self) -> Option<Decision> {
        match self.state {
            State::Over(decision) if self.vote != Vote::ReadOnly => Some(decision),
            _ => None,
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.state, State::Working | State::Prepared)
    }

    /// A participant that crashes before it is prepared loses its work and aborts.
    fn restart(&self, record: Option<Record>) -> Self {
        let state = match record {
            Some(Record::Prepared) => State::Prepared,
            Some(Record::Over(decision)) => State::Over(decision),
            _ => State::Over(Decision::Abort),
        };
        Self { state, ..self.clone() }
    }
}
