//! The NOSPACE alarm that a node raises when it rejects a write.
//!
//! The alarm is local and blocks nothing. A replicated alarm would also block the small write that
//! an operator needs before a compaction can free the last delete.

use std::sync::atomic::{AtomicU64, Ordering};

/// Holds the keyspace size below which the alarm clears.
#[derive(Debug)]
pub(crate) struct SpaceAlarm(AtomicU64);

const CLEARED: u64 = u64::MAX;

impl SpaceAlarm {
    pub(crate) const fn new() -> Self {
        Self(AtomicU64::new(CLEARED))
    }

    /// Raises the alarm until a write of `cost` bytes fits. A write above the whole quota never
    /// fits, so its alarm lasts until the keyspace shrinks.
    pub(crate) fn raise(&self, cost: u64, size: u64, quota: u64) {
        self.0.fetch_min(quota.checked_sub(cost).map_or(size, |room| room + 1), Ordering::Relaxed);
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.0.load(Ordering::Relaxed) != CLEARED
    }

    /// Clears the alarm if a keyspace of this size has enough room.
    pub(crate) fn clear_if_space_freed(&self, size: u64) {
        let clear = |limit| (size < limit).then_some(CLEARED);
        // An error means that the alarm stays.
        let _ = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, clear);
    }

    pub(crate) fn clear(&self) {
        self.0.store(CLEARED, Ordering::Relaxed);
    }
}
