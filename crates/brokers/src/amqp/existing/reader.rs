//! Reads an existing queue on a connection of its own, whose heartbeat is the lease.
//!
//! RabbitMQ spreads a queue over its consumers without regard to keys. To keep their order, a
//! consumer therefore starts only while the queue has no other.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engine_api::queue::{GroupName, Message};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::{FutureExt as _, StreamExt as _};
use lapin::message::Delivery;
use lapin::options::BasicRejectOptions;
use lapin::types::ShortString;
use lapin::{BasicProperties, Channel};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::prefetch::Prefetch;
use super::{Shared, look, properties, rejected, short, unroutable};
use crate::amqp::link::Link;
use crate::amqp::topology::{redeliveries, require_routed, write_in_order};
use crate::broker::TIMEOUT;
use crate::broker::existing::{BrokerReader, Dead, Finish, Holdings, Received, must_move, text};

const PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// The wait for a competing consumer to appear, if both have found the queue unused at once.
const RIVAL_TIME: Duration = Duration::from_millis(200);
/// The name of the one consumer on a channel.
const CONSUMER_TAG: &str = "althing";

/// A received message.
#[derive(Clone, Debug)]
pub(crate) struct Tag {
    /// Counts the connections of this consumer. Each starts its tags anew.
    session: u64,
    number: u64,
    properties: Arc<BasicProperties>,
}

#[derive(Debug)]
pub(crate) struct Reader {
    task: Arc<Task>,
    /// Closed when the task has ended.
    running: watch::Receiver<()>,
}

#[derive(Debug)]
struct Task {
    shared: Arc<Shared>,
    /// The queue's name in Althing, and its name on the broker.
    names: (String, ShortString),
    holdings: Arc<Holdings<Tag>>,
    session: Mutex<Option<Arc<Session>>>,
}

#[derive(Debug)]
struct Session {
    number: u64,
    link: Link,
    channel: Channel,
    prefetch: Mutex<Prefetch>,
    /// Keeps acknowledgements from giving credit to a consumer that is about to be cancelled. A
    /// quorum queue would put the messages on their way behind later ones.
    turn: tokio::sync::Mutex<()>,
    /// Notified when a closing consumer has no more deliveries in flight.
    drained: Notify,
}

impl Reader {
    pub(super) fn start(
        shared: Arc<Shared>,
        group: &GroupName,
        queue: ShortString,
        holdings: Arc<Holdings<Tag>>,
    ) -> Self {
        let names = (group.queue().to_owned(), queue);
        let task = Arc::new(Task { shared, names, holdings, session: Mutex::default() });
        let (alive, running) = watch::channel(());
        let own = task.clone();
        althing_spawn::task(async move {
            tokio::select! {
                () = own.closed_and_drained() => {}
                never = own.run() => match never {},
            }
            let session = own.session.lock().take();
            if let Some(session) = session {
                let closed = session.link.connection.close(200, "".into());
                let _ = session.link.limit(async { closed.await.map_err(rejected) }).await;
            }
            drop(alive);
        });
        Self { task, running }
    }
}

impl Task {
    /// Waits until the consumer closes. Near the delivery limit, also waits for deliveries in
    /// flight: the broker drops a message whose last delivery meets a closing connection.
    async fn closed_and_drained(&self) {
        self.holdings.closed().await;
        let session = self.session.lock().clone();
        if let Some(session) = session.filter(|session| session.prefetch.lock().is_near_limit()) {
            let _ = timeout(TIMEOUT / 2, session.drained.notified()).await;
        }
    }

    async fn run(&self) -> Infallible {
        let mut backoff = PAUSE;
        let mut number = 0;
        loop {
            number += 1;
            let Err(error) = self.serve(number).await;
            *self.session.lock() = None;
            self.holdings.clear();
            self.holdings.report(Err(error));
            backoff.pause().await;
            if self.holdings.is_closed() {
                std::future::pending::<!>().await;
            }
        }
    }

    async fn serve(&self, number: u64) -> Result<Infallible, Error> {
        let heartbeat = self.holdings.session_timeout().as_millis().div_ceil(2000);
        let link = self.shared.pool.endpoints.connect(heartbeat as u16).await?;
        let channel =
            link.limit(async { link.connection.create_channel().await.map_err(rejected) });
        let channel = channel.await?;
        let is_ordered = self.holdings.is_ordered;
        let limit = self.shared.settings.delivery_limit;
        let prefetch = Prefetch::new(self.holdings.settings.prefetch_max, is_ordered, limit);
        let prefetch = Mutex::new(prefetch);
        let session = Arc::new(Session {
            number,
            link,
            channel,
            prefetch,
            turn: ().into(),
            drained: Notify::new(),
        });
        *self.session.lock() = Some(session.clone());
        while is_ordered && self.has_rival(&session).await? {
            self.holdings.report(Err(self.occupied()));
            sleep(RIVAL_TIME.mul_f32(rand::random_range(1.0..5.0))).await;
        }
        let deliveries = self.consume(&session, 1).await?;
        tokio::select! {
            failure = self.keep_receiving(&session, deliveries) => failure,
            failure = self.keep_confirming(&session) => failure,
        }
    }

    /// Returns whether the queue has another consumer. Checks twice, because a consumer
    /// unsubscribes for a moment to raise its prefetch.
    async fn has_rival(&self, session: &Session) -> Result<bool, Error> {
        if self.consumers(session).await? > 0 {
            return Ok(true);
        }
        sleep(RIVAL_TIME).await;
        Ok(self.consumers(session).await? > 0)
    }

    async fn keep_receiving(
        &self,
        session: &Session,
        mut deliveries: lapin::Consumer,
    ) -> Result<Infallible, Error> {
        let mut has_warned = false;
        loop {
            if session.prefetch.lock().is_held_up() && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    queue = self.names.1.as_str(),
                    hint = "check `dead-to` and `delivery-limit`, and the queue's consumer timeout",
                    "a message nears the delivery limit, so the consumer takes one at a time; \
                     keys can lose their order when it ends"
                );
            }
            let is_near_limit = session.prefetch.lock().is_near_limit();
            let must_grow = async {
                if !(self.holdings.is_ordered && session.prefetch.lock().can_grow()) {
                    self.holdings.demand(|_| session.prefetch.lock().can_grow()).await;
                }
            };
            tokio::select! {
                biased;
                () = self.holdings.closed(), if is_near_limit => {
                    self.cancel(session, deliveries).await?;
                    // This round trip ensures that the broker has handled the acknowledgements.
                    self.consumers(session).await?;
                    session.drained.notify_one();
                    std::future::pending::<!>().await;
                }
                first = deliveries.next() => {
                    let more = std::iter::from_fn(|| deliveries.next().now_or_never()?);
                    let first = first.ok_or_else(|| self.cancelled())?;
                    let batch = [first].into_iter().chain(more).collect();
                    self.add(session, batch).await?;
                }
                () = must_grow => {
                    let _turn = session.turn.lock().await;
                    let Some(prefetch) = session.prefetch.lock().grow() else { continue };
                    // A consumer's prefetch is fixed, so the consumer restarts. It keeps its
                    // messages, because it reuses its tag.
                    self.cancel(session, deliveries).await?;
                    deliveries = self.consume(session, prefetch).await?;
                }
            }
        }
    }

    /// Ends the consumer, and takes the messages that were on their way.
    async fn cancel(&self, session: &Session, deliveries: lapin::Consumer) -> Result<(), Error> {
        let rest = session.link.limit(async {
            let cancelled = session.channel.basic_cancel(CONSUMER_TAG.into(), Default::default());
            cancelled.await.map_err(rejected)?;
            Ok(deliveries.collect().await)
        });
        self.add(session, rest.await?).await
    }

    async fn add(
        &self,
        session: &Session,
        batch: Vec<lapin::Result<Delivery>>,
    ) -> Result<(), Error> {
        let mut kept = Vec::with_capacity(batch.len());
        for delivery in batch {
            let delivery = delivery.map_err(rejected)?;
            let tag = delivery.delivery_tag;
            session.prefetch.lock().receive(tag, redeliveries(&delivery));
            let received = self.open(session.number, delivery);
            if self.is_at_limit(&received) && self.rescue(&received).await {
                session.prefetch.lock().finish(tag);
                let acknowledged = session.channel.basic_ack(tag, Default::default());
                session.link.limit(async { acknowledged.await.map_err(rejected) }).await?;
            } else {
                kept.push(received);
            }
        }
        self.holdings.add(kept);
        Ok(())
    }

    /// A limit of N allows N + 1 deliveries.
    fn is_at_limit(&self, received: &Received<Tag>) -> bool {
        let earlier = received.message.headers.get(properties::DELIVERY_COUNT);
        let earlier =
            earlier.filter(|_| received.is_redelivered).and_then(|count| count.parse::<u32>().ok());
        if let Some(warning) = earlier.and(self.shared.settings.assumed_limit.as_ref()) {
            warning.call_once(|| {
                tracing::warn!(
                    queue = self.names.1.as_str(),
                    hint = "write the queue's `delivery-limit` into the URL",
                    "a message has returned, and a delivery limit below 20 would drop it unnoticed"
                );
            });
        }
        let counts = earlier.zip(self.shared.settings.delivery_limit);
        counts
            .is_some_and(|(earlier, limit)| must_move(u64::from(earlier) + 1, u64::from(limit) + 1))
    }

    /// Copies a message to `dead-to`, or else to the end of its queue. Returns whether it did.
    async fn rescue(&self, Received { handle, message, .. }: &Received<Tag>) -> bool {
        match &self.shared.settings.options.dead {
            Dead::Reject => return false,
            Dead::Keep => {}
            Dead::Copy(to) => {
                let to = to.name(&self.names.0);
                let headers = self.holdings.limit_headers(message);
                let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
                if self
                    .holdings
                    .rescue(message, &to, || self.copy(handle, message, &to, &headers))
                    .await
                {
                    return true;
                }
            }
        }
        let queue = self.names.1.as_str();
        self.holdings.rescue(message, queue, || self.copy(handle, message, queue, &[])).await
    }

    async fn copy(
        &self,
        tag: &Tag,
        message: &Message,
        queue: &str,
        headers: &[(&str, &str)],
    ) -> Result<(), Error> {
        let shared = &self.shared;
        let exchange = ShortString::default();
        let copy = properties::copy(&shared.settings.fields, (&tag.properties, message), headers)?;
        let batch = [(short(queue.into())?, &*message.body, copy)];
        let confirms = shared.publish(&exchange, &batch).await?;
        let answers = require_routed(confirms, || unroutable(&exchange, queue));
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    async fn keep_confirming(&self, session: &Session) -> Result<Infallible, Error> {
        if self.holdings.is_ordered {
            sleep(RIVAL_TIME).await;
        }
        if self.confirm(session).await? > 1 && self.holdings.is_ordered {
            return Err(self.occupied());
        }
        self.holdings.report(Ok(()));
        let mut has_warned = !self.holdings.is_ordered;
        loop {
            sleep(self.holdings.confirm_interval()).await;
            if self.confirm(session).await? > 1 && !std::mem::replace(&mut has_warned, true) {
                let queue = self.names.1.as_str();
                tracing::warn!(queue, "another consumer has joined, so keys can lose their order");
            }
        }
    }

    async fn consume(&self, session: &Session, prefetch: usize) -> Result<lapin::Consumer, Error> {
        let Session { link, channel, .. } = session;
        link.limit(async {
            channel.basic_qos(prefetch as u16, Default::default()).await.map_err(rejected)?;
            let options = Default::default();
            let arguments = Default::default();
            let queue = self.names.1.clone();
            let tag = CONSUMER_TAG.into();
            channel.basic_consume(queue, tag, options, arguments).await.map_err(rejected)
        })
        .await
    }

    async fn consumers(&self, Session { link, channel, .. }: &Session) -> Result<u32, Error> {
        Ok(link.limit(look(channel, &self.names.1)).await?.consumer_count())
    }

    /// Returns the number of consumers. A node that cannot reach the queue's leader counts none.
    async fn confirm(&self, session: &Session) -> Result<u32, Error> {
        let _turn = session.turn.lock().await;
        let start = clock::now();
        let count = self.consumers(session).await?;
        if count > 0 {
            self.holdings.confirm(start);
        }
        Ok(count)
    }

    fn open(&self, session: u64, delivery: Delivery) -> Received<Tag> {
        let settings = &self.shared.settings;
        let mut message = properties::read(&settings.fields, &delivery.properties, delivery.data);
        let key = settings.routing_key.key_in(&self.names.0, delivery.routing_key.as_str());
        let key = key.filter(|it| !it.is_empty()).map(|it| text(it.as_bytes()));
        message.key = message.key.take().or(key);
        let number = delivery.delivery_tag;
        let properties = Arc::new(delivery.properties);
        Received {
            handle: Tag { session, number, properties },
            message,
            is_redelivered: delivery.redelivered,
        }
    }

    fn occupied(&self) -> Error {
        let message = format!(
            "the queue `{}` has another consumer, so this one waits to keep the order of keys; \
             `order=none` in the URL shares the queue",
            self.names.1
        );
        Error::new(ErrorKind::Unreachable, message)
    }

    fn cancelled(&self) -> Error {
        Error::new(
            ErrorKind::Unknown,
            format!("RabbitMQ has ended the consumer of `{}`", self.names.1),
        )
    }
}

#[async_trait]
#[prove_send_once]
impl BrokerReader for Reader {
    type Handle = Tag;

    async fn finish(&self, messages: Vec<(Tag, Finish)>) -> Result<(), Error> {
        let session = self.task.session.lock().clone();
        let session = session.filter(|it| messages.iter().all(|(tag, _)| tag.session == it.number));
        let session = session.ok_or_else(|| self.task.cancelled())?;
        let channel = &session.channel;
        let turn = session.turn.lock().await;
        messages.iter().for_each(|(tag, _)| session.prefetch.lock().finish(tag.number));
        let writes = messages.into_iter().map(async |(Tag { number, .. }, finish)| match finish {
            Finish::Acknowledge => channel.basic_ack(number, Default::default()).await,
            Finish::Reject => {
                channel.basic_reject(number, BasicRejectOptions { requeue: false }).await
            }
        });
        session.link.limit(write_in_order(writes.collect())).await?;
        drop(turn);
        // An acknowledgement has no response, but the channel handles it before the next request.
        self.task.confirm(&session).await.map(drop)
    }

    async fn copy(
        &self,
        tag: &Tag,
        message: &Message,
        queue: &str,
        headers: &[(&str, &str)],
    ) -> Result<(), Error> {
        self.task.copy(tag, message, queue, headers).await
    }

    async fn stopped(&self) {
        let _ = self.running.clone().changed().await;
    }
}
