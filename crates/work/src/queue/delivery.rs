//! A message that a consumer holds, and the ways to end its delivery.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::engine::Token;
use althing_engine_api::{Error, ErrorKind, clock};
use tokio::sync::oneshot;

use super::deadlines::Deadline;
use super::engine::{AttemptRecord, Claimed, Feature, GroupName, Message, Outcome, Policy};
use super::hold::MessageLease;
use super::inventory::{ConsumerState, OutcomeKind, QueuedOutcome};
use super::rules::{ConsumerRules, FailedAttempt, overdue_reason, storable_reason};
use super::telemetry;

/// A leased message. The lease renews itself until the delivery ends.
///
/// Dropping a delivery gives the message back immediately. That counts as an attempt, so a message
/// whose handler panics still ends among the dead.
#[derive(Debug)]
#[must_use = "dropping a delivery gives its message back"]
pub struct Delivery {
    inventory: Arc<ConsumerState>,
    claimed: Claimed,
    /// `None` once the outcome is queued.
    pub(crate) hold: Option<Arc<MessageLease>>,
    rules: ConsumerRules,
    /// See [`ConsumerState::last_start`].
    last_start: Option<u32>,
    received: Duration,
    releases_on_drop: bool,
    kind: OutcomeKind,
    pub(crate) labels: AttemptLabels,
}

/// What a worker adds to the record of an attempt.
#[derive(Debug, Default)]
pub(crate) struct AttemptLabels {
    pub(crate) task: Option<Arc<str>>,
    /// Replaces the host name.
    pub(crate) machine: Option<Arc<str>>,
    /// Follows the reason of a failure, such as a traceback.
    pub(crate) detail: Option<String>,
}

impl Delivery {
    pub(super) fn new(
        inventory: Arc<ConsumerState>,
        claimed: Claimed,
        hold: Arc<MessageLease>,
        rules: ConsumerRules,
        last_start: Option<u32>,
    ) -> Self {
        let mut delivery = Self {
            inventory,
            claimed,
            hold: Some(hold),
            rules: ConsumerRules { time_limit: None, ..rules },
            last_start,
            received: clock::now(),
            releases_on_drop: false,
            kind: OutcomeKind::Counted,
            labels: AttemptLabels::default(),
        };
        delivery.set_time_limit(rules.time_limit);
        delivery
    }

    /// Returns the queue and the group of the message.
    pub fn source(&self) -> &GroupName {
        &self.inventory.name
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
        self.attempt() >= self.rules.attempts_max
    }

    /// Returns the fencing token. It exceeds that of every earlier delivery of this message.
    pub const fn token(&self) -> Token {
        self.claimed.receipt.token
    }

    /// Returns whether the lease is certainly still valid, by this process's own clock, and the
    /// time limit has not passed.
    pub fn is_held(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.is_valid()) && !self.is_overdue()
    }

    /// Waits until the lease is about to end without a renewal, the message was cancelled or
    /// purged, or the time limit has passed. Stop the work then: another consumer can have it after
    /// 30% of the lease, at most 10 seconds, or 3 seconds after the time limit.
    pub async fn lost(&self) {
        let Some(hold) = &self.hold else { return };
        let Some(limit) = self.rules.time_limit else { return hold.wait_until_lost().await };
        tokio::select! {
            () = hold.wait_until_lost() => {}
            () = clock::wait_until(self.received.saturating_add(limit)) => {}
        }
    }

    /// Returns the time limit of this attempt, which runs from its receipt.
    pub const fn time_limit(&self) -> Option<Duration> {
        self.rules.time_limit
    }

    /// Returns whether the time limit has passed.
    pub fn is_overdue(&self) -> bool {
        self.rules.time_limit.is_some_and(|limit| clock::since(self.received) >= limit)
    }

    /// Replaces the [time limit](super::ConsumerBuilder::time_limit) of this attempt, unless the
    /// attempt has already failed for it.
    pub fn set_time_limit(&mut self, limit: Option<Duration>) {
        if !self.remove_deadline() {
            return;
        }

        self.rules.time_limit = limit;
        let Some(limit) = limit else { return };

        let id = self.message().id.clone();
        let attempt = self.attempt();
        let start = self.received;
        let delay = Some(self.rules.backoff_after_attempt(attempt))
            .filter(|delay| self.can_retry_in(delay.saturating_add(limit)));
        let deadline = Deadline { start, limit, cleanup: Duration::ZERO, id, attempt, delay };
        self.inventory
            .update_without_waking(|state| state.deadlines.insert(self.claimed.receipt, deadline));
    }

    /// Returns a new span for processing this message. With the feature `opentelemetry`, it
    /// continues the sender's trace.
    pub fn span(&self) -> tracing::Span {
        telemetry::process_span(&self.inventory.name, self.message())
    }

    /// Completes the message.
    pub fn done(mut self) -> Settled {
        self.settle_with(|_| Outcome::Done { result: None })
    }

    /// Reports a failed attempt. The message returns after the back-off. After the last attempt it
    /// is dead with this reason.
    pub fn retry(self, reason: impl fmt::Display) -> Settled {
        let delay = self.retry_delay(None);
        self.fail(delay, reason)
    }

    /// Like [`Delivery::retry`], with this delay instead of the back-off.
    pub fn retry_after(self, delay: Duration, reason: impl fmt::Display) -> Settled {
        let delay = self.retry_delay(Some(delay));
        self.fail(delay, reason)
    }

    /// Gives the message back after `delay`, without counting an attempt. It keeps blocking its
    /// key, and [`Queue::peek`](super::Queue::peek) shows the reason.
    pub fn postpone(mut self, delay: Duration, reason: impl fmt::Display) -> Settled {
        self.kind = OutcomeKind::Uncounted;
        let delay = self.message().time_left().map_or(delay, |left| left.min(delay));
        self.settle_with(|delivery| {
            delivery.queue_attempt_record(Some(&reason));
            Outcome::Retry { delay: delay.clamp(Duration::from_millis(1), Message::DELAY_MAX) }
        })
    }

    /// Like [`Delivery::postpone`], and [pauses the group](super::Queue::pause_for) for that time.
    /// On an engine without pauses, only this consumer waits.
    pub fn pause_queue(self, delay: Duration, reason: impl fmt::Display) -> Settled {
        self.inventory.update(|state| state.pause_group(delay.min(Message::DELAY_MAX)));
        self.postpone(delay, reason)
    }

    /// Makes the message dead now, because another attempt cannot succeed.
    pub fn reject(self, reason: impl fmt::Display) -> Settled {
        self.fail(None, reason)
    }

    /// Gives the message back without counting an attempt, for example during a shutdown.
    pub fn release(mut self) -> Settled {
        self.settle_with(|_| Outcome::Release)
    }

    /// Reports the failure for which [`Delivery::lost`] has resolved.
    pub fn give_up(mut self) -> Settled {
        if let Some(limit) = self.rules.time_limit.filter(|_| self.is_overdue()) {
            return self.retry(overdue_reason(limit));
        }

        // The engine may not accept the outcome, so the log promises neither a retry nor a death.
        let queue = self.source();
        let id = self.message().id.as_deref();
        let attempt = self.attempt();
        logging::warn!(%queue, id, attempt, "an attempt has lost its lease, or was cancelled");

        // A task dies only where a worker records that.
        let returns = !self.is_last_attempt() || self.last_start.is_some();
        let delay = returns.then_some(Duration::ZERO);
        let failure =
            FailedAttempt { id: None, attempt, reason: &"the consumer lost its lease", delay };
        self.settle_with(|_| failure.log_and_build_outcome(None))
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
            let size = result.len();
            let limit = guarantees.message_bytes_max;
            return self.reject(format!("the result has {size} bytes, the limit is {limit}"));
        }

        let result = Some(result);
        self.settle_with(|_| match failure {
            None => Outcome::Done { result },
            Some(reason) => Outcome::Dead { reason: storable_reason(reason), result },
        })
    }

    /// Moves the body into the returned message. The delivery keeps the ID, the key and the
    /// headers.
    pub(crate) fn take_message(&mut self) -> Message {
        let body = std::mem::take(&mut self.claimed.message.body);
        let mut message = self.claimed.message.clone();
        message.body = body;
        message
    }

    /// Waits for the loss of the lease, and returns how long the work may still clean up.
    pub(crate) async fn lease_lost(&self) -> Duration {
        let Some(hold) = &self.hold else { return Duration::ZERO };
        hold.wait_until_lost().await;
        hold.grace()
    }

    /// Returns the end of the time limit, by [`clock::now`].
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.rules.time_limit.map(|limit| self.received.saturating_add(limit))
    }

    /// Keeps the message this much longer after its time limit.
    pub(crate) fn allow_cleanup(&self, cleanup: Duration) {
        if self.rules.time_limit.is_some() {
            let receipt = self.claimed.receipt;
            self.inventory
                .update_without_waking(|state| state.deadlines.allow_cleanup(receipt, cleanup));
        }
    }

    /// Applies the settings of a task, except those that the group's policy has.
    #[doc(hidden)]
    pub fn set_fallback_policy(&mut self, own: Policy) {
        let rules = self.rules.with_policy(self.rules.stored.or(own));
        self.rules = ConsumerRules { time_limit: self.rules.time_limit, ..rules };
        self.set_time_limit(rules.time_limit);
    }

    /// Returns whether the message may start only once.
    #[doc(hidden)]
    pub const fn is_only_attempt(&self) -> bool {
        self.rules.attempts_max == 1
    }

    /// Returns whether the task has used all its attempts before this delivery.
    #[doc(hidden)]
    pub fn is_exhausted(&self) -> bool {
        self.last_start.is_some_and(|last| self.attempt() > last)
    }

    /// Returns whether the consumer deletes the message as expired, without its worker.
    pub(crate) fn is_dropped_as_expired(&self) -> bool {
        let message = self.message();
        message.has_expired()
            && self.inventory.update_without_waking(|state| state.drops_as_expired(message))
    }

    /// Deletes the message, because it has expired.
    pub(crate) fn expire(mut self) -> Settled {
        let queue = self.source();
        logging::warn!(%queue, id = self.message().id.as_deref(), "a message has expired");
        self.kind = OutcomeKind::Expired;
        self.settle_with(|_| Outcome::Release)
    }

    /// Returns the time until the next attempt if this one fails, or `None` if the message is dead
    /// then. `chosen` replaces the back-off.
    pub(crate) fn retry_delay(&self, chosen: Option<Duration>) -> Option<Duration> {
        let delay = chosen.unwrap_or_else(|| self.rules.backoff_after_attempt(self.attempt()));
        self.can_retry_in(delay).then_some(delay)
    }

    /// Reports a failed attempt, with the result of [`Self::retry_delay`].
    pub(crate) fn fail(mut self, delay: Option<Duration>, reason: impl fmt::Display) -> Settled {
        self.settle_with(|delivery| delivery.record_failure(delay, &reason))
    }

    /// Stores the record of this attempt with its message.
    pub(crate) fn queue_attempt_record(&self, error: Option<&dyn fmt::Display>) {
        if !self.inventory.reports_failures {
            return;
        }

        let AttemptLabels { task, detail, .. } = &self.labels;
        let start = clock::system_time() - clock::since(self.received);
        let mut record = AttemptRecord::new(self.attempt(), self.worker_name(), start);
        record.task = task.as_deref().map(str::to_owned);
        record.time_limit = self.rules.time_limit;
        record.error = error.map(|error| match detail {
            Some(detail) => format!("{error:#}\n{detail}"),
            None => format!("{error:#}"),
        });

        self.inventory.queue_record(self.claimed.receipt, record);
    }

    fn record_failure(&self, delay: Option<Duration>, reason: &dyn fmt::Display) -> Outcome {
        self.queue_attempt_record(Some(reason));
        let id = self.message().id.as_deref();
        let queue = self.inventory.reports_failures.then_some(&self.inventory.name);
        FailedAttempt { id, attempt: self.attempt(), reason, delay }.log_and_build_outcome(queue)
    }

    /// A retry after the expiry would only block the message's key, and hide why it has failed.
    fn can_retry_in(&self, time: Duration) -> bool {
        !self.is_last_attempt() && self.message().time_left().is_none_or(|left| time < left)
    }

    /// Returns `false` if the attempt has already failed for its time limit.
    fn remove_deadline(&self) -> bool {
        self.rules.time_limit.is_none()
            || self
                .inventory
                .update_without_waking(|state| state.deadlines.remove(self.claimed.receipt))
    }

    fn settle_with(&mut self, outcome: impl FnOnce(&Self) -> Outcome) -> Settled {
        let hold = self.hold.take().expect("a delivery ends once");
        let (sender, receiver) = oneshot::channel();

        if self.remove_deadline() {
            let outcome = outcome(self);
            telemetry::record_process(&self.inventory.name, self.received, &outcome);
            self.inventory.queue_outcome(QueuedOutcome {
                request: (self.claimed.receipt, outcome),
                kind: self.kind,
                hold,
                response: Some(sender),
            });
        } else {
            let reason = overdue_reason(self.rules.time_limit.unwrap_or_default());
            let _ = sender.send(Err(Error::new(ErrorKind::Lost, reason)));
        }
        Settled(receiver)
    }

    /// Returns `MACHINE:PID`.
    #[doc(hidden)]
    pub fn worker_name(&self) -> String {
        let machine = self.labels.machine.as_deref();
        let machine = machine.map_or_else(althing_os::host_name, str::to_owned);
        format!("{machine}:{}", std::process::id())
    }

    /// Names the task in the records and metrics of this attempt.
    #[doc(hidden)]
    pub fn label_with_task(&mut self, name: Arc<str>) {
        self.labels.task = Some(name);
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let outcome =
            |delivery: &Self| match delivery.rules.time_limit.filter(|_| delivery.is_overdue()) {
                Some(limit) => {
                    delivery.record_failure(delivery.retry_delay(None), &overdue_reason(limit))
                }
                None if delivery.releases_on_drop => Outcome::Release,
                None => delivery.record_failure(
                    delivery.retry_delay(Some(Duration::ZERO)),
                    &"the consumer dropped the message",
                ),
            };
        if self.hold.is_some() {
            self.settle_with(outcome).detach();
        }
    }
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
