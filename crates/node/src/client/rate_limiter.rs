//! Per-user request rate limits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use althing_keyspace::{Principal, Rejection};
use parking_lot::Mutex;

use super::token_bucket::{Rate, TokenBucket};

/// Limits the request rate of each user, so that one user cannot starve the others. Anonymous
/// callers are indistinguishable and are not limited.
pub(super) struct RateLimiter {
    rate: Rate,
    buckets: Mutex<HashMap<Arc<str>, TokenBucket>>,
}

/// At this number of buckets, the full ones are discarded.
const PRUNE_THRESHOLD: usize = 10_000;

impl RateLimiter {
    /// Allows `per_second` requests per user, with bursts of twice as many. Zero disables the
    /// limit.
    pub(super) fn new(per_second: u32) -> Self {
        let per_second = f64::from(per_second);
        Self { rate: Rate { per_second, burst: 2.0 * per_second }, buckets: Mutex::default() }
    }

    /// Counts a request against the user's limit.
    ///
    /// # Errors
    /// Fails if the user has exceeded the limit.
    pub(super) fn admit(&self, principal: &Principal) -> Result<(), Rejection> {
        let Principal::User { name, .. } = principal else { return Ok(()) };
        if self.rate.per_second == 0.0 {
            return Ok(());
        }
        let now = Instant::now();
        let mut buckets = self.buckets.lock();
        let bucket = match buckets.get_mut(name) {
            Some(bucket) => bucket,
            None => {
                // Certificates can contain any name, so the number of users does not bound this
                // map.
                if buckets.len() >= PRUNE_THRESHOLD {
                    buckets.retain(|_, bucket| !bucket.is_full(self.rate, now));
                }
                let full = TokenBucket::full(self.rate, now);
                buckets.entry(Arc::clone(name)).or_insert(full)
            }
        };
        if bucket.take(self.rate, now) { Ok(()) } else { Err(Rejection::TooManyRequests) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(rate_limiter: &RateLimiter, principal: &Principal, count: usize) -> usize {
        (0..count).filter(|_| rate_limiter.admit(principal).is_ok()).count()
    }

    #[test]
    fn one_user_over_the_limit_does_not_affect_others() {
        let rate_limiter = RateLimiter::new(1);
        let busy = Principal::user("wild", 1);
        let calm = Principal::user("calm", 1);
        // The bucket refills during the test, so a few more requests may pass.
        assert!((2..100).contains(&admitted(&rate_limiter, &busy, 1000)));
        assert_eq!(admitted(&rate_limiter, &calm, 2), 2);
        assert_eq!(admitted(&rate_limiter, &Principal::Anonymous, 1000), 1000);
        assert_eq!(admitted(&RateLimiter::new(0), &busy, 1000), 1000);
    }

    #[test]
    fn the_buckets_of_idle_users_are_pruned() {
        let rate_limiter = RateLimiter::new(u32::MAX);
        for number in 0..3 * PRUNE_THRESHOLD {
            rate_limiter
                .admit(&Principal::user(number.to_string(), 0))
                .expect("the user's first request");
        }
        let kept = rate_limiter.buckets.lock().len();
        assert!(kept <= PRUNE_THRESHOLD + 1, "{kept}");
    }
}
