//! A consumer's messages without a key.
//!
//! Every outcome acknowledges the message, and those that keep it publish a new copy first. So a
//! redelivery by the broker always means a crash, and counts as an attempt.
//!
//! The broker does not wait until the former holder has stopped, so a redelivered message waits for
//! one lease. It waits here, unacknowledged. A copy would make two messages of it whenever the
//! acknowledgement is lost, which is likely while the cluster takes messages back.
//!
//! AMQP has no request for a number of messages, so each request starts an AMQP consumer with that
//! prefetch. Two rules decide when it is cancelled:
//!
//! - RabbitMQ 4.2 does not take back the messages of a cancelled consumer whose node dies. So it
//!   runs while it has a message, and gets another for each one that it acknowledges before that.
//! - A message that is on its way during a cancellation counts as redelivered. So it is cancelled
//!   when it has no credit, before its last acknowledgement.
//!
//! Only a change of its prefetch stops a consumer that has messages, for a moment.
//!
//! A message on its last attempt cancels even the consumers with credit. After a crash, such
//! messages return together, and one that is in flight during a cancellation would become dead. So
//! no consumer has spare credit until they have returned.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, ConsumerSettings, Counts, LEASE_EXPIRED_REASON, Outcome, Receipt,
};
use althing_engine_api::support::consuming::log_burial;
use althing_engine_api::{Error, clock};

use super::publisher::{Moves, Publisher};
use super::session::{Budget, IDLE_MAX};
use super::subscriber::{ConsumerTag, Load, Subscriber};
use super::takeover::Takeovers;
use super::topology::{Group, READY};
use crate::broker::{Entry, Envelope, after, now_ms};

/// Maximum number of AMQP consumers on the channel. Hosted brokers allow as few as ten.
const CONSUMERS_MAX: usize = 8;
/// Maximum number of redelivered messages that wait in a consumer. Further ones wait as copies.
const TAKEN_MAX: usize = 10 * BATCH_MESSAGES_MAX;
/// Maximum number of messages that wait in a consumer for the end of an alarm.
const MOVES_MAX: usize = 10 * BATCH_MESSAGES_MAX;
/// How often and how long a consumer waits for messages on their way, before it is cancelled.
const ARRIVAL_WAITS: (u32, Duration) = (100, Duration::from_millis(10));
/// How long a prefetched message on its last attempt waits for a claim.
const LAST_ATTEMPT_WAIT: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Unkeyed {
    pub(super) subscriber: Subscriber,
    group: Group,
    attempts_max: u32,
    lease: Duration,
    /// How many messages since the last request were not due, and moved to their next wait.
    postponed: usize,
    /// Until when it asks for one message at a time.
    careful_until: Duration,
    buffer: VecDeque<(u64, Envelope)>,
    /// When the oldest message entered the buffer.
    buffered_at: Duration,
    /// The redelivered messages whose former holders may still work, oldest first.
    taken: VecDeque<(u64, Envelope)>,
    held: HashMap<u64, Envelope>,
    publisher: Arc<Publisher>,
    /// Empty between two calls, except during an alarm.
    moves: Moves,
}

impl Unkeyed {
    pub(super) fn new(
        subscriber: Subscriber,
        publisher: Arc<Publisher>,
        group: Group,
        settings: &ConsumerSettings,
    ) -> Self {
        let ConsumerSettings { attempts_max, lease, .. } = *settings;
        Self {
            subscriber,
            group,
            attempts_max,
            lease,
            postponed: Default::default(),
            careful_until: Default::default(),
            buffer: Default::default(),
            buffered_at: Default::default(),
            taken: Default::default(),
            held: Default::default(),
            publisher,
            moves: Moves::default(),
        }
    }

    /// Asks the broker for more messages, so that the buffer plus the unused credit reach `limit`.
    pub(super) async fn request(&mut self, limit: usize) -> Result<(), Error> {
        // Messages that are not due never reach the caller, so its limit does not grow with them. A
        // larger request gets past them faster.
        let limit = limit.max(2 * self.postponed).min(BATCH_MESSAGES_MAX);
        let limit = if self.is_careful() { 1 } else { limit };
        let credit: usize = self.subscriber.loads().map(|load| load.credit).sum();
        let missing = limit.saturating_sub(self.buffer.len() + credit);
        if missing == 0 || self.is_full() {
            return Ok(());
        }
        self.postponed = 0;
        if self.subscriber.loads().count() < CONSUMERS_MAX {
            return self.subscriber.consume(self.group.part(READY), missing as u16).await.map(drop);
        }
        let full = self.subscriber.loads().filter(|load| load.credit == 0);
        let Some(load) = full.min_by_key(|load| load.unacknowledged) else { return Ok(()) };
        self.subscriber.cancel(load.consumer).await?;
        let prefetch = u16::try_from(load.unacknowledged + missing).unwrap_or(u16::MAX);
        self.subscriber.resume(load.consumer, self.group.part(READY), prefetch).await
    }

    /// Buffers the arrived messages, and moves those that are not due or have no attempt left.
    /// Returns the size of the buffer.
    pub(super) async fn collect(&mut self, takeovers: &mut Takeovers) -> Result<usize, Error> {
        let was_careful = self.is_careful();
        let now = now_ms();
        // A due copy that an alarm has kept unpublished can be delivered from memory.
        let is_ready = |(_, it): &mut (_, Envelope)| it.reason.is_none() && it.due <= now;
        for (tag, envelope) in self.moves.waiting.extract_if(.., is_ready).collect::<Vec<_>>() {
            self.offer(tag, envelope);
        }
        self.receive(takeovers)?;
        self.replace(Vec::new()).await?;
        if self.is_careful() && !was_careful {
            self.give_back(takeovers).await?;
        }
        Ok(self.buffer.len())
    }

    /// Returns whether it takes no more messages until an alarm ends.
    pub(super) fn is_full(&self) -> bool {
        self.moves.len() >= MOVES_MAX
    }

    /// Returns whether more messages can arrive.
    pub(super) fn has_credit(&self) -> bool {
        self.subscriber.loads().any(|load| load.credit > 0)
    }

    /// A crash costs every unacknowledged message an attempt, also the prefetched ones. So if the
    /// buffer has a message on its last attempt, the unclaimed messages go back to the broker.
    pub(super) async fn claim(
        &mut self,
        budget: &mut Budget,
        takeovers: &mut Takeovers,
    ) -> Result<(), Error> {
        let has_last_attempt = self.buffers_last_attempt();
        while let Some((tag, mut envelope)) =
            self.buffer.pop_front_if(|(_, envelope)| budget.admits(&envelope.message))
        {
            let mut entry = Entry::new(tag, &envelope);
            let receipt = Receipt { handle: budget.handle(tag, false), token: entry.lease(0) };
            (envelope.attempts, envelope.token) = (entry.attempts, entry.token);
            let message = envelope.message.clone();
            budget.push(Claimed { message, attempt: entry.attempts, receipt });
            self.held.insert(tag, envelope);
        }
        if has_last_attempt { self.give_back(takeovers).await } else { Ok(()) }
    }

    pub(super) async fn settle(
        &mut self,
        outcomes: &[(u64, &Outcome)],
        is_counted: bool,
    ) -> Result<(), Error> {
        let mut done = Vec::new();
        for (tag, outcome) in outcomes {
            let Some(envelope) = self.held.remove(tag) else { continue };
            let copy = match outcome {
                Outcome::Done { .. } => {
                    done.push(*tag);
                    continue;
                }
                Outcome::Retry { delay } => Envelope {
                    due: after(*delay),
                    attempts: envelope.attempts - u32::from(!is_counted),
                    ..envelope
                },
                Outcome::Release => Envelope { attempts: envelope.attempts - 1, ..envelope },
                Outcome::Dead { reason, .. } => envelope.into_dead(reason),
            };
            self.moves.waiting.push((*tag, copy));
        }
        self.replace(done).await
    }

    pub(super) fn holds(&self, tag: u64) -> bool {
        self.held.contains_key(&tag)
    }

    /// Returns whether messages have been waiting for claims for a while.
    pub(super) fn is_stale(&self) -> bool {
        !self.buffer.is_empty() && clock::since(self.buffered_at) > IDLE_MAX
    }

    /// Returns whether a message on its last attempt waits, and no claim is about to take it.
    pub(super) fn endangers_message(&self) -> bool {
        clock::since(self.buffered_at) > LAST_ATTEMPT_WAIT && self.buffers_last_attempt()
    }

    /// Stops receiving, and hands the messages that are not held to the other consumers.
    pub(super) async fn give_back(&mut self, takeovers: &mut Takeovers) -> Result<(), Error> {
        for _ in 0..ARRIVAL_WAITS.0 {
            self.receive(takeovers)?;
            if !self.has_credit() {
                break;
            }
            let is_empty = self.group.depth(&self.subscriber.channel, READY).await?.0 == 0;
            tokio::time::sleep(ARRIVAL_WAITS.1).await;
            if is_empty {
                break;
            }
        }
        let mut cancelled = Vec::new();
        for Load { consumer, unacknowledged, credit } in self.subscriber.loads().collect::<Vec<_>>()
        {
            if self.subscriber.share(consumer, self.held.keys()) < unacknowledged + credit {
                self.subscriber.cancel(consumer).await?;
                cancelled.push(consumer);
            }
        }
        self.receive(takeovers)?;
        self.moves.waiting.extend(self.buffer.drain(..).chain(self.taken.drain(..)));
        self.replace(Vec::new()).await?;
        self.resume(cancelled).await
    }

    /// Deletes the messages that are not held, and returns their number.
    pub(super) async fn purge(&mut self) -> Result<u64, Error> {
        let unheld = self.buffer.drain(..).chain(self.taken.drain(..));
        let tags: Vec<u64> = unheld.map(|(tag, _)| tag).collect();
        let count = tags.len() as u64;
        self.replace(tags).await.map(|()| count)
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        counts.ready += self.buffer.len() as u64;
        counts.delayed += (self.taken.len() + self.moves.len()) as u64;
        counts.leased += self.held.len() as u64;
    }

    fn is_careful(&self) -> bool {
        clock::now() < self.careful_until
    }

    fn buffers_last_attempt(&self) -> bool {
        self.buffer.iter().any(|(_, envelope)| self.is_last_attempt(envelope))
    }

    /// A first attempt never counts as the last, or `attempts_max` of 1 would disable prefetching.
    fn is_last_attempt(&self, envelope: &Envelope) -> bool {
        envelope.attempts >= self.attempts_max.saturating_sub(1).max(1)
    }

    /// Sorts the arrived messages into `buffer`, `taken` and `moves`.
    fn receive(&mut self, takeovers: &mut Takeovers) -> Result<(), Error> {
        let now = now_ms();
        while let Some((tag, envelope)) = self.taken.pop_front_if(|(_, it)| it.due <= now) {
            self.offer(tag, envelope);
        }
        while let Some((tag, mut envelope, identity)) = self.subscriber.next()? {
            let crashes = identity.redeliveries;
            takeovers.note(identity);
            envelope.token += u64::from(crashes);
            let is_taken = crashes > 0 && envelope.due <= now;
            if is_taken {
                envelope.attempts = envelope.attempts.saturating_add(crashes);
                envelope.due = after(self.lease);
            }
            self.postponed += usize::from(envelope.due > now);
            // A message on its last attempt waits on the broker, because a crash of this consumer
            // would use up that attempt. If the original is redelivered too, it has no attempt
            // left, so only the copy runs.
            let can_stay = !self.is_last_attempt(&envelope) && self.taken.len() < TAKEN_MAX;
            if crashes > 0 && envelope.attempts >= self.attempts_max {
                log_burial(&self.group.0, envelope.message.id.as_deref(), envelope.attempts);
                self.moves.waiting.push((tag, envelope.into_dead(LEASE_EXPIRED_REASON)));
            } else if envelope.due <= now {
                self.offer(tag, envelope);
            } else if is_taken && can_stay {
                self.taken.push_back((tag, envelope));
            } else {
                if is_taken && self.is_last_attempt(&envelope) {
                    self.careful_until = clock::now() + 2 * self.lease;
                }
                self.moves.waiting.push((tag, envelope));
            }
        }
        Ok(())
    }

    fn offer(&mut self, tag: u64, envelope: Envelope) {
        if self.buffer.is_empty() {
            self.buffered_at = clock::now();
        }
        self.buffer.push_back((tag, envelope));
    }

    /// Acknowledges the messages with these `tags`, and those whose copies it can store.
    async fn replace(&mut self, mut tags: Vec<u64>) -> Result<(), Error> {
        tags.extend(self.moves.flush(&self.publisher).await?);
        // A buffer that never runs empty shows that the prefetch exceeds the claims.
        let is_shrinking = self.is_stale();
        let mut cancelled = Vec::new();
        for Load { consumer, unacknowledged, credit } in self.subscriber.loads().collect::<Vec<_>>()
        {
            let left = unacknowledged - self.subscriber.share(consumer, &tags);
            if credit == 0 && (left == 0 || is_shrinking && left < unacknowledged) {
                self.subscriber.cancel(consumer).await?;
                cancelled.push(consumer);
            }
        }
        self.subscriber.acknowledge(tags).await?;
        self.resume(cancelled).await
    }

    /// Starts the cancelled consumers that still have messages again, without credit.
    async fn resume(&mut self, cancelled: Vec<ConsumerTag>) -> Result<(), Error> {
        for consumer in cancelled {
            if let left @ 1.. = self.subscriber.unacknowledged_of(consumer) {
                self.subscriber.resume(consumer, self.group.part(READY), left as u16).await?;
            }
        }
        Ok(())
    }
}
