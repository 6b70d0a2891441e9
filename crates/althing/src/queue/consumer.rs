//! A consumer of one group, and its settings.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::engine::{BATCH_MESSAGES_MAX, ConsumerSettings, Message};
use super::inventory::Inventory;
use super::{Delivery, Queue, tasks};
use crate::{Error, ErrorKind};

/// Maximum time that [`Consumer::close`] waits for the engine.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings of a new consumer. [`Queue::consumer`] creates it.
#[derive(Clone, Debug)]
#[must_use = "call `start` to get the consumer"]
pub struct ConsumerBuilder {
    queue: Queue,
    settings: ConsumerSettings,
    backoff: (Duration, Duration),
}

impl ConsumerBuilder {
    pub(super) const fn new(queue: Queue) -> Self {
        let settings = ConsumerSettings {
            lease: Duration::from_secs(30),
            attempts_max: 5,
            prefetch_max: 500,
            retention: Duration::from_secs(24 * 3600),
        };
        Self { queue, settings, backoff: (Duration::from_secs(1), Duration::from_secs(300)) }
    }

    /// Sets how long a crashed consumer keeps its messages. The default is 30 seconds. The lease
    /// renews itself, so the work may take longer. The engine's limits apply.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Sets the number of attempts after which a message is dead. The default is 5.
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts_max = attempts;
        self
    }

    /// Sets the delay before the second attempt, and the limit up to which it doubles. The defaults
    /// are 1 second and 5 minutes. Each delay is shortened by up to a quarter at random.
    pub const fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = (first, longest);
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

    /// Creates the group if necessary, and starts the consumer. It claims nothing before the first
    /// [`Consumer::receive`].
    ///
    /// # Errors
    /// A name or setting is invalid, or the engine has no queues or fails the request.
    pub async fn start(self) -> Result<Consumer, Error> {
        let Self { queue, mut settings, backoff } = self;
        if settings.attempts_max == 0 || !(1..=BATCH_MESSAGES_MAX).contains(&settings.prefetch_max)
        {
            let message = "a consumer needs at least one attempt, and a prefetch of 1 to 1,000";
            return Err(Error::new(ErrorKind::Input, message));
        }
        let (queues, name) = queue.open().await?;
        let guarantees = queues.guarantees().clone();
        settings.lease = settings.lease.clamp(guarantees.lease.0, guarantees.lease.1);
        settings.retention = settings.retention.min(Message::DELAY_MAX);
        let subscription = queues.subscribe(name, &settings).await?;
        let inventory = Arc::new(Inventory::new(name.clone(), settings, backoff, guarantees));
        tokio::spawn(tasks::run(inventory.clone(), subscription, queue));
        Ok(Consumer { inventory })
    }
}

/// Receives the messages of one group, in competition with its other consumers.
///
/// Several tasks can share a consumer by reference. It reconnects without limit while the engine is
/// unreachable. Dropping it gives back the messages that it has claimed ahead.
#[derive(Debug)]
pub struct Consumer {
    inventory: Arc<Inventory>,
}

impl Consumer {
    /// Waits for the next message. A cancelled call loses none.
    ///
    /// # Errors
    /// The engine denies access, or keeps failing for another reason than being unreachable.
    pub async fn receive(&self) -> Result<Delivery, Error> {
        self.inventory.receive().await
    }

    /// Returns whether a message is claimed ahead, so that [`Consumer::receive`] needs no request.
    #[cfg(feature = "jobs")]
    pub(crate) fn has_buffered(&self) -> bool {
        self.inventory.has_buffered()
    }

    /// Passes messages to `handler`, up to `concurrency` at a time, until an error or until this
    /// call is cancelled. `Ok` completes a message, and `Err` retries it with that reason.
    ///
    /// A handler is cancelled if its lease is lost. The outcomes are stored in batches while the
    /// next handlers run, which makes this the fastest way to consume.
    ///
    /// # Errors
    /// See [`Consumer::receive`].
    pub async fn run<E: fmt::Display>(
        &self,
        concurrency: usize,
        handler: impl AsyncFn(&Delivery) -> Result<(), E>,
    ) -> Result<std::convert::Infallible, Error> {
        let handle = async |delivery: Delivery| {
            let result = tokio::select! {
                biased;
                result = handler(&delivery).instrument(delivery.span()) => result,
                () = delivery.lost() => return,
            };
            match result {
                Ok(()) => delivery.done().detach(),
                Err(reason) => delivery.retry(reason).detach(),
            }
        };
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                delivery = self.receive(), if running.len() < concurrency.max(1) => {
                    running.push(handle(delivery?));
                }
            }
        }
    }

    /// Gives back the messages that were claimed ahead, and waits up to 5 seconds until the engine
    /// has all outcomes. Call it before the process exits, or those messages wait for their lease.
    pub async fn close(self) {
        self.inventory.close();
        let flushed = pin!(self.inventory.wait_until(|state| state.is_flushed().then_some(())));
        // After a timeout, the leases expire.
        let _ = timeout(CLOSE_TIMEOUT, flushed).await;
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.inventory.close();
    }
}
