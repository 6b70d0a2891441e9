//! The in-process API of a running node.

mod error;
mod request;
mod shared;
mod status;

use std::ops::Deref;
use std::sync::Arc;

use althing_core::Entry;
use althing_keyspace::{AuthorizedCommand, Command, Principal, Rejection};
use tokio::sync::{mpsc, oneshot};

pub use self::error::RequestError;
pub use self::request::Applied;
pub(crate) use self::request::Request;
pub use self::shared::NodeState;
pub(crate) use self::shared::{NodeInfo, Shared, TimeLimits};
pub use self::status::{MemberStatus, Status};
use crate::proposed_command::ProposedCommand;

/// Submits requests to a running node, and dereferences to its [`NodeState`]. It is cheap to clone
/// and usable from any thread.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    requests: mpsc::Sender<Request>,
}

impl Deref for Handle {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.shared
    }
}

impl Handle {
    pub(crate) const fn new(shared: Arc<Shared>, requests: mpsc::Sender<Request>) -> Self {
        Self { shared, requests }
    }

    /// Replicates a command on behalf of `principal`, and returns its result once it is applied
    /// locally. Waits for a leader if there is none.
    ///
    /// # Errors
    /// See [`RequestError`]. Only `TimedOut` and `Stopped` leave the outcome unknown.
    pub async fn propose(
        &self,
        principal: &Principal,
        command: Command,
    ) -> Result<Applied, RequestError> {
        let authorized = match self.authorize_and_check_quota(principal, &command) {
            Err(RequestError::Rejected(_)) => {
                // The permission may have just been granted through another node.
                self.linearizable_barrier().await?;
                self.authorize_and_check_quota(principal, &command)?
            }
            authorized => authorized?,
        };
        let id = self.shared.next_proposal_id();
        let payload = ProposedCommand::encode(self.shared.node, id, authorized);
        // Free the command before waiting, because the payload contains a copy.
        drop(command);
        if payload.len() > Entry::PAYLOAD_SIZE_MAX {
            return Err(RequestError::Rejected(Rejection::RequestTooLarge));
        }
        let (respond, outcome) = oneshot::channel();
        self.send(Request::Propose { id, payload, respond })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))
    }

    fn authorize_and_check_quota<'a>(
        &self,
        principal: &'a Principal,
        command: &'a Command,
    ) -> Result<AuthorizedCommand<'a>, RequestError> {
        let keyspace = self.shared.keyspace();
        // Permissions come first, so that an unauthorized request cannot raise the alarm.
        let authorized = keyspace.authorize(principal, command)?;
        let quota = self.shared.quota_bytes;
        if keyspace.would_exceed_quota(command, quota) {
            self.shared.space_alarm.raise(command.quota_cost(), keyspace.size_bytes(), quota);
            return Err(RequestError::NoSpace);
        }
        Ok(authorized)
    }

    /// Waits until the local keyspace contains every write that any node acknowledged before this
    /// call.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn linearizable_barrier(&self) -> Result<(), RequestError> {
        let (respond, outcome) = oneshot::channel();
        self.send(Request::Read { respond })?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))?;
        self.shared.mark_caught_up();
        Ok(())
    }

    /// Waits until the local keyspace contains every write acknowledged before this node started.
    /// The commit mark can lag, so until then even a serializable read could go back in time.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub(crate) async fn wait_until_caught_up(&self) -> Result<(), RequestError> {
        if self.shared.has_caught_up() {
            return Ok(());
        }
        self.linearizable_barrier().await
    }

    /// Queues a request for the driver without waiting for room.
    pub(crate) fn send(&self, request: Request) -> Result<(), RequestError> {
        self.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::Stopped,
        })
    }
}
