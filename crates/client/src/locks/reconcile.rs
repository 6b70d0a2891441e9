//! Makes the claims of a lease on the server and in the client agree, at each renewal.
//!
//! They differ after a delayed request, a failover or a restore. A pooler can hide the last two
//! from the client, so it compares the claims whether or not it has seen an outage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Claim, Engine, Lease};
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, clock};

use super::own_claims::{OwnClaim, OwnClaims};
use super::payload_updates::PendingUpdates;
use crate::logging;

/// The claims of one lease, and the repairs that they await.
#[derive(Clone, Debug)]
pub(crate) struct Reconciler {
    own: Arc<Mutex<OwnClaims>>,
    /// Claims without an owner that may still be in a queue.
    abandoned: Arc<AbandonedClaims>,
    pending_updates: Arc<PendingUpdates>,
    /// Held by the background task of a comparison, so that such tasks do not pile up.
    follow_up: Arc<tokio::sync::Mutex<()>>,
}

impl Reconciler {
    pub(crate) fn new() -> Self {
        Self {
            own: Arc::new(Mutex::new(OwnClaims::new())),
            abandoned: Arc::default(),
            pending_updates: Arc::default(),
            follow_up: Arc::default(),
        }
    }

    pub(crate) fn own_claims(&self) -> MutexGuard<'_, OwnClaims> {
        self.own.lock()
    }

    /// Removes this claim after each renewal until the engine confirms. If an `enter` request
    /// `may_arrive` late, the removals continue for [`LATE_ARRIVAL_WINDOW`].
    pub(crate) fn remove_eventually(&self, claim: &Arc<Claim>, may_arrive: bool) {
        let until = if may_arrive { clock::now() + LATE_ARRIVAL_WINDOW } else { Duration::ZERO };
        self.abandoned.claims.lock().push((claim.clone(), until));
    }

    pub(crate) fn pending_updates(&self) -> &PendingUpdates {
        &self.pending_updates
    }

    /// Marks the held claims that the server lacks as removed, and starts to remove the released
    /// claims that it has.
    ///
    /// # Errors
    /// The server has not confirmed a held claim, so the renewal must not count.
    pub(crate) async fn reconcile_claims(
        &self,
        engine: &Arc<dyn Engine>,
        lease: &Lease,
    ) -> Result<(), Error> {
        // A claim that is admitted during the request need not be in the response.
        let mut held = self.own_claims().held();
        held.retain(|own| !engine.ends_with_connection(&own.claim.line));

        let stored = match engine.claims_of_lease(lease).await {
            Ok(Some(stored)) => stored,
            Err(error) if error.is_transient() && !held.is_empty() => return Err(error),
            Ok(None) | Err(_) => {
                self.mark_missing_in_background(engine.clone(), held);
                return Ok(());
            }
        };

        let found: BTreeSet<_> = stored.iter().map(|claim| (claim.id, &claim.line)).collect();
        held.retain(|own| !found.contains(&(own.claim.id, &own.claim.line)));
        self.remove_strays_in_background(engine.clone(), stored);
        // etcd's list can lag behind a write that it has acknowledged.
        mark_missing_as_removed(&**engine, held).await
    }

    /// Looks up each held claim, outside of the renewal: that can take longer than a renewal may.
    fn mark_missing_in_background(&self, engine: Arc<dyn Engine>, held: Vec<Arc<OwnClaim>>) {
        let Ok(turn) = self.follow_up.clone().try_lock_owned() else { return };
        althing_spawn::task(async move {
            let _turn = turn;
            if let Err(error) = mark_missing_as_removed(&*engine, held).await {
                logging::debug!(%error, "failed to look up a held claim");
            }
        });
    }

    fn remove_strays_in_background(&self, engine: Arc<dyn Engine>, stored: Vec<Claim>) {
        let Ok(turn) = self.follow_up.clone().try_lock_owned() else { return };

        let strays = self.own_claims().find_and_block_strays(stored);
        let own = self.own.clone();

        althing_spawn::task(async move {
            let _turn = turn;
            for stray in &strays {
                if let Err(error) = engine.leave(&stray.claim).await {
                    // The next renewal finds the claim again.
                    logging::debug!(%error, "failed to remove a released claim");
                    return;
                }
            }
            strays.iter().for_each(|stray| own.lock().allow_id_reuse(stray));
        });
    }

    /// Starts the repairs of requests whose outcome is unknown.
    pub(crate) fn spawn_pending_repairs(&self, engine: &Arc<dyn Engine>) {
        if !self.abandoned.claims.lock().is_empty() {
            althing_spawn::task(self.abandoned.clone().remove_all(engine.clone()));
        }
        if !self.pending_updates.is_empty() {
            althing_spawn::task(self.pending_updates.clone().resend_all(engine.clone()));
        }
    }
}

/// Looks up each claim, and marks the missing ones as removed.
async fn mark_missing_as_removed(
    engine: &dyn Engine,
    claims: Vec<Arc<OwnClaim>>,
) -> Result<(), Error> {
    for own in claims {
        // A release can begin at any time.
        if own.is_held() && engine.position(&own.claim).await?.is_none() && own.is_held() {
            own.mark_removed();
        }
    }
    Ok(())
}

/// Claims to remove after each renewal, each with the time until which a delayed `enter` request
/// can recreate it. After that time, one confirmed removal is enough.
#[derive(Debug, Default)]
struct AbandonedClaims {
    claims: Mutex<Vec<(Arc<Claim>, Duration)>>,
    removing: tokio::sync::Mutex<()>,
}

/// The assumed maximum time that a network or server delays a request.
pub(crate) const LATE_ARRIVAL_WINDOW: Duration = Duration::from_secs(900);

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
                    self.claims
                        .lock()
                        .retain(|(other, until)| *until > now || other.id != claim.id);
                }
                Err(error) => logging::debug!(%error, "failed to remove an abandoned claim"),
            }
        }
    }
}
