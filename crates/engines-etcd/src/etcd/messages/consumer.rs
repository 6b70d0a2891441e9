//! One consumer of a group. [`claiming`](super::claiming) and [`settling`](super::settling) have
//! its writes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{
    AttemptRecord, ClaimOptions, Claimed, ConsumerSettings, GroupName, Outcome, Receipt,
    Subscription,
};
use althing_engine_api::support::consuming::claim_or_wait;
use althing_engine_api::support::idle::SAFETY_POLL;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;

use super::changes::Changes;
use super::claiming::Claimer;
use super::group::Group;
use super::lease::{ConsumerLease, RetentionLease};
use super::settling::{Batch, Settler};
use crate::etcd::leases::Leases;

pub(super) struct Consumer {
    shared: Shared,
    claimer: tokio::sync::Mutex<Claimer>,
}

/// What claims, renewals and outcomes use at the same time.
pub(super) struct Shared {
    pub(super) name: GroupName,
    pub(super) group: Group,
    pub(super) changes: Changes,
    pub(super) lease: ConsumerLease,
    pub(super) settler: Settler,
    pub(super) delivered: Delivered,
    pub(super) next_turn: Mutex<Option<Duration>>,
    settings: ConsumerSettings,
}

/// Until when the library is known to have each delivery. After that time its claim is orphaned:
/// the response was lost or the outcome was not stored, yet the consumer's lease keeps the claim.
pub(super) type Delivered = Mutex<BTreeMap<Receipt, Duration>>;

impl Consumer {
    pub(super) fn new(
        name: GroupName,
        group: Group,
        leases: Arc<Leases>,
        settings: ConsumerSettings,
    ) -> Self {
        let shared = Shared {
            name,
            changes: Changes::default(),
            lease: ConsumerLease::new(leases.clone(), settings.lease, group.store.is_proxied),
            settler: Settler::new(group.clone(), RetentionLease::new(leases, settings.retention)),
            group,
            delivered: Delivered::default(),
            next_turn: Mutex::default(),
            settings,
        };
        Self { shared, claimer: tokio::sync::Mutex::default() }
    }

    async fn settle_all(
        &self,
        outcomes: &[(Receipt, Outcome)],
        batch: Batch,
    ) -> Result<Vec<bool>, Error> {
        let stored = self.shared.settler.settle(outcomes, batch).await?;
        let mut delivered = self.shared.delivered.lock();
        for (receipt, _) in outcomes {
            delivered.remove(receipt);
        }
        Ok(stored)
    }
}

impl Shared {
    pub(super) fn note_delivered(&self, receipts: impl Iterator<Item = Receipt>) {
        let end = clock::now() + self.settings.lease;
        self.delivered.lock().extend(receipts.map(|receipt| (receipt, end)));
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("keys", &self.shared.group.keys).finish_non_exhaustive()
    }
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        claim_or_wait(self, &self.shared.settings, limit, wait).await
    }

    async fn claim_with(
        &self,
        limit: usize,
        _: Duration,
        options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        let shared = &self.shared;
        let mut claimer = self.claimer.lock().await;
        *shared.next_turn.lock() = None;

        let claimed = match claimer.claim(shared, limit, options).await {
            // The lease has just expired. The next claim replaces it.
            Err(error) if error.is_lost() => Vec::new(),
            result => result?,
        };
        if !claimed.is_empty() {
            shared.note_delivered(claimed.iter().map(|it| it.receipt));
            shared.changes.note_messages();
        }
        Ok(claimed)
    }

    fn idle(&self, options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        let Shared { changes, group, settings, .. } = &self.shared;
        // Each claim renews the lease. With slower polling, the lease could expire, and a new lease
        // costs a write.
        let poll = options.poll.unwrap_or_else(|| SAFETY_POLL.min(settings.lease / 2));
        Some(Box::pin(changes.wait(group, poll, options.running_max.is_some())))
    }

    fn next_turn(&self) -> Option<Duration> {
        *self.shared.next_turn.lock()
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let shared = &self.shared;
        shared.note_delivered(receipts.iter().copied());

        // Both requests can run concurrently: no consumer takes over the claims of a live lease.
        let (lease, claims) = tokio::join!(shared.lease.renew(), shared.group.current(receipts));
        let Some(lease) = lease? else { return Ok(vec![false; receipts.len()]) };
        let claims = claims?;

        let mut delivered = shared.delivered.lock();
        for ended in receipts.iter().filter(|receipt| !claims.contains_key(receipt)) {
            delivered.remove(ended);
        }
        Ok(receipts.iter().map(|it| claims.get(it).is_some_and(|it| it.owner == lease)).collect())
    }

    async fn record_attempts(&self, records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        self.shared.settler.record_attempts(records).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        self.settle_all(outcomes, if is_counted { Batch::Counted } else { Batch::Uncounted }).await
    }

    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let ends = receipts.iter().map(|receipt| (*receipt, Outcome::Done { result: None }));
        self.settle_all(&Vec::from_iter(ends), Batch::Expired).await
    }

    async fn close(&self) {
        let Shared { group, lease, delivered, .. } = &self.shared;
        let holds_nothing = delivered.lock().is_empty();
        let seat = self.claimer.try_lock().ok().and_then(|claimer| claimer.certain_seat());

        // If a request fails, the lease expires, and other consumers clear the seat.
        if let Some(seat) = seat.filter(|_| holds_nothing)
            && group.leave(seat).await.is_err()
        {
            return;
        }
        lease.revoke().await;
    }
}
