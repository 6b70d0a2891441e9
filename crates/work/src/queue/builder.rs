//! The settings of a consumer.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;

use super::claims::Claimer;
use super::engine::{BATCH_MESSAGES_MAX, ConsumerSettings, Feature, Message, Policy};
use super::inventory::ConsumerState;
use super::rules::ConsumerRules;
use super::{Consumer, Queue, tasks};

/// The settings of a new consumer. [`Queue::consumer`] creates it.
///
/// The group's [policy](Queue::set_policy) replaces the settings that it has.
#[derive(Clone, Debug)]
#[must_use = "call `start` to get the consumer"]
pub struct ConsumerBuilder {
    queue: Queue,
    settings: ConsumerSettings,
    rules: ConsumerRules,
    poll: Option<Duration>,
    isolates: bool,
    follows_policy: bool,
    /// Set for a job: the pause after storing outcomes that nobody awaited, in which more gather.
    job_linger: Option<Duration>,
}

impl ConsumerBuilder {
    pub(super) fn new(queue: Queue) -> Self {
        let rules = ConsumerRules::default();
        let settings = ConsumerSettings {
            lease: Duration::from_secs(30),
            attempts_max: rules.attempts_max,
            prefetch_max: 500,
            retention: Duration::from_secs(24 * 3600),
        };
        Self {
            queue,
            settings,
            rules,
            poll: None,
            isolates: false,
            follows_policy: true,
            job_linger: None,
        }
    }

    /// Sets how long a crashed consumer keeps its messages. The default is 30 seconds. The lease
    /// renews itself, so the work may take longer. The engine's limits apply.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Sets the number of attempts after which a message is dead. The default is 5.
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.rules.attempts_max = attempts;
        self
    }

    /// Sets the delay before the second attempt, and the limit up to which it doubles. The defaults
    /// are 1 second and 5 minutes. Each delay is shortened by up to a quarter at random.
    pub const fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.rules.backoff = (first, longest);
        self
    }

    /// Sets the time after which an attempt has failed. There is none by default.
    ///
    /// A worker cancels the handler then. Otherwise [`Delivery::lost`](super::Delivery::lost)
    /// resolves, and the delivery fails by itself if it has not ended 3 seconds later.
    pub const fn time_limit(mut self, limit: Duration) -> Self {
        self.rules.time_limit = Some(limit);
        self
    }

    /// Claims only while all consumers of the group hold fewer messages than this. Give every
    /// consumer the same number, or store it in the policy.
    pub const fn max_running(mut self, messages: u32) -> Self {
        self.rules.running_max = Some(messages);
        self
    }

    /// Spaces the attempts of all consumers of the group evenly, so that this many start in each
    /// `period`. Give every consumer the same rate, or store it in the policy.
    pub const fn rate(mut self, attempts: u32, period: Duration) -> Self {
        self.rules.rate = Some((attempts, period));
        self
    }

    /// Lets this many attempts start at once under the [rate](Self::rate), after an idle time in
    /// which they could have started. The default is 1.
    pub const fn burst(mut self, attempts: u32) -> Self {
        self.rules.burst = Some(attempts);
        self
    }

    /// Sets the longest interval at which an idle consumer asks the engine. The default is 2
    /// seconds where the engine wakes it, and on PostgreSQL behind a pooler. It is 100 ms
    /// elsewhere. On PostgreSQL and Redis, it grows with the number of idle consumers that a
    /// message would wake first, up to 16 seconds or half the lease.
    pub const fn poll(mut self, interval: Duration) -> Self {
        self.poll = Some(interval);
        self
    }

    /// Sets all settings that `policy` has, for this consumer only.
    pub fn policy(mut self, policy: Policy) -> Self {
        self.rules = self.rules.with_policy(policy);
        self
    }

    /// Sets whether the group's policy replaces these settings. It does by default.
    pub const fn follow_policy(mut self, follows: bool) -> Self {
        self.follows_policy = follows;
        self
    }

    /// Sets the maximum number of messages in one claim, from 1 to 1,000. The default is 500. A
    /// consumer claims ahead only as many as it works off in a tenth of a second.
    pub const fn prefetch(mut self, messages: usize) -> Self {
        self.settings.prefetch_max = messages;
        self
    }

    /// Sets how long the ID of a done message keeps rejecting duplicates. The default is one day.
    pub const fn retention(mut self, retention: Duration) -> Self {
        self.settings.retention = retention;
        self
    }

    /// Protects the messages of a consumer that works on several at a time from each other. If it
    /// crashes during their last attempt, each gets one more, alone, so that only the one that
    /// causes the crash is dead. A [worker](crate::work::Worker) turns this on by itself.
    ///
    /// [`Consumer::receive`] waits during such an attempt, and before it until the other deliveries
    /// have ended. It has no effect if only one attempt is allowed.
    pub const fn isolate(mut self, isolates: bool) -> Self {
        self.isolates = isolates;
        self
    }

    /// Returns the number of attempts after which a message is dead.
    #[doc(hidden)]
    pub const fn attempts_max(&self) -> u32 {
        self.rules.attempts_max
    }

    /// Makes it the consumer of a job, which itself creates the group, sets its rules and reports
    /// its failures. Results gather for the time of `linger`.
    #[cfg(feature = "jobs")]
    pub(crate) const fn for_job(mut self, linger: Duration) -> Self {
        (self.job_linger, self.follows_policy) = (Some(linger), false);
        self
    }

    /// Creates the group if necessary, and starts the consumer. It claims nothing before the first
    /// [`Consumer::receive`].
    ///
    /// # Errors
    /// A name or setting is invalid, or the engine has no queues or fails the request.
    #[compile_once]
    pub async fn start(self) -> Result<Consumer, Error> {
        let Self { queue, mut settings, rules, poll, isolates, follows_policy, job_linger } = self;
        rules.validate()?;
        if !(1..=BATCH_MESSAGES_MAX).contains(&settings.prefetch_max) {
            return Err(Error::new(ErrorKind::Input, "a consumer needs a prefetch of 1 to 1,000"));
        }

        let (queues, name) = queue.open().await?;
        let guarantees = queues.guarantees().clone();
        if rules.has_shared_limit() || rules.dead.are_set() {
            guarantees.require(Feature::Control)?;
        }

        settings.lease = settings.lease.clamp(guarantees.lease.0, guarantees.lease.1);
        settings.retention = settings.retention.min(Message::DELAY_MAX);
        let is_standalone = job_linger.is_none();

        let inventory =
            Arc::new(ConsumerState::new(name.clone(), settings, rules, is_standalone, guarantees));
        inventory.update(|state| state.wants_isolation = isolates);

        let source = Claimer {
            inventory: inventory.clone(),
            queues: queues.clone(),
            keeps_group: is_standalone,
            own_rules: follows_policy.then_some(rules),
            poll: poll.map(|interval| interval.clamp(Duration::from_millis(1), Message::DELAY_MAX)),
        };

        let subscribed = source.subscribe().await?;
        let client = queue.client.clone();
        althing_spawn::task(tasks::run_consumer_loops(
            source,
            subscribed,
            queue,
            job_linger.unwrap_or_default(),
        ));
        Ok(Consumer::new(client, inventory))
    }
}
