//! The message queues of the `mem:` engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    Claimed, ConsumerSettings, Counts, GroupName, Listing, Message, MessageQueues, Outcome, Purge,
    QueueGuarantees, Receipt, Record, Subscription,
};
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, clock};
use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::task::coop;

use super::group::Group;

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Told);

/// All groups of one store.
#[derive(Clone, Debug, Default)]
pub(super) struct Queues {
    groups: Arc<Mutex<BTreeMap<GroupName, Group>>>,
    changed: Arc<Notify>,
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
}

#[async_trait]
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
        Ok(())
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        Ok(self.groups_mut().await.keys().cloned().collect())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let (mut groups, now) = (self.groups_mut().await, clock::now());
        if !groups.keys().any(|name| name.queue() == queue) {
            groups.insert(GroupName::new(queue, GroupName::DEFAULT)?, Group::default());
        }
        let mut is_stored = vec![false; messages.len()];
        for (_, group) in groups.iter_mut().filter(|(name, _)| name.queue() == queue) {
            for (message, is_stored) in messages.iter().zip(&mut is_stored) {
                *is_stored |= group.send(message, now);
            }
        }
        self.changed.notify_waiters();
        Ok(is_stored.iter().filter(|is_stored| !**is_stored).count() as u64)
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        let (queues, name, settings) = (self.clone(), group.clone(), settings.clone());
        Ok(Arc::new(Consumer { queues, name, settings }))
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
        let count = self.with(group, |group, now| group.replay(id, now)).await;
        self.changed.notify_waiters();
        Ok(count.unwrap_or(0))
    }

    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        Ok(self.with(group, |group, _| group.purge(what)).await.unwrap_or(0))
    }
}

#[derive(Debug)]
struct Consumer {
    queues: Queues,
    name: GroupName,
    settings: ConsumerSettings,
}

#[async_trait]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let changed = self.queues.changed.notified();
        let claim =
            |group: &mut Group, now| (group.claim(limit, &self.settings, now), group.next_due());
        let (claimed, due) = self.queues.with(&self.name, claim).await.unwrap_or_default();
        if claimed.is_empty() {
            tokio::select! {
                () = changed => {}
                () = clock::wait_until(due.unwrap_or(Duration::MAX).min(clock::now() + wait)) => {}
            }
        }
        Ok(claimed)
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let renew = |group: &mut Group, now| {
            receipts.iter().map(|it| group.renew(*it, now + self.settings.lease)).collect()
        };
        Ok(self.queues.with(&self.name, renew).await.unwrap_or_else(|| vec![false; receipts.len()]))
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        let settle = |group: &mut Group, now| {
            outcomes.iter().map(|it| group.settle(it, self.settings.retention, now)).collect()
        };
        let settled = self.queues.with(&self.name, settle).await;
        self.queues.changed.notify_waiters();
        Ok(settled.unwrap_or_else(|| vec![false; outcomes.len()]))
    }
}
