//! The client's own record of a lease's claims, with which it compares the server's.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use althing_engine_api::engine::{Claim, ClaimId};
use tokio::sync::SetOnce;

/// The claims that tasks of this process use, and the allocator of their IDs.
#[derive(Debug)]
pub(crate) struct OwnClaims {
    in_use: Vec<Weak<OwnClaim>>,
    first_id: ClaimId,
    next_id: ClaimId,
    /// IDs of finished claims that can be reused.
    free_ids: Vec<ClaimId>,
    /// IDs for which a removal may still reach the server, where it would hit a newer claim.
    blocked_ids: BTreeSet<ClaimId>,
}

/// A claim that is in use for as long as this value exists.
#[derive(Debug)]
pub(crate) struct OwnClaim {
    pub(crate) claim: Arc<Claim>,
    /// Whether the claim is admitted, and its release has not begun.
    is_held: AtomicBool,
    /// Set once the claim is found missing from its queue while the lease is valid.
    removed: SetOnce<()>,
}

impl OwnClaims {
    pub(crate) fn new() -> Self {
        let first_id = ClaimId::random();
        Self {
            in_use: Vec::new(),
            first_id,
            next_id: first_id,
            free_ids: Vec::new(),
            blocked_ids: BTreeSet::new(),
        }
    }

    /// Builds a claim with an unused ID, and records it.
    pub(crate) fn add(&mut self, build: impl FnOnce(ClaimId) -> Claim) -> Arc<OwnClaim> {
        let claim = Arc::new(build(self.take_id()));
        let own = Arc::new(OwnClaim { claim, is_held: false.into(), removed: SetOnce::new() });

        if self.in_use.len() == self.in_use.capacity() {
            self.in_use.retain(|own| own.strong_count() > 0);
            // Without room to spare, each following call would scan the list again.
            self.in_use.reserve(self.in_use.len());
        }
        self.in_use.push(Arc::downgrade(&own));
        own
    }

    /// Makes a finished claim's ID reusable.
    pub(crate) fn recycle_id(&mut self, id: ClaimId) {
        self.free_ids.push(id);
    }

    pub(crate) fn held(&self) -> Vec<Arc<OwnClaim>> {
        self.in_use.iter().filter_map(Weak::upgrade).filter(|own| own.is_held()).collect()
    }

    /// Returns those of the server's claims that this client has made and no longer uses. No new
    /// claim gets one of their IDs, unless [`Self::allow_id_reuse`] gets its [`StrayClaim`].
    pub(crate) fn find_and_block_strays(&mut self, mut stored: Vec<Claim>) -> Vec<StrayClaim> {
        let in_use: Vec<_> = self.in_use.iter().filter_map(Weak::upgrade).collect();
        let in_use: BTreeSet<_> =
            in_use.iter().map(|own| (own.claim.id, &own.claim.line)).collect();

        stored.retain(|claim| {
            (self.first_id..self.next_id).contains(&claim.id)
                && !in_use.contains(&(claim.id, &claim.line))
        });
        stored.into_iter().map(|claim| self.block_id_reuse(claim)).collect()
    }

    /// Records that the server has answered the removal of a stray claim.
    pub(crate) fn allow_id_reuse(&mut self, stray: &StrayClaim) {
        if stray.is_first_removal {
            self.blocked_ids.remove(&stray.claim.id);
        }
    }

    fn block_id_reuse(&mut self, claim: Claim) -> StrayClaim {
        StrayClaim { is_first_removal: self.blocked_ids.insert(claim.id), claim }
    }

    fn take_id(&mut self) -> ClaimId {
        if let Some(index) = self.free_ids.iter().rposition(|id| !self.blocked_ids.contains(id)) {
            return self.free_ids.remove(index);
        }
        let id = self.next_id;
        self.next_id = id.next();
        id
    }
}

/// A claim that is on the server although it was released.
#[derive(Debug)]
pub(crate) struct StrayClaim {
    pub(crate) claim: Claim,
    /// Whether no earlier removal with this ID lacks its response.
    is_first_removal: bool,
}

impl OwnClaim {
    pub(crate) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::SeqCst) && !self.is_removed()
    }

    pub(crate) fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, Ordering::SeqCst);
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.removed.initialized()
    }

    pub(crate) fn mark_removed(&self) {
        // An error means that it is marked already.
        let _ = self.removed.set(());
    }

    /// Waits until the claim is marked as removed.
    pub(crate) async fn wait_until_removed(&self) {
        self.removed.wait().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use althing_engine_api::engine::{Access, Kind, Lease, Resource};

    use super::*;

    fn claim(id: ClaimId) -> Claim {
        Claim {
            line: Resource::new(Kind::Lock, "lock").expect("a name"),
            id,
            lease: Lease { id: "lease".into(), ttl: Duration::MAX },
            access: Access::Exclusive,
            waits: true,
            payload: Arc::default(),
        }
    }

    #[test]
    fn only_a_finished_claim_of_this_client_is_a_stray_and_its_id_waits_for_the_removal() {
        let mut claims = OwnClaims::new();
        let waiting = claims.add(claim);
        let finished = claims.add(claim).claim.id;
        claims.recycle_id(finished);
        let stored = [waiting.claim.id, finished, ClaimId::random()].map(claim);
        let strays = claims.find_and_block_strays(stored.into());
        assert_eq!(strays.iter().map(|stray| stray.claim.id).collect::<Vec<_>>(), [finished]);
        assert_ne!(claims.add(claim).claim.id, finished);
        claims.allow_id_reuse(&strays[0]);
        assert_eq!(claims.add(claim).claim.id, finished);
    }
}
