//! Two-phase commit, which presumes abort.
//!
//! The coordinator asks everybody to prepare; with a yes from all, its record of that is the commit
//! point; then it tells them. Only that record is forced to its disk: whoever asks about a
//! transaction of which there is none is told that it was aborted (Mohan, Lindsay and Obermarck,
//! *Transaction Management in the R\* Distributed Database Management System*, 1986).
//!
//! | rule | place |
//! |---|---|
//! | commit takes a yes of all | [`Coordinator`], at a vote |
//! | the decision is on disk before anybody hears of it | [`Record::Commit`] |
//! | no record means abort | [`Coordinator::restart`](crate::Party::restart) |
//! | a yes is on disk before it is said | [`Record::Prepared`] |
//! | who said yes waits for the decision, however long | [`Participant`], when time is up |
//! | a reader leaves in the first phase | [`Vote::ReadOnly`] |
//!
//! **The last agent.** One participant may be left to decide: when all others have prepared, it
//! commits or not, and what it did is the decision ([`Message::Delegate`]). Then the coordinator
//! writes nothing at all, and that participant need not be able to prepare. If there are no others,
//! this is commit in one phase. The coordinator must be able to ask it what became of the
//! transaction, and an answer of "nothing yet" must keep it from committing later.
//!
//! The protocol is known for one thing: a participant that has said yes and hears nothing more can
//! do nothing but wait.

mod coordinator;
mod participant;

use std::collections::BTreeSet;
use std::fmt;

use althing_core::NodeId;

use crate::{Decision, Party, Step, Vote};

pub use coordinator::Coordinator;
pub use participant::Participant;

/// What the parties say.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// To a participant: make sure that you can commit, and say so.
    Prepare,
    /// To the coordinator.
    Vote(Vote),
    /// To the last agent: all others can; commit if you can, and say what you did.
    Delegate,
    /// What was decided.
    Decide(Decision),
    /// To the coordinator: this participant has committed for good and will never ask.
    Done,
    /// What became of it? From a participant in doubt, or to the last agent.
    Ask,
}

/// What the parties write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Record {
    /// The coordinator: it is committed, and these may not know.
    Commit(BTreeSet<NodeId>),
    /// The coordinator: everybody knows. Nothing depends on this record; it need not be forced.
    End,
    /// A participant: it has said yes.
    Prepared,
    /// A participant: it has done what was decided.
    Over(Decision),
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

/// Either of the two, for whoever runs a whole transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// It asks and decides.
    Coordinator(Coordinator),
    /// It votes.
    Participant(Participant),
}

impl Role {
    /// Everybody of a transaction in which these will vote so. With `has_last_agent` the last of
    /// them decides.
    pub fn all_parties(
        coordinator: NodeId,
        votes: &[(NodeId, Vote)],
        has_last_agent: bool,
    ) -> Vec<(NodeId, Self)> {
        let last = votes.last().filter(|_| has_last_agent).map(|(node, _)| *node);
        let asks = Coordinator::new(votes.iter().map(|(node, _)| *node), last);
        let votes = votes
            .iter()
            .map(|(node, vote)| (*node, Self::Participant(Participant::new(coordinator, *vote))));
        std::iter::once((coordinator, Self::Coordinator(asks))).chain(votes).collect()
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
