//! What a handler returns if its work is not done.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use crate::queue::engine::EXPIRED_REASON;

/// Why an attempt has not completed its work, and what happens next.
///
/// Every error converts into a retry that keeps the error's causes, so `?` works in a handler.
#[derive(Clone, Debug)]
pub struct Failure {
    pub(crate) next: FailureAction,
    pub(super) reason: String,
    pub(super) detail: Option<String>,
    /// Whether a postponement also pauses the group.
    pub(super) pauses_queue: bool,
    /// Whether a release deletes the message as expired.
    pub(super) is_expiry: bool,
    /// The type of the error, in a language that has such names.
    kind: Option<String>,
}

/// What becomes of a message whose attempt has not succeeded.
#[derive(Clone, Copy, Debug)]
pub enum FailureAction {
    /// It runs again after this time, or after the back-off.
    Retry(Option<Duration>),
    /// It becomes a dead letter.
    Reject,
    /// It runs again after this time, and the attempt does not count.
    Postpone(Duration),
    /// It is ready again at once, and the attempt does not count.
    Release,
}

impl Failure {
    /// The attempt has failed. The next starts after the back-off, unless this was the last.
    pub fn retry(reason: impl fmt::Display) -> Self {
        Self::new(FailureAction::Retry(None), &reason)
    }

    /// Like [`Failure::retry`], with this delay instead of the back-off.
    pub fn retry_after(delay: Duration, reason: impl fmt::Display) -> Self {
        Self::new(FailureAction::Retry(Some(delay)), &reason)
    }

    /// The message is dead now, because another attempt cannot succeed. A step of a saga is
    /// refused instead.
    ///
    /// The reason has the causes of an error of anyhow or eyre. For any other error, use
    /// [`Failure::reject_error`].
    pub fn reject(reason: impl fmt::Display) -> Self {
        Self::new(FailureAction::Reject, &reason)
    }

    /// Like [`Failure::reject`], with the causes of `error`, as `?` keeps them.
    pub fn reject_error(error: impl Into<Box<dyn Error>>) -> Self {
        Self::reject(describe_with_causes(&*error.into()))
    }

    /// The message returns after `delay`, and this attempt does not count.
    pub fn postpone(delay: Duration, reason: impl fmt::Display) -> Self {
        Self::new(FailureAction::Postpone(delay), &reason)
    }

    /// Like [`Failure::postpone`], and no other message of its group starts during `delay`. That
    /// suits a service that answers with HTTP 429.
    pub fn pause_queue(delay: Duration, reason: impl fmt::Display) -> Self {
        Self { pauses_queue: true, ..Self::postpone(delay, reason) }
    }

    /// The message is ready again at once, and this attempt does not count.
    pub fn release(reason: impl fmt::Display) -> Self {
        Self::new(FailureAction::Release, &reason)
    }

    /// Adds text that only the [record](crate::queue::AttemptRecord) keeps, such as a traceback.
    #[must_use]
    pub fn with_detail(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    /// Returns an error that `?` and a handler's result turn into this failure again. So a
    /// rejection passes through code that returns `anyhow::Result` or `Box<dyn Error>`.
    pub fn into_error(self) -> impl Error + Send + Sync + 'static {
        Carrier(Carried(self))
    }

    /// The message is deleted, because it has expired.
    #[doc(hidden)]
    pub fn expiry() -> Self {
        Self { is_expiry: true, ..Self::release(EXPIRED_REASON) }
    }

    #[doc(hidden)]
    pub const fn is_expiry(&self) -> bool {
        self.is_expiry
    }

    /// Names the type of the error, such as `builtins.KeyError`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_kind(self, kind: String) -> Self {
        Self { kind: Some(kind), ..self }
    }

    #[doc(hidden)]
    pub fn kind(&self) -> Option<&str> {
        self.kind.as_deref()
    }

    /// Returns the text of [`Failure::with_detail`].
    pub fn detail(&self) -> Option<&str> {
        self.detail.as_deref()
    }

    /// Returns whether it is a [rejection](Failure::reject).
    pub const fn is_rejection(&self) -> bool {
        matches!(self.next, FailureAction::Reject)
    }

    fn new(next: FailureAction, reason: &dyn fmt::Display) -> Self {
        // In this form, the errors of anyhow and eyre print their causes.
        let reason = format!("{reason:#}");
        Self { next, reason, detail: None, pauses_queue: false, is_expiry: false, kind: None }
    }

    /// Returns what becomes of the message.
    #[doc(hidden)]
    pub const fn next_action(&self) -> FailureAction {
        self.next
    }
}

impl<E: Into<Box<dyn Error>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error = error.into();
        let reason = describe_with_causes(&*error);
        match causes(&*error).find_map(|cause| cause.downcast_ref::<Carried>()) {
            Some(Carried(failure)) => Self { reason, ..failure.clone() },
            None => Self::retry(reason),
        }
    }
}

fn describe_with_causes(error: &dyn Error) -> String {
    let mut reason = error.to_string();
    for cause in causes(error).map(ToString::to_string) {
        // Many errors print their source too.
        if !reason.contains(&cause) {
            reason = format!("{reason}: {cause}");
        }
    }
    reason
}

fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    /// An error can name itself as its source.
    const CAUSES_MAX: usize = 20;

    std::iter::successors(error.source(), |&cause| cause.source()).take(CAUSES_MAX)
}

/// A box of anyhow hides the type of its own error, but not that of its source.
#[derive(Debug)]
struct Carrier(Carried);

#[derive(Debug)]
struct Carried(Failure);

impl Error for Carrier {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

impl Error for Carried {}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Carried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Prints the reason.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}
