//! The requests that handles send to the driver, and the result of a proposal.

use std::sync::Arc;

use althing_consensus::ProposalId;
use althing_core::{Index, NodeId};
use althing_keyspace::Reply;
use tokio::sync::oneshot;

use super::RequestError;
use crate::leases::{LeaseRequest, LeaseResponse};
use crate::members::{ChangeOrTransferError, MemberChange, MemberChangeResponse};

/// The channel that returns the result of a request.
type Responder<T> = oneshot::Sender<Result<T, RequestError>>;

/// A request from a [`Handle`](crate::Handle) to the driver.
#[derive(Debug)]
pub(crate) enum Request {
    /// Replicates a command and responds with its result.
    Propose { id: ProposalId, payload: Arc<[u8]>, respond: Responder<Applied> },
    /// Queries or renews a lease on the leader.
    Lease { request: LeaseRequest, respond: Responder<LeaseResponse> },
    /// Responds once the local keyspace contains every write acknowledged before this request.
    Read { respond: Responder<()> },
    /// Submits a membership change to the leader.
    Members { change: MemberChange, respond: Responder<MemberChangeResponse> },
    /// Transfers the leadership to `to`, or to the most up-to-date voter if `to` is `None`.
    Transfer { to: Option<NodeId>, respond: oneshot::Sender<Result<(), ChangeOrTransferError>> },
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
