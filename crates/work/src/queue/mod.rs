//! Message queues: at-least-once delivery with leases, retries, dead letters and order by key.
//!
//! `althing::queue` has the documentation for users.

mod builder;
mod claims;
mod consumer;
mod deadlines;
mod delivery;
mod headline;
pub(crate) mod hold;
mod ids;
mod inventory;
pub mod operating;
mod progress;
mod pruning;
mod renewals;
mod report;
pub mod retry;
pub mod rules;
mod tasks;
pub mod telemetry;
mod unrelayed;

use std::sync::Arc;

use althing_client::{Client, logging};
#[doc(inline)]
pub use althing_engine_api::queue as engine;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
pub use builder::ConsumerBuilder;
pub use consumer::Consumer;
pub(crate) use consumer::Reporter;
pub use delivery::{Delivery, Settled};
pub use engine::{
    AttemptRecord, Control, Counts, Feature, Found, GroupName, Message, Peeked, Policy,
    QueueGuarantees, Record, Stage, State, Status, Totals,
};
use futures_util::{Stream, TryStreamExt as _, stream};
pub use headline::headline;
#[cfg(feature = "schedules")]
pub(crate) use headline::redact_url_credentials;
pub use inventory::KnownTasks;
pub use progress::Mark;
pub use report::{GroupReport, RepeatedError};
use tracing::Instrument as _;

use self::engine::{BATCH_MESSAGES_MAX, Listing, MessageQueues, Purge};
use self::ids::GeneratedId;

/// One queue, and one of its groups. Clones share the connection.
///
/// Sending reaches every group. All other calls concern this group, which is
/// [`GroupName::DEFAULT`] unless [`Queue::group`] chose another.
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) client: Client,
    /// An invalid name is reported on first use.
    name: Result<GroupName, Error>,
}

/// The result of sending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// The number of messages that were stored.
    pub stored: u64,
    /// The number of messages that were dropped because their ID is known.
    pub duplicates: u64,
    /// The number of messages that were [replaced](Message::replacing), in all groups together.
    pub replaced: u64,
    generated: Option<GeneratedId>,
}

impl Sent {
    /// Returns the ID that the last message without one has got.
    pub fn generated_id(&self) -> Option<String> {
        self.generated.map(GeneratedId::text)
    }
}

impl Queue {
    /// Returns the default group of the queue with this name.
    #[doc(hidden)]
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: client.clone(), name: GroupName::new(name, GroupName::DEFAULT) }
    }

    /// Returns the same queue with another group.
    ///
    /// Each group gets every message that is sent after its creation, by [`Queue::create`] or by
    /// its first consumer. Sending to a queue without any group creates the default group.
    #[must_use]
    pub fn group(&self, group: &str) -> Self {
        let name = self.name.clone().and_then(|name| GroupName::new(name.queue(), group));
        Self { client: self.client.clone(), name }
    }

    /// Returns the limits of the engine's queues, and the features that it refuses.
    ///
    /// # Errors
    /// The name is invalid, or the engine has no queues or fails the request. This holds for every
    /// method of this type.
    pub async fn guarantees(&self) -> Result<&QueueGuarantees, Error> {
        Ok(self.open().await?.0.guarantees())
    }

    /// Stores one message in every group. It is durable when this returns.
    ///
    /// # Errors
    /// The message exceeds a limit, or needs a feature that the engine refuses. After
    /// [`ErrorKind::Unknown`] it may be stored; give it an
    /// [ID](Message::id) to send it again safely.
    pub async fn send(&self, message: impl Into<Message>) -> Result<Sent, Error> {
        self.send_all([message.into()]).await
    }

    /// Stores messages in order, in batches of up to 1,000. This is many times faster than sending
    /// each on its own.
    ///
    /// # Errors
    /// See [`Queue::send`]. The batches before the failed one are stored, and a broker can store a
    /// part of that one. [`Error::stored`] names these messages.
    pub async fn send_all<M: Into<Message>>(
        &self,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<Sent, Error> {
        let (queues, name) = self.open().await?;
        let mut sent = Sent::default();
        let mut batch = Vec::new();
        let mut bytes = 0;
        let bytes_max = queues.send_bytes_max();

        for message in messages {
            let mut message = message.into();
            // A received message that is sent again would count as its own duplicate.
            message.id.take_if(|id| Message::is_generated_id(id));
            check_message(queues.guarantees(), &message)
                .map_err(|error| with_earlier_batches_stored(error, &sent))?;
            if message.id.is_none() {
                message.id =
                    Some(sent.generated.insert(GeneratedId::next_after(sent.generated)).text());
            }

            if batch.len() == BATCH_MESSAGES_MAX || bytes + message.size() > bytes_max {
                send_batch(queues, name, std::mem::take(&mut batch), &mut sent).await?;
                bytes = 0;
            }
            bytes += message.size();
            batch.push(message);
        }

        send_batch(queues, name, batch, &mut sent).await.map(|()| sent)
    }

    /// Returns a builder for a consumer of this group.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone())
    }

    /// Creates the group, so that it collects messages before its first consumer starts.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn create(&self) -> Result<(), Error> {
        let (queues, name) = self.open().await?;
        queues.create_group(name).await
    }

    /// Deletes the group with all its messages and counts.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn delete(&self) -> Result<(), Error> {
        let (queues, name) = self.open().await?;
        queues.delete_group(name).await?;
        if queues.guarantees().supports(Feature::Control) {
            // A user may have rights only for queues.
            let _ = self.client.kv().delete(&progress::key(name)).await;
        }
        Ok(())
    }

    /// Returns whether the group exists. On a broker, it must have all its parts.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn exists(&self) -> Result<bool, Error> {
        let (queues, name) = self.open().await?;
        queues.has_group(name).await
    }

    /// Counts the group's messages by state. All counts are zero if the group does not exist.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn counts(&self) -> Result<Counts, Error> {
        let (queues, name) = self.open().await?;
        let counts = queues.counts(name).await?.unwrap_or_default();
        telemetry::record_counts(name, &counts);
        Ok(counts)
    }

    /// Streams the dead messages with their reasons, without removing them. [`Queue::peek`] also
    /// has their times of death.
    pub fn dead(&self) -> impl Stream<Item = Result<Record, Error>> + Send + use<> {
        let pages = stream::try_unfold((self.clone(), 0), async |(queue, after)| {
            let page = queue.list_finished(Listing::Dead, after, BATCH_MESSAGES_MAX).await?;
            let last = page.last().map(|record| record.cursor);
            Ok::<_, Error>(last.map(|last| (stream::iter(page.into_iter().map(Ok)), (queue, last))))
        });
        pages.try_flatten()
    }

    /// Makes all dead messages ready again, with zero attempts. Returns their number.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn replay(&self) -> Result<u64, Error> {
        let (queues, name) = self.open().await?;
        queues.replay(name, None).await
    }

    /// Like [`Queue::replay`], for the dead message with this ID. Returns whether there was one.
    ///
    /// # Errors
    /// No message can have this ID, such as an empty one. See also [`Queue::guarantees`].
    #[compile_once]
    pub async fn replay_one(&self, id: &str) -> Result<bool, Error> {
        Message::validate_id(id)?;
        let (queues, name) = self.open().await?;
        Ok(queues.replay(name, Some(id)).await? > 0)
    }

    /// Deletes the ready, delayed and leased messages. Returns their number.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn purge(&self) -> Result<u64, Error> {
        let (queues, name) = self.open().await?;
        queues.purge(name, Purge::Unfinished).await
    }

    /// Deletes the dead messages. Returns their number.
    ///
    /// # Errors
    /// See [`Queue::guarantees`].
    #[compile_once]
    pub async fn purge_dead(&self) -> Result<u64, Error> {
        let (queues, name) = self.open().await?;
        queues.purge(name, Purge::Dead).await
    }

    /// Returns whether the message with this ID waits or runs. An engine that cannot tell returns
    /// `false`.
    #[doc(hidden)]
    #[compile_once]
    pub async fn is_unfinished(&self, id: &str) -> Result<bool, Error> {
        let (queues, name) = self.open().await?;
        queues.is_unfinished(name, id).await
    }

    /// Returns its connection and its name.
    #[doc(hidden)]
    pub fn parts(&self) -> Result<(&Client, &GroupName), Error> {
        Ok((&self.client, self.name.as_ref().map_err(Clone::clone)?))
    }

    /// Returns the next page of finished messages after the cursor `after`.
    pub(crate) async fn list_finished(
        &self,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        let (queues, name) = self.open().await?;
        queues.list(name, listing, after, limit).await
    }

    pub(crate) async fn open(&self) -> Result<(&Arc<dyn MessageQueues>, &GroupName), Error> {
        let name = self.name.as_ref().map_err(Clone::clone)?;
        Ok((self.client.queues().await?, name))
    }

    async fn open_requiring(
        &self,
        feature: Feature,
    ) -> Result<(&Arc<dyn MessageQueues>, &GroupName), Error> {
        let (queues, name) = self.open().await?;
        queues.guarantees().require(feature).map(|()| (queues, name))
    }
}

/// Fails if an engine with these guarantees cannot store `message` as it is meant.
pub fn check_message(guarantees: &QueueGuarantees, message: &Message) -> Result<(), Error> {
    message.validate(guarantees.message_bytes_max)?;
    if message.is_replacing() {
        guarantees.require(Feature::Replace)?;
    }
    if message.key.is_some() {
        guarantees.require(Feature::OrderByKey)?;
    }
    if !message.delay.is_zero() {
        guarantees.require(Feature::Delay)?;
    }
    Ok(())
}

/// Adds the messages of the earlier batches to those that `error` names as stored.
fn with_earlier_batches_stored(error: Error, sent: &Sent) -> Error {
    let earlier = (sent.stored + sent.duplicates) as usize;
    let stored =
        (0..earlier).chain(error.stored().iter().map(|position| earlier + position)).collect();
    error.with_stored(stored)
}

async fn send_batch(
    queues: &Arc<dyn MessageQueues>,
    name: &GroupName,
    mut batch: Vec<Message>,
    sent: &mut Sent,
) -> Result<(), Error> {
    if batch.is_empty() {
        return Ok(());
    }

    let span = telemetry::send_span(name, &mut batch);
    let start = clock::now();
    let duplicates = queues.send(name.queue(), &batch).instrument(span).await;
    telemetry::record_send(name, batch.len(), start, &duplicates);

    let duplicates = duplicates.map_err(|error| with_earlier_batches_stored(error, sent))?;
    if duplicates > 0 && batch.iter().all(Message::is_replacing) {
        logging::warn!(
            queue = name.queue(),
            "a message that should replace another is dropped, because its ID is known; if it is \
             a new update, give it a new ID or none"
        );
    }

    let replaced = purge_replaced(&**queues, name.queue(), &batch).await;
    sent.replaced += replaced.map_err(|error| with_earlier_batches_stored(error, sent))?;
    sent.duplicates += duplicates;
    sent.stored += (batch.len() as u64).saturating_sub(duplicates);
    Ok(())
}

/// Deletes the waiting messages that `batch` replaces. This comes after the storing, so a failure
/// in between causes an extra run, and never a missing one.
async fn purge_replaced(
    queues: &dyn MessageQueues,
    queue: &str,
    batch: &[Message],
) -> Result<u64, Error> {
    // Newest first: once the last message of a key has replaced all before it, the others have
    // nothing left to replace.
    let replacing = Vec::from_iter(batch.iter().rev().filter(|message| message.is_replacing()));
    if replacing.is_empty() {
        return Ok(0);
    }

    let mut total = 0;
    loop {
        let count = queues.purge_replaced(queue, &replacing).await.map_err(|error| {
            let message = "a message is stored, but the one that it replaces may still wait";
            Error::new(ErrorKind::Unknown, message).with_source(error).with_hint("send it again")
        })?;
        total += count;
        if count < BATCH_MESSAGES_MAX as u64 {
            return Ok(total);
        }
    }
}
