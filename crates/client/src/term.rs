//! Computes from the local clock how long a holder can rely on a lease.
//!
//! A lease of duration T that is requested at local time s cannot expire before s + T, because the
//! server starts counting when the request arrives. The protected work must be over by then. It is
//! asked to stop earlier, and is killed before s + T with a margin for clock drift.
//!
//! ```text
//! s          s + T/4                    stop           kill    s + T
//! |-- sent --|-- renewals, one by one --|--- grace ----|-margin-|
//! ```

use std::time::Duration;

/// Maximum of the grace period and of the drift margin, which are otherwise fractions of the lease.
const GRACE_AND_MARGIN_MAX: Duration = Duration::from_secs(5);
/// Maximum retry delay, which is otherwise a fraction of the lease.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(250);
/// Maximum lease duration in calculations: ten years, so that deadlines cannot overflow.
const TTL_MAX: Duration = Duration::from_secs(10 * 366 * 86_400);

/// The deadlines of a lease after its last confirmed request, on the holder's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Term {
    sent: Duration,
    ttl: Duration,
    /// Precomputed, because every guard check reads them.
    stop_at: Duration,
    kill_at: Duration,
}

impl Term {
    /// Computes the deadlines of a lease of duration `ttl` whose request was sent at `sent`.
    pub fn new(sent: Duration, ttl: Duration) -> Self {
        let ttl = ttl.min(TTL_MAX);
        let kill_at = sent + ttl - (ttl / 10).min(GRACE_AND_MARGIN_MAX);
        Self { sent, ttl, stop_at: kill_at - grace(ttl), kill_at }
    }

    /// Applies a confirmed renewal. Ignores a response to an older request.
    pub fn confirm(&mut self, sent: Duration, ttl: Duration) {
        if sent >= self.sent {
            *self = Self::new(sent, ttl);
        }
    }

    /// Returns the lease duration, capped at ten years.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns when to send the next renewal.
    pub fn renew_at(&self) -> Duration {
        self.sent + self.ttl / 4
    }

    /// Returns the timeout of one renewal attempt, which leaves time to try several endpoints.
    pub fn answer_max(&self) -> Duration {
        self.ttl / 6
    }

    /// Returns the delay before retrying a failed request.
    pub fn pause(&self) -> Duration {
        (self.ttl / 40).min(RETRY_DELAY_MAX)
    }

    /// Returns when to ask the protected work to stop, unless a renewal is confirmed first.
    pub fn stop_at(&self) -> Duration {
        self.stop_at
    }

    /// Returns when the protected work must have stopped.
    pub fn kill_at(&self) -> Duration {
        self.kill_at
    }

    /// Returns the earliest time at which the lease can expire.
    pub fn ends_at(&self) -> Duration {
        self.sent + self.ttl
    }
}

fn grace(ttl: Duration) -> Duration {
    (ttl / 5).min(GRACE_AND_MARGIN_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn all_deadlines_precede_the_expiry() {
        for milliseconds in [1, 1000, 2000, 10_000, 60_000, 3_600_000] {
            let sent = seconds(100);
            let term = Term::new(sent, Duration::from_millis(milliseconds));
            assert!(sent <= term.renew_at(), "{term:?}");
            assert!(term.renew_at() < term.stop_at(), "{term:?}");
            assert!(term.stop_at() < term.kill_at(), "{term:?}");
            assert!(term.kill_at() < term.ends_at(), "{term:?}");
            // Two endpoints that hang leave time for a third.
            let after_two_attempts = term.renew_at() + 2 * (term.answer_max() + term.pause());
            assert!(after_two_attempts < term.stop_at(), "{term:?}");
        }
    }

    #[test]
    fn the_deadline_counts_from_the_sending() {
        let mut term = Term::new(seconds(100), seconds(10));
        assert_eq!(term.ends_at(), seconds(110));
        term.confirm(seconds(103), seconds(10));
        assert_eq!(
            (term.stop_at(), term.kill_at(), term.ends_at()),
            (seconds(110), seconds(112), seconds(113))
        );
        // A late response to an earlier request does not shorten the term.
        term.confirm(seconds(102), seconds(10));
        assert_eq!(term.ends_at(), seconds(113));
        // The server may have changed the TTL.
        term.confirm(seconds(104), seconds(20));
        assert_eq!((term.ends_at(), term.ttl()), (seconds(124), seconds(20)));
    }

    #[test]
    fn the_maximum_ttl_does_not_overflow() {
        let mut term = Term::new(seconds(100), Duration::MAX);
        term.confirm(seconds(200), Duration::MAX);
        assert!(term.stop_at() < term.ends_at());
        assert_eq!(term.pause(), RETRY_DELAY_MAX);
    }

    #[test]
    fn a_long_lease_is_not_given_up_early() {
        let term = Term::new(seconds(0), seconds(3600));
        assert_eq!(term.stop_at(), seconds(3590));
        assert_eq!(term.kill_at(), seconds(3595));
    }
}
