//! Deliberate bugs that prove that the simulator's checkers can find them.
//!
//! They have no effect without the `planted-bugs` feature.

#[cfg(feature = "planted-bugs")]
use std::cell::Cell;

/// The bugs that can be planted in the log and the snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A commit is reported as durable without a sync.
    SkipsSync,
    /// A failed sync is ignored.
    IgnoresFailedSync,
    /// Damage in the middle of the log is treated as a torn tail.
    CutsDamage,
    /// A frame with a wrong checksum is accepted.
    TakesTorn,
    /// Recovery does not rewrite and sync the end of the log.
    SkipsSettling,
    /// A segment header omits the promise.
    ForgetsPromise,
    /// Segments are purged although their entries are still needed.
    PurgesTooMuch,
    /// Replay keeps entries that were overwritten.
    KeepsOverwritten,
    /// A snapshot is renamed before its content is synced.
    SkipsSnapshotSync,
    /// The directory is not synced after a snapshot is written.
    SkipsNameSync,
    /// The directory is not synced after a snapshot is received.
    SkipsReceivedNameSync,
    /// Startup does not reconcile the log with a received snapshot.
    SkipsReconciling,
    /// A received snapshot is not verified.
    AcceptsAnySnapshot,
}

#[cfg(feature = "planted-bugs")]
thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Plants `bug`, or removes the planted bug, on the current thread.
#[cfg(feature = "planted-bugs")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Returns whether `bug` is planted on the current thread.
#[cfg(feature = "planted-bugs")]
pub(crate) fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Returns false: this build has no planted bugs.
#[cfg(not(feature = "planted-bugs"))]
pub(crate) const fn planted(_bug: Bug) -> bool {
    false
}
