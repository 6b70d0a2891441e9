//! The in-process API of a running node.

mod error;
mod request;
mod shared;
mod status;

use std::ops::Deref;
use std::sync::Arc;

use althing_core::Entry;
use althing_keyspace::{AuthorizedCommand, Command, Principal, Rejection};
use althing_replication::runtime::{self, ProposedCommand, RequestSender, Requests};

pub use self::error::RequestError;
pub use self::request::Applied;
pub(crate) use self::request::Request;
pub use self::shared::NodeState;
pub(crate) use self::shared::{NodeInfo, Shared, TimeLimits};
pub use self::status::{MemberStatus, Status};

/// Submits requests to a running node, and dereferences to its [`NodeState`]. It is cheap to clone
/// and usable from any thread.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) runtime: runtime::Handle,
    pub(crate) requests: RequestSender<Request>,
}

impl Deref for Handle {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.shared
    }
}

impl Handle {
    pub(crate) fn new(shared: Arc<Shared>) -> (Self, Requests<Request>) {
        let (runtime, common) = runtime::Handle::new(shared.clone());
        let (requests, own) = RequestSender::new();
        (Self { shared, runtime, requests }, Requests { common, own })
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
        let id = self.shared.replica.next_proposal_id();
        let payload = ProposedCommand::encode(self.shared.node, id, |it| authorized.encode(it));
        // Free the command before waiting, because the payload contains a copy.
        drop(command);
        if payload.len() > Entry::PAYLOAD_SIZE_MAX {
            return Err(RequestError::Rejected(Rejection::RequestTooLarge));
        }
        Ok(self.requests.call(|respond| Request::Propose { id, payload, respond }).await??)
    }

    fn authorize_and_check_quota<'a>(
        &self,
        principal: &'a Principal,
        command: &'a Command,
    ) -> Result<AuthorizedCommand<'a>, RequestError> {
        let keyspace = self.shared.keyspace();
        // Permissions come first, so that an unauthorized request cannot raise the alarm.
        let authorized = keyspace.authorize(principal, command)?;
        let quota = self.shared.quota_bytes.load(std::sync::atomic::Ordering::Relaxed);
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
        self.runtime.linearizable_barrier().await?;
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
}
