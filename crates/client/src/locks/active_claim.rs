//! The lifecycle of a claim: joining the wait queue, waiting for admission, and leaving even if
//! the task is cancelled.
//!
//! # Order of the flags
//!
//! 1. **Entering.** `pending_enter` holds the request in flight, so that `drop` can await it. A
//!    request with an unknown outcome sets `enter_may_arrive`, which is never cleared.
//! 2. **Admitted.** `was_admitted` is set once no member blocks the claim and the session is not
//!    lost. From then on the claim can be marked as removed, which is final.
//! 3. **Updating.** `update_in_flight` is set before a payload update is sent. It is cleared only
//!    after the update has succeeded and [`PendingUpdates`](super::payload_updates::PendingUpdates)
//!    has it.
//! 4. **Leaving.** `leave_was_sent` is set before the `leave` request, and `has_left` after its
//!    response. A cancelled release therefore makes `drop` send the request again.
//!
//! The claim's ID is reused only if no request for it can still arrive: `enter_may_arrive`,
//! `update_in_flight`, a tracked update and an earlier `leave` request each prevent that. With
//! `enter_may_arrive`, the claim is also removed again after later renewals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::engine::{Claim, Kind, QueuePosition, Token};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use futures_util::future::{BoxFuture, FutureExt as _};

use super::LockContext;
use super::own_claims::OwnClaim;
use super::session::{Loss, Session};
use crate::last_error::{LastError, warn_if_persistent};
use crate::{background, logging};

/// A claim that is, or may be, in its wait queue.
///
/// Dropping it leaves the queue in the background. The removal first awaits a pending `enter`
/// request, then retries until the lease expires. A task can therefore be cancelled at any point.
pub(crate) struct ActiveClaim {
    context: Arc<LockContext>,
    session: Arc<Session>,
    own: Arc<OwnClaim>,
    /// The `enter` request that awaits its response. The mutex is never locked: it only makes the
    /// guard `Sync`, which this future is not.
    pending_enter: Mutex<Option<EnterRequest>>,
    /// Whether an `enter` request had an unknown outcome. It may still arrive after the release.
    enter_may_arrive: bool,
    /// Whether a `leave` request was sent. Its response may be missing.
    leave_was_sent: bool,
    has_left: bool,
    /// Whether the claim became a holder.
    was_admitted: bool,
    /// Whether a payload update was started and has not succeeded.
    update_in_flight: AtomicBool,
    last_error: LastError,
}

type EnterRequest = BoxFuture<'static, Result<Option<QueuePosition>, Error>>;

impl ActiveClaim {
    pub(crate) fn new(
        context: &Arc<LockContext>,
        session: Arc<Session>,
        own: Arc<OwnClaim>,
        last_error: &LastError,
    ) -> Self {
        Self {
            context: context.clone(),
            session,
            own,
            pending_enter: Mutex::default(),
            enter_may_arrive: false,
            leave_was_sent: false,
            has_left: false,
            was_admitted: false,
            update_in_flight: AtomicBool::new(false),
            last_error: last_error.clone(),
        }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn claim(&self) -> &Arc<Claim> {
        &self.own.claim
    }

    pub(crate) fn kind(&self) -> Kind {
        self.own.claim.line.kind()
    }

    /// Returns the claim's key or node path on the server.
    pub(crate) fn key(&self) -> Option<String> {
        self.session.engine().key(&self.own.claim)
    }

    /// Stops new claims from using this claim's session.
    pub(crate) fn retire_session(&self) {
        self.context.sessions().stop_reusing(&self.session);
    }

    /// Joins the wait queue and waits until the claim is admitted.
    ///
    /// # Errors
    /// The claim is blocked and does not wait, it was lost while waiting, or the engine fails a
    /// request.
    pub(crate) async fn acquire(&mut self) -> Result<Token, Error> {
        let Some(mut position) = self.enter_with_retries().await? else {
            if !self.enter_may_arrive {
                self.session.recycle_claim_id(&self.own.claim);
            }
            self.mark_left();
            return Err(self.own.claim.line.busy());
        };

        if self.enter_may_arrive {
            self.await_durability().boxed().await?;
        }

        self.last_error.record_busy();
        if !position.is_admitted(self.own.claim.access) {
            // Boxing keeps the future of the uncontended path small.
            position = self
                .await_and_record_age(position.token, self.wait_for_admission(position))
                .boxed()
                .await?;
        }
        match self.session.loss() {
            Some(loss) => Err(self.lost_error(loss)),
            None => {
                self.was_admitted = true;
                self.own.set_held(true);
                Ok(position.token)
            }
        }
    }

    /// Awaits `wait`. After a long wait it records the claim's age in the engine, for `althing
    /// doctor`.
    pub(crate) async fn await_and_record_age<T>(
        &self,
        token: Token,
        wait: impl Future<Output = T>,
    ) -> T {
        const LONG_WAIT: Duration = Duration::from_secs(5);
        let start = clock::now();

        let record = async {
            loop {
                tokio::time::sleep(LONG_WAIT).await;
                let age = clock::since(start);
                let recorded = self.session.engine().record_age(&self.own.claim, token, age).await;
                if !recorded.is_err_and(|error| error.is_transient()) {
                    return std::future::pending().await;
                }
            }
        };

        tokio::select! {
            biased;
            result = wait => result,
            never = record => never,
        }
    }

    /// Confirms a later write. A repeated `enter` only reads the member that an earlier one has
    /// written, and that write may have stopped waiting for a synchronous standby.
    async fn await_durability(&self) -> Result<(), Error> {
        loop {
            match self.session.engine().renew(self.session.lease()).await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(self.lost_error(Loss::LeaseEnded)),
                Err(error) if !self.own.claim.waits => return Err(error),
                Err(error) => self.sleep_before_retry(error).await?,
            }
        }
    }

    /// Waits until the blocking members have left.
    async fn wait_for_admission(
        &self,
        mut position: QueuePosition,
    ) -> Result<QueuePosition, Error> {
        while !position.is_admitted(self.own.claim.access) {
            let removed = self.session.engine().wait_removed(&self.own.claim.line, &position.ahead);
            let waited = tokio::select! {
                loss = self.session.wait_until_lost() => return Err(self.lost_error(loss)),
                waited = removed => waited,
            };

            if let Err(error) = waited {
                self.sleep_before_retry(error).await?;
            }
            // Read the position again: the claim itself may have been removed.
            position = self.read_position().await?.ok_or_else(|| self.lost_error(Loss::Removed))?;
            // The engine responds again, so earlier errors no longer explain a timeout.
            self.last_error.record_busy();
        }
        Ok(position)
    }

    /// Joins the wait queue, retrying transient errors.
    async fn enter_with_retries(&mut self) -> Result<Option<QueuePosition>, Error> {
        let mut failures = 0_u64;
        loop {
            let slot = self.pending_enter.get_mut();
            let pending_enter = slot.get_or_insert_with(|| {
                let engine = self.session.engine().clone();
                let claim = self.own.claim.clone();
                async move { engine.enter(&claim).await }.boxed()
            });

            let response = pending_enter.await;
            *slot = None;

            match response {
                Ok(entered) => return Ok(entered),
                Err(error) => {
                    self.enter_may_arrive |= error.kind() == ErrorKind::Unknown;
                    // Even without waiting, retry once: the connection may have broken while idle.
                    failures += 1;
                    if failures > 1 && !self.own.claim.waits {
                        return Err(error);
                    }
                    warn_if_persistent(failures, &self.own.claim.line, &error);
                    self.sleep_before_retry(error).boxed().await?;
                }
            }
        }
    }

    async fn read_position(&self) -> Result<Option<QueuePosition>, Error> {
        loop {
            match self.session.engine().position(&self.own.claim).await {
                Ok(position) => return Ok(position),
                Err(error) => self.sleep_before_retry(error).await?,
            }
        }
    }

    /// Waits until the claim is removed from its queue.
    pub(crate) async fn wait_for_removal(&self, token: Token) -> Loss {
        tokio::select! {
            () = self.own.wait_until_removed() => Loss::Removed,
            loss = self.watch_for_removal(token) => loss,
        }
    }

    /// Waits until another request has found that.
    pub(crate) async fn wait_until_found_removed(&self) {
        self.own.wait_until_removed().await;
    }

    async fn watch_for_removal(&self, token: Token) -> Loss {
        let engine = self.session.engine();
        loop {
            let watched = engine.wait_removed(&self.own.claim.line, &[token]).await;

            if let (Ok(()), Ok(None)) = (watched, engine.position(&self.own.claim).await) {
                return Loss::Removed;
            }
            tokio::time::sleep(self.session.term().pause()).await;
        }
    }

    pub(crate) fn mark_removed(&self) {
        self.own.mark_removed();
    }

    /// Returns why the claim is lost, if it is, without a request to the server.
    pub(crate) fn loss(&self) -> Option<Loss> {
        let is_gone = self.session.engine().is_gone(&self.own.claim);
        if is_gone { Some(Loss::Removed) } else { self.recorded_loss() }
    }

    /// Like [`Self::loss`], but ignores
    /// [`WaitQueues::is_gone`](althing_engine_api::engine::WaitQueues::is_gone).
    pub(crate) fn recorded_loss(&self) -> Option<Loss> {
        if self.own.is_removed() { Some(Loss::Removed) } else { self.session.loss() }
    }

    pub(crate) const fn has_left(&self) -> bool {
        self.has_left
    }

    /// Marks the claim as out of the queue. Hands it to the reconciler if a delayed `enter` request
    /// can recreate it.
    fn mark_left(&mut self) {
        self.has_left = true;
        if self.enter_may_arrive {
            self.context.sessions().abandon_claim_and_retire(&self.session, &self.own.claim, true);
        }
    }

    /// Replaces the claim's payload, retrying transient errors.
    pub(crate) async fn set_payload(&self, payload: &[u8]) -> Result<(), Error> {
        let mut may_arrive = self.update_in_flight.swap(true, Ordering::Relaxed);
        loop {
            match self.session.engine().set_payload(&self.own.claim, payload).await {
                Ok(true) => break,
                Ok(false) => return Err(self.lost_error(Loss::Removed)),
                Err(error) => {
                    may_arrive |= error.kind() == ErrorKind::Unknown;
                    self.sleep_before_retry(error).await?;
                }
            }
        }

        self.session.pending_updates().record(&self.own.claim, payload, may_arrive);
        self.update_in_flight.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Stops resending the payload. Returns whether an update may still arrive.
    fn stop_resending_payload(&mut self) -> bool {
        self.session.pending_updates().forget(&self.own.claim) || *self.update_in_flight.get_mut()
    }

    /// Leaves the queue and waits for confirmation or for the lease to expire.
    ///
    /// # Errors
    /// The claim was already removed, or the engine rejects the request.
    pub(crate) async fn leave_queue(&mut self) -> Result<(), Error> {
        self.own.set_held(false);
        let update_may_arrive = self.stop_resending_payload();
        let may_arrive = std::mem::replace(&mut self.leave_was_sent, true)
            || self.enter_may_arrive
            || update_may_arrive;

        // The caller may be a task that nobody awaits.
        let _removal = self.context.removals().begin(&self.own.claim.line);
        let left = leave_with_retries(&self.session, &self.own.claim, may_arrive).await;

        // After an error, `drop` tries again.
        if left.is_ok() {
            self.mark_left();
        }

        match left {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.lost_error(Loss::Removed)),
            Err(error) => Err(error),
        }
    }

    /// Sleeps before the retry of a transient error. Fails on any other error, or if the lease is
    /// lost.
    async fn sleep_before_retry(&self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }

        logging::debug!(%error, resource = %self.own.claim.line, "request failed, retrying");
        self.last_error.record(&error);
        tokio::select! {
            loss = self.session.wait_until_lost() => Err(self.lost_error(loss).with_source(error)),
            () = tokio::time::sleep(self.session.term().pause()) => Ok(()),
        }
    }

    pub(crate) fn lost_error(&self, loss: Loss) -> Error {
        let message = format!("{} was lost: {loss}", self.own.claim.line);
        Error::new(ErrorKind::Lost, message)
    }
}

impl Drop for ActiveClaim {
    fn drop(&mut self) {
        if self.has_left || self.was_admitted && self.session.must_not_revoke() {
            return;
        }

        self.own.set_held(false);
        let context = self.context.clone();
        let session = self.session.clone();
        let own = self.own.clone();

        let slot = self.pending_enter.get_mut();
        let pending_enter = slot.take();
        let mut enter_may_arrive = self.enter_may_arrive;
        let update_may_arrive = self.stop_resending_payload();
        let may_arrive = self.leave_was_sent || update_may_arrive;
        let home = context.runtime().clone();

        session.track_pending_release(&own.claim);
        let removal = context.removals().begin(&own.claim.line);
        background::spawn_with_fallback(&home, async move {
            let _removal = removal;
            let claim = &own.claim;
            if let Some(pending_enter) = pending_enter {
                // The request may use timers of its original runtime, so skip it if that has
                // stopped.
                enter_may_arrive |= session.has_stopped_renewing() || pending_enter.await.is_err();
            }
            let left = leave_with_retries(&session, claim, may_arrive || enter_may_arrive).await;
            session.untrack_pending_release(claim);
            if enter_may_arrive || left.is_err() {
                context.sessions().abandon_claim_and_retire(&session, claim, enter_may_arrive);
            }
        });
    }
}

/// Removes a claim, retrying until the engine responds or the lease expires. Returns `false` if the
/// claim was already missing. Its ID becomes reusable unless an earlier request `may_arrive` later.
async fn leave_with_retries(
    session: &Session,
    claim: &Arc<Claim>,
    may_arrive: bool,
) -> Result<bool, Error> {
    let mut may_have_left = false;
    loop {
        match session.engine().leave(claim).await {
            Err(error) if error.is_transient() => {
                may_have_left |= error.kind() == ErrorKind::Unknown;
            }
            // Assume that an earlier attempt succeeded and only its response was lost.
            Ok(false) if may_have_left => return Ok(true),
            response => {
                if response.is_ok() && !may_have_left && !may_arrive {
                    session.recycle_claim_id(claim);
                }
                return response;
            }
        }
        let term = session.term();
        if clock::now() >= term.ends_at() {
            // The claim was held until the release began, and has now expired with its lease.
            return Ok(true);
        }
        tokio::time::sleep(term.pause().max(RETRY_DELAY_MIN)).await;
    }
}

/// Minimum delay before retrying a failed `leave` request.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);

althing_engine_api::debug_fields!(ActiveClaim, own);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Client;

    #[tokio::test]
    async fn a_delayed_payload_update_is_overwritten() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let election = client.election("leader");
        let lease = Duration::from_secs(1);
        let guard =
            election.campaign("first").lease(lease).await.expect("there is no other leader");
        let active_claim = guard.active_claim();
        // Simulate an update whose task was cancelled before the response.
        active_claim.update_in_flight.store(true, Ordering::Relaxed);
        guard.set_payload("new").await.expect("the leadership is held");
        let arrived = client.engine().set_payload(active_claim.claim(), b"old").await;
        assert!(arrived.expect("the memory engine responds"));
        loop {
            let leader = election
                .leader()
                .await
                .expect("the memory engine responds")
                .expect("there is a leader");
            if leader.payload == b"new" {
                break;
            }
            guard.check().expect("the leadership is held");
            tokio::time::sleep(lease / 20).await;
        }
    }
}
