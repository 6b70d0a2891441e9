//! The reasons why a replica rejects a request.

use std::fmt;

use althing_core::{Index, InvalidChange, NodeId};

/// Why a proposal was rejected. It was not submitted, so a retry is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// No leader is known.
    NoLeader,
    /// The limit on uncommitted bytes is reached.
    Overloaded,
    /// A leadership transfer is in progress. Retry with the next leader.
    Transferring,
}

/// Why a membership change was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconfigureError {
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// The new leader has not committed an entry of its own term yet. Retry later.
    NotYet,
    /// The membership change at this index is still in progress. Retry later.
    UnderWay(Index),
    /// A leadership transfer is in progress. Retry with the next leader.
    Transferring,
    /// The learner is too far behind to be promoted. Retry after it has caught up.
    Behind {
        /// The learner to promote.
        node: NodeId,
        /// The learner's match index.
        matched: Index,
        /// The leader's last index.
        last: Index,
    },
    /// The change is invalid for the current configuration.
    InvalidChange(InvalidChange),
}

/// Why a leadership transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferError {
    /// This node is not the leader. Holds the leader, if known.
    NotLeader(Option<NodeId>),
    /// The target is already the leader.
    AlreadyLeads,
    /// The target is not a voter.
    NotAVoter,
    /// The target is the witness, which never leads.
    Witness,
    /// A transfer to this node is in progress.
    UnderWay(NodeId),
    /// The active members form a write quorum but not an election quorum.
    TooFewToElect,
}

/// Why a linearizable read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadIndexError {
    /// No leader is known.
    NoLeader,
    /// The leader stepped down before it could confirm its leadership.
    Deposed,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("no leader is known"),
            Self::Overloaded => f.write_str("too many proposals are uncommitted"),
            Self::Transferring => f.write_str("a leadership transfer is in progress"),
        }
    }
}

impl std::error::Error for ProposeError {}

impl fmt::Display for ReconfigureError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader(leader) => write_not_leader(f, *leader),
            Self::NotYet => f.write_str("the leader has not committed an entry in its term yet"),
            Self::UnderWay(index) => {
                write!(f, "the membership change at index {index} is still in progress")
            }
            Self::Transferring => f.write_str("a leadership transfer is in progress"),
            Self::Behind { node, matched, last } => {
                write!(f, "learner {node} is too far behind: at index {matched} of {last}")
            }
            Self::InvalidChange(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ReconfigureError {}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader(leader) => write_not_leader(f, *leader),
            Self::AlreadyLeads => f.write_str("the target is already the leader"),
            Self::NotAVoter => f.write_str("the target is not a voter"),
            Self::Witness => f.write_str("the target is the witness, which cannot lead"),
            Self::UnderWay(to) => write!(f, "a leadership transfer to {to} is in progress"),
            Self::TooFewToElect => f.write_str("too few members are active to elect a leader"),
        }
    }
}

impl std::error::Error for TransferError {}

impl fmt::Display for ReadIndexError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("no leader is known"),
            Self::Deposed => f.write_str("the leader stepped down before it confirmed the read"),
        }
    }
}

impl std::error::Error for ReadIndexError {}

fn write_not_leader(f: &mut fmt::Formatter<'_>, leader: Option<NodeId>) -> fmt::Result {
    match leader {
        Some(leader) => write!(f, "this node is not the leader; the leader is {leader}"),
        None => f.write_str("this node is not the leader, and no leader is known"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_can_be_boxed_and_name_the_node() {
        let node = NodeId::new(3).expect("not zero");
        let errors: [Box<dyn std::error::Error>; 2] = [
            TransferError::NotLeader(Some(node)).into(),
            ReconfigureError::InvalidChange(InvalidChange::NotAMember(node)).into(),
        ];
        let expected = ["this node is not the leader; the leader is n3", "n3 is not a member"];
        assert_eq!(errors.map(|error| error.to_string()), expected);
    }
}
