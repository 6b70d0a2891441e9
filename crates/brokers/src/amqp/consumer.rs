//! A consumer, whose lease is the heartbeat of a connection of its own.
//!
//! The broker closes a connection after two to three silent heartbeat intervals, and takes its
//! messages back. An acknowledgement is valid only on its channel, so a late one has no effect. A
//! queue also requeues the messages when it loses contact with the consumer's node, so a renewal
//! must reach the queue's leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::queue::{Claimed, ConsumerSettings, Outcome, Receipt, Subscription};
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::link::Endpoints;
use super::session::{Session, Signals};
use super::topology::Group;

/// A pause in the deliveries after which a claim returns with fewer messages than its limit.
const LINGER: Duration = Duration::from_millis(3);
/// The interval at which a consumer looks for ended back-offs and for unclaimed messages.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Consumer {
    endpoints: Arc<Endpoints>,
    group: Group,
    settings: ConsumerSettings,
    signals: Signals,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    session: Option<Session>,
    sessions: u64,
    /// When the last request started that showed the session to be alive.
    alive_at: Duration,
}

impl Consumer {
    pub(super) fn start(
        endpoints: Arc<Endpoints>,
        group: Group,
        settings: ConsumerSettings,
    ) -> Arc<Self> {
        let signals = Signals::default();
        let state = Default::default();
        let consumer = Arc::new(Self { endpoints, group, settings, signals, state });
        althing_spawn::task(Self::tend(Arc::downgrade(&consumer), consumer.signals.clone()));
        consumer
    }

    async fn tend(consumer: Weak<Self>, signals: Signals) {
        loop {
            let _ = timeout(TICK, signals.requests.notified()).await;
            let Some(consumer) = consumer.upgrade() else { return };
            if let Err(error) = consumer.state.lock().await.run(|it| Box::pin(it.tend())).await {
                tracing::debug!(%error, "a consumer lost its connection");
            }
            drop(consumer);
        }
    }

    async fn connect(&self, state: &mut State) -> Result<(), Error> {
        let heartbeat = self.settings.lease.as_millis().div_ceil(2000) as u16;
        let start = clock::now();
        let link = Arc::new(self.endpoints.connect(heartbeat).await?);
        state.sessions += 1;
        let Self { endpoints, group, settings, signals, .. } = self;
        let session = Session::open(
            (endpoints.clone(), link.clone()),
            state.sessions,
            group,
            settings,
            signals,
        );
        (state.session, state.alive_at) = (Some(link.limit(session).await?), start);
        Ok(())
    }

    /// Drops the session if the broker has ended it, for example while this process was paused.
    async fn verify(&self, state: &mut State) {
        if clock::since(state.alive_at) > self.settings.lease / 4 {
            state.ping().await;
        }
    }
}

impl State {
    /// Runs `action` if there is a session. An error or a cancellation ends the session.
    async fn run<T: Default>(
        &mut self,
        action: impl for<'a> FnOnce(&'a mut Session) -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        let Some(mut session) = self.session.take().filter(|it| it.link.is_open()) else {
            return Ok(T::default());
        };
        let result = session.link.clone().limit(action(&mut session)).await?;
        self.session = Some(session);
        Ok(result)
    }

    async fn ping(&mut self) {
        self.alive_at = clock::now();
        // A failed ping drops the session, which is how the caller learns of the failure.
        let _ = self.run(|session| Box::pin(session.ping())).await;
    }
}

#[async_trait]
#[prove_send_once]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let deadline = clock::now() + wait;
        let mut is_quiet = false;
        loop {
            let mut state = self.state.lock().await;
            if state.session.is_none() {
                self.connect(&mut state).await?;
            }
            let (offered, has_credit) = state.run(|it| Box::pin(it.collect(limit))).await?;
            let remaining = deadline.saturating_sub(clock::now());
            if offered > 0 && (offered >= limit || !has_credit || is_quiet || remaining.is_zero()) {
                self.verify(&mut state).await;
                return state.run(|session| Box::pin(session.claim(limit))).await;
            }
            drop(state);
            if remaining.is_zero() {
                return Ok(Vec::new());
            }
            if has_credit {
                let pause = if offered > 0 { LINGER } else { TICK.min(remaining) };
                let start = clock::now();
                let arrival = self.signals.messages.notified();
                // A message after a long pause is probably alone, so the claim does not wait for
                // more.
                is_quiet =
                    timeout(pause, arrival).await.is_err() || clock::since(start) > 2 * LINGER;
            }
        }
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        let mut state = self.state.lock().await;
        state.ping().await;
        let holds = |receipt: &Receipt| state.session.as_ref().is_some_and(|it| it.holds(*receipt));
        Ok(receipts.iter().map(holds).collect())
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let mut state = self.state.lock().await;
        self.verify(&mut state).await;
        let owned = outcomes.to_vec();
        let mut held =
            state.run(|it| Box::pin(async move { it.settle(&owned, is_counted).await })).await?;
        held.resize(outcomes.len(), false);
        Ok(held)
    }

    async fn close(&self) {
        let mut state = self.state.lock().await;
        // After an error, the broker takes the messages back itself.
        let _ = state.run(|session| Box::pin(session.close())).await;
        state.session = None;
    }
}
