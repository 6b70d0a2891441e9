//! Claims messages for a consumer, and keeps its subscription and its group in place.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::engine::{ConsumerSettings, MessageQueues, Subscription};
use super::inventory::{Inventory, State};
use super::retry::Failures;
use super::telemetry;
use crate::term::Term;
use crate::{Error, clock};

/// The time without a message after which a consumer checks that its group exists.
const GROUP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The time that a broker gets to finish deleting a group, before it is created again.
const DELETION_TIME: Duration = Duration::from_secs(1);

/// The source of one consumer's messages.
pub(super) struct Source {
    pub(super) inventory: Arc<Inventory>,
    pub(super) queues: Arc<dyn MessageQueues>,
    /// Whether a group that has vanished is created again.
    pub(super) keeps_group: bool,
}

/// A subscription, and how it was made.
pub(super) struct Subscribed {
    pub(super) engine: Arc<dyn Subscription>,
    /// Whether the engine allows one attempt more than the consumer.
    isolates: bool,
}

/// What a consumer does next.
enum Demand {
    Claim(usize),
    Subscribe,
}

impl Source {
    pub(super) async fn subscribe(&self) -> Result<Subscribed, Error> {
        let Inventory { name, settings, .. } = &*self.inventory;
        let isolates = self.inventory.update(|state| self.must_isolate(state));
        let attempts_max = settings.attempts_max.saturating_add(isolates.into());
        let settings = ConsumerSettings { attempts_max, ..settings.clone() };
        Ok(Subscribed { engine: self.queues.subscribe(name, &settings).await?, isolates })
    }

    /// Like [`Self::subscribe`], until it succeeds.
    pub(super) async fn subscribe_again(&self) -> Subscribed {
        let mut failures = Failures::default();
        loop {
            match self.subscribe().await {
                Ok(subscribed) => return subscribed,
                Err(error) => self.report(&mut failures, error).await,
            }
            self.inventory.wait_until(|state| state.error.is_none().then_some(())).await;
        }
    }

    /// Claims on demand. Returns when it needs a new subscription and holds no message.
    ///
    /// A claim is never cancelled, because its messages would wait for their lease.
    pub(super) async fn claim(&self, subscribed: &Subscribed, wait: Duration) {
        let (inventory, Subscribed { engine, isolates }) = (&self.inventory, subscribed);
        let ConsumerSettings { lease, attempts_max, prefetch_max, .. } = inventory.settings;
        let (mut failures, mut group_seen, mut is_stale) =
            (Failures::default(), clock::now(), false);
        loop {
            let demand = |state: &mut State| {
                let is_outdated = is_stale || self.must_isolate(state) != *isolates;
                match (state.is_closed, is_outdated && state.holds.is_empty()) {
                    (true, _) => None,
                    (false, true) => Some(Demand::Subscribe),
                    (false, false) => state.start_claim(prefetch_max).map(Demand::Claim),
                }
            };
            let Demand::Claim(limit) = inventory.wait_until(demand).await else { return };
            let start = clock::now();
            let claimed = engine.claim(limit, wait).await;
            telemetry::record_receive(&inventory.name, start, &claimed);
            let (messages, error) =
                claimed.map_or_else(|it| (Vec::new(), Some(it)), |it| (it, None));
            if !messages.is_empty() {
                group_seen = start;
            }
            if *isolates && messages.iter().any(|it| it.attempt > attempts_max) {
                let name = &inventory.name;
                tracing::warn!("a message of {name} was in a crash; its last attempt runs alone");
            }
            let (term, attempts) = (Term::new(start, lease), (attempts_max, *isolates));
            inventory.update(|state| state.end_claim(messages, limit, term, attempts));
            let is_final = error.as_ref().is_some_and(|it| !failures.may_retry(it));
            if self.keeps_group && (is_final || clock::since(group_seen) > GROUP_CHECK_INTERVAL) {
                // An engine that cannot answer this fails the claims too, which are reported.
                let was_gone = self.restore_group().await.unwrap_or(false);
                (group_seen, is_stale) = (clock::now(), is_stale || was_gone);
                if was_gone {
                    continue;
                }
            }
            match error {
                None => failures = Failures::default(),
                Some(error) => self.report(&mut failures, error).await,
            }
        }
    }

    /// A single attempt means that the work must not start twice.
    fn must_isolate(&self, state: &State) -> bool {
        state.wants_isolation && self.inventory.settings.attempts_max > 1
    }

    /// Creates the group if it has vanished, and returns whether it had.
    async fn restore_group(&self) -> Result<bool, Error> {
        let name = &self.inventory.name;
        if self.queues.has_group(name).await? {
            return Ok(false);
        }
        sleep(DELETION_TIME).await;
        tracing::warn!(
            "the group {name} was deleted or the engine lost it, so its messages are gone; \
             creating it again"
        );
        // If this fails, the new subscription creates it or reports why not.
        let _ = self.queues.create_group(name).await;
        Ok(true)
    }

    /// Pauses after an error that may pass, and gives any other to the next receiver.
    async fn report(&self, failures: &mut Failures, error: Error) {
        match failures.may_retry(&error) {
            true => failures.pause("cannot receive messages", &error).await,
            false => self.inventory.update(|state| state.error = Some(error)),
        }
    }
}
