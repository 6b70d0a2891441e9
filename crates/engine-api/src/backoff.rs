//! Pauses that grow while a request keeps failing or finding nothing.

use std::time::Duration;

/// Pauses that double up to a limit. Each is shortened by a random part of up to a half, so that
/// clients do not retry together.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// Takes the first and the longest pause.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest, next: first }
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.longest);
        pause.mul_f64(rand::random_range(0.5..1.0))
    }

    /// Sleeps for the next pause.
    pub async fn pause(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Starts with the first pause again.
    pub const fn reset(&mut self) {
        self.next = self.first;
    }
}

/// Sleeps after this number of conflicts with other writers, for a random time of up to 64 ms.
pub async fn pause_after_conflicts(count: u32) {
    let longest = Duration::from_millis(1 << count.min(6));
    tokio::time::sleep(rand::random_range(Duration::ZERO..longest)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_again() {
        let mut backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(10));
        for _ in 0..2 {
            for longest in [2, 4, 8, 10, 10].map(Duration::from_secs) {
                assert!((longest / 2..=longest).contains(&backoff.next_pause()));
            }
            backoff.reset();
        }
    }
}
