//! Indexes the advisory lock claims of this process by resource and claim ID.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::clock;
use althing_engine_api::engine::{Claim, ClaimId, Lease, Member, Resource, Token};
use althing_engine_api::sync::Mutex;
use tokio::task::AbortHandle;

use super::claim::LockClaim;
use super::wait_queue::LocalQueue;

/// The result of registering a claim, which determines how it acquires the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Registration {
    /// The claim is already registered: this call is a retry.
    Existing,
    /// The lock is probably free, so a try-lock is worthwhile.
    Uncontended,
    /// Another claim of this process exists, or the lock was recently busy.
    Contended,
}

/// All advisory lock claims of this process.
#[derive(Debug, Default)]
pub(super) struct ClaimRegistry {
    locks: Mutex<BTreeMap<Resource, LockEntry>>,
    /// The poller task, which runs while any claim is acquiring.
    poller: Mutex<Option<AbortHandle>>,
}

/// Time for which claims skip the try-lock after it failed. Queueing immediately is faster then.
const CONTENTION_WINDOW: Duration = Duration::from_secs(1);

/// The claims for one lock, and its recent contention.
#[derive(Debug, Default)]
struct LockEntry {
    queue: Arc<LocalQueue>,
    claims: BTreeMap<ClaimId, Arc<LockClaim>>,
    /// When a try-lock last found the lock busy.
    last_contended: Option<Duration>,
}

impl LockEntry {
    fn was_recently_contended(&self) -> bool {
        self.last_contended.is_some_and(|since| clock::since(since) < CONTENTION_WINDOW)
    }

    /// Returns whether the entry must stay in the registry.
    fn is_needed(&self) -> bool {
        !self.claims.is_empty() || self.last_contended.is_some()
    }

    /// Expires an old contention record, and then returns [`Self::is_needed`].
    fn expire_contention_and_is_needed(&mut self) -> bool {
        self.last_contended.take_if(|since| clock::since(*since) >= CONTENTION_WINDOW);
        self.is_needed()
    }
}

impl ClaimRegistry {
    /// Registers a claim, or returns the existing one with the same ID.
    pub(super) fn register(&self, claim: &Claim) -> (Arc<LockClaim>, Registration) {
        let mut all = self.locks.lock();
        let entry = match all.get_mut(&claim.line) {
            Some(entry) => entry,
            None => all.entry(claim.line.clone()).or_default(),
        };
        if let Some(known) = entry.claims.get(&claim.id) {
            return (known.clone(), Registration::Existing);
        }
        if entry.claims.is_empty() && Arc::strong_count(&entry.queue) > 1 {
            // A released claim may still hold the permit on a runtime that is no longer driven.
            entry.queue = Arc::default();
        }
        let is_contended = !entry.claims.is_empty() || entry.was_recently_contended();
        let lock_claim = Arc::new(LockClaim::new(claim, entry.queue.clone()));
        entry.claims.insert(claim.id, lock_claim.clone());
        (lock_claim, if is_contended { Registration::Contended } else { Registration::Uncontended })
    }

    /// Records that a try-lock found the lock busy.
    pub(super) fn record_contention(&self, resource: &Resource) {
        if let Some(entry) = self.locks.lock().get_mut(resource) {
            entry.last_contended = Some(clock::now());
        }
    }

    pub(super) fn get(&self, claim: &Claim) -> Option<Arc<LockClaim>> {
        self.locks.lock().get(&claim.line)?.claims.get(&claim.id).cloned()
    }

    /// Returns the claims attached to a lease.
    pub(super) fn claims_with_lease(&self, lease: &Lease) -> Vec<Arc<LockClaim>> {
        all_claims(&self.locks.lock())
            .filter(|lock_claim| lock_claim.request().lease.id == lease.id)
            .cloned()
            .collect()
    }

    /// Removes claims that were lost with their sessions, in case they are never released.
    pub(super) fn prune(&self) {
        self.locks.lock().retain(|_, entry| {
            entry.claims.retain(|_, lock_claim| !lock_claim.is_lost());
            entry.expire_contention_and_is_needed()
        });
    }

    /// Calls `spawn` unless the poller is already running.
    pub(super) fn ensure_poller(&self, spawn: impl FnOnce() -> AbortHandle) {
        let mut poller = self.poller.lock();
        // The poller stops early only if its runtime shuts down.
        if poller.as_ref().is_none_or(AbortHandle::is_finished) {
            *poller = Some(spawn());
        }
    }

    /// Returns the claims whose wait is unconfirmed. Returns `None` if no claim is acquiring; the
    /// poller must then exit.
    pub(super) fn claims_to_poll(&self) -> Option<Vec<Arc<LockClaim>>> {
        let mut entry = self.locks.lock();
        entry.retain(|_, entry| entry.expire_contention_and_is_needed());
        let to_poll: Vec<_> =
            all_claims(&entry).filter(|lock_claim| lock_claim.needs_polling()).cloned().collect();
        if to_poll.is_empty()
            && !all_claims(&entry).any(|lock_claim| lock_claim.state().is_acquiring())
        {
            // Cleared under the registry lock, so that the next claim starts a new poller.
            *self.poller.lock() = None;
            return None;
        }
        Some(to_poll)
    }

    /// Returns whether a request for this lock has been unconfirmed for longer than `age`.
    pub(super) fn has_unconfirmed_request(&self, resource: &Resource, age: Duration) -> bool {
        claims_of(&self.locks.lock(), resource)
            .any(|lock_claim| lock_claim.unconfirmed_for() > Some(age))
    }

    /// Returns the members in the local queue, oldest first.
    pub(super) fn local_queue_members(&self, resource: &Resource) -> Vec<Member> {
        let mut members: Vec<_> = claims_of(&self.locks.lock(), resource)
            .filter_map(|lock_claim| lock_claim.local_queue_member())
            .collect();
        members.sort_by_key(|(since, _)| *since);
        members.into_iter().map(|(_, member)| member).collect()
    }

    /// Returns the claim with this fencing token or waiter ID.
    pub(super) fn find_by_id(&self, resource: &Resource, id: Token) -> Option<Arc<LockClaim>> {
        claims_of(&self.locks.lock(), resource).find(|lock_claim| lock_claim.has_id(id)).cloned()
    }

    /// Removes a claim, unless a retry with the same ID has replaced it.
    pub(super) fn remove(&self, lock_claim: &Arc<LockClaim>) {
        let mut all = self.locks.lock();
        let id = lock_claim.request().id;
        let Some(entry) = all.get_mut(lock_claim.resource()) else { return };
        if entry.claims.get(&id).is_some_and(|known| Arc::ptr_eq(known, lock_claim)) {
            entry.claims.remove(&id);
        }
        if !entry.is_needed() {
            all.remove(lock_claim.resource());
        }
    }
}

fn all_claims(entry: &BTreeMap<Resource, LockEntry>) -> impl Iterator<Item = &Arc<LockClaim>> {
    entry.values().flat_map(|entry| entry.claims.values())
}

fn claims_of<'a>(
    entry: &'a BTreeMap<Resource, LockEntry>,
    resource: &Resource,
) -> impl Iterator<Item = &'a Arc<LockClaim>> + use<'a> {
    entry.get(resource).into_iter().flat_map(|entry| entry.claims.values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use althing_engine_api::engine::{Access, Kind};

    fn claim(number: u128) -> Claim {
        let resource = Resource::new(Kind::Lock, "lock").expect("a valid name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(10) };
        let id = ClaimId::new(number);
        let access = Access::Exclusive;
        let payload = Arc::default();
        Claim { line: resource, id, lease, access, waits: true, payload }
    }

    /// The runtime that would drop the permit may no longer be driven.
    #[test]
    fn a_stale_permit_does_not_block_the_next_claim() {
        let claims = ClaimRegistry::default();
        let (first, _) = claims.register(&claim(1));
        let _permit = first.local_queue().try_acquire().expect("the permit is free");
        claims.record_contention(first.resource());
        claims.remove(&first);
        let (next, registration) = claims.register(&claim(2));
        assert_eq!(registration, Registration::Contended, "the lock was just busy");
        assert!(next.local_queue().try_acquire().is_some());
    }
}
