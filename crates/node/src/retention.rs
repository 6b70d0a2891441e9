//! The retention policy for automatic compaction.

use std::collections::VecDeque;
use std::time::Duration;

use althing_core::Time;

/// How much key history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// Keeps all history until a client compacts it.
    All,
    /// Keeps the history of this duration, plus up to a tenth more.
    Time(Duration),
    /// Keeps this number of revisions.
    Revisions(i64),
}

/// Samples the revision over time, to find the revision that was current one retention period ago.
///
/// Followers take samples too, so that a new leader can compact immediately.
#[derive(Debug)]
pub(crate) struct RevisionTimeline {
    retention: Retention,
    /// Pairs of time and revision, in ascending order.
    samples: VecDeque<(Time, i64)>,
}

/// Number of samples per retention period.
const SAMPLES_PER_PERIOD: u32 = 10;
/// Compaction interval for revision-based retention.
const REVISION_COMPACTION_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between samples.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl RevisionTimeline {
    pub(crate) const fn new(retention: Retention) -> Self {
        Self { retention, samples: VecDeque::new() }
    }

    /// Returns how often to call [`Self::observe`], or `None` if automatic compaction is disabled.
    pub(crate) fn interval(&self) -> Option<Duration> {
        match self.retention {
            Retention::All => None,
            Retention::Time(time) => Some((time / SAMPLES_PER_PERIOD).max(SAMPLE_INTERVAL_MIN)),
            Retention::Revisions(_) => Some(REVISION_COMPACTION_INTERVAL),
        }
    }

    /// Records the current revision. Returns the revision to compact up to, if any.
    pub(crate) fn observe(&mut self, now: Time, revision: i64) -> Option<i64> {
        let age = match self.retention {
            Retention::All => return None,
            Retention::Revisions(count) => return Some(revision - count).filter(|it| *it > 0),
            Retention::Time(age) => age,
        };
        self.samples.push_back((now, revision));
        let is_old = |sample: &(Time, i64)| now.since(sample.0) >= age;
        // Only the newest sample beyond the retention period is still needed.
        let old = self.samples.iter().take_while(|sample| is_old(sample)).count();
        self.samples.drain(..old.saturating_sub(1));
        self.samples.front().filter(|sample| is_old(sample)).map(|(_, revision)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn time_retention_compacts_old_revisions() {
        let mut timeline = RevisionTimeline::new(Retention::Time(Duration::from_secs(100)));
        assert_eq!(timeline.interval(), Some(Duration::from_secs(10)));
        let mut too_old = |seconds: u64| timeline.observe(at(seconds), 2 + seconds as i64);
        for seconds in (0..100).step_by(10) {
            assert_eq!(too_old(seconds), None, "nothing is that old");
        }
        assert_eq!(too_old(100), Some(2));
        assert_eq!(too_old(110), Some(12));
        assert_eq!(too_old(500), Some(112), "no sample was taken in between");
        assert_eq!(too_old(510), Some(112));
        assert!(timeline.samples.len() <= 3, "{:?}", timeline.samples);
    }

    #[test]
    fn revision_retention_keeps_the_newest_revisions() {
        let mut timeline = RevisionTimeline::new(Retention::Revisions(10));
        assert_eq!(timeline.observe(at(0), 10), None);
        assert_eq!(timeline.observe(at(1), 25), Some(15));
    }

    #[test]
    fn unlimited_retention_never_compacts() {
        let mut timeline = RevisionTimeline::new(Retention::All);
        assert_eq!((timeline.interval(), timeline.observe(at(0), 1_000)), (None, None));
    }
}
