//! Acquires a lock: sends the lock statement and feeds its result to the state machine.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use althing_engine_api::engine::{Kind, Token};
use althing_engine_api::{Error, ErrorKind, boxed, clock};
use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::runtime::Handle;

use super::claim::LockClaim;
use super::session::{LockMode, SessionPool};
use super::state::{AcquireAction, Cancelled, LockResponse};
use super::wait_queue::QueuePermit;
use crate::sql::lease_expired_error;

/// Requests the lock from the server. Returns `None` if [`LockMode::Try`] finds it taken.
///
/// Retries if a reused session fails, because the server may have closed it while it was idle.
pub(super) async fn request_lock(
    claim: &LockClaim,
    sessions: &Arc<SessionPool>,
    mode: LockMode,
) -> Result<Option<Token>, Error> {
    let ttl = claim.request().lease.ttl;
    loop {
        let session = sessions.get(ttl).await?;
        let sent = clock::now();
        claim.state().begin_request(session.clone(), sent).map_err(cancelled_error)?;
        let result = session.lock(claim.request(), mode).await;
        let response = match result {
            Ok(Some(token)) => LockResponse::Granted(token),
            Ok(None) => LockResponse::Busy,
            Err(_) => LockResponse::Error,
        };
        let now = clock::now();
        match claim.update(|state| state.on_response(response, now)) {
            AcquireAction::Hold(token) => {
                if mode == LockMode::Wait && now.saturating_sub(sent) > ttl / 10 {
                    // The server's idle timeout runs from the grant, which may be long ago.
                    tokio::spawn(async move { session.ping().await });
                }
                return Ok(Some(token));
            }
            AcquireAction::Reuse(session) => {
                sessions.put_back(session);
                return Ok(None);
            }
            AcquireAction::Discard(session) => {
                let should_retry = sessions.discard_and_clear_idle(&session);
                if !should_retry {
                    return result;
                }
            }
            AcquireAction::Stop => return Err(result.err().unwrap_or_else(lease_expired_error)),
        }
    }
}

/// Converts a cancellation to an error. A caller sees it if its lease is revoked while it waits.
fn cancelled_error(_: Cancelled) -> Error {
    lease_expired_error()
}

/// Waits for a lock. Completes when the acquisition ends or the claim gets a waiter ID.
///
/// Dropping it moves an unfinished acquisition to a background task.
pub(super) struct LockWait {
    claim: Arc<LockClaim>,
    acquisition: Option<BoxFuture<'static, ()>>,
}

impl LockWait {
    /// `permit` is `Some` if the claim is already first in the local queue.
    pub(super) fn new(
        claim: &Arc<LockClaim>,
        permit: Option<QueuePermit>,
        sessions: &Arc<SessionPool>,
    ) -> Self {
        let acquisition = boxed::in_place(|| acquire(claim.clone(), permit, sessions.clone()));
        Self { claim: claim.clone(), acquisition: Some(acquisition) }
    }
}

impl Future for LockWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { claim, acquisition } = &mut *self;
        let Some(future) = acquisition else { return Poll::Ready(()) };
        if future.poll_unpin(context).is_ready() {
            *acquisition = None;
            return Poll::Ready(());
        }
        claim.poll_waiter_id(context)
    }
}

impl Drop for LockWait {
    fn drop(&mut self) {
        // Without a runtime, the connection is closed too.
        if let Some(acquisition) = self.acquisition.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(acquisition);
        }
    }
}

/// Fails a claim that is still acquiring when its task ends, including at runtime shutdown.
struct FailOnDrop<'a> {
    claim: &'a LockClaim,
    error: Option<Error>,
}

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        if self.claim.state().is_acquiring() {
            let shutdown = || Error::new(ErrorKind::Unknown, "the async runtime is shutting down");
            let error = self.error.take().unwrap_or_else(shutdown);
            self.claim.update(|state| state.fail(error));
        }
    }
}

async fn acquire(claim: Arc<LockClaim>, permit: Option<QueuePermit>, sessions: Arc<SessionPool>) {
    let mut guard = FailOnDrop { claim: &claim, error: None };
    // Read-write locks bypass the local queue, so that readers can hold the lock together.
    let needs_permit = claim.resource().kind() == Kind::Lock && permit.is_none();
    let permit = if needs_permit { wait_for_permit(&claim).await.map(Some) } else { Ok(permit) };
    guard.error = match permit {
        Ok(_permit) => request_lock(&claim, &sessions, LockMode::Wait).await.err(),
        Err(error) => Some(cancelled_error(error)),
    };
}

/// Waits until the claim is first in the local queue.
async fn wait_for_permit(claim: &LockClaim) -> Result<QueuePermit, Cancelled> {
    if let Some(permit) = claim.local_queue().try_acquire() {
        return Ok(permit);
    }
    claim.state().enter_local_queue()?;
    let permit = tokio::select! {
        () = claim.cancelled() => return Err(Cancelled),
        permit = claim.local_queue().acquire() => permit,
    };
    claim.state().leave_local_queue(clock::now())?;
    Ok(permit)
}
