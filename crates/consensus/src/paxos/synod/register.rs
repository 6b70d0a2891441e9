//! CASPaxos: a compare-and-set register without a log.
//!
//! Every operation, including a read, is one attempt of a [`Proposer`](super::Proposer). It has
//! taken effect when a [`Learner`](super::Learner) reports its ballot as chosen. An interrupted
//! attempt may take effect later or never. A failed comparison reports a value that may not be
//! chosen yet, so propose [`Operation::Read`] before you return that value to a client.

use super::Change;

/// A value with a version number, which prevents the ABA problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Versioned<T> {
    /// Increases by one with every write. 0 if the register was never set.
    pub version: u64,
    /// The value, or `None` if the register was never set or was cleared.
    pub value: Option<T>,
}

impl<T> Default for Versioned<T> {
    fn default() -> Self {
        Self { version: 0, value: None }
    }
}

/// An operation on the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation<T> {
    /// A linearizable read: chooses the current value again.
    Read,
    /// Sets the value unconditionally. `None` clears it.
    Set(Option<T>),
    /// Sets the value if the version matches.
    CompareAndSet {
        /// The expected version.
        version: u64,
        /// The new value. `None` clears the register.
        value: Option<T>,
    },
}

/// Error: the register's version is not the expected one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mismatch<T> {
    /// The actual version and value.
    pub found: Versioned<T>,
}

impl<T: Clone> Change<Versioned<T>> for Operation<T> {
    type Error = Mismatch<T>;

    fn apply(&self, current: Option<&Versioned<T>>) -> Result<Versioned<T>, Mismatch<T>> {
        let current = current.cloned().unwrap_or_default();
        let set =
            |value: &Option<T>| Versioned { version: current.version + 1, value: value.clone() };
        match self {
            Self::Read => Ok(current),
            Self::Set(value) => Ok(set(value)),
            Self::CompareAndSet { version, value } if *version == current.version => Ok(set(value)),
            Self::CompareAndSet { .. } => Err(Mismatch { found: current }),
        }
    }
}
