//! Checks that leases never expire early and are not renewed after expiry.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::Time;

/// Compares acknowledged grants and renewals with lease expiry. A lease must last its full TTL,
/// measured by the leader's clock from the time of the request. An expired lease must not be
/// renewed.
#[derive(Debug)]
pub(crate) struct LeaseChecker {
    leases: BTreeMap<i64, Lease>,
    /// Maximum clock drift in ppm.
    drift_max: u32,
    /// Set after a clock jump, which disables the check for early expiry.
    has_clock_jumped: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    ttl: Duration,
    /// The request time of the latest acknowledged grant or renewal.
    requested: Option<Time>,
    /// When the first node applied the expiry.
    ended: Option<Time>,
}

impl LeaseChecker {
    pub(crate) fn new(drift_max: i64) -> Self {
        let drift_max = u32::try_from(drift_max).expect("the maximum drift fits into u32");
        Self { leases: BTreeMap::new(), drift_max, has_clock_jumped: false }
    }

    pub(crate) const fn on_clock_jump(&mut self) {
        self.has_clock_jumped = true;
    }

    /// Records an acknowledged grant or renewal with its request time. Returns a violation, if any.
    pub(crate) fn record_grant_or_renewal(
        &mut self,
        id: i64,
        ttl: Duration,
        requested: Time,
    ) -> Option<String> {
        let lease = self.leases.entry(id).or_default();
        lease.ttl = ttl;
        lease.requested = lease.requested.max(Some(requested));
        if let Some(ended) = lease.ended
            && ended < requested
        {
            return Some(format!("lease {id} expired at {ended} but was renewed at {requested}"));
        }
        self.check_early_expiry(id)
    }

    /// Records that a node applied the expiry of a lease. Returns a violation, if any.
    pub(crate) fn record_expiry(&mut self, id: i64, now: Time) -> Option<String> {
        let lease = self.leases.entry(id).or_default();
        if lease.ended.is_some() {
            return None;
        }
        lease.ended = Some(now);
        self.check_early_expiry(id)
    }

    fn check_early_expiry(&self, id: i64) -> Option<String> {
        let Lease { ttl, requested, ended } = *self.leases.get(&id)?;
        let requested = requested?;
        let ended = ended?;
        // On a fast clock, the TTL passes in less simulated time.
        let least = ttl * 1_000_000 / (1_000_000 + self.drift_max);
        let is_early = !self.has_clock_jumped && ended < requested + least;
        is_early.then(|| {
            format!("lease {id} with TTL {ttl:?} from {requested} expired early at {ended}")
        })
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
    fn only_an_early_expiry_is_reported() {
        let mut leases = LeaseChecker::new(0);
        assert_eq!(leases.record_grant_or_renewal(1, TTL, at(100)), None);
        assert_eq!(leases.record_grant_or_renewal(1, TTL, at(900)), None);
        assert!(leases.record_expiry(1, at(2_899)).is_some(), "it was renewed");
        assert_eq!(leases.record_expiry(1, at(3_000)), None, "a violation is reported once");
        assert_eq!(leases.record_grant_or_renewal(2, TTL, at(100)), None);
        assert_eq!(leases.record_expiry(2, at(2_100)), None);
    }

    #[test]
    fn a_renewal_after_expiry_is_reported() {
        let mut leases = LeaseChecker::new(0);
        assert_eq!(leases.record_grant_or_renewal(1, TTL, at(0)), None);
        assert_eq!(leases.record_expiry(1, at(2_000)), None);
        assert!(leases.record_grant_or_renewal(1, TTL, at(2_001)).is_some());
    }

    #[test]
    fn late_acknowledgements_are_checked_and_drift_is_tolerated() {
        let mut leases = LeaseChecker::new(100_000);
        assert_eq!(leases.record_grant_or_renewal(1, TTL, at(0)), None);
        assert_eq!(leases.record_expiry(1, at(1_900)), None);
        assert!(
            leases.record_grant_or_renewal(1, TTL, at(1_000)).is_some(),
            "it had 900 ms of 2 s"
        );
    }
}
