//! The reasons why a replica rejects a request.

use althing_core::{Index, InvalidChange, NodeId};

/// Why a proposal was rejected. It was not submitted, so a retry is safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader is known.
    #[error("no leader is known")]
    NoLeader,
    /// The limit on uncommitted bytes is reached.
    #[error("too many proposals are uncommitted")]
    Overloaded,
    /// A leadership transfer is in progress. Retry with the next leader.
    #[error("a leadership transfer is in progress")]
    Transferring,
}

/// Why a membership change was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReconfigureError {
    /// This node is not the leader. Holds the leader, if known.
    #[error("{}", not_leader(*.0))]
    NotLeader(Option<NodeId>),
    /// The new leader has not committed an entry of its own term yet. Retry later.
    #[error("the leader has not committed an entry in its term yet")]
    NotYet,
    /// The membership change at this index is still in progress. Retry later.
    #[error("the membership change at index {0} is still in progress")]
    UnderWay(Index),
    /// A leadership transfer is in progress. Retry with the next leader.
    #[error("a leadership transfer is in progress")]
    Transferring,
    /// The learner is too far behind to be promoted. Retry after it has caught up.
    #[error("learner {node} is too far behind: at index {matched} of {last}")]
    Behind {
        /// The learner to promote.
        node: NodeId,
        /// The learner's match index.
        matched: Index,
        /// The leader's last index.
        last: Index,
    },
    /// The change is invalid for the current configuration.
    #[error(transparent)]
    InvalidChange(InvalidChange),
}

/// Why a leadership transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node is not the leader. Holds the leader, if known.
    #[error("{}", not_leader(*.0))]
    NotLeader(Option<NodeId>),
    /// The target is already the leader.
    #[error("the target is already the leader")]
    AlreadyLeads,
    /// The target is not a voter.
    #[error("the target is not a voter")]
    NotAVoter,
    /// The target is the witness, which never leads.
    #[error("the target is the witness, which cannot lead")]
    Witness,
    /// A transfer to this node is in progress.
    #[error("a leadership transfer to {0} is in progress")]
    UnderWay(NodeId),
    /// The active members form a write quorum but not an election quorum.
    #[error("too few members are active to elect a leader")]
    TooFewToElect,
}

/// Why a linearizable read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// No leader is known.
    #[error("no leader is known")]
    NoLeader,
    /// The leader stepped down before it could confirm its leadership.
    #[error("the leader stepped down before it confirmed the read")]
    Deposed,
}

fn not_leader(leader: Option<NodeId>) -> String {
    match leader {
        Some(leader) => format!("this node is not the leader; the leader is {leader}"),
        None => "this node is not the leader, and no leader is known".to_owned(),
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
