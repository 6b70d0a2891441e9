//! A token bucket for rate limits.

use std::time::{Duration, Instant};

/// A token bucket, which allows bursts but limits the average rate.
#[derive(Clone, Copy, Debug)]
pub(super) struct TokenBucket {
    tokens: f64,
    refilled_at: Instant,
}

/// The refill rate and capacity of a token bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    /// Tokens added per second.
    pub(super) per_second: f64,
    /// Maximum number of tokens in the bucket.
    pub(super) burst: f64,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub(super) const fn full(rate: Rate, now: Instant) -> Self {
        Self { tokens: rate.burst, refilled_at: now }
    }

    /// Takes one token. Returns `false` if the bucket is empty.
    pub(super) fn take(&mut self, rate: Rate, now: Instant) -> bool {
        self.refill(rate, now);
        let is_available = self.tokens >= 1.0;
        self.tokens -= f64::from(u8::from(is_available));
        is_available
    }

    /// Whether the bucket has refilled completely.
    pub(super) fn is_full(&mut self, rate: Rate, now: Instant) -> bool {
        self.refill(rate, now);
        self.tokens >= rate.burst
    }

    fn refill(&mut self, rate: Rate, now: Instant) {
        let since: Duration = now.saturating_duration_since(self.refilled_at);
        self.tokens = (self.tokens + since.as_secs_f64() * rate.per_second).min(rate.burst);
        self.refilled_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_and_then_the_refill_rate_applies() {
        let rate = Rate { per_second: 10.0, burst: 3.0 };
        let start = Instant::now();
        let mut bucket = TokenBucket::full(rate, start);
        let mut take =
            |milliseconds| bucket.take(rate, start + Duration::from_millis(milliseconds));
        assert_eq!([take(0), take(0), take(0), take(0)], [true, true, true, false]);
        assert_eq!([take(99), take(101), take(102)], [false, true, false]);
        // A long pause refills the bucket only up to its capacity.
        assert_eq!([take(9000), take(9000), take(9000), take(9000)], [true, true, true, false]);
    }

    #[test]
    fn an_unused_bucket_is_full() {
        let rate = Rate { per_second: 10.0, burst: 3.0 };
        let start = Instant::now();
        let mut bucket = TokenBucket::full(rate, start);
        assert!(bucket.is_full(rate, start));
        assert!(bucket.take(rate, start));
        assert!(!bucket.is_full(rate, start));
        assert!(bucket.is_full(rate, start + Duration::from_millis(101)));
    }
}
