//! The message queues of the `mem:` engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    AttemptRecord, ClaimOptions, Claimed, ConsumerSettings, Control, Counts, Found, GroupName,
    Listing, Message, MessageQueues, Outcome, Peeked, Policy, Purge, QueueGuarantees, Receipt,
    Record, Stage, Status, Subscription,
};
use althing_engine_api::support::consuming::claim_or_wait;
use althing_engine_api::support::cursor::Cursor;
use althing_engine_api::support::turns;
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::coop;

use super::group::Group;

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Told);

/// All groups of one store.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    pub(super) groups: Arc<Mutex<BTreeMap<GroupName, Group>>>,
    changed: watch::Sender<()>,
}

impl Queues {
    async fn groups_mut(&self) -> MutexGuard<'_, BTreeMap<GroupName, Group>> {
        // This engine never blocks, so a busy task must yield here.
        coop::consume_budget().await;
        self.groups.lock()
    }

    /// Calls `action` with the group and the time. Returns `None` if the group does not exist.
    async fn with<T>(
        &self,
        name: &GroupName,
        action: impl FnOnce(&mut Group, Duration) -> T,
    ) -> Option<T> {
        self.groups_mut().await.get_mut(name).map(|group| action(group, clock::now()))
    }

    /// Like [`Self::with`], and wakes the consumers.
    async fn change<T>(
        &self,
        name: &GroupName,
        action: impl FnOnce(&mut Group, Duration) -> T,
    ) -> Option<T> {
        let result = self.with(name, action).await;
        self.changed.send_replace(());
        result
    }
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &GUARANTEES
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        self.groups_mut().await.entry(group.clone()).or_default();
        Ok(())
    }

    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        self.groups_mut().await.remove(group);
        self.changed.send_replace(());
        Ok(())
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        Ok(self.groups_mut().await.keys().cloned().collect())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let mut groups = self.groups_mut().await;
        let now = clock::now();
        if !groups.keys().any(|name| name.queue() == queue) {
            groups.insert(GroupName::new(queue, GroupName::DEFAULT)?, Group::default());
        }
        let mut is_stored = vec![false; messages.len()];
        for (_, group) in groups.iter_mut().filter(|(name, _)| name.queue() == queue) {
            for (message, is_stored) in messages.iter().zip(&mut is_stored) {
                *is_stored |= group.send(message, now);
            }
        }
        self.changed.send_replace(());
        Ok(is_stored.iter().filter(|is_stored| !**is_stored).count() as u64)
    }

    async fn purge_replaced(&self, queue: &str, sent: &[&Message]) -> Result<u64, Error> {
        let mut groups = self.groups_mut().await;
        let mut total = 0;
        for (_, group) in groups.iter_mut().filter(|(name, _)| name.queue() == queue) {
            total +=
                sent.iter().filter_map(|it| group.purge_replaced(it, clock::now())).sum::<u64>();
        }
        self.changed.send_replace(());
        Ok(total)
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        let queues = self.clone();
        let name = group.clone();
        let settings = settings.clone();
        Ok(Arc::new(Consumer {
            queues,
            name,
            settings,
            outlook: Mutex::default(),
            next_turn: Mutex::default(),
        }))
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        Ok(self.with(group, |group, now| group.counts(now)).await)
    }

    async fn list(
        &self,
        group: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        let records = self.with(group, |group, now| group.list(listing, after, limit, now)).await;
        Ok(records.unwrap_or_default())
    }

    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        Ok(self.change(group, |group, now| group.replay(id, now)).await.unwrap_or(0))
    }

    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        Ok(self.with(group, |group, _| group.purge(what)).await.unwrap_or(0))
    }

    async fn peek(
        &self,
        group: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let after = Cursor::decode(after)?;
        let page = self.with(group, |group, now| group.peek(stage, after, limit, now)).await;
        Ok(page.unwrap_or_default())
    }

    async fn is_unfinished(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        Ok(self.with(group, |group, _| group.is_unfinished(id)).await.unwrap_or(false))
    }

    async fn retries(&self, group: &GroupName, limit: usize) -> Result<Vec<Peeked>, Error> {
        Ok(self.with(group, |group, now| group.retries(limit, now)).await.unwrap_or_default())
    }

    async fn find(&self, group: &GroupName, id: &str) -> Result<Option<Found>, Error> {
        Ok(self.with(group, |group, now| group.find(id, now)).await.flatten())
    }

    async fn hasten(&self, group: &GroupName, delayed: &[Peeked]) -> Result<u64, Error> {
        let cursors = Cursor::of_each(delayed)?;
        Ok(self.change(group, |group, now| group.hasten(&cursors, now)).await.unwrap_or(0))
    }

    async fn cancel(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        Ok(self.change(group, |group, _| group.cancel(id)).await.unwrap_or(false))
    }

    async fn discard(&self, group: &GroupName, dead: &[Peeked]) -> Result<u64, Error> {
        let positions = Cursor::positions(dead)?;
        Ok(self.with(group, |group, _| group.discard(positions)).await.unwrap_or(0))
    }

    async fn control(&self, group: &GroupName) -> Result<Option<Control>, Error> {
        Ok(self.with(group, |group, _| group.control).await)
    }

    async fn set_paused(&self, group: &GroupName, is_paused: bool) -> Result<bool, Error> {
        Ok(self.change(group, |group, _| group.control.is_paused = is_paused).await.is_some())
    }

    async fn status(&self, group: &GroupName) -> Result<Option<Status>, Error> {
        Ok(self.with(group, |group, _| group.status()).await)
    }

    async fn pause_for(&self, group: &GroupName, time: Duration) -> Result<bool, Error> {
        Ok(self.change(group, |group, _| group.turns.pause_for(time, turns::now())).await.is_some())
    }

    async fn set_policy(&self, group: &GroupName, policy: &Policy) -> Result<bool, Error> {
        Ok(self.change(group, |group, _| group.control.policy = *policy).await.is_some())
    }
}

#[derive(Debug)]
struct Consumer {
    queues: Queues,
    name: GroupName,
    settings: ConsumerSettings,
    /// The changes since the last claim, and when a delay or a lease ends next.
    outlook: Mutex<Option<(watch::Receiver<()>, Option<Duration>)>>,
    next_turn: Mutex<Option<Duration>>,
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        claim_or_wait(self, &self.settings, limit, wait).await
    }

    async fn claim_with(
        &self,
        limit: usize,
        _: Duration,
        options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        let changes = self.queues.changed.subscribe();
        let terms = (self.settings.lease, options);
        let claim = |group: &mut Group, now| {
            (group.claim(&self.name, limit, terms, now), group.next_due(now))
        };
        let found = self.queues.with(&self.name, claim).await;
        let ((claimed, next_turn), due) = found.unwrap_or_default();
        *self.outlook.lock() = Some((changes, due));
        *self.next_turn.lock() = next_turn;
        Ok(claimed)
    }

    fn next_turn(&self) -> Option<Duration> {
        *self.next_turn.lock()
    }

    fn idle(&self, _: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        let (mut changes, due) = self.outlook.lock().clone()?;
        // Waits at most a second, so that the caller can check its group between waits.
        let until = due.unwrap_or(Duration::MAX).min(clock::now() + Duration::from_secs(1));
        Some(Box::pin(async move {
            tokio::select! {
                _ = changes.changed() => {}
                () = clock::wait_until(until) => {}
            }
        }))
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let renew = |group: &mut Group, now| {
            receipts.iter().map(|it| group.renew(*it, now + self.settings.lease)).collect()
        };
        Ok(self.queues.with(&self.name, renew).await.unwrap_or_else(|| vec![false; receipts.len()]))
    }

    async fn record_attempts(&self, records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        let store = |group: &mut Group, _| records.iter().for_each(|it| group.record_attempt(it));
        self.queues.with(&self.name, store).await;
        Ok(())
    }

    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let expire =
            |group: &mut Group, _| receipts.iter().map(|receipt| group.expire(*receipt)).collect();
        let expired = self.queues.change(&self.name, expire).await;
        Ok(expired.unwrap_or_else(|| vec![false; receipts.len()]))
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let settle = |group: &mut Group, now| {
            outcomes
                .iter()
                .map(|it| group.settle(it, is_counted, self.settings.retention, now))
                .collect()
        };
        let settled = self.queues.change(&self.name, settle).await;
        Ok(settled.unwrap_or_else(|| vec![false; outcomes.len()]))
    }
}
