//! The interval at which a waiter asks the database again.

use std::time::Duration;

use super::ChangeWaiter;

/// A polling interval that grows exponentially, with jitter to spread out waiters.
///
/// When the queue advances, the interval resets in proportion to the number of members ahead. The
/// next waiter polls soon, and the total rate stays close to that of a single waiter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Polling {
    first: Duration,
    next: Duration,
    longest: Duration,
    ahead: Option<u32>,
}

impl Polling {
    /// Takes the initial and the maximum interval.
    pub(crate) const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, next: first, longest, ahead: None }
    }

    /// Returns the next interval and increases the following one.
    pub(crate) fn next_interval(&mut self) -> Duration {
        let length = self.next.mul_f64(rand::random_range(0.5..1.0));
        self.next = self.next.mul_f64(1.3).min(self.longest);
        length
    }
}

impl ChangeWaiter for Polling {
    async fn wait(&mut self, at_most: Duration) {
        tokio::time::sleep(self.next_interval().min(at_most)).await;
    }

    fn set_members_ahead(&mut self, count: u32) {
        if self.ahead.replace(count) != Some(count) {
            self.next = self.first.saturating_mul(count).min(self.longest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_up_to_the_maximum() {
        let first = Duration::from_millis(1);
        let longest = Duration::from_millis(50);
        let mut polling = Polling::new(first, longest);
        let lengths: Vec<Duration> = (0..40).map(|_| polling.next_interval()).collect();
        assert!(lengths[0] <= first, "{lengths:?}");
        assert!(lengths.iter().all(|length| *length <= longest), "{lengths:?}");
        assert!(lengths[20..].iter().all(|length| *length >= longest / 2), "{lengths:?}");
    }

    #[test]
    fn the_interval_shrinks_as_the_queue_advances() {
        let first = Duration::from_millis(1);
        let longest = Duration::from_millis(50);
        let mut polling = Polling::new(first, longest);
        let mut after = |count| {
            polling.set_members_ahead(count);
            polling.next_interval()
        };
        assert!(after(1000) >= longest / 2);
        assert!(after(10) <= 10 * first);
        assert!(after(1) <= first);
        let stands_still = (0..40).map(|_| after(1)).last();
        assert!(stands_still >= Some(longest / 2), "{stands_still:?}");
    }
}
