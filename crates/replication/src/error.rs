//! The errors of a replicated machine.

use std::fmt;

use althing_state_machine::Refusal;

use crate::runtime::NodeError;

/// Why a call has failed, and what to do next.
#[derive(Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// What an [`Error`] means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The configuration or the request is wrong. This call has changed nothing.
    Input,
    /// The cluster cannot take the request now. This call has changed nothing, so retry it.
    Unavailable,
    /// The change may have been applied, or may be applied later.
    Unknown,
    /// A command with this ID was applied earlier, and its output is not known any more.
    OutputLost,
    /// This node's state differs from that of others. This call has changed nothing.
    Diverged,
    /// A backup or a restore cannot write its files.
    Storage,
    /// The node cannot start, or has stopped. A change may have been applied.
    Stopped,
}

impl Error {
    /// Returns what it means for the caller.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the same call can succeed later. Retry a command only with its ID.
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Unknown)
    }

    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string() }
    }

    pub(crate) fn input(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Input, message)
    }

    pub(crate) fn of_node(error: impl Into<NodeError>) -> Self {
        use NodeError::{DataLost, LogRolledBack, OtherProtocol, Settings, StartedBefore, Tls};
        const REPLACE_MEMBER_HINT: &str = "\
            call `remove_member` and `add_member` on another node, and open this one with `join` \
            on an empty folder";
        match error.into() {
            error @ (Settings(_) | Tls(_) | OtherProtocol(_)) => Self::input(error),
            error @ (DataLost(_) | LogRolledBack { .. } | StartedBefore(_)) => {
                Self::new(ErrorKind::Stopped, format!("{error}; {REPLACE_MEMBER_HINT}"))
            }
            error => Self::new(ErrorKind::Stopped, error),
        }
    }

    pub(crate) fn of_refusal(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::OtherCommand => ErrorKind::Input,
            Refusal::Full => ErrorKind::Unavailable,
            Refusal::OutputLost => ErrorKind::OutputLost,
        };
        Self::new(kind, refusal)
    }
}

/// A `main` that returns the error prints this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.kind)
    }
}
