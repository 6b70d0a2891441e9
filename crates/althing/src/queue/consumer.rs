//! A consumer of one group, or of several in order of priority.

use std::convert::Infallible;
use std::fmt;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::Delivery;
use super::inventory::{Inventory, State};
use crate::Error;

/// Maximum time that [`Consumer::close`] waits for the engine.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Receives the messages of one group, in competition with its other consumers.
///
/// Several tasks can share a consumer by reference. It reconnects without limit while the engine is
/// unreachable, and creates its group again if that vanishes. Dropping it gives back the messages
/// that it has claimed ahead.
#[derive(Debug)]
pub struct Consumer {
    /// One for each group, by falling priority.
    inventories: Vec<Arc<Inventory>>,
}

impl Consumer {
    pub(super) fn new(inventory: Arc<Inventory>) -> Self {
        Self { inventories: vec![inventory] }
    }

    /// Returns a consumer that also receives from `lower` while this one has no ready message.
    /// Each keeps its settings.
    #[must_use]
    pub fn then(mut self, mut lower: Self) -> Self {
        self.update(|state| state.has_lower = true);
        self.inventories.append(&mut lower.inventories);
        self
    }

    /// Waits for the next message. A cancelled call loses none.
    ///
    /// # Errors
    /// The engine denies access, or keeps failing for another reason than being unreachable.
    pub async fn receive(&self) -> Result<Delivery, Error> {
        if let [only] = &self.inventories[..] {
            return only.receive().await;
        }
        // A group claims only once those before it are drained. Each of its changes wakes this
        // task.
        let mut receives = Vec::new();
        let receive_first = poll_fn(|context| {
            for (index, inventory) in self.inventories.iter().enumerate() {
                if index == receives.len() {
                    receives.push(Box::pin(inventory.receive()));
                }
                let received = receives[index].poll_unpin(context);
                if received.is_ready() || index + 1 == self.inventories.len() || !inventory.yields()
                {
                    return received;
                }
            }
            Poll::Pending
        });
        receive_first.await
    }

    /// Like [`Consumer::receive`], but returns `None` if the engine has no message for this
    /// consumer within `wait`. It waits longer for a claim that is on its way.
    ///
    /// # Errors
    /// The engine is unreachable at the end of the wait. See also [`Consumer::receive`].
    pub async fn receive_within(&self, wait: Duration) -> Result<Option<Delivery>, Error> {
        let nothing = async {
            sleep(wait).await;
            for inventory in &self.inventories {
                inventory.wait_until(|state| state.verdict()).await?;
            }
            Ok(None)
        };
        tokio::select! {
            biased;
            delivery = self.receive() => delivery.map(Some),
            nothing = nothing => nothing,
        }
    }

    /// Returns whether a message is claimed ahead, so that [`Consumer::receive`] needs no request.
    #[cfg(feature = "jobs")]
    pub(crate) fn has_buffered(&self) -> bool {
        self.inventories.iter().any(|it| it.has_buffered())
    }

    /// Passes messages to `handler`, up to `concurrency` at a time, until an error or until this
    /// call is cancelled. `Ok` completes a message, and `Err` retries it with that reason.
    ///
    /// Cancelling this call gives the running messages back without counting an attempt. So does a
    /// panic, except for the message whose handler has panicked.
    ///
    /// A handler is cancelled at its time limit, or if its lease is lost. The outcomes are stored
    /// in batches while the next handlers run, which makes this the fastest way to consume.
    ///
    /// # Errors
    /// See [`Consumer::receive`].
    pub async fn run<E: fmt::Display>(
        &self,
        concurrency: usize,
        handler: impl AsyncFn(&Delivery) -> Result<(), E>,
    ) -> Result<Infallible, Error> {
        self.run_until(pending(), concurrency, handler).await?;
        pending().await
    }

    /// Like [`Consumer::run`]. When `stop` resolves, it starts no more messages, and returns after
    /// the running handlers have ended. Then [`close`](Consumer::close) the consumer.
    ///
    /// # Errors
    /// See [`Consumer::receive`].
    pub async fn run_until<E: fmt::Display>(
        &self,
        stop: impl Future<Output = ()>,
        concurrency: usize,
        handler: impl AsyncFn(&Delivery) -> Result<(), E>,
    ) -> Result<(), Error> {
        self.update(|state| state.wants_isolation |= concurrency > 1);
        let handle = async |mut delivery: Delivery| {
            delivery.release_on_drop();
            let work = async { handler(&delivery).await }.instrument(delivery.span());
            let result = tokio::select! {
                biased;
                result = AssertUnwindSafe(work).catch_unwind() => Some(result),
                () = delivery.lost() => None,
            };
            match result {
                Some(Ok(Ok(()))) => delivery.done().detach(),
                Some(Ok(Err(reason))) => delivery.retry(reason).detach(),
                Some(Err(panic)) => {
                    delivery.retry_after(Duration::ZERO, "the handler panicked").detach();
                    resume_unwind(panic);
                }
                None => delivery.give_up().detach(),
            }
        };
        let (mut stop, mut running) = (pin!(stop), FuturesUnordered::new());
        loop {
            tokio::select! {
                biased;
                () = &mut stop => break,
                Some(()) = running.next() => {}
                delivery = self.receive(), if running.len() < concurrency.max(1) => {
                    running.push(handle(delivery?));
                }
            }
        }
        self.update(State::release_all_buffered);
        running.collect::<()>().await;
        Ok(())
    }

    /// Gives back the messages that were claimed ahead, and waits up to 5 seconds until the engine
    /// has all outcomes. Call it before the process exits, or those messages wait for their lease.
    pub async fn close(self) {
        self.inventories.iter().for_each(|it| it.close());
        let is_flushed = |state: &mut State| state.is_flushed().then_some(());
        let flushed = join_all(self.inventories.iter().map(|it| it.wait_until(is_flushed)));
        if timeout(CLOSE_TIMEOUT, flushed).await.is_err() {
            tracing::warn!("the engine does not answer; claimed messages return after their lease");
        }
    }

    fn update(&self, change: impl Fn(&mut State)) {
        self.inventories.iter().for_each(|it| it.update(&change));
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.inventories.iter().for_each(|it| it.close());
    }
}
