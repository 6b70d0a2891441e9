//! A consumer of an existing topic, queue or stream: what each outcome does.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{Claimed, GroupName, Message, Outcome, Receipt, Subscription};
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::time::timeout;

use super::{ATTEMPTS_HEADER, Dead, Holdings, REASON_HEADER, text};
use crate::broker::TIMEOUT;

/// The broker's side of one consumer.
#[async_trait]
pub(crate) trait BrokerReader: fmt::Debug + Send + Sync + 'static {
    /// Identifies a received message.
    type Handle: Clone + fmt::Debug + Send + Sync;

    /// Tells the broker that the group needs these messages no more.
    async fn finish(&self, messages: Vec<(Self::Handle, Finish)>) -> Result<(), Error>;

    /// Stores a received message in the topic, queue or subject `to`, with more headers.
    async fn copy(
        &self,
        handle: &Self::Handle,
        message: &Message,
        to: &str,
        headers: &[(&str, &str)],
    ) -> Result<(), Error>;

    /// Waits until the reader has given its messages back, after the holdings are closed.
    async fn stopped(&self);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finish {
    Acknowledge,
    Reject,
}

#[derive(Debug)]
pub(super) struct Consumer<S: BrokerReader> {
    name: GroupName,
    dead: Dead,
    pub(super) holdings: Arc<Holdings<S::Handle>>,
    source: S,
}

impl<S: BrokerReader> Consumer<S> {
    pub(super) const fn new(
        name: GroupName,
        dead: Dead,
        holdings: Arc<Holdings<S::Handle>>,
        source: S,
    ) -> Self {
        Self { name, dead, holdings, source }
    }

    /// Returns how to finish a dead message, or `None` if it must stay.
    async fn bury(&self, receipt: Receipt, reason: &str) -> Result<Option<Finish>, Error> {
        let held = self.holdings.update(|state| {
            let entry = state.backlog.held(receipt)?;
            Some((entry.handle.clone(), entry.message.clone(), entry.attempts.to_string()))
        });
        let Some((handle, message, attempts)) = held else { return Ok(None) };
        let queue = tracing::field::display(&self.name);
        let id = message.id.as_deref();
        let hint = match &self.dead {
            Dead::Keep => "add `dead-to=NAME` or `dead=reject` to the URL".to_owned(),
            Dead::Reject => {
                tracing::warn!(queue, id, reason, "a dead message is rejected");
                return Ok(Some(Finish::Reject));
            }
            Dead::Copy(to) => {
                let to = to.name(self.name.queue());
                let reason = text(reason.trim().as_bytes());
                let headers = [(REASON_HEADER, &*reason), (ATTEMPTS_HEADER, &attempts)];
                match self.source.copy(&handle, &message, &to, &headers).await {
                    Ok(()) => return Ok(Some(Finish::Acknowledge)),
                    Err(error) if error.is_transient() => return Err(error),
                    Err(error) => format!("cannot copy it to {to}: {error}"),
                }
            }
        };
        tracing::error!(
            queue,
            id,
            reason,
            hint,
            "a dead message stays unacknowledged, and later ones with its key wait"
        );
        Ok(None)
    }
}

#[async_trait]
#[prove_send_once]
impl<S: BrokerReader> Subscription for Consumer<S> {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        self.holdings.claim(limit, wait).await
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        self.holdings.renew(receipts)
    }

    /// The backlog changes last, so that a call that has failed can be repeated.
    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        self.settle_with(outcomes, true).await
    }

    async fn settle_with(
        &self,
        outcomes: &[(Receipt, Outcome)],
        is_counted: bool,
    ) -> Result<Vec<bool>, Error> {
        let mut finishes = Vec::with_capacity(outcomes.len());
        for (receipt, outcome) in outcomes {
            finishes.push(match outcome {
                Outcome::Done { .. } => Some(Finish::Acknowledge),
                Outcome::Dead { reason, .. } => self.bury(*receipt, reason).await?,
                Outcome::Retry { .. } | Outcome::Release => None,
            });
        }
        let mut held = Vec::with_capacity(outcomes.len());
        let mut finished = Vec::new();
        self.holdings.update(|state| {
            for ((receipt, _), finish) in outcomes.iter().zip(&finishes) {
                let entry = state.backlog.held(*receipt);
                held.push(entry.is_some());
                finished.extend(entry.zip(*finish).map(|(it, how)| (it.handle.clone(), how)));
            }
        });
        if !finished.is_empty() {
            self.source.finish(finished).await?;
        }
        self.holdings.update(|state| {
            for ((receipt, outcome), finish) in outcomes.iter().zip(finishes) {
                let (due, is_counted) = match outcome {
                    _ if finish.is_some() => {
                        state.backlog.remove(*receipt);
                        continue;
                    }
                    Outcome::Retry { delay } => (clock::now().saturating_add(*delay), is_counted),
                    Outcome::Release => (Duration::ZERO, false),
                    Outcome::Done { .. } | Outcome::Dead { .. } => (Duration::MAX, true),
                };
                state.backlog.put_back(*receipt, due, is_counted);
            }
        });
        Ok(held)
    }

    async fn close(&self) {
        self.holdings.close();
        let _ = timeout(TIMEOUT, self.source.stopped()).await;
    }
}

impl<S: BrokerReader> Drop for Consumer<S> {
    fn drop(&mut self) {
        self.holdings.close();
    }
}
