//! Deliberate bugs that prove that the simulator's checkers can find them.
//!
//! They have no effect without the `planted-bugs` feature.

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

althing_core::planted_bugs!(Bug);
