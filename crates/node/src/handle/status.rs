//! The status report of a node.

use althing_core::{ClusterId, Index, NodeId};
use althing_replication::runtime::Consensus;

/// A point-in-time report of a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The member ID of this node.
    pub node: NodeId,
    /// The member name of this node.
    pub name: String,
    /// The consensus protocol of the cluster.
    pub consensus: Consensus,
    /// The current leader, if this node knows one.
    pub leader: Option<NodeId>,
    /// The current term or round.
    pub term: u64,
    /// The index of the last entry in the local log.
    pub last_index: Index,
    /// The index of the last entry known to be committed.
    pub commit: Index,
    /// The index of the last applied entry.
    pub applied: Index,
    /// Approximate memory size of the keyspace, in bytes.
    pub database_bytes: u64,
    /// Maximum size of the keyspace, in bytes.
    pub quota_bytes: u64,
    /// The storage error that stopped the node, if any.
    pub storage_failed: Option<String>,
    /// The cluster's members, sorted by ID.
    pub members: Vec<MemberStatus>,
    /// Whether this node is a learner, which receives the log but does not vote.
    pub is_learner: bool,
    /// Whether this node is the witness, which stores no keys and serves no clients.
    pub is_witness: bool,
    /// Number of voters that must store a write before it commits.
    pub write_quorum: usize,
    /// Number of votes needed to elect a leader.
    pub election_quorum: usize,
}

/// A cluster member as known to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member ID.
    pub id: NodeId,
    /// The member name. It is empty until an added member has started.
    pub name: String,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach the member. They are empty until its first start.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
    /// Whether the member is the witness, which receives entry IDs without commands and stores no
    /// keys.
    pub is_witness: bool,
}
