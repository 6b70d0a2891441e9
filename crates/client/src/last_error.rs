//! Reports why a wait does not complete: as a timeout error, or as a warning in the log.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Resource;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};

use crate::logging;

/// The latest reason why an acquire has not completed, from which a timeout error is built. The
/// default value records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastError(Option<Arc<Mutex<WaitReason>>>);

#[derive(Debug, Default)]
enum WaitReason {
    #[default]
    NoResponse,
    Failed(Error),
    Busy,
}

impl LastError {
    /// Returns an instance that records reasons.
    pub(crate) fn recording() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn record(&self, error: &Error) {
        self.set(WaitReason::Failed(error.clone()));
    }

    /// Records that the engine responds and the request waits for other clients.
    pub(crate) fn record_busy(&self) {
        self.set(WaitReason::Busy);
    }

    fn set(&self, reason: WaitReason) {
        if let Some(recorded) = &self.0 {
            *recorded.lock() = reason;
        }
    }

    /// Returns the error for a wait that has exceeded `limit`.
    pub(crate) fn timeout_error(&self, limit: Duration, resource: &Resource) -> Error {
        let take = |recorded: &Arc<Mutex<WaitReason>>| std::mem::take(&mut *recorded.lock());
        match self.0.as_ref().map(take).unwrap_or_default() {
            WaitReason::NoResponse => Error::new(
                ErrorKind::Unknown,
                format!("timed out waiting for {resource}: no response from the engine"),
            ),
            WaitReason::Failed(error) => error,
            WaitReason::Busy => Error::new(
                ErrorKind::Busy,
                format!("timed out waiting for {resource} after {limit:?}"),
            ),
        }
    }
}

/// Logs an error that keeps a wait from succeeding, at doubling intervals. A wait without a limit
/// would otherwise never report it.
pub(crate) fn warn_if_persistent(failures: u64, resource: &Resource, error: &Error) {
    if failures >= 8 && failures.is_power_of_two() {
        logging::warn!("still waiting for {resource} after {failures} failed attempts: {error}");
    }
}
