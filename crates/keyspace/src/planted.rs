//! Planted bugs, which prove that the simulator's checkers detect real defects.
//!
//! They have no effect without the feature `planted-bugs`. Each one is a separate statement that
//! calls `planted`. Deleting that statement leaves the correct code.

/// A bug that can be planted in the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A write does not increment the revision.
    FreezesRevision,
    /// A delete reports keys as deleted but keeps them.
    DeletesNothing,
    /// A transaction always takes its success branch.
    ComparesNothing,
    /// Every comparison on a missing key fails.
    MissesAbsence,
    /// A compaction drops keys that exist.
    SweepsTheLiving,
    /// A snapshot stores the modification revision in place of the create revision.
    SnapshotsForgetCreation,
    /// A watch skips the events of its start revision.
    WatchesSkip,
    /// A watch that starts before the compacted revision gets no error.
    WatchesMissCompaction,
    /// A lease expires after half of its TTL.
    ExpiresEarly,
    /// A keep-alive is acknowledged although the log records a lower remaining TTL.
    SkipsNotes,
    /// The keys of a lease are not deleted when it ends.
    KeepsLeasedKeys,
}

althing_core::planted_bugs!(Bug);
