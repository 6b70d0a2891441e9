//! Message queues on NATS JetStream 2.10 and later: `nats://`.

mod connector;
mod consumer;
mod existing;
mod keyed;
mod limits;
mod link;
mod pull;
mod reserve;
mod response;
mod streams;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Engine, Wakes, Weakness};
use althing_engine_api::queue::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ConsumerSettings, Counts, Feature, GroupName, Listing,
    Message, MessageQueues, Peeked, Purge, QueueGuarantees, Record, Stage, Subscription,
};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::{compile_once, prove_send_once};
use async_trait::async_trait;
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};

use self::connector::Connector;
use self::consumer::{Consumer, POLL_INTERVAL};
use self::keyed::KeyedLog;
use self::link::{Link, Stored};
use self::pull::pull;
use self::response::{is_full, number};
use self::streams::{AGAIN, DEAD, Group, LEASE_MIN, Settings, WAIT};
use crate::broker::ledger::Ledger;
use crate::broker::{self, Envelope, Waves};

/// The part of the server's size limit that is reserved for the encoded headers and the reason.
const OVERHEAD_BYTES: usize = 64 << 10;

/// Connects to NATS.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let connector = Arc::new(Connector::new(url)?);
    let plain = existing::Settings::take(url)?;
    if plain.is_some() {
        url.finish()?;
    }
    let streams = Settings::take(url)?;
    url.finish()?;
    let client = connector.link().await?.client.clone();
    let description = format!("NATS {} at {url}", client.server_info().version);
    // At its start, NATS 2.9.10 purges the acknowledged messages of a stream. That purge also
    // clears each consumer's unacknowledged messages, which are then never delivered again.
    if !client.is_server_compatible(2, 10, 0) {
        let message = format!("{description} is too old: a restart can lose leased messages");
        return Err(Error::new(ErrorKind::Server, message).with_hint("use NATS 2.10 or later"));
    }
    let complete = QueueGuarantees::complete(Wakes::Asks(POLL_INTERVAL));
    let bytes_max = client.max_payload().saturating_sub(OVERHEAD_BYTES);
    let guarantees = QueueGuarantees {
        lease: (LEASE_MIN, complete.lease.1),
        message_bytes_max: complete.message_bytes_max.min(bytes_max),
        refused: [
            (Feature::Totals, "JetStream does not count a consumer's finished messages"),
            (Feature::Results, broker::NO_RESULTS),
            (Feature::PurgeLeased, "JetStream cannot recall a delivered message"),
        ]
        .into_iter()
        .chain(broker::REFUSED)
        .collect(),
        weaknesses: vec![fsync_weakness()],
        ..complete
    };
    if let Some(settings) = plain {
        return Ok(broker::engine(description, existing::open(connector, guarantees, settings)));
    }
    Ok(broker::engine(description, Nats { connector, streams, guarantees }))
}

/// Only the system account can read `sync_interval`, so this is reported for every server.
fn fsync_weakness() -> Weakness {
    Weakness {
        word: "fsync",
        found:
            "unless `sync_interval` is `always`, which a client cannot check, NATS acknowledges \
                messages before fsync, so a power failure loses up to two minutes of them"
                .to_owned(),
        remedy: "set `sync_interval: always` in the `jetstream` block".to_owned(),
        is_grave: false,
    }
}

#[derive(Debug)]
struct Nats {
    connector: Arc<Connector>,
    streams: Settings,
    guarantees: QueueGuarantees,
}

impl Nats {
    fn ledger(&self, name: &GroupName) -> Ledger<KeyedLog> {
        let connector = self.connector.clone();
        let group = Group::new(name);
        let record_bytes_max = self.guarantees.message_bytes_max;
        Ledger::new(KeyedLog { connector, group, record_bytes_max }, name)
    }

    /// Returns whether the group has all its parts. An operator can delete each by itself.
    async fn is_complete(&self, name: &GroupName) -> Result<bool, Error> {
        let link = self.connector.link().await?;
        let ledger = self.ledger(name);
        let consumers = ledger.log.group.consumers();
        let infos = try_join_all(consumers.iter().map(|it| streams::consumer_info(&link, it)));
        Ok(!link.limit(infos).await?.contains(&None)
            && ledger.log.exists().await?
            && ledger.exists().await?)
    }

    /// Creates the stream of the messages with a key if it is missing.
    async fn create_log(&self, link: &Link, name: &GroupName) -> Result<(), Error> {
        let log = self.ledger(name).log;
        if log.exists().await? {
            return Ok(());
        }
        let names = link.limit(log.group.recorded_groups(link)).await?;
        if !names.is_empty() && !broker::look_twice(|| log.exists()).await? {
            for name in &names {
                self.ledger(name).rewind(1).await?;
            }
        }
        link.limit(log.group.create_log(link, &self.streams)).await
    }

    async fn complete(&self, link: &Link, name: &GroupName) -> Result<(), Error> {
        let ledger = self.ledger(name);
        let group = Group::new(name);
        let consumer = group.main_consumer();
        let is_established = link.limit(streams::consumer_info(link, &consumer)).await?.is_some();
        self.create_log(link, name).await?;
        link.limit(group.create_streams(link, &self.streams)).await?;
        ledger.create(is_established).await?;
        link.limit(streams::create_consumer(link, &consumer, None)).await
    }

    /// Returns the dead messages after the cursor `after`, each with its cursor.
    async fn dead(
        &self,
        name: &GroupName,
        mut after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Envelope)>, Error> {
        let link = self.connector.link().await?;
        let group = Group::new(name);
        let mut records = Vec::new();
        let mut bytes = 0;
        while records.len() < limit
            && let Some(dead) = next_dead(&link, &group, after).await?
        {
            (after, bytes) = (dead.sequence, bytes + dead.envelope.message.size());
            if bytes > BATCH_BYTES_MAX && !records.is_empty() {
                break;
            }
            records.push((after, dead.envelope));
        }
        Ok(records)
    }
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Nats {
    fn guarantees(&self) -> &QueueGuarantees {
        &self.guarantees
    }

    async fn create_group(&self, name: &GroupName) -> Result<(), Error> {
        let link = self.connector.link().await?;
        let group = Group::new(name);
        if !self.is_complete(name).await? {
            self.complete(&link, name).await?;
        }
        // Missing replicas only cause a warning here, so that a backlog can drain. Senders fail.
        for stream in [group.stream("queue"), group.stream("state"), group.own_stream()] {
            let Some(replicas @ 2..) = self.streams.replicas else { break };
            if let Err(error) = link.limit(limits::check_replicas(&link, &stream, replicas)).await
                && error.kind() == ErrorKind::Unsafe
            {
                tracing::warn!(%error, "a lost server can lose messages");
                break;
            }
        }
        // The group gets only the messages that are sent after its consumer has started.
        let started = async {
            while !link.is_running(&group.main_consumer()).await {
                tokio::time::sleep(POLL_INTERVAL / 2).await;
            }
            Ok(())
        };
        link.limit(started).await
    }

    async fn delete_group(&self, name: &GroupName) -> Result<(), Error> {
        let link = self.connector.link().await?;
        let group = Group::new(name);
        let consumer = group.main_consumer();
        let stream = group.own_stream();
        for call in [format!("CONSUMER.DELETE.{consumer}"), format!("STREAM.DELETE.{stream}")] {
            link.limit(link.api(call, Value::Null)).await?;
        }
        self.ledger(name).delete().await
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let link = self.connector.link().await?;
        let mut groups = Vec::new();
        let mut offset = 0;
        loop {
            let page = link.api("STREAM.NAMES".to_owned(), json!({ "offset": offset }));
            let page = link.limit(page).await?.unwrap_or_default();
            let names = page["streams"].as_array().map_or(&[][..], Vec::as_slice);
            groups.extend(names.iter().filter_map(|name| Group::of_stream(name.as_str()?)));
            offset += names.len() as u64;
            if names.is_empty() || offset >= number(&page["total"]) {
                groups.sort();
                return Ok(groups);
            }
        }
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let name = GroupName::new(queue, GroupName::DEFAULT)?;
        let link = self.connector.link().await?;
        let group = Group::new(&name);
        // A stream without a consumer acknowledges a message and drops it.
        if !link.limit(link.has_consumer(&group.stream("queue"))).await? {
            self.create_group(&name).await?;
        }
        if messages.iter().any(|message| message.key.is_some()) {
            self.create_log(&link, &name).await?;
            self.ledger(&name).log.make_room(&link, self.streams.replicas).await?;
        }
        if messages.iter().any(|message| message.key.is_none()) {
            link.limit(limits::check(&link, group.stream("queue"), self.streams.replicas)).await?;
        }
        let size = messages.iter().map(Message::size).max().unwrap_or(0);
        if reserve::keep(&link, &self.streams, size).await.is_err() {
            // Frees space here, because consumers delete finished messages only while they work.
            link.limit(self.ledger(&name).log.delete_finished(&link, None)).await?;
            reserve::keep(&link, &self.streams, size).await?;
        }
        let mut waves = Waves::new(messages);
        while let Some(wave) = waves.next_wave() {
            let wave = wave.iter().map(async |message| {
                let subject = group.subject(if message.key.is_some() { "keyed" } else { "queue" });
                link.publish(subject, None, &Envelope::new(message)).await
            });
            let recorded = waves.record(link.limit(async { Ok(join_all(wave).await) }).await);
            if recorded.as_ref().is_err_and(is_full) {
                link.reserve.doubt();
                let _ = link.limit(self.ledger(&name).log.delete_finished(&link, None)).await;
            }
            recorded?;
        }
        Ok(waves.duplicates)
    }

    async fn subscribe(
        &self,
        name: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(name).await?;
        Ok(Arc::new(Consumer::new(self.ledger(name), settings.clone())))
    }

    async fn counts(&self, name: &GroupName) -> Result<Option<Counts>, Error> {
        if !self.has_group(name).await? {
            return Ok(None);
        }
        let link = self.connector.link().await?;
        let group = Group::new(name);
        let mut counts = self.ledger(name).counts().await?.ok_or_else(|| broker::vanished(name))?;
        // Counts the copies before and after, because counting a moving message twice is better
        // than missing it.
        let [waited, _] = link.limit(group.count_copies(&link)).await?;
        for consumer in [group.main_consumer(), group.own_consumer(AGAIN)] {
            let info = link.limit(streams::consumer_info(&link, &consumer)).await?;
            let info = info.ok_or_else(|| broker::vanished(name))?;
            counts.ready += number(&info["num_pending"]);
            counts.leased += number(&info["num_ack_pending"]);
        }
        let [waiting, dead] = link.limit(group.count_copies(&link)).await?;
        counts.delayed += waited.max(waiting);
        Ok(Some(Counts { sent: counts.unfinished() + dead, dead, ..counts }))
    }

    async fn has_group(&self, name: &GroupName) -> Result<bool, Error> {
        broker::look_twice(|| self.is_complete(name)).await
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
        let link = self.connector.link().await?;
        let group = Group::new(name);
        let stream = group.own_stream();
        let mut after = 0;
        let mut count = 0;
        let last = number(&link.limit(streams::state(&link, &stream)).await?["last_seq"]);
        while let Some(dead) =
            next_dead(&link, &group, after).await?.filter(|it| it.sequence <= last)
        {
            after = dead.sequence;
            if id.is_some() && dead.envelope.message.id.as_deref() != id {
                continue;
            }
            let mut copy = dead.envelope.into_replayed();
            copy.group = copy.message.key.as_ref().map(|_| name.group().to_owned());
            let subject = if copy.group.is_some() {
                self.ledger(name).log.make_room(&link, None).await?;
                group.subject("keyed")
            } else {
                link.limit(limits::check(&link, stream.clone(), None)).await?;
                group.own_subject(AGAIN)
            };
            count += u64::from(link.limit(link.publish(subject, Some(dead.origin), &copy)).await?);
            let selector = json!({ "seq": after, "no_erase": true });
            link.limit(link.api(format!("STREAM.MSG.DELETE.{stream}"), selector)).await?;
        }
        Ok(count)
    }

    async fn purge(&self, name: &GroupName, what: Purge) -> Result<u64, Error> {
        let link = self.connector.link().await?;
        let group = Group::new(name);
        if what == Purge::Dead {
            return link.limit(group.purge_copies(&link, DEAD)).await;
        }
        let mut count = link.limit(group.purge_copies(&link, WAIT)).await?;
        for consumer in [group.own_consumer(AGAIN), group.main_consumer()] {
            count += drain(&link, &consumer).await?;
        }
        Ok(count + self.ledger(name).purge(true).await?)
    }
}

async fn next_dead(link: &Link, group: &Group, after: u64) -> Result<Option<Stored>, Error> {
    let selector = json!({ "seq": after + 1, "next_by_subj": group.own_subject(DEAD) });
    link.limit(link.get(&group.own_stream(), selector)).await
}

/// Acknowledges the messages that `consumer` has now, except the leased. Returns their number.
async fn drain(link: &Link, consumer: &str) -> Result<u64, Error> {
    let info = link.limit(streams::consumer_info(link, consumer)).await?.unwrap_or_default();
    let total = number(&info["num_pending"]) + number(&info["num_ack_pending"]);
    let mut count = 0;
    while count < total {
        let limit = BATCH_MESSAGES_MAX.min((total - count) as usize);
        let pulled = link.limit(pull(link, consumer, limit, Duration::ZERO)).await?;
        if pulled.is_empty() {
            break;
        }
        count += pulled.len() as u64;
        let acks = pulled.into_iter().map(|pulled| (pulled.reply, String::new()));
        link.limit(link.acknowledge(acks.collect())).await?;
    }
    Ok(count)
}
