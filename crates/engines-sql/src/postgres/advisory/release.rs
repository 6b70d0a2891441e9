//! Releases a claim: performs the actions that the state machine returns.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::Error;
use futures_util::future::FutureExt as _;
use tokio::time::timeout;

use super::Advisory;
use super::claim::LockClaim;
use super::session::Session;
use super::state::{ClaimState, ReleaseAction};
use crate::sql::REQUEST_TIMEOUT;

/// Delay between cancel attempts. A cancel has no effect if it overtakes the lock request.
const CANCEL_INTERVAL: Duration = Duration::from_millis(100);

impl Advisory {
    /// Releases the lock or stops waiting for it. Returns `false` if it was already lost.
    pub(super) async fn release(&self, claim: &Arc<LockClaim>) -> Result<bool, Error> {
        let released = loop {
            match claim.update(|state| state.begin_release(|session| session.is_closed())) {
                ReleaseAction::CancelWait => {
                    let cancelled = timeout(REQUEST_TIMEOUT, self.cancel_wait(claim)).boxed().await;
                    let cancelled = cancelled.unwrap_or_else(|_| Err(self.pool.timeout_error()));
                    cancelled.inspect_err(|_| self.abort(claim))?;
                }
                ReleaseAction::Unlock(session) => {
                    let unlocked = match session.is_on_current_runtime() {
                        true => session.unlock().await,
                        false => self.unlock_on_other_runtime(&session).boxed().await,
                    };
                    // The claim must detach the session before another claim can get it.
                    self.finish_release(claim);
                    self.sessions.put_back(session);
                    return unlocked.map(|()| true);
                }
                ReleaseAction::Close(session) => {
                    session.close();
                    break true;
                }
                ReleaseAction::AwaitOther(session) => {
                    let other = claim.released_or_closed(&session);
                    let _ = timeout(REQUEST_TIMEOUT, other).boxed().await;
                    break true;
                }
                ReleaseAction::ReportLost => break false,
                ReleaseAction::Nothing => break true,
            }
        };
        self.finish_release(claim);
        Ok(released)
    }

    /// Cancels the claim's lock request until its acquisition ends.
    async fn cancel_wait(&self, claim: &LockClaim) -> Result<(), Error> {
        while claim.state().is_acquiring() {
            let session = claim.state().begin_cancel();
            if let Some(session) = session {
                let cancel = format!("SELECT pg_cancel_backend({})", session.backend_pid());
                self.pool.run(cancel).await?;
                claim.state().on_cancel_acknowledged();
            }
            let _ = timeout(CANCEL_INTERVAL, claim.acquisition_ended()).await;
        }
        Ok(())
    }

    /// Unlocks a session of another runtime. If that runtime is no longer driven, the unlock times
    /// out and the server must terminate the session.
    async fn unlock_on_other_runtime(&self, session: &Session) -> Result<(), Error> {
        let unlocked = timeout(REQUEST_TIMEOUT, session.unlock()).await;
        let unlocked = unlocked.unwrap_or_else(|_| Err(self.pool.timeout_error()));
        if unlocked.is_err() {
            let terminate = format!("SELECT pg_terminate_backend({})", session.backend_pid());
            let _ = self.pool.run(terminate).await;
        }
        unlocked
    }

    /// Ends a claim after a failure. Closing its session frees any lock that it got anyway.
    pub(super) fn abort(&self, claim: &Arc<LockClaim>) {
        let session = claim.state().abort();
        if claim.state().is_released() {
            self.finish_release(claim);
        }
        session.iter().for_each(|session| session.close());
    }

    /// Unregisters a claim, and then wakes the tasks that wait for it.
    pub(super) fn finish_release(&self, claim: &Arc<LockClaim>) {
        self.claims.remove(claim);
        claim.update(ClaimState::finish_release);
    }
}
