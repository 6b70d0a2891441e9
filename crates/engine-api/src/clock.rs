//! A monotonic clock that keeps running during system suspend, for lease deadlines.

use std::time::Duration;

use rustix::time::clock_gettime;

/// Maximum sleep before the clock is read again. Timers stop during suspend; this clock does not.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Former name of [`POLL_INTERVAL`].
#[deprecated(since = "0.2.0", note = "use `POLL_INTERVAL`")]
pub const LOOK: Duration = POLL_INTERVAL;

/// Returns the monotonic time since an unspecified start.
pub fn now() -> Duration {
    let time = clock_gettime(althing_os::CONTINUOUS_CLOCK);
    let seconds = u64::try_from(time.tv_sec).expect("the clock is not negative");
    let nanoseconds = u32::try_from(time.tv_nsec).expect("nanoseconds are below one second");
    Duration::new(seconds, nanoseconds)
}

/// Returns the time elapsed since `time`, or zero if `time` is in the future.
pub fn since(time: Duration) -> Duration {
    now().saturating_sub(time)
}

/// Sleeps until [`now`] reaches `time`.
pub async fn wait_until(time: Duration) {
    while let Some(rest) = time.checked_sub(now()).filter(|rest| !rest.is_zero()) {
        tokio::time::sleep(rest.min(POLL_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wait_until_returns_at_or_after_the_deadline() {
        let start = now();
        wait_until(start).await;
        let end = start + Duration::from_millis(30);
        wait_until(end).await;
        assert!(now() >= end);
    }
}
