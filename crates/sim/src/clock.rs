//! Per-node clocks with offset and drift.

use std::time::Duration;

use althing_core::Time;

/// A node's monotonic clock, with an offset and a drift relative to simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clock {
    /// The clock's reading at the start of the run.
    offset: Time,
    /// The drift in ppm. Positive is fast, negative is slow.
    drift: i64,
}

const MILLION: u64 = 1_000_000;

impl Clock {
    /// # Panics
    /// The drift is -900,000 ppm or less, which almost stops the clock.
    pub(crate) fn new(offset: Time, drift: i64) -> Self {
        assert!(drift > -900_000, "a drift of {drift} ppm almost stops the clock");
        Self { offset, drift }
    }

    /// Returns this clock after a forward jump.
    pub(crate) fn after_jump(self, jump: Duration) -> Self {
        Self { offset: self.offset + jump, ..self }
    }

    /// Returns the clock's reading at the given simulated time.
    pub(crate) fn local_time(self, world: Time) -> Time {
        // Split into millions and remainder to avoid overflow.
        let millions = world.nanos() / MILLION;
        let rest = world.nanos() % MILLION;
        let passed = millions.saturating_mul(self.rate()) + rest * self.rate() / MILLION;
        Time::from_nanos(self.offset.nanos().saturating_add(passed))
    }

    /// Returns the earliest simulated time at which the clock reads at least `local`.
    pub(crate) fn simulated_time_at(self, local: Time) -> Time {
        if local == Time::NEVER {
            return Time::NEVER;
        }
        let elapsed = local.nanos().saturating_sub(self.offset.nanos());
        let millions = elapsed / self.rate();
        let rest = elapsed % self.rate();
        let world = millions.saturating_mul(MILLION);
        Time::from_nanos(world.saturating_add((rest * MILLION).div_ceil(self.rate())))
    }

    /// Returns how many nanoseconds the clock advances per million simulated nanoseconds.
    const fn rate(self) -> u64 {
        MILLION.saturating_add_signed(self.drift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_reached_when_the_clock_shows_it_and_not_before() {
        for drift in [-100_000, -3, 0, 7, 250_000] {
            let clock = Clock::new(Time::from_nanos(77), drift);
            for local in [77, 78, 1_000, 123_456_789, 9_876_543_210_123] {
                let local = Time::from_nanos(local);
                let world = clock.simulated_time_at(local);
                assert!(clock.local_time(world) >= local, "drift {drift}, {local}");
                if world > Time::ZERO {
                    let before = Time::from_nanos(world.nanos() - 1);
                    assert!(clock.local_time(before) < local, "drift {drift}, {local}");
                }
            }
        }
    }
}
