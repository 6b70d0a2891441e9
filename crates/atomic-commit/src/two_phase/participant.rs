//! The participant role of two-phase commit.

use althing_core::NodeId;

use super::{Message, Record};
use crate::party::{send, write};
use crate::planted::{Bug, planted};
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
    ReadOnly,
    /// In doubt: voted yes and waits for the decision.
    Prepared,
    Decided(Decision),
}

impl Participant {
    /// Creates a participant that has done its work and responds to `Prepare` with `vote`.
    pub const fn new(coordinator: NodeId, vote: Vote) -> Self {
        Self { coordinator, vote, state: State::Working }
    }

    fn to_coordinator(&self, message: Message) -> Vec<(NodeId, Message)> {
        vec![(self.coordinator, message)]
    }

    fn prepare(&mut self) -> Step<Self> {
        if self.state == State::Working {
            self.state = match self.vote {
                Vote::Yes => State::Prepared,
                Vote::ReadOnly => State::ReadOnly,
                Vote::No => State::Decided(Decision::Abort),
            };
            let must_persist = self.state == State::Prepared;
            let must_persist = must_persist && !planted(Bug::VotesUnwritten);
            if must_persist {
                return write(Record::Prepared, self.to_coordinator(Message::Vote(Vote::Yes)));
            }
        }
        // A repeated `Prepare` gets the same vote, because the first response may have been lost.
        match self.state {
            State::Prepared => send(self.to_coordinator(Message::Vote(Vote::Yes))),
            State::ReadOnly => send(self.to_coordinator(Message::Vote(Vote::ReadOnly))),
            State::Decided(Decision::Abort) => send(self.to_coordinator(Message::Vote(Vote::No))),
            State::Working | State::Decided(Decision::Commit) => send(Vec::new()),
        }
    }

    /// Decides the transaction as the last agent.
    fn decide_as_last_agent(&mut self) -> Step<Self> {
        let can_commit = self.state == State::Working && self.vote != Vote::No;
        if can_commit {
            self.state = State::Decided(Decision::Commit);
            let response = self.to_coordinator(Message::Decide(Decision::Commit));
            return write(Record::Decided(Decision::Commit), response);
        }
        if self.state == State::Working {
            self.state = State::Decided(Decision::Abort);
        }
        self.fence_and_send_decision()
    }

    /// Reports the local outcome. A participant that reports "not committed" must never commit
    /// later.
    fn fence_and_send_decision(&mut self) -> Step<Self> {
        if self.state == State::Working {
            if planted(Bug::AnswersUnfenced) {
                return send(self.to_coordinator(Message::Decide(Decision::Abort)));
            }
            self.state = State::Decided(Decision::Abort);
        }
        let State::Decided(decision) = self.state else { return send(Vec::new()) };
        send(self.to_coordinator(Message::Decide(decision)))
    }

    fn apply_decision(&mut self, decision: Decision) -> Step<Self> {
        match (self.state, decision) {
            (State::Prepared, _) => self.state = State::Decided(decision),
            (State::Working, Decision::Abort) => {
                self.state = State::Decided(Decision::Abort);
                return send(Vec::new());
            }
            // A repeated commit, or a commit of a read-only participant, only needs an
            // acknowledgement.
            (State::Decided(Decision::Commit), Decision::Commit) => {
                return send(self.to_coordinator(Message::Done));
            }
            (_, Decision::Commit) if self.vote == Vote::ReadOnly => {
                return send(self.to_coordinator(Message::Done));
            }
            _ => return send(Vec::new()),
        }
        if planted(Bug::ConfirmsUnwritten) && decision == Decision::Commit {
            return send(self.to_coordinator(Message::Done));
        }
        match decision {
            Decision::Commit => {
                write(Record::Decided(decision), self.to_coordinator(Message::Done))
            }
            Decision::Abort => write(Record::Decided(decision), Vec::new()),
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
            Message::Delegate => self.decide_as_last_agent(),
            Message::Ask => self.fence_and_send_decision(),
            Message::Decide(decision) => self.apply_decision(decision),
            Message::Vote(_) | Message::Done => send(Vec::new()),
        }
    }

    /// Aborts if the participant has not voted. Queries the coordinator if it is in doubt.
    fn time_out(&mut self) -> Step<Self> {
        if planted(Bug::AbortsInDoubt) && self.state == State::Prepared {
            self.state = State::Decided(Decision::Abort);
        }
        if planted(Bug::CommitsInDoubt) && self.state == State::Prepared {
            self.state = State::Decided(Decision::Commit);
        }
        match self.state {
            State::Working => self.state = State::Decided(Decision::Abort),
            State::Prepared => return send(self.to_coordinator(Message::Ask)),
            State::ReadOnly | State::Decided(_) => {}
        }
        send(Vec::new())
    }

    /// Returns `None` for a read-only participant, which does not learn the outcome.
    fn decision(&self) -> Option<Decision> {
        match self.state {
            State::Decided(decision) if self.vote != Vote::ReadOnly => Some(decision),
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
            Some(Record::Decided(decision)) => State::Decided(decision),
            _ => State::Decided(Decision::Abort),
        };
        Self { state, ..self.clone() }
    }
}
