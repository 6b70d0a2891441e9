//! The NOSPACE alarm that a node raises when it rejects a write.
//!
//! The alarm is local and blocks nothing. A replicated alarm would also block the small write that
//! an operator needs before a compaction can free the last delete.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Debug)]
pub(crate) struct SpaceAlarm {
    /// The keyspace size below which the alarm clears.
    limit: AtomicU64,
    /// Whether an operator has cleared it, and no write was rejected since.
    is_disarmed: AtomicBool,
}

const CLEARED: u64 = u64::MAX;

impl SpaceAlarm {
    pub(crate) const fn new() -> Self {
        Self { limit: AtomicU64::new(CLEARED), is_disarmed: AtomicBool::new(false) }
    }

    /// Raises the alarm until a write of `cost` bytes fits. A write above the whole quota never
    /// fits, so its alarm lasts until the keyspace shrinks.
    pub(crate) fn raise(&self, cost: u64, size: u64, quota: u64) {
        self.is_disarmed.store(false, Ordering::Relaxed);
        self.limit
            .fetch_min(quota.checked_sub(cost).map_or(size, |room| room + 1), Ordering::Relaxed);
    }

    pub(crate) fn is_raised(&self, is_full: bool) -> bool {
        self.limit.load(Ordering::Relaxed) != CLEARED
            || is_full && !self.is_disarmed.load(Ordering::Relaxed)
    }

    /// Clears the alarm if a keyspace of this size has enough room.
    pub(crate) fn clear_if_space_freed(&self, size: u64) {
        let clear = |limit| (size < limit).then_some(CLEARED);
        // An error means that the alarm stays.
        let _ = self.limit.try_update(Ordering::Relaxed, Ordering::Relaxed, clear);
    }

    pub(crate) fn clear(&self) {
        self.is_disarmed.store(true, Ordering::Relaxed);
        self.limit.store(CLEARED, Ordering::Relaxed);
    }
}
