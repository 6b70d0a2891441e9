//! Paxos Commit: a group of acceptors agrees on each participant's vote (Jim Gray and Leslie
//! Lamport, *Consensus on Transaction Commit*, 2006).
//!
//! 2F+1 acceptors replace the single coordinator, and F of them may fail. The transaction commits
//! if and only if "yes" is chosen for every participant. Any leader can read that from the
//! acceptors and finish the transaction. With one acceptor that is also the leader, this is
//! two-phase commit.
//!
//! | rule of the paper | implemented in |
//! |---|---|
//! | a participant proposes its own vote, under ballot 0, without phase 1 | [`Participant`] |
//! | one promise or acceptance covers all votes of the transaction | [`Acceptor`] |
//! | commit if every instance has chosen prepared | [`Leader`], on `Accepted` |
//! | a new leader runs phase 1 and proposes no for missing votes | [`Leader`], on `Promise` |
//!
//! Apart from [`Ballot::ZERO`], the only difference from single-decree Paxos is that one promise
//! covers the instances of all participants.

mod acceptor;
mod leader;
mod participant;

use std::collections::BTreeMap;
use std::fmt;

use althing_core::{Ballot, NodeId};

use crate::{Decision, Party, Step};

pub use acceptor::Acceptor;
pub use leader::Leader;
pub use participant::Participant;

/// Votes by participant: true is "prepared", false "aborted".
pub type Votes = BTreeMap<NodeId, bool>;

/// The messages of Paxos Commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// Leader → participant: requests a vote.
    Prepare,
    /// Leader → acceptor, phase 1(a): requests a promise for this ballot.
    Inquire(Ballot),
    /// Acceptor → leader, phase 1(b): the promise and the votes accepted so far.
    Promise(Ballot, BTreeMap<NodeId, (Ballot, bool)>),
    /// To an acceptor, phase 2(a). A participant sends its own vote under ballot 0.
    Accept(Ballot, Votes),
    /// Acceptor → leader, phase 2(b): the votes are accepted.
    Accepted(Ballot, Votes),
    /// Acceptor → leader: rejects a request because this higher ballot was promised.
    Refuse(Ballot),
    /// Leader → participant: the decision.
    Decide(Decision),
    /// In-doubt participant → leader: requests the decision.
    Ask,
}

/// The durable records of Paxos Commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Record {
    /// The participant has voted yes.
    Prepared,
    /// The participant has applied the decision.
    Decided(Decision),
    /// The acceptor's promise and accepted votes.
    Acceptor(Ballot, BTreeMap<NodeId, (Ballot, bool)>),
    /// The last round that the leader used.
    Round(u64),
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = |is_yes: bool| if is_yes { "yes" } else { "no" };
        match self {
            Self::Prepare => f.write_str("Prepare"),
            Self::Inquire(ballot) => write!(f, "Inquire({ballot})"),
            Self::Promise(ballot, votes) => {
                write!(f, "Promise({ballot}")?;
                for (node, (under, is_yes)) in votes {
                    write!(f, ", {node}={} under {under}", word(*is_yes))?;
                }
                f.write_str(")")
            }
            Self::Accept(ballot, votes) | Self::Accepted(ballot, votes) => {
                let name = if matches!(self, Self::Accept(..)) { "Accept" } else { "Accepted" };
                write!(f, "{name}({ballot}")?;
                for (node, is_yes) in votes {
                    write!(f, ", {node}={}", word(*is_yes))?;
                }
                f.write_str(")")
            }
            Self::Refuse(promised) => write!(f, "Refuse(having promised {promised})"),
            Self::Decide(decision) => write!(f, "Decide({decision})"),
            Self::Ask => f.write_str("Ask"),
        }
    }
}

/// A party in any role, for callers that drive a whole transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Derives the decision from the chosen votes.
    Leader(Leader),
    /// Stores votes.
    Acceptor(Acceptor),
    /// Does part of the work and votes.
    Participant(Participant),
}

impl Role {
    /// Creates all parties of a transaction with the given votes. The first leader starts it, and
    /// the others are standbys.
    pub fn all_parties(
        leaders: &[NodeId],
        acceptors: &[NodeId],
        votes: &[(NodeId, bool)],
    ) -> Vec<(NodeId, Self)> {
        let participants: Vec<NodeId> = votes.iter().map(|(node, _)| *node).collect();
        let lead = leaders.iter().enumerate().map(|(position, node)| {
            let leader = Leader::new(*node, participants.clone(), acceptors, position == 0);
            (*node, Self::Leader(leader))
        });
        let first = leaders.first().copied();
        let accept = acceptors.iter().map(|node| (*node, Self::Acceptor(Acceptor::new(first))));
        let vote = votes.iter().map(|(node, is_yes)| {
            let participant = Participant::new(*node, leaders, acceptors, *is_yes);
            (*node, Self::Participant(participant))
        });
        lead.chain(accept).chain(vote).collect()
    }
}

impl Party for Role {
    type Record = Record;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        match self {
            Self::Leader(leader) => leader.begin(),
            Self::Acceptor(acceptor) => acceptor.begin(),
            Self::Participant(participant) => participant.begin(),
        }
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        match self {
            Self::Leader(leader) => leader.receive(from, message),
            Self::Acceptor(acceptor) => acceptor.receive(from, message),
            Self::Participant(participant) => participant.receive(from, message),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        match self {
            Self::Leader(leader) => leader.time_out(),
            Self::Acceptor(acceptor) => acceptor.time_out(),
            Self::Participant(participant) => participant.time_out(),
        }
    }

    fn decision(&self) -> Option<Decision> {
        match self {
            Self::Leader(leader) => leader.decision(),
            Self::Acceptor(acceptor) => acceptor.decision(),
            Self::Participant(participant) => participant.decision(),
        }
    }

    fn is_waiting(&self) -> bool {
        match self {
            Self::Leader(leader) => leader.is_waiting(),
            Self::Acceptor(acceptor) => acceptor.is_waiting(),
            Self::Participant(participant) => participant.is_waiting(),
        }
    }

    fn restart(&self, record: Option<Record>) -> Self {
        match self {
            Self::Leader(leader) => Self::Leader(leader.restart(record)),
            Self::Acceptor(acceptor) => Self::Acceptor(acceptor.restart(record)),
            Self::Participant(participant) => Self::Participant(participant.restart(record)),
        }
    }
}
