//! Converts between the system's monotonic clock and the `Time` of the state machines.

use std::time::Instant;

use althing_core::Time;

/// A monotonic clock that starts at zero when the node starts.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn now(self) -> Time {
        Time::from_nanos(u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Converts `time` to an `Instant`, at most one year in the future.
    pub fn instant(self, time: Time) -> Instant {
        /// One year stands in for "never" and does not overflow any timer.
        const YEAR_NANOS: u64 = 365 * 24 * 3600 * 1_000_000_000;
        let latest = Time::from_nanos(self.now().nanos() + YEAR_NANOS);
        self.0 + time.min(latest).since(Time::ZERO)
    }
}
