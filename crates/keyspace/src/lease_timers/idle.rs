//! Carries fractions of a second across leader changes, because checkpoints hold only whole
//! seconds.
//!
//! A leader that inherits leases first appends a *marker*, which is a checkpoint without leases.
//! The marker promises that the first renewal of each inherited lease appears in the log. Every
//! member can then tell which leases had no renewal in that leadership. A leadership without a
//! marker proves nothing, because a stored log of 0.1.0 lacks those renewals.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_core::Time;

/// Maximum idle time that a new leader deducts. Checkpoints cover longer times. The limit also
/// keeps an outage from using up a lease whose holder cannot renew it.
const IDLE_DEDUCTION_MAX: Duration = Duration::from_secs(1);

/// Tracks since when each lease has had no renewal and no checkpoint, by this member's clock.
#[derive(Debug, Default)]
pub(super) struct IdleTimes {
    since: BTreeMap<i64, Time>,
    /// Whether the latest leadership has a marker.
    is_marked: bool,
}

impl IdleTimes {
    /// Records the start of a leadership. All renewals under earlier ones happened before `now`.
    pub(super) fn on_new_leadership(&mut self, now: Time, leases: impl Iterator<Item = i64>) {
        if !std::mem::take(&mut self.is_marked) {
            self.since.clear();
        }
        self.since = leases.map(|id| (id, self.since.get(&id).copied().unwrap_or(now))).collect();
    }

    pub(super) const fn on_leadership_marker(&mut self) {
        self.is_marked = true;
    }

    pub(super) fn forget(&mut self, lease: i64) {
        self.since.remove(&lease);
    }

    /// Returns the time that a new leader may deduct from the lease's last checkpoint.
    pub(super) fn deductible_time(&self, now: Time, lease: i64) -> Duration {
        self.since
            .get(&lease)
            .map_or(Duration::ZERO, |since| now.since(*since).min(IDLE_DEDUCTION_MAX))
    }
}
