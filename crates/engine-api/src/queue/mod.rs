//! The interface that an engine implements to support message queues.
//!
//! A queue has **groups**, and each group gets its own copy of every message that is sent while the
//! group exists. The consumers of a group compete for its messages. A copy is in one state:
//!
//! ```text
//! send --> delayed --> ready --claim--> leased --settle--> done
//!             ^          ^                |  \
//!             +----------+-- retry, release,  +--> dead --replay--> ready
//!                            or lease expiry
//! ```
//!
//! An engine only answers requests. The `althing` crate validates messages, batches requests,
//! renews leases, computes back-off and retries after errors, for all engines.

mod attempt;
mod control;
mod group;
mod guarantees;
mod message;
mod pace;
mod peek;
mod status;
mod unrelayed;

pub use attempt::AttemptRecord;
pub use control::{Control, Policy};
pub use group::{Counts, GroupName, Listing, Purge, Record, State};
pub use guarantees::{Feature, QueueGuarantees};
pub use message::Message;
pub use pace::Pace;
pub use peek::{Found, Peeked, Stage};
pub use status::{Status, Totals};
#[doc(hidden)]
pub use unrelayed::{Rows, Unrelayed};

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;

use crate::engine::Token;
use crate::support::consuming::dead_by_expiry;
use crate::{Error, ErrorKind};

/// The message queues of one engine.
///
/// A call fails with [`ErrorKind::Unknown`] if no response arrives in
/// reasonable time. It reconnects if necessary, and may be cancelled at any point. A call on a
/// group that does not exist finds no messages.
#[async_trait]
pub trait MessageQueues: fmt::Debug + Send + Sync + 'static {
    /// Returns what the engine promises and what it refuses.
    fn guarantees(&self) -> &QueueGuarantees;

    /// Creates a group, and its queue if necessary. Succeeds if it exists.
    async fn create_group(&self, group: &GroupName) -> Result<(), Error>;

    /// Deletes a group with its messages and counts. Succeeds if it does not exist.
    async fn delete_group(&self, group: &GroupName) -> Result<(), Error>;

    /// Returns all groups of all queues, sorted.
    async fn groups(&self) -> Result<Vec<GroupName>, Error>;

    /// Returns the groups of one queue, sorted. An engine with shards needs only that queue's.
    async fn groups_of(&self, queue: &str) -> Result<Vec<GroupName>, Error> {
        Ok(self.groups().await?.into_iter().filter(|group| group.queue() == queue).collect())
    }

    /// Stores `messages` in order in every group of `queue`, as durably as the engine can. Creates
    /// the group [`GroupName::DEFAULT`] if the queue has none. Returns the number of messages that
    /// no group stored because their ID is known, also from earlier in the same batch.
    ///
    /// The batch has at most [`BATCH_MESSAGES_MAX`] messages and [`BATCH_BYTES_MAX`] bytes. After
    /// an error, some messages may be stored, but none without the earlier ones of its key.
    /// [`Error::stored`] names those that the engine knows of.
    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error>;

    /// In each group of `queue` in which one of the `sent` messages is blocked, purges the earlier
    /// ready and delayed messages with its key. Their chosen IDs stay known for
    /// [`REPLACED_RETENTION`]. Returns their number, and may stop at [`BATCH_MESSAGES_MAX`].
    ///
    /// A message with a [longest delay](Message::max_delay) takes over the start of their wait.
    async fn purge_replaced(&self, _queue: &str, _sent: &[&Message]) -> Result<u64, Error> {
        Err(lacks(Feature::Replace))
    }

    /// Returns the size at which a sender ends a batch, which is at most [`BATCH_BYTES_MAX`].
    fn send_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }

    /// Creates the group if necessary, and returns one more consumer of it.
    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error>;

    /// Counts the group's messages. It visits no finished ones, and not both a long backlog and
    /// many delayed ones. Returns `None` if the group does not exist.
    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error>;

    /// Returns whether the group exists. An idle consumer asks this every few seconds.
    async fn has_group(&self, group: &GroupName) -> Result<bool, Error> {
        Ok(self.counts(group).await?.is_some())
    }

    /// Returns up to `limit` finished messages whose [`Record::cursor`] exceeds `after`, in that
    /// order. Returns fewer if they exceed [`BATCH_BYTES_MAX`], but none only at the end.
    async fn list(
        &self,
        group: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error>;

    /// Makes the dead messages ready again, with zero attempts, and returns their number. With an
    /// `id`, only that one. A message that dies again during the call stays dead.
    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error>;

    /// Deletes messages, forgets their IDs, and returns their number.
    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error>;

    /// Returns up to `limit` messages in `stage`, after the one with the [`Peeked::cursor`]
    /// `after`. Returns fewer if they exceed [`BATCH_BYTES_MAX`], but none only at the end.
    async fn peek(
        &self,
        _group: &GroupName,
        _stage: Stage,
        _after: Option<&str>,
        _limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        Err(lacks(Feature::Peek))
    }

    /// Returns whether the message with this [chosen ID](Message::chosen_id) is ready, delayed or
    /// leased. An engine that cannot tell returns `false`.
    async fn is_unfinished(&self, _group: &GroupName, _id: &str) -> Result<bool, Error> {
        Ok(false)
    }

    /// Returns up to `limit` messages in [`Stage::Delayed`] that have had an attempt, in any order.
    /// It passes over up to [`SCHEDULED_MAX`] others, and keeps within [`BATCH_BYTES_MAX`].
    async fn retries(&self, _group: &GroupName, _limit: usize) -> Result<Vec<Peeked>, Error> {
        Err(lacks(Feature::Peek))
    }

    /// Looks an ID up. That of a done message is known for as long as it drops duplicates.
    async fn find(&self, _group: &GroupName, _id: &str) -> Result<Option<Found>, Error> {
        Err(lacks(Feature::Peek))
    }

    /// Makes those messages of a page of [`Stage::Delayed`] ready that still wait for the listed
    /// time, and are not blocked. Returns their number.
    async fn hasten(&self, _group: &GroupName, _delayed: &[Peeked]) -> Result<u64, Error> {
        Err(lacks(Feature::Peek))
    }

    /// Makes all delayed messages ready that a consumer has given back, each at most once, and
    /// returns their number. Without it, the caller lists all delayed messages.
    async fn hasten_retries(&self, _group: &GroupName) -> Result<u64, Error> {
        Err(lacks(Feature::Peek))
    }

    /// Purges the unfinished or dead message with this ID. Returns whether there was one.
    async fn cancel(&self, _group: &GroupName, _id: &str) -> Result<bool, Error> {
        Err(lacks(Feature::Cancel))
    }

    /// Purges the messages of a page of [`Stage::Dead`] that are still dead. Returns their number.
    async fn discard(&self, _group: &GroupName, _dead: &[Peeked]) -> Result<u64, Error> {
        Err(lacks(Feature::Control))
    }

    /// Returns what the group stores for its consumers, or `None` if it does not exist.
    async fn control(&self, group: &GroupName) -> Result<Option<Control>, Error> {
        Ok(self.has_group(group).await?.then(Control::default))
    }

    /// Sets whether claims find no messages. Returns whether the group exists.
    async fn set_paused(&self, _group: &GroupName, _is_paused: bool) -> Result<bool, Error> {
        Err(lacks(Feature::Control))
    }

    /// Like [`Self::control`], with what the group records.
    async fn status(&self, group: &GroupName) -> Result<Option<Status>, Error> {
        Ok(self.control(group).await?.map(Status::new))
    }

    /// Makes claims find no messages for at least this time. Zero ends such a pause. Returns
    /// whether the group exists.
    async fn pause_for(&self, _group: &GroupName, _time: Duration) -> Result<bool, Error> {
        Err(lacks(Feature::Control))
    }

    /// Replaces the policy, which only the consumers apply. Returns whether the group exists.
    async fn set_policy(&self, _group: &GroupName, _policy: &Policy) -> Result<bool, Error> {
        Err(lacks(Feature::Control))
    }

    /// Returns the outbox in the engine's database, if that can have one.
    #[doc(hidden)]
    fn unrelayed(&self) -> Option<&dyn Unrelayed> {
        None
    }
}

fn lacks(feature: Feature) -> Error {
    Error::new(ErrorKind::Unsupported, format!("this engine does not support {}", feature.name()))
}

/// Maximum number of messages in one request or response.
pub const BATCH_MESSAGES_MAX: usize = 1000;

/// Maximum total [`Message::size`] of one request or response, unless it has only one message.
pub const BATCH_BYTES_MAX: usize = 4 << 20;

/// The number of delayed messages among which an engine looks for retries.
pub const SCHEDULED_MAX: usize = 100_000;

/// How long the ID of a replaced message drops duplicates. A sender that repeats the message would
/// otherwise replace the newer one with it.
pub const REPLACED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// One consumer of a group. One `claim`, one `renew` and one `settle` can run at the same time.
#[async_trait]
pub trait Subscription: fmt::Debug + Send + Sync + 'static {
    /// Leases up to `limit` messages. Waits up to `wait` if there is none, and may return earlier.
    ///
    /// Messages whose lease has expired come first, then the others in the order in which they
    /// became ready. Of the unfinished messages with one key, only one is ever offered: the oldest.
    /// A message whose lease expired on its last attempt becomes dead instead, with
    /// [`LEASE_EXPIRED_REASON`]. Each lease runs from no earlier than the start of this call.
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error>;

    /// Like [`Self::claim`], with settings that can change between claims. An engine that has
    /// [`Self::idle`] does not wait here.
    async fn claim_with(
        &self,
        limit: usize,
        wait: Duration,
        _options: ClaimOptions,
    ) -> Result<Vec<Claimed>, Error> {
        self.claim(limit, wait).await
    }

    /// Returns a wait until the next claim can find a message, after one that has found none. It
    /// may be cancelled. An engine whose claims wait on the server returns `None`.
    fn idle(&self, _options: ClaimOptions) -> Option<BoxFuture<'_, ()>> {
        None
    }

    /// Says that no claim follows the last [wait](Self::idle) for now. An engine that has woken
    /// only this consumer for a message wakes another.
    async fn step_aside(&self) {}

    /// Returns when to claim again, if a pace or a timed pause has kept the last claim empty. That
    /// replaces [`Self::idle`], and counts from the end of the claim.
    fn next_turn(&self) -> Option<Duration> {
        None
    }

    /// Restarts leases, from no earlier than this call. Returns for each whether it is still held.
    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error>;

    /// Ends deliveries, as durably as `send` stores them. Returns for each whether it took effect.
    /// It must not if the message was claimed again or purged, or its group deleted, meanwhile.
    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error>;

    /// Like [`Self::settle`]. Unless the batch `is_counted`, a retry costs no attempt. An engine
    /// that lacks this method counts it.
    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        _is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        self.settle(outcomes).await
    }

    /// Like [`Self::settle`], for messages that have expired. It purges them, and counts them in
    /// [`Totals::expired`]. An engine without that count keeps them among the dead.
    async fn expire(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        self.settle(&dead_by_expiry(receipts)).await
    }

    /// Replaces the [`Peeked::attempt`] of the messages that are still held. It never runs beside
    /// `settle`. An engine without [`Feature::Peek`] ignores it.
    async fn record_attempts(&self, _records: &[(Receipt, AttemptRecord)]) -> Result<(), Error> {
        Ok(())
    }

    /// Frees the consumer's resources on the server. No other call follows.
    async fn close(&self) {}
}

/// The reason of a message whose last attempt ended without an outcome.
pub const LEASE_EXPIRED_REASON: &str = "the consumer crashed or lost its lease on the last attempt";

/// The reason of an expired message on an engine that keeps those among the dead.
pub const EXPIRED_REASON: &str = "the message has expired";

/// The settings that an engine needs of a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerSettings {
    /// The time without a renewal after which a message goes to another consumer.
    pub lease: Duration,
    /// The number of the last attempt, at least 1.
    pub attempts_max: u32,
    /// The largest `limit` of a claim.
    pub prefetch_max: usize,
    /// How long the ID and the result of a done message are kept.
    pub retention: Duration,
}

/// The settings of one claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimOptions {
    /// Replaces [`ConsumerSettings::attempts_max`] on an engine with [`Feature::Control`].
    pub attempts_max: u32,
    /// The claim leaves the group with at most this many leased messages.
    pub running_max: Option<u32>,
    /// Replaces the engine's longest interval between two requests of an idle consumer.
    pub poll: Option<Duration>,
    /// The claim takes only as many messages as the group has free turns.
    pub pace: Option<Pace>,
}

impl ClaimOptions {
    /// Returns the options that change nothing about `settings`.
    pub const fn new(settings: &ConsumerSettings) -> Self {
        Self { attempts_max: settings.attempts_max, running_max: None, poll: None, pace: None }
    }
}

/// A leased message.
#[derive(Clone, Debug)]
pub struct Claimed {
    /// The message as it was sent. Its delay is zero.
    pub message: Message,
    /// The number of this attempt, from 1. Every claim counts, unless it ended in a release.
    pub attempt: u32,
    /// Identifies this delivery.
    pub receipt: Receipt,
}

/// Identifies one delivery to the [`Subscription`] that made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt {
    /// A number by which the engine finds the message, such as its position in the group.
    pub handle: u64,
    /// The fencing token. It exceeds that of every earlier delivery of this message in the group.
    pub token: Token,
}

/// How a delivery ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message is done. With a result, it stays listed for the retention. Without one, only its
    /// [chosen ID](Message::chosen_id) is kept.
    Done {
        /// The result, at most [`QueueGuarantees::message_bytes_max`] bytes.
        result: Option<Vec<u8>>,
    },
    /// The attempt failed. The message is ready again after the delay, and keeps blocking its key.
    Retry {
        /// The back-off.
        delay: Duration,
    },
    /// The consumer did not work on the message. It is ready again immediately, ahead of later
    /// messages, and the attempt does not count.
    Release,
    /// The message is dead until it is replayed or purged. It stops blocking its key.
    Dead {
        /// Why, in at most [`Outcome::REASON_BYTES_MAX`] bytes, without NUL.
        reason: String,
        /// A result that is listed with the message.
        result: Option<Vec<u8>>,
    },
}

impl Outcome {
    /// Maximum size of a reason in bytes.
    pub const REASON_BYTES_MAX: usize = 2000;

    /// Returns the number of bytes that the outcome adds to a request.
    pub fn size(&self) -> usize {
        match self {
            Self::Done { result } => result.as_ref().map_or(0, Vec::len),
            Self::Dead { reason, result } => reason.len() + result.as_ref().map_or(0, Vec::len),
            Self::Retry { .. } | Self::Release => 0,
        }
    }
}
