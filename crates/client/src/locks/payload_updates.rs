//! Resends payload updates that a delayed earlier update could overwrite.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::clock;
use althing_engine_api::engine::{Claim, Engine};
use althing_engine_api::sync::Mutex;

use super::reconcile::LATE_ARRIVAL_WINDOW;

/// The latest payloads of claims with an earlier update of unknown outcome. That update may still
/// arrive and overwrite the latest payload, so the latest is resent after each renewal.
#[derive(Debug, Default)]
pub(crate) struct PendingUpdates(Mutex<Vec<PendingUpdate>>);

#[derive(Clone, Debug)]
struct PendingUpdate {
    claim: Arc<Claim>,
    payload: Vec<u8>,
    /// The time until which an earlier update may arrive.
    until: Duration,
}

impl PendingUpdates {
    /// Records a claim's latest payload if an earlier update `may_arrive`, or if the claim is
    /// already tracked.
    pub(crate) fn record(&self, claim: &Arc<Claim>, payload: &[u8], may_arrive: bool) {
        let mut updates = self.0.lock();
        let earlier = updates.iter().position(|update| update.claim.id == claim.id);
        let earlier = earlier.map(|position| updates.swap_remove(position).until);

        let until = if may_arrive { Some(clock::now() + LATE_ARRIVAL_WINDOW) } else { earlier };
        if let Some(until) = until {
            updates.push(PendingUpdate { claim: claim.clone(), payload: payload.to_vec(), until });
        }
    }

    /// Stops resending for a claim that leaves. Returns whether it was tracked: an update may then
    /// be in flight, so its ID must not be reused.
    pub(crate) fn forget(&self, claim: &Claim) -> bool {
        let mut updates = self.0.lock();
        let count = updates.len();
        updates.retain(|update| update.claim.id != claim.id);
        updates.len() < count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Resends all tracked payloads.
    pub(crate) async fn resend_all(self: Arc<Self>, engine: Arc<dyn Engine>) {
        let updates = self.0.lock().clone();
        for mut update in updates {
            loop {
                let result = engine.set_payload(&update.claim, &update.payload).await;
                match self.on_resent(&update, result.ok()) {
                    Some(newer) => update = newer,
                    None => break,
                }
            }
        }
    }

    /// Handles the result of a resend. Returns a newer update that the resend may have overwritten.
    ///
    /// `was_there` says whether the claim still existed. It is `None` after an error, which the
    /// next renewal retries.
    fn on_resent(&self, update: &PendingUpdate, was_there: Option<bool>) -> Option<PendingUpdate> {
        let mut updates = self.0.lock();
        let position = updates.iter().position(|pending| pending.claim.id == update.claim.id)?;

        let now = clock::now();
        match was_there {
            None => updates[position].until = now + LATE_ARRIVAL_WINDOW,
            Some(true) if updates[position].payload != update.payload => {
                return Some(updates[position].clone());
            }
            Some(true) if updates[position].until > now => {}
            Some(_) => drop(updates.swap_remove(position)),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use althing_engine_api::engine::{Access, ClaimId, Kind, Lease, Resource};

    use super::*;

    #[test]
    fn a_stale_resend_is_followed_by_the_newer_payload() {
        let resource = Resource::new(Kind::Election, "leader").expect("a name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(1) };
        let id = ClaimId::new(1);
        let access = Access::Exclusive;
        let payload = Arc::default();
        let claim = Arc::new(Claim { line: resource, id, lease, access, waits: true, payload });
        let updates = PendingUpdates::default();
        updates.record(&claim, b"old", true);
        let old = updates.0.lock()[0].clone();
        updates.record(&claim, b"new", false);
        // The old update was in flight when the new one was sent.
        let newer = updates.on_resent(&old, Some(true)).expect("the newer payload is resent");
        assert_eq!(newer.payload, b"new");
        assert!(updates.on_resent(&newer, Some(true)).is_none());
        assert!(!updates.is_empty(), "an earlier update may still arrive");
        assert!(updates.on_resent(&newer, Some(false)).is_none());
        assert!(updates.is_empty(), "the claim was removed");
    }
}
