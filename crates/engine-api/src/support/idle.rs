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
/// The factor by which a message shortens that pause. In a large group, each message goes to
/// another consumer, which would poll for it some 20 times if it started again from the first.
const SPEED_UP: u32 = 8;

/// The schedule of one consumer.
#[derive(Debug, Default)]
pub struct Idle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The previous pause, which each message since has shortened.
    previous: Duration,
    /// Whether it has paused since the last activity.
    has_paused: bool,
    due_in: Option<Duration>,
}

impl Idle {
    /// Records that the group has changed, so that more may follow soon.
    pub fn reset(&self) {
        *self.0.lock() = State::default();
    }

    /// Records that a claim has found a message.
    pub fn note_message(&self) {
        let mut state = self.0.lock();
        *state = State { previous: state.previous / SPEED_UP, ..State::default() };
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
        let (pause, jitter) = match (state.has_paused, is_notified) {
            (false, true) => (SECOND_LOOK, 1.0),
            (false, false) => (state.previous.max(FIRST_PAUSE), jitter),
            (true, true) => (poll, jitter),
            (true, false) => (state.previous.saturating_add(state.previous / 3), jitter),
        };

        (state.previous, state.has_paused) = (pause.min(poll), true);
        state.previous.mul_f64(jitter).min(due_in)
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
    fn a_single_message_costs_few_polls_and_a_stream_is_polled_at_once() {
        let idle = Idle::default();
        let pause = || idle.next_pause(false, SAFETY_POLL);
        let polls_until_slow = || (1..).find(|_| pause() >= SAFETY_POLL * 3 / 4);
        assert!(polls_until_slow() > Some(20));

        idle.note_message();
        assert!(polls_until_slow() <= Some(10));

        (0..3).for_each(|_| idle.note_message());
        assert!(pause() <= FIRST_PAUSE);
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
