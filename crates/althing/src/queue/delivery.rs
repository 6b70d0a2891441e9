//! A message that a consumer holds, and the ways to end its delivery.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;

use super::engine::{Claimed, Feature, Message, Outcome};
use super::hold::Hold;
use super::inventory::Inventory;
use super::telemetry;
use crate::{Error, ErrorKind, Token, clock};

/// A leased message. The lease renews itself until the delivery ends.
///
/// Dropping a delivery gives the message back immediately. That counts as an attempt, so a message
/// whose handler panics still ends among the dead.
#[derive(Debug)]
#[must_use = "dropping a delivery gives its message back"]
pub struct Delivery {
    inventory: Arc<Inventory>,
    claimed: Claimed,
    /// `None` once the outcome is queued.
    hold: Option<Arc<Hold>>,
    received: Duration,
    releases_on_drop: bool,
}

impl Delivery {
    pub(super) fn new(inventory: Arc<Inventory>, claimed: Claimed, hold: Arc<Hold>) -> Self {
        Self {
            inventory,
            claimed,
            hold: Some(hold),
            received: clock::now(),
            releases_on_drop: false,
        }
    }

    /// Returns the message with its ID, key and headers.
    pub const fn message(&self) -> &Message {
        &self.claimed.message
    }

    /// Returns the message's body.
    pub fn body(&self) -> &[u8] {
        &self.claimed.message.body
    }

    /// Returns the number of this attempt, from 1. The engine counts it, so crashes count too.
    pub const fn attempt(&self) -> u32 {
        self.claimed.attempt
    }

    /// Returns whether a failure makes the message dead.
    pub fn is_last_attempt(&self) -> bool {
        self.attempt() >= self.inventory.settings.attempts_max
    }

    /// Returns the fencing token. It exceeds that of every earlier delivery of this message.
    pub const fn token(&self) -> Token {
        self.claimed.receipt.token
    }

    /// Returns whether the lease is certainly still valid, by this process's own clock.
    pub fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_valid())
    }

    /// Waits until the lease is about to end without a renewal, or the message was purged. Stop the
    /// work then: another consumer can have it after 30% of the lease, or at most 10 seconds.
    pub async fn lost(&self) {
        if let Some(hold) = &self.hold {
            hold.lost().await;
        }
    }

    /// Returns a new span for processing this message. With the feature `opentelemetry`, it
    /// continues the sender's trace.
    pub fn span(&self) -> tracing::Span {
        telemetry::process_span(&self.inventory.name, self.message())
    }

    /// Completes the message.
    pub fn done(mut self) -> Settled {
        self.end(Outcome::Done { result: None })
    }

    /// Reports a failed attempt. The message returns after the back-off. After the last attempt it
    /// is dead with this reason.
    pub fn retry(self, reason: impl fmt::Display) -> Settled {
        let (first, longest) = self.inventory.backoff;
        let doubled = first.saturating_mul(1 << self.attempt().saturating_sub(1).min(31));
        let delay = doubled.min(longest).min(Message::DELAY_MAX);
        self.retry_after(delay.mul_f64(rand::random_range(0.75..=1.0)), reason)
    }

    /// Like [`Delivery::retry`], with this delay instead of the back-off.
    pub fn retry_after(mut self, delay: Duration, reason: impl fmt::Display) -> Settled {
        let outcome = self.failure(delay, &reason);
        self.end(outcome)
    }

    /// Makes the message dead now, because another attempt cannot succeed.
    pub fn reject(mut self, reason: impl fmt::Display) -> Settled {
        self.end(Outcome::Dead { reason: storable_reason(&reason), result: None })
    }

    /// Gives the message back without counting an attempt, for example during a shutdown.
    pub fn release(mut self) -> Settled {
        self.end(Outcome::Release)
    }

    /// Makes a drop give the message back without counting an attempt. That suits a caller that
    /// handles every failure itself, and drops a delivery only when it shuts down.
    pub const fn release_on_drop(&mut self) {
        self.releases_on_drop = true;
    }

    /// Ends the delivery with a result, as done or, with a `failure`, as dead. The result is stored
    /// in the same step, so each message has at most one.
    #[doc(hidden)]
    pub fn finish(mut self, failure: Option<&dyn fmt::Display>, result: Vec<u8>) -> Settled {
        let guarantees = &self.inventory.guarantees;
        if let Err(error) = guarantees.require(Feature::Results) {
            return self.reject(error);
        }
        if result.len() > guarantees.message_bytes_max {
            let (size, limit) = (result.len(), guarantees.message_bytes_max);
            return self.reject(format!("the result has {size} bytes, the limit is {limit}"));
        }
        let result = Some(result);
        self.end(match failure {
            None => Outcome::Done { result },
            Some(reason) => Outcome::Dead { reason: storable_reason(reason), result },
        })
    }

    fn failure(&self, delay: Duration, reason: &dyn fmt::Display) -> Outcome {
        match self.is_last_attempt() {
            true => Outcome::Dead { reason: storable_reason(reason), result: None },
            false => Outcome::Retry { delay: delay.min(Message::DELAY_MAX) },
        }
    }

    fn end(&mut self, outcome: Outcome) -> Settled {
        telemetry::record_process(&self.inventory.name, self.received, &outcome);
        let hold = self.hold.take().expect("a delivery ends once");
        let (sender, receiver) = oneshot::channel();
        self.inventory.queue_outcome(self.claimed.receipt, hold, outcome, sender);
        Settled(receiver)
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if self.hold.is_some() {
            let reason = "the consumer dropped the message on the last attempt";
            let failure = self.failure(Duration::ZERO, &reason);
            self.end(if self.releases_on_drop { Outcome::Release } else { failure }).detach();
        }
    }
}

/// Cuts a reason to the size that engines store, and removes NUL, which databases reject in text.
fn storable_reason(reason: &dyn fmt::Display) -> String {
    let mut reason = reason.to_string().replace('\0', "");
    reason.truncate(reason.floor_char_boundary(Outcome::REASON_BYTES_MAX));
    reason
}

/// Resolves when the engine has stored the outcome of a delivery.
///
/// The outcome is sent whether or not this is awaited, together with the others that are waiting.
/// It fails with [`ErrorKind::Lost`] if another consumer has taken the message over, and with
/// [`ErrorKind::Unknown`] if the engine may or may not have stored it.
#[derive(Debug)]
#[must_use = "await it to learn whether the outcome was stored, or call `detach`"]
pub struct Settled(oneshot::Receiver<Result<(), Error>>);

impl Settled {
    /// Does not wait. If the outcome is lost, the message is delivered again.
    pub fn detach(self) {}
}

impl Future for Settled {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let stopped = |_| Err(Error::new(ErrorKind::Unknown, "the async runtime is shutting down"));
        Pin::new(&mut self.0).poll(context).map(|response| response.unwrap_or_else(stopped))
    }
}
