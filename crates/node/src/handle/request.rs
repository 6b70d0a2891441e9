//! The requests that handles send to the driver, and the result of a proposal.

use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::Index;
use althing_keyspace::{Rejection, Reply};
use althing_replication::runtime::Responder;

use crate::leases::{LeaseRequest, LeaseResponse};

/// A request from a [`Handle`](crate::Handle) to the driver.
#[derive(Debug)]
pub(crate) enum Request {
    /// Replicates a command and responds with its result.
    Propose { id: ProposalId, payload: Arc<[u8]>, respond: Responder<Result<Applied, Rejection>> },
    /// Queries or renews a lease on the leader.
    Lease { request: LeaseRequest, respond: Responder<LeaseResponse> },
}

/// The result of a committed and applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply of the keyspace.
    pub reply: Reply,
    /// The term or round in which the command was proposed.
    pub term: u64,
    /// The log index of the command.
    pub index: Index,
}
