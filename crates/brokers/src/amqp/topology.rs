//! The exchanges and queues of a group, and publishing to them.
//!
//! ```text
//! althing:QUEUE -----------> althing:QUEUE:GROUP --> :ready <-- :wait-0 .. :wait-3 (by expiry)
//!   | (fanout)                ^ (by routing key)     :keyed, :state, :dead, :members
//!   '-> althing:QUEUE::groups-'
//! ```
//!
//! Bindings end with their exchange, and AMQP cannot list the groups to bind them again. So each
//! group is reached in two ways, and outlives the deletion of either exchange. The broker stores a
//! message once in each queue, however many ways lead there.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

use althing_engine_api::queue::GroupName;
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::{join_all, maybe_done};
use lapin::message::Delivery;
use lapin::options::{BasicPublishOptions, ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, ExchangeKind};

use super::link::{Link, failed, is_missing};
use crate::broker::{Answers, Envelope, now_ms};

/// The messages without a key.
pub(super) const READY: &str = "ready";
/// The messages with a key. One consumer at a time is active on it.
pub(super) const KEYED: &str = "keyed";
/// Holds one message: the attempts and back-offs of the oldest messages in [`KEYED`].
pub(super) const STATE: &str = "state";
pub(super) const DEAD: &str = "dead";
/// Stays empty, and counts the consumers. [`KEYED`] reports only the active one.
pub(super) const MEMBERS: &str = "members";
/// The queues in which delayed messages wait, with the longest stay in milliseconds.
///
/// Only the head of a queue can expire. So a message enters a queue only if its remaining delay
/// covers that queue's whole TTL. Shorter delays use the first queue, so a message is late by at
/// most the first TTL.
pub(super) const WAITS: [(&str, u64); 4] =
    [("wait-0", 500), ("wait-1", 4000), ("wait-2", 60_000), ("wait-3", 1_800_000)];

/// Replaces the default of 30 minutes after which the broker takes a held message back.
const CONSUMER_TIMEOUT_MS: i64 = 30 * 24 * 3_600_000;

/// The names of one group's exchanges and queues.
#[derive(Clone, Debug)]
pub(super) struct Group(pub(super) GroupName);

pub(super) fn queue_exchange(queue: &str) -> ShortString {
    format!("althing:{queue}").into()
}

fn groups_exchange(queue: &str) -> ShortString {
    format!("althing:{queue}::groups").into()
}

/// Creates the exchanges that the groups of `queue` share.
pub(super) async fn create_queue(channel: &Channel, queue: &str) -> Result<(), Error> {
    for name in [groups_exchange(queue), queue_exchange(queue)] {
        declare_exchange(channel, name, ExchangeKind::Fanout).await?;
    }
    bind(channel, queue_exchange(queue), groups_exchange(queue)).await
}

/// Returns whether `queue` has its exchange. If not, the broker closes the channel.
pub(super) async fn has_queue(channel: &Channel, queue: &str) -> Result<bool, Error> {
    is_found(look_at_exchange(channel, queue_exchange(queue)).await)
}

impl Group {
    pub(super) fn exchange(&self) -> ShortString {
        format!("althing:{}:{}", self.0.queue(), self.0.group()).into()
    }

    pub(super) fn part(&self, part: &str) -> ShortString {
        format!("{}:{part}", self.exchange()).into()
    }

    /// Returns the exchange that reaches all consumers. It exists only if the group is complete.
    pub(super) fn consumers(&self) -> ShortString {
        self.part("consumers")
    }

    /// Returns whether the group has all its exchanges and queues. An operator can delete each by
    /// itself. If one is missing, the broker closes the channel.
    pub(super) async fn exists(&self, channel: &Channel) -> Result<bool, Error> {
        let look = async {
            for name in [self.consumers(), self.exchange(), queue_exchange(self.0.queue())] {
                look_at_exchange(channel, name).await?;
            }
            let passive = QueueDeclareOptions::default().passive();
            for part in parts() {
                channel.queue_declare(self.part(part), passive, FieldTable::default()).await?;
            }
            Ok(())
        };
        is_found(look.await)
    }

    /// Creates the missing parts of the group. Its exchange is bound after all its queues exist, so
    /// the group misses no part of a batch.
    pub(super) async fn create(&self, channel: &Channel, link: &Link) -> Result<(), Error> {
        link.limit(declare_exchange(channel, self.exchange(), ExchangeKind::Direct)).await?;
        for part in parts() {
            link.limit(self.create_part(channel, part)).await?;
        }
        link.limit(self.connect(channel)).await?;
        link.limit(declare_exchange(channel, self.consumers(), ExchangeKind::Fanout)).await
    }

    /// Binds the group to its queue. No request shows whether it is bound.
    pub(super) async fn connect(&self, channel: &Channel) -> Result<(), Error> {
        let queue = self.0.queue();
        create_queue(channel, queue).await?;
        bind(channel, queue_exchange(queue), self.exchange()).await?;
        bind(channel, groups_exchange(queue), self.exchange()).await
    }

    async fn create_part(&self, channel: &Channel, part: &str) -> Result<(), Error> {
        let name = self.part(part);
        let durable = QueueDeclareOptions::durable();
        channel.queue_declare(name.clone(), durable, self.arguments(part)).await.map_err(failed)?;
        let options = Default::default();
        let none = FieldTable::default();
        channel.queue_bind(name, self.exchange(), part.into(), options, none).await.map_err(failed)
    }

    /// Creates the queue [`MEMBERS`], which a group has from its first consumer on.
    pub(super) async fn create_members(&self, channel: &Channel) -> Result<(), Error> {
        let name = self.part(MEMBERS);
        let durable = QueueDeclareOptions::durable();
        channel
            .queue_declare(name, durable, self.arguments(MEMBERS))
            .await
            .map(drop)
            .map_err(failed)
    }

    /// Returns the number of consumers, including those on lost nodes. The broker closes the
    /// channel if the `MEMBERS` queue is missing.
    pub(super) async fn members(&self, channel: &Channel) -> Result<u64, Error> {
        let passive = QueueDeclareOptions::default().passive();
        match channel.queue_declare(self.part(MEMBERS), passive, FieldTable::default()).await {
            Err(error) if is_missing(&error) => Ok(0),
            queue => Ok(queue.map_err(failed)?.consumer_count().into()),
        }
    }

    pub(super) async fn delete(&self, channel: &Channel) -> Result<(), Error> {
        for exchange in [self.consumers(), self.exchange()] {
            channel.exchange_delete(exchange, Default::default()).await.map_err(failed)?;
        }
        for part in parts().chain([MEMBERS]) {
            channel.queue_delete(self.part(part), Default::default()).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the number of messages that no consumer has, and the number of consumers.
    pub(super) async fn depth(&self, channel: &Channel, part: &str) -> Result<(u64, u64), Error> {
        let passive = QueueDeclareOptions::default().passive();
        let queue = channel.queue_declare(self.part(part), passive, FieldTable::default());
        let queue = queue.await.map_err(failed)?;
        Ok((queue.message_count().into(), queue.consumer_count().into()))
    }

    /// Stores copies in this group only.
    pub(super) async fn store(&self, channel: &Channel, copies: &[Envelope]) -> Result<(), Error> {
        self.publish(channel, copies.iter().map(route)).await
    }

    /// Like [`publish`], to this group only. Fails if a queue is missing.
    pub(super) async fn publish<'a>(
        &self,
        channel: &Channel,
        messages: impl IntoIterator<Item = (&'a str, &'a [u8], BasicProperties)>,
    ) -> Result<(), Error> {
        let gone = || Error::new(ErrorKind::Server, format!("the group {} is gone", self.0));
        let confirms = publish(channel, &self.exchange(), messages).await?;
        require_routed(confirms, gone).into_iter().try_for_each(|answer| answer.map(drop))
    }

    fn arguments(&self, part: &str) -> FieldTable {
        let text = |text: &str| AMQPValue::LongString(text.into());
        let mut arguments = vec![
            ("x-queue-type", text("quorum")),
            // By default, the broker drops a message after 20 redeliveries.
            ("x-delivery-limit", AMQPValue::LongLongInt(-1)),
            ("x-consumer-timeout", AMQPValue::LongLongInt(CONSUMER_TIMEOUT_MS)),
        ];
        match part {
            STATE => arguments.push(("x-max-length", AMQPValue::LongLongInt(1))),
            // A length limit from a policy must not drop the oldest messages.
            _ => arguments.push(("x-overflow", text("reject-publish"))),
        }
        match part {
            READY | STATE | MEMBERS => {}
            KEYED | DEAD => arguments.push(("x-single-active-consumer", AMQPValue::Boolean(true))),
            _ => arguments.extend([
                ("x-dead-letter-strategy", text("at-least-once")),
                ("x-dead-letter-exchange", text(self.exchange().as_str())),
                ("x-dead-letter-routing-key", text(READY)),
            ]),
        }
        table(arguments)
    }
}

fn parts() -> impl Iterator<Item = &'static str> {
    [READY, KEYED, STATE, DEAD].into_iter().chain(WAITS.map(|(part, _)| part))
}

fn table(fields: impl IntoIterator<Item = (impl Into<ShortString>, AMQPValue)>) -> FieldTable {
    let fields = fields.into_iter().map(|(name, value)| (name.into(), value));
    fields.collect::<BTreeMap<_, _>>().into()
}

async fn look_at_exchange(channel: &Channel, name: ShortString) -> lapin::Result<()> {
    let passive = ExchangeDeclareOptions { passive: true, ..Default::default() };
    channel.exchange_declare(name, ExchangeKind::Fanout, passive, FieldTable::default()).await
}

fn is_found(look: lapin::Result<()>) -> Result<bool, Error> {
    match look {
        Err(error) if is_missing(&error) => Ok(false),
        result => result.map(|()| true).map_err(failed),
    }
}

async fn bind(channel: &Channel, from: ShortString, to: ShortString) -> Result<(), Error> {
    let options = Default::default();
    let none = Default::default();
    channel.exchange_bind(to, from, "".into(), options, none).await.map_err(failed)
}

async fn declare_exchange(
    channel: &Channel,
    name: ShortString,
    kind: ExchangeKind,
) -> Result<(), Error> {
    let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
    channel.exchange_declare(name, kind, durable, FieldTable::default()).await.map_err(failed)
}

/// Returns the routing key, the body and the properties of a copy.
pub(super) fn route(envelope: &Envelope) -> (&str, &[u8], BasicProperties) {
    let mut properties = BasicProperties::default().with_delivery_mode(2);
    let mut headers = envelope.headers();
    let remaining = if envelope.due == 0 { 0 } else { envelope.due.saturating_sub(now_ms()) };
    let mut serial: u64 = rand::random_range(1..1 << 62);
    let part = if envelope.reason.is_some() {
        // The serial is the cursor of the listing, so it grows with the time.
        serial = now_ms() << 20 | (serial % (1 << 20));
        DEAD
    } else if envelope.message.key.is_some() {
        KEYED
    } else if remaining > 0 {
        let (part, stay) = WAITS.iter().rfind(|(_, stay)| *stay <= remaining).unwrap_or(&WAITS[0]);
        properties = properties.with_expiration(remaining.min(*stay).to_string().into());
        part
    } else {
        READY
    };
    headers.retain(|(name, _)| name != "althing-serial");
    headers.push(("althing-serial".to_owned(), serial.to_string()));
    let text = |(name, value): (String, String)| (name, AMQPValue::LongString(value.into()));
    (part, &envelope.message.body, properties.with_headers(table(headers.into_iter().map(text))))
}

/// For each message in order, whether it has reached a queue. The broker also confirms a message
/// that it drops.
pub(super) type Confirms = Vec<Result<bool, Error>>;

/// Publishes in order, and waits until a majority has the messages on disk.
pub(super) async fn publish<'a>(
    channel: &Channel,
    exchange: &ShortString,
    messages: impl IntoIterator<Item = (&'a str, &'a [u8], BasicProperties)>,
) -> Result<Confirms, Error> {
    let options = BasicPublishOptions { mandatory: true, immediate: false };
    let writes = messages.into_iter().map(|(key, body, properties)| {
        channel.basic_publish(exchange.clone(), key.into(), options, body, properties)
    });
    let confirms = write_in_order(writes.collect()).await?;
    let is_routed = |confirmation: lapin::Result<_>| match confirmation.map_err(failed)? {
        Confirmation::Ack(returned) => Ok(returned.is_none()),
        _ => Err(Error::new(ErrorKind::Server, "RabbitMQ does not accept the message")
            .with_hint("check the length limits of its policies, and its log")),
    };
    Ok(join_all(confirms).await.into_iter().map(is_routed).collect())
}

pub(super) fn has_dropped(confirms: &Confirms) -> bool {
    confirms.iter().any(|confirm| matches!(confirm, Ok(false)))
}

/// Fails all messages with `error` if the broker has dropped one. The client library attaches a
/// returned message to any confirm, so it is unknown which.
pub(super) fn require_routed(confirms: Confirms, error: impl FnOnce() -> Error) -> Answers {
    if has_dropped(&confirms) { vec![Err(error())] } else { confirms }
}

/// Queues all frames in order before it waits for the socket. The first poll queues a frame.
pub(super) async fn write_in_order<T>(
    writes: Vec<impl Future<Output = lapin::Result<T>>>,
) -> Result<Vec<T>, Error> {
    let mut writes: Vec<_> = writes.into_iter().map(|it| Box::pin(maybe_done(it))).collect();
    for write in &mut writes {
        let _ = poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await;
    }
    let mut outputs = Vec::with_capacity(writes.len());
    for mut write in writes {
        write.as_mut().await;
        outputs.push(write.as_mut().take_output().expect("it is done").map_err(failed)?);
    }
    Ok(outputs)
}

/// Returns the copy, and how often the broker has delivered it before.
pub(super) fn open(delivery: Delivery) -> (Envelope, u32) {
    let headers = delivery.properties.headers().as_ref().map(FieldTable::inner);
    let texts = headers.into_iter().flatten().filter_map(|(name, value)| {
        Some((name.as_str(), str::from_utf8(value.as_long_string()?.as_bytes()).ok()?))
    });
    let redeliveries = redeliveries(&delivery);
    (Envelope::parse(delivery.data, texts), redeliveries)
}

/// Returns the number of earlier deliveries. A classic queue reports at most one.
pub(super) fn redeliveries(delivery: &Delivery) -> u32 {
    let headers = delivery.properties.headers().as_ref().map(FieldTable::inner);
    // From 4.3 on, `x-delivery-count` leaves out some redeliveries.
    let counts = ["x-acquired-count", "x-delivery-count"].map(|name| match headers?.get(name)? {
        AMQPValue::LongLongInt(count) => u32::try_from(*count).ok(),
        AMQPValue::LongInt(count) => u32::try_from(*count).ok(),
        _ => None,
    });
    if delivery.redelivered { counts.into_iter().flatten().fold(1, u32::max) } else { 0 }
}
