//! Changes of the members and of the leader, with etcd's errors.

use althing_core::NodeId;
use althing_replication::runtime::members::{self, NewMember};

use crate::handle::{Handle, RequestError};

impl Handle {
    /// Adds a member as a learner and returns its ID.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn add_member(&self, member: NewMember) -> Result<NodeId, ChangeOrTransferError> {
        Ok(self.runtime.add_member(member).await?)
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ChangeOrTransferError> {
        Ok(self.runtime.remove_member(node).await?)
    }

    /// Promotes a learner to voter, if it has caught up.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn promote_member(&self, node: NodeId) -> Result<(), ChangeOrTransferError> {
        Ok(self.runtime.promote_member(node).await?)
    }

    /// Replaces the peer URLs of a member.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn update_member(
        &self,
        node: NodeId,
        peer_urls: Vec<String>,
    ) -> Result<(), ChangeOrTransferError> {
        Ok(self.runtime.update_member(node, peer_urls).await?)
    }

    /// Transfers the leadership from this node to another member.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), ChangeOrTransferError> {
        Ok(self.runtime.transfer_leadership(to).await?)
    }

    /// Transfers the leadership from this node to the most up-to-date voter, typically before a
    /// shutdown.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn resign(&self) -> Result<(), ChangeOrTransferError> {
        Ok(self.runtime.resign().await?)
    }
}

/// An error from a membership change or a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeOrTransferError {
    /// The change is invalid or currently unsafe. Nothing changed.
    #[error(transparent)]
    Refused(#[from] MemberChangeRejection),
    /// The request failed. Only `NoLeader` and `Overloaded` mean that nothing changed.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Only the leader can transfer the leadership. Nothing changed.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The target is not a voter that can lead. Nothing changed.
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    /// The target did not catch up or win the election in time. This node may still be the leader.
    #[error("etcdserver: request timed out, leader transfer took too long")]
    TransferTookTooLong,
}

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberChangeRejection {
    /// The member does not exist or was removed.
    #[error("etcdserver: member not found")]
    NotFound,
    /// Another member already uses one of the peer URLs.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlsExist,
    /// The member to promote is already a voter.
    #[error("etcdserver: can only promote a learner member")]
    NotALearner,
    /// The learner to promote is unreachable or too far behind the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    NotReady,
    /// The configuration has reached its limit of members or of removed IDs.
    #[error("etcdserver: too many learner members in cluster")]
    TooMany,
    /// The change would leave no voters.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The leader cannot reach a quorum of the resulting voters.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// The cluster already has a witness.
    #[error("etcdserver: there is a witness already")]
    SecondWitness,
    /// A witness needs two other voters. With only one, it would add a point of failure.
    #[error("etcdserver: a witness needs two other voters")]
    WitnessTooEarly,
}

impl From<members::ChangeOrTransferError> for ChangeOrTransferError {
    fn from(error: members::ChangeOrTransferError) -> Self {
        use members::ChangeOrTransferError as Cause;
        match error {
            Cause::Refused(why) => Self::Refused(why.into()),
            Cause::Request(why) => Self::Request(why.into()),
            Cause::NotLeader => Self::NotLeader,
            Cause::BadTransferee => Self::BadTransferee,
            Cause::TransferTookTooLong => Self::TransferTookTooLong,
        }
    }
}

impl From<members::MemberChangeRejection> for MemberChangeRejection {
    fn from(error: members::MemberChangeRejection) -> Self {
        use members::MemberChangeRejection as Cause;
        match error {
            Cause::NotFound => Self::NotFound,
            Cause::PeerUrlsExist => Self::PeerUrlsExist,
            Cause::NotALearner => Self::NotALearner,
            Cause::NotReady => Self::NotReady,
            Cause::TooMany => Self::TooMany,
            Cause::NotEnoughStarted => Self::NotEnoughStarted,
            Cause::Unhealthy => Self::Unhealthy,
            Cause::SecondWitness => Self::SecondWitness,
            Cause::WitnessTooEarly => Self::WitnessTooEarly,
        }
    }
}
