//! What a consumer shares with the task that reads from its broker.
//!
//! The broker leaves the messages with a consumer as long as it hears from it. The reader therefore
//! confirms its session often, and a lease starts or is renewed only after a recent confirmation.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing_engine_api::queue::{Claimed, ConsumerSettings, Message, Receipt};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::backlog::Backlog;
use crate::broker::TIMEOUT;

/// A confirmation counts as recent for the lease duration divided by this number.
pub(super) const RECENT_SHARE: u32 = 6;
/// How long ready messages wait for a confirmation before a claim calls that an outage.
const UNCONFIRMED_MAX: Duration = Duration::from_millis(500);

/// A message from the broker.
pub(crate) struct Received<H> {
    pub(crate) handle: H,
    pub(crate) message: Message,
    /// Whether the broker says that it has delivered the message before.
    pub(crate) is_redelivered: bool,
}

#[derive(Debug)]
pub(crate) struct Holdings<H> {
    pub(crate) settings: ConsumerSettings,
    pub(crate) is_ordered: bool,
    state: Mutex<State<H>>,
    changed: Notify,
}

#[derive(Debug)]
pub(super) struct State<H> {
    pub(super) backlog: Backlog<H>,
    /// The start of the last request that showed that the broker holds the messages for us.
    confirmed: Option<Duration>,
    /// Since when claims have found ready messages but no recent confirmation.
    unconfirmed: Option<Duration>,
    /// `None` until the reader has reached the broker or failed.
    health: Option<Result<(), Error>>,
    /// The limit of the claim that waits.
    demand: usize,
    /// The time from which no lease is renewed, because the messages go to another consumer.
    handover: Option<Duration>,
    is_closed: bool,
}

impl<H> Holdings<H> {
    pub(super) fn new(settings: &ConsumerSettings, is_ordered: bool) -> Arc<Self> {
        let state = Mutex::new(State {
            backlog: Backlog::new(),
            confirmed: None,
            unconfirmed: None,
            health: None,
            demand: 0,
            handover: None,
            is_closed: false,
        });
        Arc::new(Self { settings: settings.clone(), is_ordered, state, changed: Notify::new() })
    }

    /// Waits until an empty claim means that there is no message, unless that takes too long.
    pub(super) async fn started(&self) -> Result<(), Error> {
        match timeout(TIMEOUT, self.wait_until(|state| state.health.clone())).await {
            Ok(Err(error)) if !error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let end = clock::now() + wait;
        loop {
            let changed = pin!(self.changed.notified());
            let (now, due) = {
                let now = clock::now();
                let mut state = self.state.lock();
                let may_lease = state.handover.is_none() && self.is_confirmed(&state);
                let is_stalled =
                    !may_lease && state.handover.is_none() && state.backlog.has_ready();
                state.unconfirmed = is_stalled.then(|| state.unconfirmed.unwrap_or(now));
                let claimed = match may_lease {
                    true => {
                        state.backlog.lease(limit, now..now + self.settings.lease, token_by_clock())
                    }
                    false => Vec::new(),
                };
                if !claimed.is_empty() {
                    state.demand = 0;
                    return Ok(claimed);
                }
                if now >= end {
                    state.demand = 0;
                    let starting =
                        || Err(unreached("the consumer waits for its share of messages"));
                    state.health.clone().unwrap_or_else(starting)?;
                    let is_out = state.unconfirmed.is_some_and(|it| now - it >= UNCONFIRMED_MAX);
                    return if is_out { Err(unconfirmed()) } else { Ok(claimed) };
                }
                if std::mem::replace(&mut state.demand, limit) == 0 {
                    self.changed.notify_waiters();
                }
                (now, state.backlog.next_due().filter(|_| may_lease))
            };
            let _ = timeout(due.map_or(end, |due| due.min(end)).saturating_sub(now), changed).await;
        }
    }

    pub(super) fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let now = clock::now();
        let mut state = self.state.lock();
        let is_over = state.handover.is_some_and(|time| time <= now);
        if !is_over && state.confirmed.is_some() && !self.is_confirmed(&state) {
            return Err(unconfirmed());
        }
        let end = now + self.settings.lease;
        Ok(receipts.iter().map(|it| !is_over && state.backlog.renew(*it, end)).collect())
    }

    fn is_confirmed(&self, state: &State<H>) -> bool {
        state.confirmed.is_some_and(|it| clock::since(it) < self.settings.lease / RECENT_SHARE)
    }

    pub(super) fn close(&self) {
        self.update(|state| state.is_closed = true);
    }

    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State<H>) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    async fn wait_until<T>(&self, check: impl Fn(&State<H>) -> Option<T>) -> T {
        loop {
            let changed = pin!(self.changed.notified());
            let found = check(&self.state.lock());
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }
}

/// The methods that the reader task calls.
#[cfg_attr(
    not(all(feature = "amqp", feature = "kafka", feature = "nats")),
    allow(dead_code, reason = "each broker uses only a part")
)]
impl<H> Holdings<H> {
    /// Returns the silence after which the broker should give the messages to another consumer.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.settings.lease + self.settings.lease / RECENT_SHARE
    }

    pub(crate) fn confirm_interval(&self) -> Duration {
        self.settings.lease / RECENT_SHARE / 2
    }

    pub(crate) fn add(&self, messages: impl IntoIterator<Item = Received<H>>) {
        self.update(|state| {
            for Received { handle, message, is_redelivered } in messages {
                let key = message.key.as_deref().filter(|_| self.is_ordered);
                let lane = key.map(crate::broker::hash);
                let retry = is_redelivered.then(|| state.backlog.recall(&message)).flatten();
                state.backlog.add(handle, message, lane, retry);
            }
        });
    }

    /// Records that a request that began at `start` has found the session alive.
    pub(crate) fn confirm(&self, start: Duration) {
        self.update(|state| {
            (state.confirmed, state.unconfirmed) = (state.confirmed.max(Some(start)), None);
        });
    }

    /// Returns whether the broker may have taken the held messages back.
    pub(crate) fn has_lapsed(&self) -> bool {
        let state = self.state.lock();
        let is_old = state.confirmed.is_none_or(|it| clock::since(it) > self.session_timeout());
        is_old && state.backlog.handles().len() > 0
    }

    /// Sets what a claim without messages returns.
    pub(crate) fn report(&self, health: Result<(), Error>) {
        self.update(|state| state.health = Some(health));
    }

    /// Starts no more deliveries, and gives the running ones a lease to end. Returns whether each
    /// has ended or must have stopped.
    pub(crate) fn hand_over(&self) -> bool {
        let now = clock::now();
        let mut state = self.state.lock();
        state.handover.get_or_insert(now + self.settings.lease);
        !state.backlog.has_lease_beyond(now)
    }

    /// Forgets the messages, because the broker has taken them back.
    pub(crate) fn clear(&self) {
        self.update(|state| {
            state.backlog.clear();
            (state.confirmed, state.handover) = (None, None);
        });
    }

    pub(crate) fn count(&self) -> usize {
        self.state.lock().backlog.handles().len()
    }

    pub(crate) fn handles(&self) -> Vec<H>
    where
        H: Clone,
    {
        self.state.lock().backlog.handles().cloned().collect()
    }

    /// Waits until a claim finds no ready message and `is_right` accepts the number of held
    /// messages. Returns the claim's limit.
    pub(crate) async fn demand(&self, is_right: impl Fn(usize) -> bool) -> usize {
        self.wait_until(|state| {
            let is_starved = state.demand > 0 && !state.backlog.has_ready();
            (is_starved && is_right(state.backlog.handles().len())).then_some(state.demand)
        })
        .await
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub(crate) async fn closed(&self) {
        self.wait_until(|state| state.is_closed.then_some(())).await;
    }
}

/// Derives a token from the wall clock, because no broker numbers the deliveries of one message
/// across consumers and retries.
fn token_by_clock() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)
}

fn unconfirmed() -> Error {
    unreached("the broker does not confirm the consumer's session")
}

fn unreached(message: &str) -> Error {
    Error::new(ErrorKind::Unreachable, message)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_demand_ends_with_its_claim() {
        let lease = Duration::from_secs(30);
        let retention = Duration::ZERO;
        let settings = ConsumerSettings { lease, attempts_max: 1, prefetch_max: 9, retention };
        let holdings = Holdings::<()>::new(&settings, true);
        holdings.report(Ok(()));
        let mut claim = pin!(holdings.claim(3, Duration::from_millis(500)));
        let wanted = || holdings.demand(|_| true).now_or_never();
        assert!(claim.as_mut().now_or_never().is_none());
        assert_eq!(wanted(), Some(3));
        assert!(claim.await.expect("the broker is there").is_empty());
        assert_eq!(wanted(), None);
    }

    #[tokio::test]
    async fn messages_without_a_confirmed_session_are_an_outage() {
        let lease = Duration::from_secs(600);
        let retention = Duration::ZERO;
        let settings = ConsumerSettings { lease, attempts_max: 1, prefetch_max: 9, retention };
        let holdings = Holdings::new(&settings, true);
        holdings.report(Ok(()));
        holdings.add([Received { handle: (), message: Message::new("a"), is_redelivered: false }]);
        let error = holdings.claim(1, 2 * UNCONFIRMED_MAX).await.expect_err("it is not empty");
        assert!(error.is_transient());
        holdings.confirm(clock::now());
        assert_eq!(holdings.claim(1, Duration::ZERO).await.expect("it is confirmed").len(), 1);
    }
}
