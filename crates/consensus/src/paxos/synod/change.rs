//! Change functions, which compute the value that a proposer proposes.

use core::convert::Infallible;

/// Computes the value to propose from the value that may already be chosen.
pub trait Change<V> {
    /// The error if the change does not apply.
    type Error;

    /// Returns the value to propose. `current` is `None` if no value can have been chosen.
    ///
    /// # Errors
    /// The change does not apply to `current`; nothing is proposed.
    fn apply(&self, current: Option<&V>) -> Result<V, Self::Error>;
}

/// The classic Paxos proposal: keeps a value that may already be chosen, and otherwise proposes
/// this one (P2c).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Decide<V>(pub V);

impl<V: Clone> Change<V> for Decide<V> {
    type Error = Infallible;

    fn apply(&self, current: Option<&V>) -> Result<V, Infallible> {
        Ok(current.unwrap_or(&self.0).clone())
    }
}
