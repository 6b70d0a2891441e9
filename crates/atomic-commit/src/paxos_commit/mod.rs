//! Paxos Commit: each participant's vote is a value that a group of acceptors agrees on (Jim Gray
//! and Leslie Lamport, *Consensus on Transaction Commit*, 2006).
//!
//! Instead of one coordinator that everybody has to wait for there are 2F+1 acceptors, of which F
//! may fail. The transaction is committed if, and only if, "yes" was chosen for every participant;
//! whoever reads the acceptors learns that. So any leader can finish what another one began. With
//! one acceptor, which is also the leader, this is two-phase commit.
//!
//! | rule of the paper | place |
//! |---|---|
//! | a participant proposes its own vote, under ballot 0, without phase 1 | [`Participant`] |
//! | acceptors promise and accept, for all votes of the transaction at once | [`Acceptor`] |
//! | committed if every instance has chosen prepared | [`Leader`], at an acceptance |
//! | a new leader runs phase 1; where it finds nothing it proposes no | [`Leader`], at a promise |
//!
//! What differs from Paxos for a single value ([`Ballot::ZERO`] aside) is only that one promise
//! holds for all participants, which are few and known.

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

/// What the parties say.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message {
    /// To a participant: can you commit?
    Prepare,
    /// Phase 1(a), to an acceptor: accept nothing below this ballot, and tell what you have.
    Inquire(Ballot),
    /// Phase 1(b), to a leader.
    Promise(Ballot, BTreeMap<NodeId, (Ballot, bool)>),
    /// Phase 2(a), to an acceptor. Under ballot 0 a participant says it of itself.
    Accept(Ballot, Votes),
    /// Phase 2(b), to a leader.
    Accepted(Ballot, Votes),
    /// To a leader whose ballot is below this one, which was promised.
    Refuse(Ballot),
    /// To a participant.
    Decide(Decision),
    /// To a leader, from a participant in doubt.
    Ask,
}

/// What the parties write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Record {
    /// A participant: it has said yes.
    Prepared,
    /// A participant: it has done what was decided.
    Over(Decision),
    /// An acceptor: what it promised and accepted.
    Acceptor(Ballot, BTreeMap<NodeId, (Ballot, bool)>),
    /// A leader: the last round that it used.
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

/// Any of the three, for whoever runs a whole transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// It decides by what the acceptors say.
    Leader(Leader),
    /// It remembers votes.
    Acceptor(Acceptor),
    /// It votes.
    Participant(Participant),
}

impl Role {
    /// Everybody of a transaction in which these will vote so. The first leader begins; the others
    /// take over from it.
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
