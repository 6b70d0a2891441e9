//! Queues on topics that exist, with any number of partitions: `kafka://host?topic=NAME`.

mod member;
mod offsets;
mod progress;
mod record;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{Counts, Feature, GroupName, Message};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use rdkafka::consumer::BaseConsumer;

use self::member::GroupMember;
use self::record::Position;
use super::client::{Client, Listener, blocking};
use super::failure::failed;
use crate::broker::existing::{
    self, Broker, Existing, Fields, Holdings, Options, Template, name_on_broker,
};

/// A broker accepts sessions of up to 30 minutes by default.
const LEASE_MAX: Duration = Duration::from_secs(25 * 60);
/// Maximum number of topics that a client remembers.
const KNOWN_TOPICS_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Settings {
    topic: Template,
    fields: Fields,
    options: Options,
    /// Where a group without any offset on the topic starts.
    starts_at_end: bool,
}

impl Settings {
    /// Returns `None` if the URL names no topic.
    pub(super) fn take(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let Some(topic) = Template::take(url, "topic")? else { return Ok(None) };
        Ok(Some(Self {
            topic: topic.without_key()?,
            fields: Fields { id: Fields::take(url, "id-header", "id"), key: None },
            options: Options::take(url)?,
            starts_at_end: existing::take_start(url)?,
        }))
    }
}

pub(super) fn open(client: Arc<Client>, settings: Settings) -> Existing<Topics> {
    let mut guarantees = existing::guarantees(LEASE_MAX);
    guarantees.message_bytes_max = super::MESSAGE_BYTES_MAX;
    guarantees.refused.push((Feature::Deduplication, super::NO_DEDUPLICATION));
    let options = settings.options.clone();
    let broker = Topics(Arc::new(Shared { client, settings, known: Mutex::default() }));
    Existing { broker, options, guarantees }
}

#[derive(Debug)]
pub(super) struct Topics(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Arc<Client>,
    settings: Settings,
    /// The topics whose last send succeeded, so they need no existence check.
    known: Mutex<HashSet<String>>,
}

impl Shared {
    /// Returns the number of partitions.
    async fn find(&self, topic: &str) -> Result<i32, Error> {
        let client = self.client.clone();
        let name = topic.to_owned();
        blocking(move || client.partitions(&name)).await?.ok_or_else(|| missing(topic))
    }

    async fn produce(&self, topic: &str, records: Vec<record::Outgoing<'_>>) -> Result<(), Error> {
        // librdkafka would wait for a missing topic until the records expire.
        if !self.known.lock().contains(topic) {
            self.find(topic).await?;
        }
        let produced = self.client.produce(records).await;
        let mut known = self.known.lock();
        match produced.is_ok() && known.len() < KNOWN_TOPICS_MAX {
            true => known.insert(topic.to_owned()),
            false => known.remove(topic),
        };
        produced.map(drop)
    }
}

fn missing(topic: &str) -> Error {
    Error::new(ErrorKind::NotFound, format!("Kafka has no topic `{topic}`"))
        .with_hint("create it, or correct the URL; Althing creates no topic that a URL names")
}

#[async_trait]
#[prove_send_once]
impl Broker for Topics {
    type BrokerReader = GroupMember;

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let Settings { topic, fields, .. } = &self.0.settings;
        let topic = topic.name(queue);
        let records = messages.iter().map(|it| record::write(&topic, fields, it));
        self.0.produce(&topic, records.collect::<Result<_, _>>()?).await.map(|()| 0)
    }

    async fn find(&self, group: &GroupName) -> Result<(), Error> {
        self.0.find(&self.0.settings.topic.name(group.queue())).await.map(drop)
    }

    /// Kafka knows only the lag, so the messages that consumers hold count as ready.
    async fn counts(&self, group: &GroupName) -> Result<Counts, Error> {
        let topic = self.0.settings.topic.name(group.queue());
        let partitions = self.0.find(&topic).await?;
        let starts_at_end = self.0.settings.starts_at_end;
        let config = self.0.client.consumer_config(&name_on_broker(group));
        blocking(move || {
            let consumer: BaseConsumer<_> =
                config.create_with_context(Listener::default()).map_err(failed)?;
            let ready = offsets::lag(&consumer, (&topic, partitions), starts_at_end)?;
            Ok(Counts { ready, ..Counts::default() })
        })
        .await
    }

    async fn read(
        &self,
        group: &GroupName,
        holdings: Arc<Holdings<Position>>,
    ) -> Result<GroupMember, Error> {
        self.find(group).await?;
        GroupMember::join(self.0.clone(), group, holdings)
    }
}
