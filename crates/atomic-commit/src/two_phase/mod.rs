//! Two-phase commit with presumed abort.
//!
//! The coordinator sends `Prepare` to all participants. If all vote yes, it writes a commit record,
//! which is the commit point, and sends the decision. Only that record is forced to disk: a
//! transaction without one is presumed aborted (Mohan, Lindsay and Obermarck, *Transaction
//! Management in the R\* Distributed Database Management System*, 1986).
//!
//! | rule | implemented in |
//! |---|---|
//! | commit requires a yes from all | [`Coordinator`], on a vote |
//! | the decision is durable before it is sent | [`Record::Commit`] |
//! | no record means abort | [`Coordinator::restart`](crate::Party::restart) |
//! | a yes vote is durable before it is sent | [`Record::Prepared`] |
//! | a prepared participant blocks until the decision | [`Participant`], on a timeout |
//! | a read-only participant skips the second phase | [`Vote::ReadOnly`] |
//!
//! **Last agent optimization.** The decision can be delegated to one participant
//! ([`Message::Delegate`]). After all others have prepared, it commits or aborts, and its outcome
//! is the decision. The coordinator then writes nothing, and the last agent need not support
//! prepare. With no other participants this is one-phase commit. The coordinator must be able to
//! query the last agent's outcome, and a response of "not committed" must prevent a later commit.
//!
//! The protocol blocks: a prepared participant that cannot reach the coordinator must wait.

mod coordinator;
mod participant;

use std::collections::BTreeSet;
use std::fmt;

use althing_core::NodeId;

use crate::{Decision, Party, Step, Vote};

pub use coordinator::Coordinator;
pub use participant::Participant;

/// The messages of two-phase commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// Coordinator → participant: requests a vote.
    Prepare,
    /// Participant → coordinator: the response to `Prepare`.
    Vote(Vote),
    /// Coordinator → last agent: all others are prepared. Requests a commit and its outcome.
    Delegate,
    /// The decision, from the coordinator or the last agent.
    Decide(Decision),
    /// Participant → coordinator: the commit is durable, and no query will follow.
    Done,
    /// Requests the decision. Sent by an in-doubt participant, or to the last agent.
    Ask,
}

/// The durable records of two-phase commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Record {
    /// The coordinator has committed, and must notify these participants.
    Commit(BTreeSet<NodeId>),
    /// All participants have acknowledged the commit. This record need not be forced.
    End,
    /// The participant has voted yes.
    Prepared,
    /// The participant has applied the decision.
    Decided(Decision),
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prepare => f.write_str("Prepare"),
            Self::Vote(vote) => write!(f, "Vote({vote})"),
            Self::Delegate => f.write_str("Delegate"),
            Self::Decide(decision) => write!(f, "Decide({decision})"),
            Self::Done => f.write_str("Done"),
            Self::Ask => f.write_str("Ask"),
        }
    }
}

/// A party in either role, for callers that drive a whole transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Collects the votes and decides.
    Coordinator(Coordinator),
    /// Does part of the work and votes.
    Participant(Participant),
}

impl Role {
    /// Creates all parties of a transaction with the given votes. With `has_last_agent`, the last
    /// participant decides.
    pub fn all_parties(
        coordinator: NodeId,
        votes: &[(NodeId, Vote)],
        has_last_agent: bool,
    ) -> Vec<(NodeId, Self)> {
        let last = votes.last().filter(|_| has_last_agent).map(|(node, _)| *node);
        let initiator = Coordinator::new(votes.iter().map(|(node, _)| *node), last);
        let votes = votes
            .iter()
            .map(|(node, vote)| (*node, Self::Participant(Participant::new(coordinator, *vote))));
        std::iter::once((coordinator, Self::Coordinator(initiator))).chain(votes).collect()
    }
}

impl Party for Role {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        match self {
            Self::Coordinator(coordinator) => coordinator.begin(),
            Self::Participant(participant) => participant.begin(),
        }
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match self {
            Self::Coordinator(coordinator) => coordinator.receive(from, message),
            Self::Participant(participant) => participant.receive(from, message),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        match self {
            Self::Coordinator(coordinator) => coordinator.time_out(),
            Self::Participant(participant) => participant.time_out(),
        }
    }

    fn decision(&self) -> Option<Decision> {
        match self {
            Self::Coordinator(coordinator) => coordinator.decision(),
            Self::Participant(participant) => participant.decision(),
        }
    }

    fn is_waiting(&self) -> bool {
        match self {
            Self::Coordinator(coordinator) => coordinator.is_waiting(),
            Self::Participant(participant) => participant.is_waiting(),
        }
    }

    fn restart(&self, record: Option<Record>) -> Self {
        match self {
            Self::Coordinator(coordinator) => Self::Coordinator(coordinator.restart(record)),
            Self::Participant(participant) => Self::Participant(participant.restart(record)),
        }
    }
}
