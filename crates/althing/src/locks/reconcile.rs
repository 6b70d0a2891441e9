//! Repairs the effects of delayed requests and server failovers after each lease renewal.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::sync::Mutex;

use super::payload_updates::PendingUpdates;
use crate::clock;
use crate::engine::{Claim, Engine};

/// Tracks the claims of one lease whose state on the server is uncertain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reconciler {
    /// Claims without an owner that may still be in a queue.
    abandoned: Arc<AbandonedClaims>,
    released: Arc<Mutex<ReleasedClaims>>,
    admitted: Arc<AdmittedClaims>,
    pending_updates: Arc<PendingUpdates>,
}

impl Reconciler {
    /// Removes this claim after each renewal until the engine confirms. If an `enter` request
    /// `may_arrive` late, the removals continue for [`REQUEST_DELAY_MAX`].
    pub(crate) fn abandon(&self, claim: &Arc<Claim>, may_arrive: bool) {
        let until = if may_arrive { clock::now() + REQUEST_DELAY_MAX } else { Duration::ZERO };
        self.abandoned.claims.lock().push((claim.clone(), until));
    }

    /// Registers an admitted claim. Sets `is_removed` if a check after an outage finds it missing.
    pub(crate) fn track_holder(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        self.admitted.track(claim, is_removed);
    }

    pub(crate) fn pending_updates(&self) -> &PendingUpdates {
        &self.pending_updates
    }

    /// Maximum number of released claims remembered per renewal interval.
    const RELEASED_MAX: usize = 1024;

    /// Remembers a released claim, to remove it again after a failover.
    pub(crate) fn record_release(&self, claim: &Arc<Claim>) {
        let recent = &mut self.released.lock().recent;
        if recent.len() == Self::RELEASED_MAX {
            recent.pop_front();
        }
        recent.push_back(claim.clone());
    }

    /// Starts the pending repairs. `had_outage` means that the server may have changed since the
    /// previous renewal.
    pub(crate) fn on_renewal(&self, engine: &Arc<dyn Engine>, had_outage: bool) {
        let mut released = self.released.lock();
        let previous = std::mem::take(&mut released.recent);
        let previous = std::mem::replace(&mut released.previous, previous);
        if had_outage {
            let last = std::mem::take(&mut released.previous);
            let again = previous.into_iter().chain(last).map(|claim| (claim, Duration::ZERO));
            self.abandoned.claims.lock().extend(again);
        }
        drop(released);
        if had_outage {
            tokio::spawn(self.admitted.clone().flag_missing(engine.clone()));
        }
        if !self.abandoned.claims.lock().is_empty() {
            tokio::spawn(self.abandoned.clone().remove_all(engine.clone()));
        }
        if !self.pending_updates.is_empty() {
            tokio::spawn(self.pending_updates.clone().resend_all(engine.clone()));
        }
    }
}

/// Admitted claims, each with its `is_removed` flag. A lagging failover server may know the lease
/// but not the claim.
#[derive(Debug, Default)]
struct AdmittedClaims {
    all: Mutex<Vec<(Arc<Claim>, Weak<AtomicBool>)>>,
    verifying: tokio::sync::Mutex<()>,
}

impl AdmittedClaims {
    fn track(&self, claim: &Arc<Claim>, is_removed: &Arc<AtomicBool>) {
        let mut admitted = self.all.lock();
        if admitted.len() == admitted.capacity() {
            admitted.retain(|(_, is_removed)| is_removed.strong_count() > 0);
        }
        admitted.push((claim.clone(), Arc::downgrade(is_removed)));
    }

    /// Looks up every claim and flags the missing ones as removed.
    async fn flag_missing(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // Run one check at a time, so that checks do not pile up on a slow server.
        let Ok(_verifying) = self.verifying.try_lock() else { return };
        let all = self.all.lock().clone();
        for (claim, is_removed) in all {
            if let Some(is_removed) = is_removed.upgrade()
                && let Ok(None) = engine.position(&claim).await
            {
                is_removed.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// Recently released claims. A lagging failover server may still have them, and they would block
/// waiters for as long as the lease is renewed.
#[derive(Debug, Default)]
struct ReleasedClaims {
    /// Released since the last renewal.
    recent: VecDeque<Arc<Claim>>,
    /// Released in the renewal interval before that.
    previous: VecDeque<Arc<Claim>>,
}

/// Claims to remove after each renewal, each with the time until which a delayed `enter` request
/// can recreate it. After that time, one confirmed removal is enough.
#[derive(Debug, Default)]
struct AbandonedClaims {
    claims: Mutex<Vec<(Arc<Claim>, Duration)>>,
    removing: tokio::sync::Mutex<()>,
}

/// The assumed maximum time that a network or server delays a request.
pub(crate) const REQUEST_DELAY_MAX: Duration = Duration::from_secs(900);

impl AbandonedClaims {
    /// Removes all abandoned claims from the engine, and forgets those that cannot reappear.
    async fn remove_all(self: Arc<Self>, engine: Arc<dyn Engine>) {
        // Run one pass at a time, so that passes do not pile up on a slow server.
        let Ok(_removing) = self.removing.try_lock() else { return };
        let claims = self.claims.lock().clone();
        for (claim, _) in claims {
            match engine.leave(&claim).await {
                Ok(_) => {
                    let now = clock::now();
                    self.claims.lock().retain(|(it, until)| *until > now || it.id != claim.id);
                }
                Err(error) => tracing::debug!(%error, "failed to remove an abandoned claim"),
            }
        }
    }
}
