//! A channel that receives messages and acknowledges them.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use lapin::Channel;
use lapin::message::{Delivery, DeliveryResult};
use lapin::options::{BasicAckOptions, BasicConsumeOptions};
use lapin::types::{FieldTable, ShortString};
use tokio::sync::{Notify, mpsc};

use super::link::{Link, failed};
use super::topology::write_in_order;

/// Closing or dropping it returns the unacknowledged messages to their queue, in order.
#[derive(Debug)]
pub(super) struct Intake {
    pub(super) channel: Channel,
    /// The prefetch bounds it.
    arrivals: (mpsc::UnboundedSender<Delivery>, mpsc::UnboundedReceiver<Delivery>),
    arrived: Arc<Notify>,
    unacknowledged: BTreeSet<u64>,
    /// The broker ends a consumer when its queue is deleted.
    ended: Arc<std::sync::Mutex<Option<ShortString>>>,
    consumer: Option<ShortString>,
    consumers: u64,
}

impl Intake {
    /// Opens a channel that notifies `arrived` of each message.
    pub(super) async fn open(link: &Link, arrived: &Arc<Notify>) -> Result<Self, Error> {
        Ok(Self {
            channel: link.channel().await?,
            arrivals: mpsc::unbounded_channel(),
            arrived: arrived.clone(),
            unacknowledged: BTreeSet::new(),
            ended: Arc::default(),
            consumer: None,
            consumers: 0,
        })
    }

    /// Starts a consumer that gets up to `prefetch` unacknowledged messages. With zero, its
    /// messages need no acknowledgement.
    pub(super) async fn consume(&mut self, queue: ShortString, prefetch: u16) -> Result<(), Error> {
        self.channel.basic_qos(prefetch, Default::default()).await.map_err(failed)?;
        self.consumers += 1;
        let name = ShortString::from(self.consumers.to_string());
        let options = BasicConsumeOptions { no_ack: prefetch == 0, ..Default::default() };
        let consumer =
            self.channel.basic_consume(queue, name.clone(), options, FieldTable::default());
        let (sender, arrived) = (self.arrivals.0.clone(), self.arrived.clone());
        let (ended, own_name) = (self.ended.clone(), name.clone());
        // Without a delegate, dropping the handle would cancel the consumer. The next consumer of
        // a key would then get later messages before the held ones return.
        consumer.await.map_err(failed)?.set_delegate(move |event: DeliveryResult| {
            match event {
                Ok(Some(delivery)) => drop(sender.send(delivery)),
                _ => drop(ended.lock().map(|mut ended| *ended = Some(own_name.clone()))),
            }
            arrived.notify_one();
            std::future::ready(())
        });
        self.consumer = Some(name);
        Ok(())
    }

    /// Stops the consumer. Its messages stay with the channel.
    pub(super) async fn cancel(&mut self) -> Result<(), Error> {
        let Some(name) = self.consumer.take() else { return Ok(()) };
        self.channel.basic_cancel(name, Default::default()).await.map_err(failed)
    }

    /// Returns a message that has arrived. Fails if the channel or its consumer has ended.
    pub(super) fn next(&mut self) -> Result<Option<Delivery>, Error> {
        if let Ok(delivery) = self.arrivals.1.try_recv() {
            self.unacknowledged.insert(delivery.delivery_tag);
            return Ok(Some(delivery));
        }
        let has_ended = self.ended.lock().is_ok_and(|it| it.is_some() && *it == self.consumer);
        if has_ended || !self.channel.status().connected() {
            return Err(Error::new(ErrorKind::Unknown, "RabbitMQ has stopped the consumer"));
        }
        Ok(None)
    }

    /// Like [`Intake::next`], for a consumer without acknowledgements.
    pub(super) fn next_notice(&mut self) -> Result<Option<Delivery>, Error> {
        self.unacknowledged.clear();
        self.next()
    }

    /// Removes messages from their queue. Returns when the broker has read the acknowledgements.
    pub(super) async fn acknowledge(&mut self, mut tags: Vec<u64>) -> Result<(), Error> {
        if tags.is_empty() {
            return Ok(());
        }
        tags.sort_unstable();
        // One frame covers all tags below the oldest message that stays.
        let oldest = self.unacknowledged.iter().zip(&tags).take_while(|(a, b)| a == b).count();
        tags.iter().for_each(|tag| _ = self.unacknowledged.remove(tag));
        let frames = tags.iter().enumerate().skip(oldest.saturating_sub(1)).map(|(index, tag)| {
            self.channel.basic_ack(*tag, BasicAckOptions { multiple: index < oldest })
        });
        write_in_order(frames.collect()).await?;
        self.ping().await
    }

    /// Succeeds if the broker still has this channel, and thus its messages.
    pub(super) async fn ping(&self) -> Result<(), Error> {
        self.channel.basic_qos(1, Default::default()).await.map_err(failed)
    }

    pub(super) async fn close(&self) -> Result<(), Error> {
        self.channel.close(200, "".into()).await.map_err(failed)
    }
}
