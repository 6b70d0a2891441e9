//! The crate's error type.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

/// An error with a kind, a message, an optional hint and an optional source.
///
/// It has the size of a pointer, which keeps results small.
#[derive(Clone)]
pub struct Error(Box<ErrorFields>);

#[derive(Clone)]
struct ErrorFields {
    kind: ErrorKind,
    message: String,
    hint: Option<String>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
    stored: Vec<usize>,
    is_full: bool,
}

/// The category of an error, which shows whether the operation took effect and whether to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The URL, a name or an option is invalid. Nothing was attempted.
    Input,
    /// The engine does not support the operation, or this build lacks the engine. Nothing was
    /// attempted.
    Unsupported,
    /// A server setting would break the engine's guarantees. Nothing was done.
    Unsafe,
    /// Authentication failed or permission was denied. Nothing was done.
    Denied,
    /// No server could be reached. Nothing was done.
    Unreachable,
    /// No response arrived, so the operation may or may not have taken effect.
    Unknown,
    /// Another client held the resource for the whole wait. Nothing was acquired.
    Busy,
    /// The lock or other claim was lost.
    Lost,
    /// The transaction was rolled back or never ran. It had no effect.
    Aborted,
    /// The server failed, for example with a full disk, a missing table or an incompatible version.
    Server,
    /// The named queue or group does not exist. Nothing was done.
    NotFound,
}

impl Error {
    /// Creates an error. `message` is one sentence without a final period.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        let stored = Vec::new();
        Self(Box::new(ErrorFields {
            kind,
            message,
            hint: None,
            source: None,
            stored,
            is_full: false,
        }))
    }

    /// Adds advice on what to do next. [`Error::next_step`] returns it.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Adds the underlying error. [`StdError::source`] returns it.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Replaces the kind.
    #[doc(hidden)]
    pub fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    /// Sets what [`Error::stored`] returns.
    #[must_use]
    pub fn with_stored(mut self, positions: Vec<usize>) -> Self {
        self.0.stored = positions;
        self
    }

    /// Returns the ascending positions of the messages that a failed send has certainly stored.
    /// They include all earlier messages of their keys. Others may be stored too.
    pub fn stored(&self) -> &[usize] {
        &self.0.stored
    }

    /// Returns the category of the error.
    pub const fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the message, without the hint.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the hint on what to do next, if there is one.
    pub fn next_step(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }

    /// Returns whether a retry may succeed: the kind is [`ErrorKind::Unreachable`] or
    /// [`ErrorKind::Unknown`].
    pub const fn is_transient(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Unreachable | ErrorKind::Unknown)
    }

    /// Returns whether another client holds the resource ([`ErrorKind::Busy`]).
    pub const fn is_busy(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Busy)
    }

    /// Returns whether the lock or other claim was lost ([`ErrorKind::Lost`]).
    pub const fn is_lost(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Lost)
    }

    /// Sets what [`Self::is_full`] returns.
    #[must_use]
    pub const fn with_full(mut self, is_full: bool) -> Self {
        self.0.is_full = is_full;
        self
    }

    /// Returns whether the server refuses writes or connections until it has room again.
    pub const fn is_full(&self) -> bool {
        self.0.is_full
    }

    /// Returns whether a wait should go on: the error is transient, or the server full.
    pub const fn is_outage(&self) -> bool {
        self.is_transient() || self.is_full()
    }
}

/// Prints the message and the hint in parentheses. The cause is left to [`StdError::source`].
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        self.0.hint.as_ref().map_or(Ok(()), |hint| write!(f, " ({hint})"))
    }
}

/// Prints the message, a `cause:` line for each underlying error, and the hint in a `try:` line.
/// This is the output when `main` returns the error. The alternate form `{:#?}` prints all fields.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorFields { kind, message, hint, source, .. } = &*self.0;
        if f.alternate() {
            return f
                .debug_struct("Error")
                .field("kind", kind)
                .field("message", message)
                .field("hint", hint)
                .field("source", source)
                .finish();
        }
        let mut text = message.clone();
        for cause in std::iter::successors(self.source(), |&cause| cause.source()) {
            // Many errors already quote their source in their own message.
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = format!("{text}\ncause: {cause}");
            }
        }
        f.write_str(&text)?;
        hint.as_ref().map_or(Ok(()), |hint| write!(f, "\ntry:   {hint}"))
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_ref().map(|source| &**source as &(dyn StdError + 'static))
    }
}
