//! Decides when a consumer that has found no message asks again.

use std::time::Duration;

use tokio::time::timeout;

use crate::sync::Mutex;

/// The default interval of the poll that finds a message whose notification was lost.
pub const SAFETY_POLL: Duration = Duration::from_secs(2);
/// The time after some activity at which a notified consumer looks once more. That finds what
/// arrived before its subscription, and what a sender stored within a pause between notifications.
pub const SECOND_LOOK: Duration = Duration::from_millis(25);
/// The first pause of a consumer that polls.
const FIRST_PAUSE: Duration = Duration::from_millis(4);

/// The schedule of one consumer.
#[derive(Debug, Default)]
pub struct Idle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The previous pause, or `None` after some activity.
    previous: Option<Duration>,
    due_in: Option<Duration>,
}

impl Idle {
    /// Records that the group has changed, so that more may follow soon.
    pub fn reset(&self) {
        *self.0.lock() = State::default();
    }

    /// Records when a delay or a lease ends next, which no notification announces.
    pub fn set_due_in(&self, time: Option<Duration>) {
        self.0.lock().due_in = time;
    }

    /// Waits until it is `woken`, or until the next request is due, but no longer than `poll`.
    pub async fn wait(&self, is_notified: bool, poll: Duration, woken: impl Future) {
        if timeout(self.next_pause(is_notified, poll), woken).await.is_ok() {
            self.reset();
        }
    }

    fn next_pause(&self, is_notified: bool, poll: Duration) -> Duration {
        let mut state = self.0.lock();
        // A message that is due but was not delivered is locked by another claim. That claim can
        // fail without a notification, so the consumer polls.
        let (due_in, is_notified) = match state.due_in {
            Some(Duration::ZERO) => (Duration::MAX, false),
            time => (time.unwrap_or(Duration::MAX), is_notified),
        };
        let jitter = rand::random_range(0.75..1.0);
        let (pause, jitter) = match (state.previous, is_notified) {
            (None, true) => (SECOND_LOOK, 1.0),
            (None, false) => (FIRST_PAUSE, jitter),
            (Some(_), true) => (poll, jitter),
            (Some(previous), false) => (previous.saturating_add(previous / 3), jitter),
        };
        state.previous.insert(pause.min(poll)).mul_f64(jitter).min(due_in)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notified_consumer_looks_once_more_and_then_only_for_safety() {
        let idle = Idle::default();
        for _ in 0..2 {
            assert_eq!(idle.next_pause(true, SAFETY_POLL), SECOND_LOOK);
            assert!(idle.next_pause(true, SAFETY_POLL) >= SAFETY_POLL * 3 / 4);
            idle.set_due_in(Some(SAFETY_POLL / 2));
            assert_eq!(idle.next_pause(true, SAFETY_POLL), SAFETY_POLL / 2);
            idle.reset();
        }
    }

    #[test]
    fn a_message_that_another_claim_locks_is_not_polled_in_a_tight_loop() {
        let idle = Idle::default();
        idle.set_due_in(Some(Duration::ZERO));
        let pauses: Vec<_> = (0..40).map(|_| idle.next_pause(true, SAFETY_POLL)).collect();
        assert!(pauses[0] <= FIRST_PAUSE && pauses[0] > Duration::ZERO, "{pauses:?}");
        assert!((SAFETY_POLL / 2..=SAFETY_POLL).contains(&pauses[39]), "{pauses:?}");
    }
}
