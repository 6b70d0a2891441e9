//! Checks client histories for linearizability.
//!
//! A history is linearizable (Herlihy and Wing, 1990) if each operation can be assigned a point
//! between its call and its return, such that executing the operations in that order gives the
//! observed responses.
//!
//! The check has two stages. Responses carry **revisions**, which fix the order, so
//! [`check_revisions`] only has to sort and verify it. Keys that remain undecided because of writes
//! with unknown outcome are **searched** one by one ([`search()`]).

mod operation;
mod revisions;
mod search;

pub use operation::{Action, KeyVersion, Observed, Operation};
pub use revisions::check_revisions;
pub use search::{SearchOutcome, search};

use std::collections::BTreeMap;
use std::fmt;

/// The result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A valid order exists.
    Linearizable,
    /// No valid order exists.
    Violated(Anomaly),
    /// The search hit its step limit.
    Unknown {
        /// The first key that could not be decided.
        key: u32,
    },
}

/// The evidence that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// A description of the conflict.
    pub why: String,
    /// The conflicting operations, as indexes into the history.
    pub operations: Vec<usize>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

/// The result of checking a history in revision order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RevisionCheck {
    /// The revision order is a valid linearization.
    Linearizable,
    /// No valid order exists.
    Violated(Anomaly),
    /// The order is valid except for some keys, which writes with unknown outcome may have changed.
    Undecided {
        /// The undecided keys in ascending order.
        keys: Vec<u32>,
    },
}

/// Checks a history for linearizability. The caller must leave out operations that are known to
/// have failed, and reads without a response.
pub fn check(history: &[Operation]) -> Verdict {
    let open = match check_revisions(history) {
        RevisionCheck::Linearizable => return Verdict::Linearizable,
        RevisionCheck::Violated(anomaly) => return Verdict::Violated(anomaly),
        RevisionCheck::Undecided { keys } => keys,
    };
    let mut by_key: BTreeMap<u32, Vec<usize>> = open.iter().map(|key| (*key, Vec::new())).collect();
    for (position, operation) in history.iter().enumerate() {
        if let Some(positions) = by_key.get_mut(&operation.key) {
            positions.push(position);
        }
    }
    let mut unknown = None;
    for (key, positions) in by_key {
        let operations: Vec<&Operation> = positions.iter().map(|at| &history[*at]).collect();
        match search(&operations) {
            SearchOutcome::Found => {}
            SearchOutcome::Impossible { stuck } => {
                let operations: Vec<usize> = stuck.into_iter().map(|at| positions[at]).collect();
                let shown: Vec<String> =
                    operations.iter().map(|at| history[*at].to_string()).collect();
                let why = format!("no valid order for key {key} beyond: {}", shown.join("; "));
                return Verdict::Violated(Anomaly { why, operations });
            }
            SearchOutcome::StepLimit => unknown = unknown.or(Some(key)),
        }
    }
    unknown.map_or(Verdict::Linearizable, |key| Verdict::Unknown { key })
}

#[cfg(test)]
mod tests;
