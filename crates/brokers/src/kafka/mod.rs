//! Message queues on Kafka: `kafka://`.
//!
//! A Kafka consumer group can neither hold one message back nor keep a lease through a rebalance.
//! So a queue is one partition, and each group is a [`Ledger`] on it. With the option `topic`,
//! [`existing`] takes the place of all that.

mod client;
mod existing;
mod failure;
mod group;
mod limits;
mod register;
mod topic;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Engine, Wakes};
use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, ConsumerSettings, Counts, Feature, GroupName, Listing, Message,
    MessageQueues, Outcome, Peeked, Purge, QueueGuarantees, Receipt, Record, Stage, Subscription,
};
use althing_engine_api::{EngineUrl, Error};
use althing_macros::{compile_once, prove_send_once};
use async_trait::async_trait;
use tokio::sync::Notify;

use self::client::Client;
use self::group::{Cluster, Group, parse_groups};
use crate::broker::ledger::Ledger;
use crate::broker::{self, Envelope, Waves};

/// The interval at which an idle consumer looks for messages.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Kafka's default limit is a million bytes, including the encoded headers.
const MESSAGE_BYTES_MAX: usize = 896 << 10;
const NO_DEDUPLICATION: &str = "Kafka does not remember message IDs";

/// Connects to Kafka.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let plain = existing::Settings::take(url)?;
    let client = Arc::new(Client::new(url, plain.is_some())?);
    let description = format!("Kafka at {url}");
    client.connect(&description).await?;
    if let Some(settings) = plain {
        return Ok(broker::engine(description, existing::open(client, settings)));
    }
    let complete = QueueGuarantees::complete(Wakes::Asks(POLL_INTERVAL));
    let guarantees = QueueGuarantees {
        lease: (Duration::from_secs(1), complete.lease.1),
        message_bytes_max: MESSAGE_BYTES_MAX,
        refused: [
            (Feature::Delay, "a waiting message would hold up the log behind it"),
            (Feature::Deduplication, NO_DEDUPLICATION),
            (Feature::Totals, "Kafka's groups share one log, which also holds their replays"),
            (Feature::Results, broker::NO_RESULTS),
        ]
        .into_iter()
        .chain(broker::REFUSED)
        .collect(),
        ..complete
    };
    let cluster = Arc::new(Cluster::new(client));
    Ok(broker::engine(description, Kafka { cluster, guarantees }))
}

#[derive(Debug)]
struct Kafka {
    cluster: Arc<Cluster>,
    guarantees: QueueGuarantees,
}

impl Kafka {
    /// Returns the dead messages after the cursor `after`, each with its cursor.
    async fn dead(
        &self,
        name: &GroupName,
        mut after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Envelope)>, Error> {
        let group = Group::new(&self.cluster, name);
        let dead = group.dead().await?;
        let mut records = Vec::new();
        // A cursor is an offset plus one.
        while records.is_empty() && limit > 0 && dead.offsets(after).next().is_some() {
            let offsets: Vec<u64> = dead.offsets(after).take(limit).collect();
            for (offset, envelope) in offsets.iter().zip(group.dead.read(offsets.clone()).await?) {
                after = offset + 1;
                records.extend(envelope.map(|envelope| (after, envelope)));
            }
        }
        Ok(records)
    }

    fn ledger(&self, name: &GroupName) -> Ledger<Group> {
        Ledger::new(Group::new(&self.cluster, name), name)
    }

    /// Creates the topic of the messages if it is missing.
    async fn create_log(&self, group: &Group) -> Result<(), Error> {
        let names = parse_groups(&group.groups.load().await?.1);
        if !names.is_empty() && !broker::look_twice(|| group.messages.exists()).await? {
            for name in &names {
                self.ledger(name).rewind(0).await?;
            }
        }
        group.messages.create(None).await
    }
}

async fn is_complete(ledger: &Ledger<Group>) -> Result<bool, Error> {
    let group = &ledger.log;
    Ok(group.is_listed().await? && ledger.exists().await? && group.has_topics().await?)
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Kafka {
    fn guarantees(&self) -> &QueueGuarantees {
        &self.guarantees
    }

    async fn create_group(&self, name: &GroupName) -> Result<(), Error> {
        let ledger = self.ledger(name);
        if is_complete(&ledger).await? {
            return Ok(());
        }
        self.create_log(&ledger.log).await?;
        ledger.log.create_topics().await?;
        ledger.create(ledger.log.is_listed().await?).await?;
        ledger.log.set_listed(true).await
    }

    async fn delete_group(&self, name: &GroupName) -> Result<(), Error> {
        let ledger = self.ledger(name);
        ledger.log.set_listed(false).await?;
        ledger.delete().await?;
        ledger.log.remove_dead(None).await.map(drop)
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let mut groups = Vec::new();
        for topic in self.cluster.client.topics().await? {
            if topic.starts_with("althing.groups.") {
                groups.extend(parse_groups(&self.cluster.register(topic).load().await?.1));
            }
        }
        groups.sort();
        Ok(groups)
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let name = GroupName::new(queue, GroupName::DEFAULT)?;
        let group = Group::new(&self.cluster, &name);
        if group.groups.load().await?.1.is_empty() {
            self.create_group(&name).await?;
        }
        group.check_shared_limits().await?;
        let mut waves = Waves::new(messages);
        while let Some(wave) = waves.next_wave() {
            let copies: Vec<_> = wave.iter().map(Envelope::new).collect();
            let mut appended = group.messages.append(&copies).await;
            if appended.is_err() && matches!(group.messages.exists().await, Ok(false)) {
                appended = match self.create_log(&group).await {
                    Ok(()) => group.messages.append(&copies).await,
                    Err(error) => Err(error.with_stored(Vec::new())),
                };
            }
            let stored = appended.as_ref().map_or_else(|it| it.stored().len(), |_| wave.len());
            let answers = (0..stored).map(|_| Ok(true)).chain(appended.err().map(Err));
            waves.record(Ok(answers.collect()))?;
        }
        Ok(0)
    }

    async fn subscribe(
        &self,
        name: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(name).await?;
        let ledger = self.ledger(name);
        let settings = settings.clone();
        // Unsafe retention settings only cause a warning, so that consumers can drain a backlog.
        if let Some(error) = ledger.log.check_limits().await.err().filter(|it| !it.is_transient()) {
            tracing::warn!(queue = %name, %error, hint = error.next_step(), "messages can be lost");
        }
        if let Ok(Some(partition)) = ledger.log.messages.stray_partition().await {
            let hint = "read it with the option `topic=`, or write only to partition 0";
            tracing::warn!(queue = %name, partition, hint, "a partition is never read");
        }
        Ok(Arc::new(Consumer { ledger, settings, settled: Notify::new() }))
    }

    async fn counts(&self, name: &GroupName) -> Result<Option<Counts>, Error> {
        if !self.has_group(name).await? {
            return Ok(None);
        }
        let ledger = self.ledger(name);
        let counts = ledger.counts().await?.ok_or_else(|| broker::vanished(name))?;
        let dead = ledger.log.dead().await?.count();
        Ok(Some(Counts { sent: counts.unfinished() + dead, dead, ..counts }))
    }

    async fn has_group(&self, name: &GroupName) -> Result<bool, Error> {
        let ledger = self.ledger(name);
        broker::look_twice(|| is_complete(&ledger)).await
    }

    async fn list(
        &self,
        name: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        if listing != Listing::Dead {
            self.guarantees.require(Feature::Results)?;
        }
        let dead = self.dead(name, after, limit).await?.into_iter();
        Ok(dead.map(|(cursor, envelope)| envelope.into_record(cursor)).collect())
    }

    async fn peek(
        &self,
        name: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let after = broker::dead_after(&self.guarantees, stage, after)?;
        let dead = self.dead(name, after, limit).await?.into_iter();
        Ok(dead.map(|(cursor, envelope)| envelope.into_peeked(cursor)).collect())
    }

    async fn replay(&self, name: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let group = Group::new(&self.cluster, name);
        let dead = group.dead().await?;
        let mut next = 0;
        let mut count = 0;
        while dead.offsets(next).next().is_some() {
            let offsets: Vec<u64> = dead.offsets(next).take(BATCH_MESSAGES_MAX).collect();
            let mut replayed = Vec::new();
            let mut copies = Vec::new();
            for (offset, envelope) in offsets.iter().zip(group.dead.read(offsets.clone()).await?) {
                next = offset + 1;
                if let Some(it) =
                    envelope.filter(|it| id.is_none() || it.message.id.as_deref() == id)
                {
                    replayed.push(*offset);
                    copies.push(Envelope {
                        group: Some(name.group().to_owned()),
                        ..it.into_replayed()
                    });
                }
            }
            if !copies.is_empty() {
                group.messages.append(&copies).await?;
                count += group.remove_dead(Some(&replayed)).await?;
            }
        }
        Ok(count)
    }

    async fn purge(&self, name: &GroupName, what: Purge) -> Result<u64, Error> {
        match what {
            Purge::Unfinished => self.ledger(name).purge(false).await,
            Purge::Dead => Group::new(&self.cluster, name).remove_dead(None).await,
        }
    }
}

#[derive(Debug)]
struct Consumer {
    ledger: Ledger<Group>,
    settings: ConsumerSettings,
    /// Notified of an outcome, which can free the next message of a key.
    settled: Notify,
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let claimed = self.ledger.claim(limit, &self.settings).await?;
        if claimed.is_empty() {
            let _ = tokio::time::timeout(wait.min(POLL_INTERVAL), self.settled.notified()).await;
        }
        Ok(claimed)
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        self.ledger.renew(receipts, self.settings.lease).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        self.ledger.settle(outcomes, is_counted).await.inspect(|_| self.settled.notify_one())
    }
}
