//! The operations that a client history consists of.

use std::fmt;

/// One client operation on one key, with its response if there was one.
///
/// Timestamps are logical and may repeat. An operation that returns at the timestamp at which
/// another is called is concurrent with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client number.
    pub client: u32,
    /// The key number.
    pub key: u32,
    /// The timestamp of the call.
    pub called: u64,
    /// The timestamp of the response. `None` if there was none, so the operation may take effect at
    /// any later time.
    pub returned: Option<u64>,
    /// The requested action.
    pub action: Action,
    /// The response. `None` if and only if `returned` is `None`.
    pub observed: Option<Observed>,
}

/// The action that a client requests. Values are numbers, and no two operations write the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes a value.
    Put {
        /// The value to write.
        value: u64,
    },
    /// Reads the key.
    Get,
    /// Deletes the key.
    Delete,
    /// Writes a value if the key has the expected one (compare-and-swap).
    Swap {
        /// The expected value, or `None` if the key must not exist.
        expected: Option<u64>,
        /// The value to write.
        value: u64,
    },
}

/// The version of a key that a read returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyVersion {
    /// The stored value.
    pub value: u64,
    /// The revision that wrote the value.
    pub written: u64,
}

/// The response to an operation, with the store's revision directly after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    /// A put succeeded.
    Put {
        /// The revision that this write created.
        revision: u64,
    },
    /// A read succeeded.
    Get {
        /// The store's revision at the read.
        revision: u64,
        /// The key's version, or `None` if the key did not exist.
        found: Option<KeyVersion>,
    },
    /// A delete succeeded.
    Delete {
        /// The store's revision. This write created it if the key existed.
        revision: u64,
        /// Whether the key existed.
        deleted: bool,
    },
    /// A compare-and-swap wrote its value.
    Swapped {
        /// The revision that this write created.
        revision: u64,
    },
    /// A compare-and-swap failed its comparison and wrote nothing.
    SwapFailed {
        /// The store's revision at the comparison.
        revision: u64,
        /// The key's actual version, or `None` if the key did not exist.
        found: Option<KeyVersion>,
    },
}

impl Observed {
    /// Returns the store's revision directly after the operation.
    pub const fn revision(&self) -> u64 {
        match self {
            Self::Put { revision }
            | Self::Get { revision, .. }
            | Self::Delete { revision, .. }
            | Self::Swapped { revision }
            | Self::SwapFailed { revision, .. } => *revision,
        }
    }

    /// Returns whether the operation created its revision.
    pub const fn wrote(&self) -> bool {
        match self {
            Self::Put { .. } | Self::Swapped { .. } | Self::Delete { deleted: true, .. } => true,
            Self::Get { .. } | Self::SwapFailed { .. } | Self::Delete { deleted: false, .. } => {
                false
            }
        }
    }

    /// Returns the key's version if the response shows it. `Some(None)` means that the key did not
    /// exist.
    pub const fn seen_version(&self) -> Option<Option<KeyVersion>> {
        match self {
            Self::Get { found, .. } | Self::SwapFailed { found, .. } => Some(*found),
            Self::Delete { deleted: false, .. } => Some(None),
            Self::Put { .. } | Self::Swapped { .. } | Self::Delete { deleted: true, .. } => None,
        }
    }
}

impl Action {
    /// Returns the key's value after the action takes effect: `Some(None)` for a delete, `None` for
    /// a read.
    pub const fn resulting_value(self) -> Option<Option<u64>> {
        match self {
            Self::Put { value } | Self::Swap { value, .. } => Some(Some(value)),
            Self::Delete => Some(None),
            Self::Get => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{} k{} [{}..", self.client, self.key, self.called)?;
        match self.returned {
            Some(returned) => write!(f, "{returned}] ")?,
            None => f.write_str("?] ")?,
        }
        match self.action {
            Action::Put { value } => write!(f, "put {value}")?,
            Action::Get => f.write_str("get")?,
            Action::Delete => f.write_str("delete")?,
            Action::Swap { expected: Some(expected), value } => {
                write!(f, "swap {expected} for {value}")?;
            }
            Action::Swap { expected: None, value } => write!(f, "create {value}")?,
        }
        let Some(observed) = self.observed else { return f.write_str(" → ?") };
        f.write_str(match observed {
            Observed::Put { .. } | Observed::Swapped { .. } => " → done",
            Observed::Delete { deleted: true, .. } => " → deleted",
            Observed::Delete { deleted: false, .. } => " → not found",
            Observed::Get { .. } | Observed::SwapFailed { .. } => " →",
        })?;
        if let Observed::Get { found, .. } | Observed::SwapFailed { found, .. } = observed {
            match found {
                Some(KeyVersion { value, written }) => write!(f, " {value} written at {written}")?,
                None => f.write_str(" nothing")?,
            }
        }
        write!(f, " at revision {}", observed.revision())
    }
}
