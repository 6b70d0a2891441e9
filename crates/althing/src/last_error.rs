//! Reports why a wait does not complete: as a timeout error, or as a warning in the log.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::engine::Resource;
use crate::{Error, ErrorKind};

/// The latest reason why an acquire has not completed, from which a timeout error is built. The
/// default value records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastError(Option<Arc<Mutex<Reason>>>);

#[derive(Debug, Default)]
enum Reason {
    #[default]
    Unanswered,
    Failed(Error),
    Busy,
}

impl LastError {
    /// Returns an instance that records reasons.
    pub(crate) fn noted() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn note(&self, error: &Error) {
        self.set(Reason::Failed(error.clone()));
    }

    /// Records that the engine responds and the request waits for other clients.
    pub(crate) fn note_busy(&self) {
        self.set(Reason::Busy);
    }

    fn set(&self, reason: Reason) {
        if let Some(noted) = &self.0 {
            *noted.lock().unwrap_or_else(PoisonError::into_inner) = reason;
        }
    }

    /// Returns the error for a wait that has exceeded `limit`.
    pub(crate) fn after(&self, limit: Duration, line: &Resource) -> Error {
        let take = |noted: &Arc<Mutex<Reason>>| {
            std::mem::take(&mut *noted.lock().unwrap_or_else(PoisonError::into_inner))
        };
        match self.0.as_ref().map(take).unwrap_or_default() {
            Reason::Unanswered => Error::new(
                ErrorKind::Unknown,
                format!("timed out waiting for {line}: no response from the engine"),
            ),
            Reason::Failed(error) => error,
            Reason::Busy => {
                Error::new(ErrorKind::Busy, format!("timed out waiting for {line} after {limit:?}"))
            }
        }
    }
}

/// Logs an error that keeps a wait from succeeding, at doubling intervals. A wait without a limit
/// would otherwise never report it.
pub(crate) fn warn_if_persistent(failures: u64, line: &Resource, error: &Error) {
    if failures >= 8 && failures.is_power_of_two() {
        tracing::warn!("still waiting for {line} after {failures} failed attempts: {error}");
    }
}
