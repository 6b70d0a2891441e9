//! A session: one lease that is renewed in the background.
//!
//! All claims with the same lease settings on one runtime share a session, so a thousand locks cost
//! one renewal.
//!
//! # Order of state changes
//!
//! 1. Each renewal that confirms the lease and its claims before [`Term::stop_at`] extends the
//!    term.
//! 2. From `stop_at` on, the clock alone makes the session [`Loss::Unconfirmed`], even before the
//!    renewal task runs. A later confirmation is ignored, so a lost session stays lost.
//! 3. The renewal task stores the loss and wakes waiters when it stops.
//! 4. [`Session::end`] stops that task, stores [`Loss::LeaseEnded`], and only then revokes the
//!    lease, so guards are lost before other clients can acquire. It sets `has_ended` last, so
//!    `drop` revokes again if `end` was cancelled.
//!
//! An unconfirmed session with a lock delay is never revoked; see [`Session::must_not_revoke`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::engine::{Claim, ClaimId, Engine, Lease};
use althing_engine_api::{Error, ErrorKind, clock};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::own_claims::OwnClaim;
use super::payload_updates::PendingUpdates;
use super::reconcile::Reconciler;
use crate::shutdown::PendingReleases;
use crate::term::Term;
use crate::{background, logging, observe};

/// The reason why a guard was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The engine reported that the lease has expired or was revoked, or the connection was closed
    /// with `Althing::close`.
    LeaseEnded,
    /// The claim was removed while its lease was valid, by another client, with a broken
    /// connection, or in a failover or a restore.
    Removed,
    /// No renewal was confirmed in time, so another client may acquire the resource soon.
    Unconfirmed,
}

/// Formats the reason as a clause, such as "its lease could not be renewed in time".
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseEnded => "its lease expired or was revoked",
            Self::Removed => "its claim was removed from the engine",
            Self::Unconfirmed => "its lease could not be renewed in time",
        })
    }
}

/// The lease duration and the lock delay of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LeaseSettings {
    pub(crate) lease: Duration,
    pub(crate) delay: Duration,
}

/// A lease and the task that renews it.
#[derive(Debug)]
pub(crate) struct Session {
    engine: Arc<dyn Engine>,
    lease: Lease,
    /// The lock delay: how much longer the engine keeps the lease than the client relies on it.
    delay: Duration,
    state: watch::Sender<LeaseState>,
    reconciler: Reconciler,
    releases: PendingReleases,
    /// Whether [`Session::end`] has completed, so that `drop` need not revoke the lease.
    has_ended: AtomicBool,
    renewal_task: AbortHandle,
    runtime: Handle,
}

/// The local view of a lease: its deadlines and whether it is lost.
#[derive(Clone, Copy, Debug)]
struct LeaseState {
    term: Term,
    loss: Option<Loss>,
}

impl LeaseState {
    fn loss(&self) -> Option<Loss> {
        let is_past_deadline = || clock::now() >= self.term.stop_at();
        self.loss.or_else(|| is_past_deadline().then_some(Loss::Unconfirmed))
    }
}

impl Session {
    /// Requests a lease and starts renewing it. The engine's TTL is the lease duration plus the
    /// lock delay, so the delay only affects claims that are not released.
    pub(crate) async fn open(
        engine: Arc<dyn Engine>,
        settings: LeaseSettings,
    ) -> Result<Arc<Self>, Error> {
        let sent = clock::now();
        let lease = engine.grant(settings.lease.saturating_add(settings.delay)).await?;
        let ttl = lease.ttl.saturating_sub(settings.delay);
        // If the delay shortens the lease by more than 1%, guards would be lost unexpectedly early.
        let tolerance = settings.lease / 100;
        if ttl.is_zero() || !settings.delay.is_zero() && ttl + tolerance < settings.lease {
            let longest = lease.ttl;
            revoke_with_retries(&*engine, &lease, Term::new(sent, lease.ttl)).await;
            let message =
                format!("lease plus delay exceeds the engine's maximum lease of {longest:?}");
            let hint = "use a shorter lease or a shorter delay";
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
        }

        let state = watch::Sender::new(LeaseState { term: Term::new(sent, ttl), loss: None });
        let runtime = Handle::current();
        let reconciler = Reconciler::new();
        let renewing =
            renew_until_lost(engine.clone(), lease.clone(), ttl, state.clone(), reconciler.clone());
        let renewal_task = runtime.spawn(althing_spawn::boxed(renewing)).abort_handle();

        Ok(Arc::new(Self {
            engine,
            lease,
            delay: settings.delay,
            state,
            reconciler,
            releases: PendingReleases::new(),
            has_ended: AtomicBool::new(false),
            renewal_task,
            runtime,
        }))
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    pub(crate) fn lease(&self) -> &Lease {
        &self.lease
    }

    pub(crate) fn term(&self) -> Term {
        self.state.borrow().term
    }

    /// Returns the loss, if any. Also checks the clock, because the renewal task may not have run.
    pub(crate) fn loss(&self) -> Option<Loss> {
        self.state.borrow().loss()
    }

    /// Returns whether a renewal is due.
    pub(crate) fn is_renewal_due(&self) -> bool {
        clock::now() >= self.term().renew_at()
    }

    /// Returns whether the lease must expire instead of being revoked. Its holders have stopped,
    /// but their requests may still be in flight, and the lock delay must pass first.
    pub(crate) fn must_not_revoke(&self) -> bool {
        !self.delay.is_zero() && self.loss() == Some(Loss::Unconfirmed)
    }

    /// Returns whether the renewal task has stopped, because of a loss or the shutdown of its
    /// runtime.
    pub(crate) fn has_stopped_renewing(&self) -> bool {
        self.renewal_task.is_finished()
    }

    /// Leaves the lease to expire.
    pub(crate) fn stop_renewing(&self) {
        self.renewal_task.abort();
    }

    /// Waits until the session is lost.
    ///
    /// The renewal task watches the suspend-aware clock for all waiters. The timer here is a
    /// fallback for when that task's runtime has shut down. It restarts at each old deadline, not
    /// at each renewal.
    pub(crate) async fn wait_until_lost(&self) -> Loss {
        let mut changes = self.state.subscribe();
        loop {
            // Reading also marks the state as seen, so no later change is missed.
            let state = *changes.borrow_and_update();
            if let Some(loss) = state.loss() {
                return loss;
            }

            let rest = state.term.stop_at().saturating_sub(clock::now());
            // The channel cannot close while `self` exists, and a timeout just repeats the check.
            let _ = tokio::time::timeout(rest, changes.changed()).await;
        }
    }

    /// Builds a claim with an unused ID. The session removes it once the result is dropped.
    pub(crate) fn add_claim(&self, build: impl FnOnce(ClaimId) -> Claim) -> Arc<OwnClaim> {
        self.reconciler.own_claims().add(build)
    }

    /// Makes a finished claim's ID reusable. No request for that claim may still be in flight.
    pub(crate) fn recycle_claim_id(&self, claim: &Claim) {
        if self.engine.remembers_names() {
            self.reconciler.own_claims().recycle_id(claim.id);
        }
    }

    /// See [`Reconciler::remove_eventually`].
    pub(crate) fn remove_eventually(&self, claim: &Arc<Claim>, may_arrive: bool) {
        self.reconciler.remove_eventually(claim, may_arrive);
    }

    /// Registers a background release, so that it completes even if the runtime shuts down first.
    pub(crate) fn track_pending_release(&self, claim: &Arc<Claim>) {
        if self.loss().is_none() && !self.engine.ends_with_connection(&claim.line) {
            self.releases.insert(&self.engine, claim);
        }
    }

    pub(crate) fn untrack_pending_release(&self, claim: &Claim) {
        self.releases.remove(claim);
    }

    pub(crate) fn pending_updates(&self) -> &PendingUpdates {
        self.reconciler.pending_updates()
    }

    /// Ends the session, even if guards still use it.
    pub(crate) async fn end(&self) {
        self.renewal_task.abort();
        self.releases.clear();
        if !self.must_not_revoke() {
            self.state.send_modify(|state| state.loss = Some(Loss::LeaseEnded));
            revoke_with_retries(&*self.engine, &self.lease, self.term()).await;
        }
        self.has_ended.store(true, Ordering::Relaxed);
    }
}

/// Revokes a lease, retrying until that succeeds or the lease expires.
async fn revoke_with_retries(engine: &dyn Engine, lease: &Lease, term: Term) {
    let revoked = async {
        while engine.revoke(lease).await.is_err() {
            tokio::time::sleep(term.pause()).await;
        }
    };
    tokio::select! {
        biased;
        () = clock::wait_until(term.ends_at()) => {}
        () = revoked => {}
    }
}

/// Revokes the lease in the background, so that other clients need not wait for its expiry.
impl Drop for Session {
    fn drop(&mut self) {
        self.renewal_task.abort();
        if *self.has_ended.get_mut() || self.must_not_revoke() {
            return;
        }

        let engine = self.engine.clone();
        let lease = self.lease.clone();
        let term = self.term();
        background::spawn_with_fallback(&self.runtime, async move {
            revoke_with_retries(&*engine, &lease, term).await
        });
    }
}

/// Renews a lease until it is lost.
///
/// Renewals overlap. A slow response still extends the lease from the time its request was sent,
/// and a missing response does not block the next attempt.
async fn renew_until_lost(
    engine: Arc<dyn Engine>,
    lease: Lease,
    ttl: Duration,
    state: watch::Sender<LeaseState>,
    reconciler: Reconciler,
) {
    let renew = async |sent| (sent, renew_and_reconcile(&engine, &lease, &reconciler).await);
    let mut renewals = FuturesUnordered::new();
    let mut next_renewal = state.borrow().term.renew_at();

    let loss = loop {
        let term = state.borrow().term;
        tokio::select! {
            () = clock::wait_until(term.stop_at()) => break Loss::Unconfirmed,
            () = clock::wait_until(next_renewal) => {
                let now = clock::now();
                renewals.push(renew(now));
                next_renewal = now + term.answer_max();
            }
            Some((sent, response)) = renewals.next() => match response {
                Ok(true) => {
                    // A holder may already have acted on the loss, so a late confirmation is
                    // ignored.
                    if !extend_term_if_in_time(&state, sent, ttl) {
                        break Loss::Unconfirmed;
                    }
                    observe::record_renewal(true);
                    renewals.clear();
                    next_renewal = state.borrow().term.renew_at();
                    reconciler.spawn_pending_repairs(&engine);
                }
                Ok(false) => break Loss::LeaseEnded,
                Err(error) => {
                    logging::debug!(%error, "lease renewal failed");
                    observe::record_renewal(false);
                    next_renewal = next_renewal.min(clock::now() + term.pause());
                }
            },
        }
    };

    logging::warn!(lease = &*lease.id, "lost all claims of a lease: {loss}");
    state.send_modify(|state| state.loss = Some(loss));
}

/// Renews a lease and confirms its claims. Returns `false` if the lease has ended.
async fn renew_and_reconcile(
    engine: &Arc<dyn Engine>,
    lease: &Lease,
    reconciler: &Reconciler,
) -> Result<bool, Error> {
    let is_renewed = engine.renew(lease).await?;
    if is_renewed {
        reconciler.reconcile_claims(engine, lease).await?;
    }
    Ok(is_renewed)
}

/// Extends the term after a successful renewal. Returns `false` if the confirmation came too late.
fn extend_term_if_in_time(
    state: &watch::Sender<LeaseState>,
    sent: Duration,
    ttl: Duration,
) -> bool {
    let mut is_in_time = false;
    state.send_if_modified(|state| {
        is_in_time = clock::now() < state.term.stop_at();
        if is_in_time {
            state.term.confirm(sent, ttl);
        }
        // Do not wake the tasks that wait for a loss.
        false
    });
    is_in_time
}
