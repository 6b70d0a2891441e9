//! Cluster membership, and the operations that change it.
//!
//! The configuration in the log is authoritative, and `althing-consensus` defines its rules. A node
//! forwards a change directly to the leader. The response only confirms that the change is in the
//! leader's log. The node retries until the committed configuration reflects the change, which is
//! safe because changes are idempotent.
//!
//! A new member has no data, so it always joins as a learner. If it should vote, the leader
//! promotes it once it has caught up. A single-node cluster therefore stays available while it
//! grows, even if the new member never starts.

mod change;
mod info;
mod message;
mod view;

use std::time::Duration;

use althing_core::NodeId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use change::MemberChange;
pub use change::MemberChangeRejection;
pub use info::{MemberInfo, address, is_peer_url};
pub(crate) use info::{decode_strings, encode_strings};
pub(crate) use message::{ChangeDecision, MemberChangeMessage, MemberChangeResponse};
pub use view::MembershipView;

use crate::runtime::random;
use crate::runtime::{Handle, Request, RequestError};

/// Maximum number of forwarded membership changes that await a response.
pub(crate) const FORWARDED_CHANGES_MAX: usize = 1024;
/// Delay before retrying a change that the leader could not start.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum time to wait for a proposed change to commit before it is sent again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// An error from a membership change or a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeOrTransferError {
    /// The change is invalid or currently unsafe. Nothing changed.
    #[error(transparent)]
    Refused(#[from] MemberChangeRejection),
    /// The request failed. Only `NoLeader` and `Overloaded` mean that nothing changed.
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("only the leader can transfer the leadership")]
    NotLeader,
    #[error("the target is not a voter that can lead")]
    BadTransferee,
    #[error("the target did not catch up or win the election in time")]
    TransferTookTooLong,
}

/// The description of a member to add.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// Whether the member stays a learner. Otherwise, the leader promotes it once it has caught up.
    pub is_learner: bool,
    /// Whether the member is a witness, which receives entry IDs without commands.
    pub is_witness: bool,
}

impl Handle {
    /// Adds a member as a learner and returns its ID.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn add_member(&self, member: NewMember) -> Result<NodeId, ChangeOrTransferError> {
        let NewMember { peer_urls, is_learner, is_witness } = member;
        let node = loop {
            let known = self.membership();
            // Member IDs are never reused.
            match NodeId::new(random()) {
                Some(node) if !known.contains(node) && !known.was_removed(node) => break node,
                _ => {}
            }
        };

        let change = MemberChange::Add { node, peer_urls, auto_promote: !is_learner, is_witness };
        self.change_members(change).await.map(|()| node)
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ChangeOrTransferError> {
        tokio::select! {
            outcome = self.change_members(MemberChange::Remove { node }) => outcome,
            // A follower need not receive the commit of its own removal.
            () = self.removed.wait(), if node == self.node => Ok(()),
        }
    }

    /// Promotes a learner to voter, if it has caught up.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn promote_member(&self, node: NodeId) -> Result<(), ChangeOrTransferError> {
        self.change_members(MemberChange::Promote { node }).await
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
        self.change_members(MemberChange::UpdateUrls { node, peer_urls }).await
    }

    /// Transfers the leadership from this node to another member.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), ChangeOrTransferError> {
        self.request_leadership_transfer(Some(to)).await
    }

    /// Transfers the leadership from this node to the most up-to-date voter, typically before a
    /// shutdown.
    ///
    /// # Errors
    /// See [`ChangeOrTransferError`].
    pub async fn resign(&self) -> Result<(), ChangeOrTransferError> {
        self.request_leadership_transfer(None).await
    }

    async fn request_leadership_transfer(
        &self,
        to: Option<NodeId>,
    ) -> Result<(), ChangeOrTransferError> {
        let (respond, outcome) = oneshot::channel();
        self.requests.try_send(Request::Transfer { to, respond })?;
        let outcome = timeout(self.request_timeout, outcome).await;
        let outcome = outcome.map_err(|_| ChangeOrTransferError::TransferTookTooLong)?;
        outcome.unwrap_or_else(|_| Err(RequestError::Stopped.into()))
    }

    async fn change_members(&self, change: MemberChange) -> Result<(), ChangeOrTransferError> {
        let deadline = Instant::now() + self.request_timeout;
        self.linearizable_barrier().await?;
        let known = self.membership();
        if !known.committed.is_joint() {
            change.plan_steps(&known, &known.committed)?;
        }

        let mut may_commit = false;
        match self.send_change_until_committed(&change, deadline, &mut may_commit).await {
            // These errors promise that nothing changed, so clients resend the request.
            Err(ChangeOrTransferError::Request(
                RequestError::NoLeader | RequestError::Overloaded,
            )) if may_commit => Err(RequestError::TimedOut.into()),
            outcome => outcome,
        }
    }

    /// Sends `change` until it commits, is rejected or `deadline` passes. Sets `may_commit` once an
    /// attempt may have reached the leader's log.
    async fn send_change_until_committed(
        &self,
        change: &MemberChange,
        deadline: Instant,
        may_commit: &mut bool,
    ) -> Result<(), ChangeOrTransferError> {
        loop {
            let response = self.request_change(change).await;
            *may_commit |= matches!(
                response,
                Ok(MemberChangeResponse { decision: ChangeDecision::Proposed, .. })
                    | Err(RequestError::TimedOut)
            );

            let last_error = match response {
                Ok(MemberChangeResponse { decision: ChangeDecision::Proposed, .. }) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if self.wait_until_committed(left.min(COMMIT_TIMEOUT), change).await {
                        return Ok(());
                    }
                    RequestError::TimedOut
                }
                Ok(MemberChangeResponse { decision: ChangeDecision::Retry, .. }) => {
                    RequestError::TimedOut
                }
                Ok(MemberChangeResponse { ballot, decision: ChangeDecision::Rejected(why) }) => {
                    // Trust the rejection only if a later linearizable read shows no newer leader.
                    self.linearizable_barrier().await?;
                    if self.applied_ballot() <= ballot {
                        return Err(why.into());
                    }
                    RequestError::TimedOut
                }
                // Both errors are temporary during a leader change.
                Err(error @ (RequestError::NoLeader | RequestError::TimedOut)) => error,
                Err(error) => return Err(error.into()),
            };

            if Instant::now() >= deadline {
                return Err(last_error.into());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn wait_until_committed(&self, time: Duration, change: &MemberChange) -> bool {
        let mut seen = self.subscribe_membership();
        let made =
            seen.wait_for(|membership| change.is_reflected_in(membership, &membership.committed));
        timeout(time, made).await.is_ok_and(|made| made.is_ok())
    }

    async fn request_change(
        &self,
        change: &MemberChange,
    ) -> Result<MemberChangeResponse, RequestError> {
        self.requests.call(|respond| Request::Members { change: change.clone(), respond }).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use althing_core::{Ballot, Configuration, Index};

    use super::*;

    /// Removes a member through a driver that gives these responses and commits nothing.
    async fn remove_with(
        responses: Vec<Result<ChangeDecision, RequestError>>,
    ) -> ChangeOrTransferError {
        let nodes = [1, 2, 3].map(|id| NodeId::new(id).expect("not zero"));
        let shared = crate::runtime::tests::host();
        shared.publish_committed_configuration(Index::ZERO, Arc::new(Configuration::of(nodes)));
        let (handle, mut inbox) = Handle::new(shared);
        tokio::spawn(async move {
            let mut responses = responses.into_iter();
            while let Some(request) = inbox.recv().await {
                match request {
                    Request::Read { respond } => drop(respond.send(Ok(()))),
                    Request::Members { respond, .. } => {
                        let decision = responses.next().expect("no further attempt is made");
                        let ballot = Ballot::unvoted(1);
                        let response =
                            decision.map(|decision| MemberChangeResponse { ballot, decision });
                        respond.send(response).expect("the caller waits");
                    }
                    _ => unreachable!("a membership change sends no other request"),
                }
            }
        });
        handle.remove_member(nodes[2]).await.expect_err("nothing commits")
    }

    #[tokio::test]
    async fn a_change_that_may_still_commit_has_an_unknown_outcome() {
        for (first, expected) in [
            (Ok(ChangeDecision::Proposed), RequestError::TimedOut),
            (Err(RequestError::TimedOut), RequestError::TimedOut),
            (Ok(ChangeDecision::Retry), RequestError::Overloaded),
            (Err(RequestError::NoLeader), RequestError::Overloaded),
        ] {
            let error = remove_with(vec![first, Err(RequestError::Overloaded)]).await;
            assert_eq!(error, expected.into(), "after {first:?}");
        }
    }
}
