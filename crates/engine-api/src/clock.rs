//! A monotonic clock that keeps running during system suspend, for lease deadlines.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime};

use rustix::time::clock_gettime;

/// Maximum sleep before the clock is read again. Timers stop during suspend; this clock does not.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One moment on all three clocks. It is set once [`follow_paused_time`] has been called.
static ORIGIN: OnceLock<(Instant, Duration, SystemTime)> = OnceLock::new();

/// Returns the monotonic time since an unspecified start.
pub fn now() -> Duration {
    paused().map_or_else(continuous, |(monotonic, _)| monotonic)
}

/// Returns the time of day, which follows a paused clock as [`now`] does.
pub fn system_time() -> SystemTime {
    paused().map_or_else(SystemTime::now, |(_, time)| time)
}

/// Makes this module follow Tokio's clock within each runtime that has paused it. That costs three
/// more readings a call, so only the `mem:` engine asks for it.
pub fn follow_paused_time() {
    ORIGIN.get_or_init(|| (Instant::now(), continuous(), SystemTime::now()));
}

fn paused() -> Option<(Duration, SystemTime)> {
    #[cfg(feature = "simulation")]
    if let Some(elapsed) = althing_spawn::simulation::elapsed() {
        return Some((elapsed, althing_spawn::simulation::time_of_day()?));
    }

    let &(origin, monotonic, time) = ORIGIN.get()?;
    let before = Instant::now();
    let reading = tokio::time::Instant::now().into_std();
    // Tokio has no call that tells whether it is paused.
    if (before..=Instant::now()).contains(&reading) {
        return None;
    }
    let ahead = reading.saturating_duration_since(origin);
    let behind = origin.saturating_duration_since(reading);
    Some(((monotonic + ahead).saturating_sub(behind), time + ahead - behind))
}

fn continuous() -> Duration {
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
