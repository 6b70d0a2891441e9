//! Queues on exchanges and queues that exist: `amqp://host?exchange=NAME` and `?queue=NAME`.

mod prefetch;
mod properties;
mod reader;

use std::sync::{Arc, Once};
use std::time::Duration;

use althing_engine_api::queue::{Counts, Feature, GroupName, Message};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use lapin::options::QueueDeclareOptions;
use lapin::types::{FieldTable, ShortString};
use lapin::{BasicProperties, Channel};

use self::reader::{Reader, Tag};
use super::Pool;
use super::link::failed;
use super::topology::{self, Confirms};
use crate::broker::Waves;
use crate::broker::existing::{self, Broker, Dead, Existing, Fields, Holdings, Options, Template};

#[derive(Debug)]
pub(super) struct Settings {
    /// Without an exchange, a sender writes directly to `queue`.
    exchange: Option<Template>,
    routing_key: Template,
    queue: Option<Template>,
    /// Whether a message that reaches no queue is an error.
    is_mandatory: bool,
    fields: Fields,
    options: Options,
    /// The queue's delivery limit. AMQP cannot read it, so it comes from the URL or a default.
    delivery_limit: Option<u32>,
    /// Set if the URL has no delivery limit, to warn once that the default is assumed.
    assumed_limit: Option<Once>,
}

impl Settings {
    /// Returns `None` if the URL names neither an exchange nor a queue.
    pub(super) fn take(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let mut name = |option| Template::take(url, option)?.map(Template::without_key).transpose();
        let exchange = name("exchange")?;
        let queue = name("queue")?;
        let routing_key = match (Template::take(url, "routing-key")?, &exchange, &queue) {
            (None, None, None) => return Ok(None),
            (Some(_), None, _) => {
                return Err(Error::new(
                    ErrorKind::Input,
                    "the option `routing-key` needs `exchange`",
                )
                .with_hint("write `queue=NAME` to send to one queue"));
            }
            (Some(key), Some(_), _) => key,
            (None, Some(_), _) => Template::new("routing-key", "{queue}")?,
            (None, None, Some(queue)) => queue.clone(),
        };
        let [id, key] = [("id-header", ""), ("key-header", "key")]
            .map(|(option, default)| Fields::take(url, option, default));
        let is_mandatory = url.take_parsed("mandatory")?.unwrap_or(true);
        let stated_limit: Option<i32> = url.take_parsed("delivery-limit")?;
        let delivery_limit = stated_limit.unwrap_or(20).try_into().ok();
        let fields = Fields { id, key };
        let options = Options::take(url)?;
        Ok(Some(Self {
            exchange,
            routing_key,
            queue,
            is_mandatory,
            fields,
            options,
            delivery_limit,
            assumed_limit: stated_limit.is_none().then(Once::new),
        }))
    }

    fn queue_of(&self, group: &GroupName) -> Result<ShortString, Error> {
        let refuse = |message, hint| Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        match (&self.queue, group.group()) {
            (None, _) => refuse("an exchange keeps no messages", "add `queue=NAME` to the URL"),
            (Some(queue), GroupName::DEFAULT) => short(queue.name(group.queue())),
            (Some(_), _) => refuse(
                "a queue of RabbitMQ gives each message to one group",
                "leave out the group, and bind a queue of its own to the exchange",
            ),
        }
    }
}

/// `silence_max` is the longest time for which the broker keeps a silent connection.
pub(super) fn open(pool: Pool, silence_max: Duration, settings: Settings) -> Existing<Queues> {
    let mut guarantees = existing::guarantees(existing::lease_within(silence_max));
    guarantees.refused.push((Feature::Deduplication, super::NO_DEDUPLICATION));
    let options = settings.options.clone();
    Existing { broker: Queues(Arc::new(Shared { pool, settings })), options, guarantees }
}

#[derive(Debug)]
pub(super) struct Queues(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pool: Pool,
    settings: Settings,
}

/// A routing key, a body and its properties.
type Outgoing<'a> = (ShortString, &'a [u8], BasicProperties);

impl Shared {
    async fn publish(
        &self,
        exchange: &ShortString,
        batch: &[Outgoing<'_>],
    ) -> Result<Confirms, Error> {
        let _permit = self.pool.sends.acquire().await;
        let shared = self.pool.shared().await?;
        let channel = shared.channel().await?;
        let batch = batch.iter().map(|(key, body, rest)| (key.as_str(), *body, rest.clone()));
        let published = shared.link.limit(topology::publish(&channel, exchange, batch)).await;
        let confirms = published.map_err(about_existing)?;
        shared.put_back(channel);
        Ok(confirms.into_iter().map(|confirm| confirm.map_err(about_existing)).collect())
    }
}

#[async_trait]
#[prove_send_once]
impl Broker for Queues {
    type BrokerReader = Reader;

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let Settings { exchange, routing_key, fields, is_mandatory, .. } = &self.0.settings;
        let exchange = short(exchange.as_ref().map(|it| it.name(queue)).unwrap_or_default())?;
        let mut waves = Waves::new(messages);
        while let Some(wave) = waves.next_wave() {
            let batch = wave.iter().map(|message| {
                let key = short(routing_key.address(queue, message.key.as_deref())?)?;
                Ok((key, &*message.body, properties::write(fields, message)?))
            });
            let answers = async {
                let batch: Vec<_> = batch.collect::<Result<_, Error>>()?;
                let confirms = self.0.publish(&exchange, &batch).await?;
                let error = || unroutable(&exchange, &routing_key.fill(queue, "KEY"));
                Ok(if *is_mandatory { topology::require_routed(confirms, error) } else { confirms })
            };
            waves.record(answers.await)?;
        }
        Ok(0)
    }

    async fn find(&self, group: &GroupName) -> Result<(), Error> {
        self.counts(group).await.map(drop)
    }

    /// AMQP does not count the messages that consumers hold.
    async fn counts(&self, group: &GroupName) -> Result<Counts, Error> {
        let queue = self.0.settings.queue_of(group)?;
        let shared = self.0.pool.shared().await?;
        let channel = shared.channel().await?;
        let ready = shared.link.limit(look(&channel, &queue)).await?.message_count().into();
        shared.put_back(channel);
        Ok(Counts { ready, ..Counts::default() })
    }

    async fn read(&self, group: &GroupName, holdings: Arc<Holdings<Tag>>) -> Result<Reader, Error> {
        let Settings { delivery_limit, options, .. } = &self.0.settings;
        if *delivery_limit == Some(0) && !matches!(options.dead, Dead::Reject) {
            let message =
                "with a delivery limit of 0, RabbitMQ drops the messages of a consumer that ends";
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint(
                "raise it, write `delivery-limit=-1` for none, or accept that with `dead=reject`",
            ));
        }
        Ok(Reader::start(self.0.clone(), group, self.0.settings.queue_of(group)?, holdings))
    }
}

async fn look(channel: &Channel, queue: &ShortString) -> Result<lapin::Queue, Error> {
    let passive = QueueDeclareOptions { passive: true, ..Default::default() };
    channel.queue_declare(queue.clone(), passive, FieldTable::default()).await.map_err(rejected)
}

fn short(name: String) -> Result<ShortString, Error> {
    let error = |_| Error::new(ErrorKind::Input, "a name or routing key exceeds 255 bytes");
    ShortString::try_new(name).map_err(error)
}

fn unroutable(exchange: &ShortString, key: &str) -> Error {
    if exchange.as_str().is_empty() {
        let message = format!("RabbitMQ has no queue `{key}`");
        return Error::new(ErrorKind::NotFound, message).with_hint(CREATE_HINT);
    }
    let message = format!("the exchange `{exchange}` has no queue for the routing key `{key}`");
    Error::new(ErrorKind::NotFound, message)
        .with_hint("bind one, or add `mandatory=false` to the URL to drop such messages")
}

const CREATE_HINT: &str = "create it, or correct the URL; Althing creates nothing that a URL names";

fn rejected(error: lapin::Error) -> Error {
    about_existing(failed(error))
}

/// Replaces the hints that are about Althing's own queues.
fn about_existing(error: Error) -> Error {
    match error.kind() {
        ErrorKind::Denied => error.with_hint("grant write on the exchange, or read on the queue"),
        ErrorKind::Server if error.message().contains("NOT_FOUND - no ") => {
            error.with_kind(ErrorKind::NotFound).with_hint(CREATE_HINT)
        }
        ErrorKind::Server if error.message().contains("acknowledgement on channel") => {
            error.with_hint("raise the queue's `consumer-timeout`; a dead message can be the cause")
        }
        _ => error,
    }
}
