//! Keeps idle consumers from all asking for each message, which only one of them gets.
//!
//! A consumer that finds nothing while others finish messages is one too many. It rests between its
//! looks, for longer each time, until it gets a message. The last winner never rests.

use std::time::Duration;

/// The first and the longest rest.
const REST: (Duration, Duration) = (Duration::from_millis(16), Duration::from_secs(1));

/// What a consumer has seen since it last had or finished a message.
#[derive(Debug, Default)]
pub(super) struct Rivalry {
    /// The number of finished messages at its last look.
    finished: Option<u64>,
    rest: Duration,
}

impl Rivalry {
    pub(super) fn note_empty_look(&mut self, finished: u64) {
        if self.finished.replace(finished).is_some_and(|before| before < finished) {
            self.rest = (self.rest * 4).clamp(REST.0, REST.1);
        }
    }

    /// Returns how long the consumer ignores notifications.
    pub(super) const fn rest(&self) -> Duration {
        self.rest
    }
}
