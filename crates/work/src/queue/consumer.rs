//! A consumer of one group, or of several in order of priority.

use std::future::poll_fn;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::Error;
use althing_macros::compile_once;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::inventory::{ConsumerState, KnownTasks, State};
use super::{Delivery, GroupReport, Queue};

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
    inventories: Vec<Arc<ConsumerState>>,
    /// The connection of the first group.
    pub(crate) client: Client,
}

impl Consumer {
    pub(super) fn new(client: Client, inventory: Arc<ConsumerState>) -> Self {
        Self { inventories: vec![inventory], client }
    }

    /// Returns a consumer that also receives from `lower` while this one has no ready message.
    /// Each keeps its settings.
    #[must_use]
    pub fn then(mut self, mut lower: Self) -> Self {
        self.update(|state| state.has_lower_priority = true);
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

        // A group claims only once those before it are empty. A change in any of them wakes this
        // task.
        let mut receives = Vec::new();
        let receive_first = poll_fn(|context| {
            for (index, inventory) in self.inventories.iter().enumerate() {
                if index == receives.len() {
                    receives.push(Box::pin(inventory.receive()));
                }
                let received = receives[index].poll_unpin(context);
                if received.is_ready()
                    || index + 1 == self.inventories.len()
                    || !inventory.try_yield_to_lower()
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
                inventory.wait_until(|state| state.result_at_timeout()).await?;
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
        self.inventories.iter().any(|inventory| inventory.has_buffered())
    }

    /// Gives back the messages that were claimed ahead, and waits up to 5 seconds until the engine
    /// has all outcomes. Call it before the process exits, or those messages wait for their lease.
    #[compile_once]
    pub async fn close(self) {
        self.inventories.iter().for_each(|inventory| inventory.close());
        let is_flushed = |state: &mut State| state.is_flushed().then_some(());
        let flushed =
            join_all(self.inventories.iter().map(|inventory| inventory.wait_until(is_flushed)));
        if timeout(CLOSE_TIMEOUT, flushed).await.is_err() {
            logging::warn!("the engine does not answer; claimed messages return after their lease");
        }
    }

    /// Returns its groups, for people to read.
    pub(crate) fn describe_groups(&self) -> String {
        Vec::from_iter(self.inventories.iter().map(|inventory| inventory.name.to_string()))
            .join(",")
    }

    pub(crate) fn reporter(&self) -> Reporter {
        Reporter(self.inventories.iter().map(Arc::downgrade).collect())
    }

    /// Tells it which tasks its worker can run, so that an unknown one never counts as a crash.
    #[doc(hidden)]
    pub fn set_known_tasks(&self, tasks: KnownTasks) {
        self.update(|state| state.known_tasks = Some(tasks.clone()));
    }

    pub(crate) fn enable_crash_isolation(&self) {
        self.update(|state| state.wants_isolation = true);
    }

    pub(crate) fn release_buffered(&self) {
        self.update(State::release_all_buffered);
    }

    /// Returns whether a ready message waits only for its turn, under a rate or a timed pause.
    pub(crate) async fn is_rate_limited(&self) -> Result<bool, Error> {
        let is_paced = |state: &mut State| {
            state.waits_for_turn || state.rules.rate.is_some() && state.empty_until < Duration::MAX
        };
        // A claim of this consumer can have taken the last message during the count.
        let is_busy = |state: &mut State| state.is_claiming || !state.holds.is_empty();

        for inventory in &self.inventories {
            if inventory.update_without_waking(is_paced)
                && let Some(counts) = self.client.queues().await?.counts(&inventory.name).await?
                && (counts.ready > 0 || inventory.update_without_waking(is_busy))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a task for it is in the outbox, or has left that since its last claim.
    pub(crate) async fn has_unrelayed(&self) -> Result<bool, Error> {
        for inventory in &self.inventories {
            let queue = Queue::new(&self.client, inventory.name.queue());
            if queue.has_unrelayed().await? || queue.has_startable().await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) async fn wait_until_nothing_held(&self) {
        for inventory in &self.inventories {
            inventory.wait_until(|state| state.holds.is_empty().then_some(())).await;
        }
    }

    fn update(&self, change: impl Fn(&mut State)) {
        self.inventories.iter().for_each(|inventory| inventory.update(&change));
    }
}

/// Reads the reports of one consumer, without keeping it alive.
#[derive(Debug)]
pub(crate) struct Reporter(Vec<Weak<ConsumerState>>);

impl Reporter {
    /// Leaves out the groups without a limit or an error.
    pub(crate) fn reports(&self) -> Vec<GroupReport> {
        let report = |inventory: Arc<ConsumerState>| {
            let (rules, error) = inventory.update_without_waking(|state| {
                let latest = state.failures.iter().flatten().max_by_key(|error| error.last);
                (state.rules, latest.filter(|error| error.is_current()).cloned())
            });
            (rules.has_shared_limit() || error.is_some()).then(|| GroupReport {
                group: inventory.name.to_string(),
                rate: rules.rate,
                max_running: rules.running_max,
                error,
            })
        };
        self.0.iter().filter_map(Weak::upgrade).filter_map(report).collect()
    }
}

// A panic of the program cannot interrupt a change of the state, because no handler runs during
// one.
impl UnwindSafe for Consumer {}
impl RefUnwindSafe for Consumer {}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.inventories.iter().for_each(|inventory| inventory.close());
    }
}
