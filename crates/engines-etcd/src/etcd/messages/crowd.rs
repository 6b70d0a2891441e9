//! Estimates how many transactions of others commit between a consumer's read and its write.
//!
//! That write then has one branch for each state that it can meet, so it need not fail.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Protobuf decoders refuse about 50 nested transactions.
pub(super) const BRANCHES_MAX: usize = 32;
/// A write has branches for this many times the estimate, if they fit.
const MARGIN: usize = 3;
/// The estimate falls by one with this many writes.
const WRITES_PER_STEP: usize = 24;

/// A consumer that works alone needs one branch.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    /// The estimate times [`WRITES_PER_STEP`].
    scaled: AtomicUsize,
}

impl Crowd {
    pub(super) fn fewest_branches(&self) -> usize {
        1 + self.scaled.load(Ordering::Relaxed).div_ceil(WRITES_PER_STEP)
    }

    pub(super) fn branches(&self) -> usize {
        let others = MARGIN * self.scaled.load(Ordering::Relaxed);
        (1 + others.div_ceil(WRITES_PER_STEP)).min(BRANCHES_MAX)
    }

    /// Records how many branches of a write have failed.
    pub(super) fn note(&self, failed: usize) {
        let lowered = self.scaled.load(Ordering::Relaxed).saturating_sub(1);
        let seen = failed.min(BRANCHES_MAX - 1) * WRITES_PER_STEP;
        self.scaled.store(lowered.max(seen), Ordering::Relaxed);
    }
}
