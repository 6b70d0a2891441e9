//! The requests that every application can make of the driver.

mod shared;
mod status;

use std::ops::Deref;
use std::sync::Arc;

use althing_core::NodeId;
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::shared::Shared;
pub use self::shared::{Host, ReplicaState};
use crate::runtime::RequestError;
use crate::runtime::members::{ChangeOrTransferError, MemberChange, MemberChangeResponse};

/// Capacity of the channel from clients to the driver. Further requests fail as overloaded.
const REQUEST_QUEUE_CAPACITY: usize = 16_384;

/// Submits requests to a running node, from any thread.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) requests: RequestSender<Request>,
}

/// A request from a [`Handle`] to the driver.
#[derive(Debug)]
pub enum Request {
    /// Responds once the local state contains every write acknowledged before this request.
    Read { respond: Responder<()> },
    /// Submits a membership change to the leader.
    Members { change: MemberChange, respond: Responder<MemberChangeResponse> },
    /// Transfers the leadership to `to`, or to the most up-to-date voter if `to` is `None`.
    Transfer { to: Option<NodeId>, respond: oneshot::Sender<Result<(), ChangeOrTransferError>> },
}

/// The channel that returns the result of a request.
pub type Responder<T> = oneshot::Sender<Result<T, RequestError>>;

/// A bounded channel to the driver.
#[derive(Debug)]
pub struct RequestSender<T>(mpsc::Sender<T>);

impl Handle {
    pub fn new(shared: Arc<dyn Host>) -> (Self, mpsc::Receiver<Request>) {
        let (requests, inbox) = RequestSender::new();
        (Self { shared, requests }, inbox)
    }

    /// Waits until the local state contains every write that any node acknowledged before this
    /// call.
    pub async fn linearizable_barrier(&self) -> Result<(), RequestError> {
        self.requests.call(|respond| Request::Read { respond }).await
    }
}

impl Deref for Handle {
    type Target = dyn Host;

    fn deref(&self) -> &Shared {
        &*self.shared
    }
}

impl<T> RequestSender<T> {
    pub fn new() -> (Self, mpsc::Receiver<T>) {
        let (sender, inbox) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        (Self(sender), inbox)
    }

    /// Queues a request, and waits for its response.
    pub async fn call<O>(
        &self,
        request: impl FnOnce(Responder<O>) -> T,
    ) -> Result<O, RequestError> {
        let (respond, outcome) = oneshot::channel();
        self.try_send(request(respond))?;
        outcome.await.unwrap_or(Err(RequestError::Stopped))
    }

    /// Queues a request for the driver without waiting for room.
    pub(crate) fn try_send(&self, request: T) -> Result<(), RequestError> {
        self.0.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::Stopped,
        })
    }
}

impl<T> Clone for RequestSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
