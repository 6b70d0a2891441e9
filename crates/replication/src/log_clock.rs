//! The clock by which a node stamps its commands.

use std::time::{Duration, Instant, SystemTime};

/// A lead of the log beyond this is no ordinary difference between clocks.
const LEAD_MAX: Duration = Duration::from_secs(60);

/// The system's clock, unless the log's time is ahead of that. Then it runs on from the log's
/// time, which would otherwise stand still.
pub(crate) struct LogClock {
    seen: SystemTime,
    seen_at: Instant,
}

impl LogClock {
    pub(crate) fn new(log_time: SystemTime) -> Self {
        let mut clock = Self { seen: SystemTime::UNIX_EPOCH, seen_at: Instant::now() };
        clock.observe(log_time);
        clock
    }

    pub(crate) fn now(&self) -> SystemTime {
        SystemTime::now().max(self.continued())
    }

    pub(crate) fn observe(&mut self, log_time: SystemTime) {
        // Starting again from each entry would lose the time of its commit.
        if log_time <= self.continued() {
            return;
        }

        let jump = log_time.duration_since(self.now()).unwrap_or_default();
        if jump > LEAD_MAX {
            let seconds = jump.as_secs();
            tracing::warn!("the log's time is {seconds} s ahead of this node; check the clocks");
        }
        *self = Self { seen: log_time, seen_at: Instant::now() };
    }

    fn continued(&self) -> SystemTime {
        self.seen + self.seen_at.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_system_unless_the_log_is_ahead() {
        let start = SystemTime::now();
        let mut clock = LogClock::new(start - Duration::from_secs(1));
        let shown = clock.now();
        assert!((start..=SystemTime::now()).contains(&shown));

        let ahead = start + 100 * LEAD_MAX;
        let pause = Duration::from_millis(5);
        for round in 1..=3 {
            clock.observe(ahead);
            std::thread::sleep(pause);
            assert!(clock.now() >= ahead + round * pause);
        }
    }
}
