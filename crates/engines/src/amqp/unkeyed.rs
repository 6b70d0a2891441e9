//! A consumer's messages without a key.
//!
//! Every outcome acknowledges the message, and those that keep it publish a new copy first. So a
//! redelivery by the broker always means a crash, and counts as an attempt.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, Counts, LEASE_EXPIRED_REASON, Outcome, Receipt,
};
use althing_engine_api::{Error, clock};

use super::intake::Intake;
use super::session::Budget;
use super::topology::{self, Group, READY};
use crate::broker::{Entry, Envelope, after, now_ms};

#[derive(Debug)]
pub(super) struct Unkeyed {
    pub(super) intake: Intake,
    group: Group,
    attempts_max: u32,
    /// The first delivery tag of the running consumer, and how many more messages it can get.
    ///
    /// A message that is on its way during a cancellation counts as redelivered. So the consumer
    /// is cancelled when it has no credit, and the next claim starts another.
    credit: Option<(u64, usize)>,
    last_tag: u64,
    /// How many messages of the last consumer were not due, and moved to their next wait.
    postponed: usize,
    buffer: VecDeque<(u64, Envelope)>,
    /// When the oldest message entered the buffer.
    buffered_at: Duration,
    held: HashMap<u64, Envelope>,
}

impl Unkeyed {
    pub(super) fn new(intake: Intake, group: Group, attempts_max: u32) -> Self {
        let (buffer, held, buffered_at) = Default::default();
        let (credit, last_tag, postponed) = (None, 0, 0);
        Self { intake, group, attempts_max, credit, last_tag, postponed, buffer, buffered_at, held }
    }

    /// Asks the broker for messages unless some are buffered or it can still send some.
    pub(super) async fn request(&mut self, limit: usize) -> Result<(), Error> {
        if self.credit.is_none() && self.buffer.is_empty() {
            // A message that is not due fills no claim, so it does not raise the caller's limit.
            let postponed = std::mem::take(&mut self.postponed);
            let limit = limit.max(2 * postponed).min(BATCH_MESSAGES_MAX);
            self.intake.consume(self.group.part(READY), limit as u16).await?;
            self.credit = Some((self.last_tag + 1, limit));
        }
        Ok(())
    }

    /// Buffers the arrived messages, and moves those that are not due or have no attempt left.
    /// Returns the size of the buffer.
    pub(super) async fn collect(&mut self) -> Result<usize, Error> {
        let (mut moved, mut copies, now) = (Vec::new(), Vec::new(), now_ms());
        while let Some(delivery) = self.intake.next()? {
            self.last_tag = delivery.delivery_tag;
            self.credit = self.credit.map(|(first, credit)| (first, credit.saturating_sub(1)));
            let (mut envelope, crashes) = topology::open(delivery);
            envelope.token += u64::from(crashes);
            if envelope.due <= now {
                envelope.attempts = envelope.attempts.saturating_add(crashes);
            }
            if crashes > 0 && envelope.attempts >= self.attempts_max {
                envelope = envelope.into_dead(LEASE_EXPIRED_REASON);
            } else if envelope.due <= now {
                if self.buffer.is_empty() {
                    self.buffered_at = clock::now();
                }
                self.buffer.push_back((self.last_tag, envelope));
                continue;
            }
            self.postponed += usize::from(envelope.due > now);
            moved.push(self.last_tag);
            copies.push(envelope);
        }
        if self.credit.take_if(|(_, credit)| *credit == 0).is_some() {
            self.intake.cancel().await?;
        }
        self.replace(moved, &copies).await?;
        Ok(self.buffer.len())
    }

    /// Returns whether more messages can arrive.
    pub(super) const fn has_credit(&self) -> bool {
        self.credit.is_some()
    }

    pub(super) fn claim(&mut self, budget: &mut Budget) {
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
    }

    pub(super) async fn settle(&mut self, outcomes: &[(u64, &Outcome)]) -> Result<(), Error> {
        let (mut tags, mut copies) = (Vec::new(), Vec::new());
        for (tag, outcome) in outcomes {
            let Some(envelope) = self.held.remove(tag) else { continue };
            tags.push(*tag);
            copies.extend(match outcome {
                Outcome::Done { .. } => None,
                Outcome::Retry { delay } => Some(Envelope { due: after(*delay), ..envelope }),
                Outcome::Release => Some(Envelope { attempts: envelope.attempts - 1, ..envelope }),
                Outcome::Dead { reason, .. } => Some(envelope.into_dead(reason)),
            });
        }
        self.replace(tags, &copies).await
    }

    pub(super) fn holds(&self, tag: u64) -> bool {
        self.held.contains_key(&tag)
    }

    /// Returns whether a message has waited for a claim for longer than `time`.
    pub(super) fn is_stale(&self, time: Duration) -> bool {
        !self.buffer.is_empty() && clock::since(self.buffered_at) > time
    }

    /// Stops receiving, and hands the buffered messages to the other consumers.
    pub(super) async fn give_back(&mut self) -> Result<(), Error> {
        self.credit = None;
        self.intake.cancel().await?;
        self.collect().await?;
        let (tags, copies): (_, Vec<_>) = self.buffer.drain(..).unzip();
        self.replace(tags, &copies).await
    }

    /// Deletes the buffered messages, and returns their number.
    pub(super) async fn purge(&mut self) -> Result<u64, Error> {
        let tags: Vec<u64> = self.buffer.drain(..).map(|(tag, _)| tag).collect();
        let count = tags.len() as u64;
        self.replace(tags, &[]).await.map(|()| count)
    }

    pub(super) fn count(&self, counts: &mut Counts) {
        counts.ready += self.buffer.len() as u64;
        counts.leased += self.held.len() as u64;
    }

    async fn replace(&mut self, tags: Vec<u64>, copies: &[Envelope]) -> Result<(), Error> {
        self.group.store(&self.intake.channel, copies).await?;
        if let Some((first, credit)) = &mut self.credit {
            *credit += tags.iter().filter(|tag| **tag >= *first).count();
        }
        self.intake.acknowledge(tags).await
    }
}
