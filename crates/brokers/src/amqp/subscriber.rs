//! A channel that receives messages and acknowledges them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use althing_engine_api::{Error, ErrorKind};
use futures_util::{FutureExt as _, StreamExt as _};
use lapin::Channel;
use lapin::message::{Delivery, DeliveryResult};
use lapin::options::{BasicAckOptions, BasicConsumeOptions};
use lapin::types::{FieldTable, ShortString};
use tokio::sync::{Notify, mpsc};

use super::link::{Link, failed};
use super::takeover::Identity;
use super::topology::{self, write_in_order};
use crate::broker::Envelope;

/// Closing or dropping it returns the unacknowledged messages to their queue, in order.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) channel: Channel,
    /// The channel needs no bound, because the prefetch limits the deliveries.
    arrivals: (mpsc::UnboundedSender<Arrival>, mpsc::UnboundedReceiver<Arrival>),
    arrived: Arc<Notify>,
    /// By delivery tag.
    unacknowledged: BTreeMap<u64, (ConsumerTag, Identity)>,
    consumers: BTreeMap<ConsumerTag, Running>,
    last_consumer: u64,
}

type Arrival = (ConsumerTag, Delivery);

/// Names one of the channel's AMQP consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConsumerTag(u64);

/// An AMQP consumer's number of unacknowledged messages, and its remaining prefetch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub(super) consumer: ConsumerTag,
    pub(super) unacknowledged: usize,
    pub(super) credit: usize,
}

#[derive(Debug)]
struct Running {
    prefetch: u16,
    unacknowledged: usize,
    /// The broker ends a consumer when its queue is deleted.
    has_ended: Arc<AtomicBool>,
    /// Gets the messages that arrive during a cancellation, in place of the delegate.
    late_arrivals: lapin::Consumer,
}

impl Subscriber {
    /// Opens a channel that notifies `arrived` of each message.
    pub(super) async fn open(link: &Link, arrived: &Arc<Notify>) -> Result<Self, Error> {
        Ok(Self {
            channel: link.channel().await?,
            arrivals: mpsc::unbounded_channel(),
            arrived: arrived.clone(),
            unacknowledged: BTreeMap::new(),
            consumers: BTreeMap::new(),
            last_consumer: 0,
        })
    }

    /// Starts a consumer that gets up to `prefetch` unacknowledged messages. With zero, its
    /// messages need no acknowledgement.
    pub(super) async fn consume(
        &mut self,
        queue: ShortString,
        prefetch: u16,
    ) -> Result<ConsumerTag, Error> {
        self.last_consumer += 1;
        let consumer = ConsumerTag(self.last_consumer);
        self.resume(consumer, queue, prefetch).await.map(|()| consumer)
    }

    /// Starts a cancelled consumer again. A quorum queue counts the messages that it still has
    /// against the new `prefetch`.
    pub(super) async fn resume(
        &mut self,
        consumer: ConsumerTag,
        queue: ShortString,
        prefetch: u16,
    ) -> Result<(), Error> {
        self.channel.basic_qos(prefetch, Default::default()).await.map_err(failed)?;
        let options = BasicConsumeOptions { no_ack: prefetch == 0, ..Default::default() };
        let started =
            self.channel.basic_consume(queue, consumer.name(), options, FieldTable::default());
        let handle = started.await.map_err(failed)?;

        let sender = self.arrivals.0.clone();
        let arrived = self.arrived.clone();
        let has_ended = Arc::new(AtomicBool::new(false));
        let flag = has_ended.clone();
        // Without a delegate, dropping the handle would cancel the consumer. The next consumer of
        // a key would then get later messages before the held ones return.
        handle.set_delegate(move |event: DeliveryResult| {
            match event {
                Ok(Some(delivery)) => drop(sender.send((consumer, delivery))),
                _ => flag.store(true, Ordering::Relaxed),
            }
            arrived.notify_one();
            std::future::ready(())
        });

        let unacknowledged = self.unacknowledged_of(consumer);
        let running = Running { prefetch, unacknowledged, has_ended, late_arrivals: handle };
        self.consumers.insert(consumer, running);
        Ok(())
    }

    /// Stops a consumer. Its messages stay with the channel, also those that were on their way.
    pub(super) async fn cancel(&mut self, consumer: ConsumerTag) -> Result<(), Error> {
        let Some(mut running) = self.consumers.remove(&consumer) else { return Ok(()) };
        self.channel.basic_cancel(consumer.name(), Default::default()).await.map_err(failed)?;

        // The broker sends nothing after its reply. An acknowledgement of several messages would
        // cover one that is left here.
        while let Some(delivery) = running.late_arrivals.next().now_or_never().flatten() {
            drop(self.arrivals.0.send((consumer, delivery.map_err(failed)?)));
        }
        Ok(())
    }

    /// Returns the running consumers, oldest first.
    pub(super) fn loads(&self) -> impl Iterator<Item = Load> {
        self.consumers.iter().map(|(consumer, &Running { prefetch, unacknowledged, .. })| {
            let credit = usize::from(prefetch).saturating_sub(unacknowledged);
            Load { consumer: *consumer, unacknowledged, credit }
        })
    }

    /// Returns how many messages `consumer` still has, also if it is cancelled.
    pub(super) fn unacknowledged_of(&self, consumer: ConsumerTag) -> usize {
        self.unacknowledged.values().filter(|it| it.0 == consumer).count()
    }

    /// Returns how many of the messages with these delivery `tags` went to `consumer`.
    pub(super) fn share<'a>(
        &self,
        consumer: ConsumerTag,
        tags: impl IntoIterator<Item = &'a u64>,
    ) -> usize {
        let messages = tags.into_iter().filter_map(|tag| self.unacknowledged.get(tag));
        messages.filter(|(receiver, _)| *receiver == consumer).count()
    }

    /// Returns the unacknowledged messages.
    pub(super) fn identities(&self) -> impl Iterator<Item = Identity> {
        self.unacknowledged.values().map(|(_, identity)| *identity)
    }

    /// Returns a message that has arrived, with its delivery tag. Fails like [`Subscriber::check`].
    pub(super) fn next(&mut self) -> Result<Option<(u64, Envelope, Identity)>, Error> {
        let Ok((consumer, delivery)) = self.arrivals.1.try_recv() else {
            return self.check().map(|()| None);
        };
        let tag = delivery.delivery_tag;
        let (envelope, redeliveries) = topology::open(delivery);
        let identity = Identity { serial: envelope.serial, redeliveries };
        self.unacknowledged.insert(tag, (consumer, identity));
        self.consumers.entry(consumer).and_modify(|it| it.unacknowledged += 1);
        Ok(Some((tag, envelope, identity)))
    }

    /// Like [`Subscriber::next`], for a consumer without acknowledgements.
    pub(super) fn next_notice(&mut self) -> Result<Option<Delivery>, Error> {
        match self.arrivals.1.try_recv() {
            Ok((_, delivery)) => Ok(Some(delivery)),
            Err(_) => self.check().map(|()| None),
        }
    }

    /// Fails if the channel or one of its consumers has ended.
    pub(super) fn check(&self) -> Result<(), Error> {
        let has_ended = self.consumers.values().any(|it| it.has_ended.load(Ordering::Relaxed));
        if has_ended || !self.channel.status().connected() {
            return Err(Error::new(ErrorKind::Unknown, "RabbitMQ has stopped the consumer"));
        }
        Ok(())
    }

    /// Removes messages from their queue. Returns when the broker has read the acknowledgements.
    pub(super) async fn acknowledge(&mut self, mut tags: Vec<u64>) -> Result<(), Error> {
        if tags.is_empty() {
            return Ok(());
        }
        tags.sort_unstable();
        // One frame covers all tags below the oldest message that stays.
        let oldest = self.unacknowledged.keys().zip(&tags).take_while(|(a, b)| a == b).count();
        for (consumer, _) in tags.iter().filter_map(|tag| self.unacknowledged.remove(tag)) {
            self.consumers.entry(consumer).and_modify(|it| it.unacknowledged -= 1);
        }
        let frames = tags.iter().enumerate().skip(oldest.saturating_sub(1)).map(|(index, tag)| {
            self.channel.basic_ack(*tag, BasicAckOptions { multiple: index < oldest })
        });
        write_in_order(frames.collect()).await?;
        self.ping().await
    }

    /// Succeeds if the node still has this channel. That says nothing about the queue.
    pub(super) async fn ping(&self) -> Result<(), Error> {
        self.channel.basic_qos(1, Default::default()).await.map_err(failed)
    }

    pub(super) async fn close(&self) -> Result<(), Error> {
        self.channel.close(200, "".into()).await.map_err(failed)
    }
}

impl ConsumerTag {
    fn name(self) -> ShortString {
        self.0.to_string().into()
    }
}
