//! Deliberate bugs of the library, which prove that `crates/world` can find them.
//!
//! They have no effect without the feature `simulation`.

#[cfg(feature = "simulation")]
static PLANTED: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

/// The bugs that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Worker: a renewal without a reply counts as confirmed.
    FailedRenewalCounts,
    /// Worker: a claim leaves out the limit of running messages.
    IgnoresRunningLimit,
    /// Worker: a message starts although the rate has no turn for it.
    StartsWithoutTurn,
    /// Worker: an attempt outlasts its time limit.
    IgnoresTimeLimit,
    /// Schedule: a tick is stored only when it has ended.
    StartsUnstoredTick,
    /// Schedule: each process sends a tick under an ID of its own.
    SendsTickUnderOwnId,
    /// Job: a batch that may have arrived is not sent again.
    SkipsUncertainBatch,
    /// Job: a task fails when its worker stops.
    InterruptedTaskFails,
    /// Saga: the sweep does not replace a lost turn.
    SweepSendsNoTurn,
    /// Saga: a task's refusal is reported as its success.
    RefusalCountsAsDone,
    /// Flow: a step that is dead or has expired goes unrecorded.
    FlowMissesFailure,
}

/// Plants `bug` for the rest of this process.
#[cfg(feature = "simulation")]
pub fn plant(bug: Bug) {
    PLANTED.set(bug).expect("a process has one bug");
}

/// Returns whether `bug` is planted.
#[cfg(feature = "simulation")]
pub fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(&bug)
}

/// Returns `false`.
#[cfg(not(feature = "simulation"))]
#[inline]
pub const fn planted(_: Bug) -> bool {
    false
}
