//! Moves a message elsewhere before the broker's delivery limit drops it.
//!
//! The broker drops a message whose last delivery ends without an acknowledgement, and a crash can
//! end any delivery. So that delivery starts no work: the reader copies the message at once.

use std::time::Duration;

use althing_engine_api::Error;
use althing_engine_api::backoff::Backoff;
use althing_engine_api::queue::Message;

use super::{ATTEMPTS_HEADER, Holdings, REASON_HEADER};

const PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// With a delivery limit of at least this, a message moves one delivery early, so that it survives
/// a crash during the move.
const RESERVE_FROM: u64 = 5;

/// Whether a message must move on its `delivery`, which counts from 1.
pub(crate) fn must_move(delivery: u64, deliveries_max: u64) -> bool {
    delivery + u64::from(deliveries_max >= RESERVE_FROM) >= deliveries_max
}

impl<H> Holdings<H> {
    /// Returns the headers of the copy in `dead-to`.
    pub(crate) fn limit_headers(&self, message: &Message) -> [(&'static str, String); 2] {
        let attempts = self.update(|state| state.backlog.recall(message));
        let attempts = attempts.map_or(0, |retry| retry.attempts);
        let reason = "the message has reached the broker's delivery limit".to_owned();
        [(REASON_HEADER, reason), (ATTEMPTS_HEADER, attempts.to_string())]
    }

    /// Returns whether `copy` has stored the message in `to`. It repeats that during an outage,
    /// until the consumer closes.
    pub(crate) async fn rescue<F>(&self, message: &Message, to: &str, copy: impl Fn() -> F) -> bool
    where
        F: Future<Output = Result<(), Error>>,
    {
        let id = message.id.as_deref();
        let mut backoff = PAUSE;
        while let Err(error) = copy().await {
            tracing::error!(id, to, %error, "cannot move a message at the broker's delivery limit");
            if !error.is_transient() || self.is_closed() {
                return false;
            }
            backoff.pause().await;
        }
        tracing::warn!(id, to, "moved a message that has reached the broker's delivery limit");
        true
    }
}
