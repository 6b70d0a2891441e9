use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

/// What went wrong: one sentence, perhaps the next step, perhaps what the server or the system
/// said.
///
/// It is as small as a pointer, so that a result that may be one stays small.
#[derive(Clone)]
pub struct Error(Box<Report>);

#[derive(Clone)]
struct Report {
    kind: ErrorKind,
    message: String,
    hint: Option<String>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

/// Who is to blame, and whether it is worth another try.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The URL, a name or an option is wrong. Nothing was tried.
    Input,
    /// The engine cannot do this, or this build has no such engine. Nothing was tried.
    Unsupported,
    /// A setting of the server would break what the engine promises. Nothing was done.
    Unsafe,
    /// The server does not know us, or does not let us. Nothing was done.
    Denied,
    /// No server could be reached. Nothing was done.
    Unreachable,
    /// There was no answer, so it may have happened or not.
    Unknown,
    /// Another holds it, and did for as long as we were willing to wait. Nothing is held.
    Busy,
    /// What was held is held no longer.
    Lost,
    /// The transaction was undone, or never done. Nothing of it remains.
    Aborted,
    /// The server failed: its disk is full, a table is gone, a version does not fit.
    Server,
}

impl Error {
    /// An error; `message` is a sentence without its full stop.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Box::new(Report { kind, message: message.into(), hint: None, source: None }))
    }

    /// Adds advice on what to do next. [`Error::next_step`] returns it.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Former name of [`Self::with_hint`].
    #[deprecated(since = "0.1.0", note = "use `with_hint`")]
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        self.with_hint(hint)
    }

    /// Adds the underlying error. [`StdError::source`] returns it.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Former name of [`Self::with_source`].
    #[deprecated(since = "0.1.0", note = "use `with_source`")]
    #[must_use]
    pub fn caused_by(self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.with_source(source)
    }

    /// The same with another kind.
    #[cfg(any(feature = "etcd", feature = "transactions"))]
    pub(crate) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.0.kind = kind;
        self
    }

    /// Who is to blame.
    pub const fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The sentence, without the next step.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// What to do next, where there is something to say.
    pub fn next_step(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }

    /// Whether the same call may succeed a little later, because what failed was the way to the
    /// server.
    pub const fn is_transient(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Unreachable | ErrorKind::Unknown)
    }

    /// Whether another holds what was wanted.
    pub const fn is_busy(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Busy)
    }

    /// Whether what was held is held no longer.
    pub const fn is_lost(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Lost)
    }
}

/// The message, and the next step in brackets; what it came from is told by [`StdError::source`].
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
        let Report { kind, message, hint, source } = &*self.0;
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
