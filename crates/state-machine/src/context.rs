//! What every node knows about a log entry.

use std::time::SystemTime;

/// The place of a command in the log. It is the same on every node, and at every restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Context {
    /// The number of the entry. It only rises, with gaps, so it can serve as a fencing token.
    pub index: u64,
    /// The latest time that the clock of a proposer has shown. It never goes back.
    pub time: SystemTime,
    /// A random number. It is not fit for secrets.
    pub seed: u64,
}

impl Context {
    /// Returns one for a test that calls a machine directly.
    pub const fn new(index: u64, time: SystemTime, seed: u64) -> Self {
        Self { index, time, seed }
    }
}
