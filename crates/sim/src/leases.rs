//! Checks that leases never expire early and are not renewed after expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::Time;

/// Compares acknowledged grants and renewals with lease expiry. A lease must last its full TTL,
/// measured by the leader's clock from the time of the request. An expired lease must not be
/// renewed.
#[derive(Debug)]
pub(crate) struct Leases {
    leases: BTreeMap<i64, Lease>,
    /// Maximum clock drift in ppm.
    drift_max: u32,
    /// Set after a clock jump, which disables the check for early expiry.
    has_leapt: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    ttl: Duration,
    /// The request time of the latest acknowledged grant or renewal.
    asked: Option<Time>,
    /// When the first node applied the expiry.
    ended: Option<Time>,
}

impl Leases {
    pub(crate) fn new(drift_max: i64) -> Self {
        let drift_max = u32::try_from(drift_max).expect("the maximum drift fits into u32");
        Self { leases: BTreeMap::new(), drift_max, has_leapt: false }
    }

    pub(crate) const fn leapt(&mut self) {
        self.has_leapt = true;
    }

    /// Records an acknowledged grant or renewal with its request time. Returns a violation, if any.
    pub(crate) fn acknowledged(&mut self, id: i64, ttl: Duration, asked: Time) -> Option<String> {
        let lease = self.leases.entry(id).or_default();
        lease.ttl = ttl;
        lease.asked = lease.asked.max(Some(asked));
        if let Some(ended) = lease.ended
            && ended < asked
        {
            return Some(format!("lease {id} expired at {ended} but was renewed at {asked}"));
        }
        self.judge(id)
    }

    /// Records that a node applied the expiry of a lease. Returns a violation, if any.
    pub(crate) fn ended(&mut self, id: i64, now: Time) -> Option<String> {
        let lease = self.leases.entry(id).or_default();
        if lease.ended.is_some() {
            return None;
        }
        lease.ended = Some(now);
        self.judge(id)
    }

    fn judge(&self, id: i64) -> Option<String> {
        let Lease { ttl, asked, ended } = *self.leases.get(&id)?;
        let (asked, ended) = (asked?, ended?);
        // On a fast clock, the TTL passes in less simulated time.
        let least = ttl * 1_000_000 / (1_000_000 + self.drift_max);
        let is_early = !self.has_leapt && ended < asked + least;
        is_early
            .then(|| format!("lease {id} with TTL {ttl:?} from {asked} expired early at {ended}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(2);

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn an_end_in_time_is_none_to_report_and_an_early_one_is() {
        let mut leases = Leases::new(0);
        assert_eq!(leases.acknowledged(1, TTL, at(100)), None);
        assert_eq!(leases.acknowledged(1, TTL, at(900)), None);
        assert!(leases.ended(1, at(2_899)).is_some(), "it was renewed");
        assert_eq!(leases.ended(1, at(3_000)), None, "a violation is reported once");
        assert_eq!(leases.acknowledged(2, TTL, at(100)), None);
        assert_eq!(leases.ended(2, at(2_100)), None);
    }

    #[test]
    fn what_is_over_is_not_kept_alive() {
        let mut leases = Leases::new(0);
        assert_eq!(leases.acknowledged(1, TTL, at(0)), None);
        assert_eq!(leases.ended(1, at(2_000)), None);
        assert!(leases.acknowledged(1, TTL, at(2_001)).is_some());
    }

    #[test]
    fn a_late_answer_is_judged_as_well_and_a_fast_clock_is_allowed_for() {
        let mut leases = Leases::new(100_000);
        assert_eq!(leases.acknowledged(1, TTL, at(0)), None);
        assert_eq!(leases.ended(1, at(1_900)), None);
        assert!(leases.acknowledged(1, TTL, at(1_000)).is_some(), "it had 900 ms of 2 s");
    }
}
