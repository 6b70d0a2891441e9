//! Message queues on RabbitMQ 4, in quorum queues: `amqp://` and `amqps://`.

mod consumer;
mod dead;
mod existing;
mod keyed;
mod link;
mod publisher;
mod record;
mod session;
mod subscriber;
mod survey;
mod takeover;
mod topology;
mod unkeyed;
mod version;

use std::collections::HashSet;
use std::sync::{Arc, Once};
use std::time::Duration;

use althing_engine_api::engine::{Engine, Wakes};
use althing_engine_api::queue::{
    ConsumerSettings, Counts, Feature, GroupName, Listing, Message, MessageQueues, Peeked, Purge,
    QueueGuarantees, Record, Stage, Subscription,
};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::{compile_once, prove_send_once};
use async_trait::async_trait;
use lapin::Channel;
use tokio::sync::{Mutex, Semaphore};

use self::consumer::Consumer;
use self::link::{Endpoints, Link};
use self::topology::{DEAD, Group};
use crate::broker::{self, Answers, Envelope, Waves};

/// The longest heartbeat interval in seconds. The broker's own limit is 60 by default.
const HEARTBEAT_MAX: u16 = 600;
/// The lease that a 2-second heartbeat gives. With a 1-second heartbeat, a busy broker looks dead.
const LEASE_MIN: Duration = Duration::from_secs(4);
/// Maximum number of batches that one client sends at a time, each on its own channel.
const SENDS_MAX: usize = 32;
/// Maximum number of queues for which a connection remembers that they have a group.
const KNOWN_QUEUES_MAX: usize = 10_000;
/// A message with a key and a longer delay gets a warning, unless the URL has a limit.
const KEYED_DELAY_MAX: Duration = Duration::from_secs(60);
const NO_DEDUPLICATION: &str = "RabbitMQ does not remember message IDs";

/// Connects to RabbitMQ.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let plain = existing::Settings::take(url)?;
    let keyed_delay_max: Option<humantime::Duration> =
        if plain.is_none() { url.take_parsed("keyed-delay-max")? } else { None };
    let keyed_delay_max = keyed_delay_max.map(Into::into);
    let endpoints = Arc::new(Endpoints::new(url)?);
    let link = endpoints.connect(HEARTBEAT_MAX).await?;
    let lease_max = Duration::from_secs(2) * link.connection.configuration().heartbeat().into();
    let description = format!("RabbitMQ at {url}");
    let pool = Pool::new(endpoints, link);
    if let Some(settings) = plain {
        return Ok(broker::engine(description, existing::open(pool, lease_max, settings)));
    }
    let version = pool.endpoints.version(&pool.shared().await?.link).await?;
    let guarantees = QueueGuarantees {
        weaknesses: Vec::from_iter(version.as_deref().and_then(version::weakness)),
        lease: (LEASE_MIN.min(lease_max), lease_max),
        refused: [
            (Feature::Deduplication, NO_DEDUPLICATION),
            (Feature::Totals, "AMQP does not count finished messages"),
            (Feature::Results, broker::NO_RESULTS),
            (Feature::ListGroups, "AMQP has no request that lists queues"),
            (Feature::PurgeLeased, "RabbitMQ cannot recall a delivered message"),
        ]
        .into_iter()
        .chain(broker::REFUSED)
        .collect(),
        ..QueueGuarantees::complete(Wakes::Told)
    };
    Ok(broker::engine(
        description,
        RabbitMq { pool, keyed_delay_max, delay_warning: Once::new(), guarantees },
    ))
}

#[derive(Debug)]
struct RabbitMq {
    pool: Pool,
    keyed_delay_max: Option<Duration>,
    delay_warning: Once,
    guarantees: QueueGuarantees,
}

/// Replaces the shared connection when it breaks.
#[derive(Debug)]
struct Pool {
    endpoints: Arc<Endpoints>,
    shared: Mutex<Arc<Shared>>,
    sends: Semaphore,
}

/// The connection for everything except consuming.
#[derive(Debug)]
struct Shared {
    link: Link,
    cache: althing_engine_api::sync::Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    /// Channels whose last batch is confirmed.
    idle: Vec<Channel>,
    known_queues: HashSet<String>,
}

impl Shared {
    fn new(link: Link) -> Arc<Self> {
        Arc::new(Self { link, cache: Default::default() })
    }

    /// Returns an idle channel or a new one.
    async fn channel(&self) -> Result<Channel, Error> {
        let idle = self.cache.lock().idle.pop().filter(|channel| channel.status().connected());
        match idle {
            Some(channel) => Ok(channel),
            None => self.link.limit(self.link.channel()).await,
        }
    }

    fn put_back(&self, channel: Channel) {
        let mut cache = self.cache.lock();
        if cache.idle.len() < SENDS_MAX {
            cache.idle.push(channel);
        }
    }

    async fn has(&self, group: &Group) -> Result<bool, Error> {
        let channel = self.channel().await?;
        let exists = self.link.limit(group.exists(&channel)).await?;
        if exists {
            self.put_back(channel);
        }
        Ok(exists)
    }

    async fn send(&self, queue: &str, mut copies: &[Envelope]) -> Result<Answers, Error> {
        let mut channel = self.channel().await?;
        let mut answers = Answers::new();
        if self.cache.lock().known_queues.remove(queue) {
            answers =
                self.publish(&channel, queue, copies).await.unwrap_or_else(|it| vec![Err(it)]);
            // The broker closes the channel if the exchange was deleted. A message that is written
            // after that fails without the reason.
            let is_closed = !channel.status().connected() && self.link.is_open();
            if is_closed && answers.iter().any(Result::is_err) {
                (channel, answers) = (self.channel().await?, Answers::new());
            }
        }
        // The first message goes alone. A group that appears during a batch would otherwise get
        // the end of the batch before its start is sent again.
        if answers.is_empty()
            && let Some(first) = copies.split_off(..1)
        {
            if !self.link.limit(topology::has_queue(&channel, queue)).await? {
                channel = self.channel().await?;
                self.link.limit(topology::create_queue(&channel, queue)).await?;
            }
            answers = self.publish(&channel, queue, first).await?;
            if answers.iter().all(Result::is_ok) {
                let rest = self.publish(&channel, queue, copies).await;
                answers.extend(rest.unwrap_or_else(|error| vec![Err(error)]));
            }
        }
        if answers.iter().any(Result::is_err) {
            return Ok(answers);
        }
        self.put_back(channel);
        let mut cache = self.cache.lock();
        if cache.known_queues.len() < KNOWN_QUEUES_MAX {
            cache.known_queues.insert(queue.to_owned());
        }
        Ok(answers)
    }

    async fn create(&self, group: &Group) -> Result<(), Error> {
        group.create(&self.link.limit(self.link.channel()).await?, &self.link).await
    }

    /// Publishes, and creates the default group if the queue has none.
    async fn publish(
        &self,
        channel: &Channel,
        queue: &str,
        copies: &[Envelope],
    ) -> Result<Answers, Error> {
        let exchange = topology::queue_exchange(queue);
        let publish = || topology::publish(channel, &exchange, copies.iter().map(topology::route));
        let mut confirms = self.link.limit(publish()).await?;
        if topology::has_dropped(&confirms) {
            self.create(&Group(GroupName::new(queue, GroupName::DEFAULT)?)).await?;
            confirms = self.link.limit(publish()).await?;
        }
        let deleted = || Error::new(ErrorKind::Unknown, "the group was deleted while sending");
        Ok(topology::require_routed(confirms, deleted))
    }
}

impl Pool {
    fn new(endpoints: Arc<Endpoints>, link: Link) -> Self {
        Self { endpoints, shared: Mutex::new(Shared::new(link)), sends: Semaphore::new(SENDS_MAX) }
    }

    async fn shared(&self) -> Result<Arc<Shared>, Error> {
        let mut shared = self.shared.lock().await;
        if !shared.link.is_open() {
            *shared = Shared::new(self.endpoints.connect(HEARTBEAT_MAX).await?);
        }
        Ok(shared.clone())
    }
}

impl RabbitMq {
    /// Checks the delay of a message with a key. Such a message waits in the consumer's window,
    /// and a full window blocks all keys.
    fn check_delay(&self, message: &Message) -> Result<(), Error> {
        let limit = self.keyed_delay_max.unwrap_or(KEYED_DELAY_MAX);
        if message.key.is_none() || message.delay <= limit {
            return Ok(());
        }
        let limit = humantime::format_duration(limit);
        let window = keyed::WINDOW;
        let message = format!(
            "a message with a key has a delay of more than {limit}: {window} of them would stop \
             all other keys on RabbitMQ"
        );
        let hint = "leave out the key; if only a few wait at a time, add `keyed-delay-max=1day` \
                    or more to the URL";
        if self.keyed_delay_max.is_none() {
            self.delay_warning.call_once(|| tracing::warn!("{message}; {hint}"));
            return Ok(());
        }
        Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint))
    }

    /// Returns the connection and the group, if that exists.
    async fn find(&self, name: &GroupName) -> Result<Option<(Arc<Shared>, Group)>, Error> {
        let shared = self.pool.shared().await?;
        let group = Group(name.clone());
        Ok(broker::look_twice(|| shared.has(&group)).await?.then_some((shared, group)))
    }

    /// Returns the dead messages after the cursor `after`, each with its cursor.
    async fn dead(
        &self,
        name: &GroupName,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Envelope)>, Error> {
        let Some((shared, group)) = self.find(name).await? else { return Ok(Vec::new()) };
        dead::list(&shared.link, &group, after, limit).await
    }
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for RabbitMq {
    fn guarantees(&self) -> &QueueGuarantees {
        &self.guarantees
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        let shared = self.pool.shared().await?;
        let group = Group(group.clone());
        if !shared.has(&group).await? {
            return shared.create(&group).await;
        }
        let channel = shared.channel().await?;
        shared.link.limit(group.connect(&channel)).await.map(|()| shared.put_back(channel))
    }

    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        let link = &self.pool.shared().await?.link;
        link.limit(async { Group(group.clone()).delete(&link.channel().await?).await }).await
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        self.guarantees.require(Feature::ListGroups).map(|()| Vec::new())
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        messages.iter().try_for_each(|message| self.check_delay(message))?;
        let _permit = self.pool.sends.acquire().await;
        let shared = self.pool.shared().await?;
        let mut waves = Waves::new(messages);
        while let Some(wave) = waves.next_wave() {
            let copies: Vec<_> = wave.iter().map(Envelope::new).collect();
            waves.record(shared.send(queue, &copies).await)?;
        }
        Ok(0)
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        Ok(Consumer::start(self.pool.endpoints.clone(), Group(group.clone()), settings.clone()))
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        let Some((shared, group)) = self.find(group).await? else { return Ok(None) };
        let channel = shared.link.limit(shared.link.channel()).await?;
        survey::counts(&shared.link, &channel, &group).await.map(Some)
    }

    async fn has_group(&self, group: &GroupName) -> Result<bool, Error> {
        Ok(self.find(group).await?.is_some())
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

    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let Some((shared, group)) = self.find(group).await? else { return Ok(0) };
        dead::replay(&shared.link, &group, id).await
    }

    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        let Some((shared, group)) = self.find(group).await? else { return Ok(0) };
        let channel = shared.link.limit(shared.link.channel()).await?;
        match what {
            Purge::Unfinished => survey::purge(&shared.link, &channel, &group).await,
            Purge::Dead => shared.link.limit(survey::purge_part(&channel, &group, DEAD)).await,
        }
    }
}
