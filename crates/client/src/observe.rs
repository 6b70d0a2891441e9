//! Metrics and trace events of the library.
//!
//! With the feature `metrics`, values go to the program's `metrics` recorder. Wait, hold and loss
//! metrics have the label `kind`: `lock`, `rwlock` and so on.

use std::sync::LazyLock;
use std::time::Duration;

#[cfg(feature = "metrics")]
use althing_engine_api::ErrorKind;
use althing_engine_api::engine::Kind;
use althing_engine_api::{Error, clock};
use tokio::sync::watch;

use crate::logging;

/// Records a finished acquire in `althing_wait_seconds`, with the label `outcome` (`held`, `busy`,
/// `error`).
pub(crate) fn record_wait(kind: Kind, since: Duration, error: Option<&Error>) {
    // Read the clock only if the value is recorded.
    let time = || clock::since(since);
    #[cfg(feature = "metrics")]
    {
        let outcome = match error.map(Error::kind) {
            None => "held",
            Some(ErrorKind::Busy) => "busy",
            Some(_) => "error",
        };
        metrics::histogram!("althing_wait_seconds", "kind" => kind.word(), "outcome" => outcome)
            .record(time());
    }
    logging::debug!(%kind, time = ?time(), error = error.map(tracing::field::display), "waited");
}

/// Records the end of a hold in `althing_hold_seconds`, and a loss in `althing_losses_total`.
pub(crate) fn record_hold(kind: Kind, since: Duration, is_lost: bool) {
    let time = || clock::since(since);
    #[cfg(feature = "metrics")]
    {
        metrics::histogram!("althing_hold_seconds", "kind" => kind.word()).record(time());
        if is_lost {
            metrics::counter!("althing_losses_total", "kind" => kind.word()).increment(1);
        }
    }
    logging::debug!(%kind, time = ?time(), is_lost, "held");
}

/// Counts a lease renewal in `althing_renewals_total`, with the label `outcome` (`kept`, `failed`).
pub(crate) fn record_renewal(is_kept: bool) {
    #[cfg(feature = "metrics")]
    {
        let outcome = if is_kept { "kept" } else { "failed" };
        metrics::counter!("althing_renewals_total", "outcome" => outcome).increment(1);
    }
    logging::trace!(is_kept, "renewed");
}

/// The latest error with which a full store has refused a request of this process.
static LAST_STORE_FULL_ERROR: LazyLock<watch::Sender<Option<Error>>> =
    LazyLock::new(Default::default);

/// Tells [`next_store_full_error`] of a failed request, if a full store is its cause.
pub fn record_if_full(error: &Error) {
    if error.is_full() {
        LAST_STORE_FULL_ERROR.send_replace(Some(error.clone()));
    }
}

/// Resolves when a full store next refuses a request of a consumer or a job.
#[doc(hidden)]
pub async fn next_store_full_error() -> Error {
    let mut refusals = LAST_STORE_FULL_ERROR.subscribe();
    refusals.changed().await.expect("the sender is static");
    refusals.borrow().clone().expect("each change is an error")
}

/// Counts a request in `althing_requests_failing` until it is dropped. Readiness probes read that.
#[derive(Debug)]
pub struct FailingRequestGuard(&'static str);

impl FailingRequestGuard {
    /// Raises `althing_requests_failing`, and counts the failure in
    /// `althing_request_failures_total`.
    #[doc(hidden)]
    pub fn new(what: &'static str) -> Self {
        #[cfg(feature = "metrics")]
        {
            metrics::gauge!("althing_requests_failing", "what" => what).increment(1);
            metrics::counter!("althing_request_failures_total", "what" => what).increment(1);
        }
        Self(what)
    }
}

impl Drop for FailingRequestGuard {
    fn drop(&mut self) {
        #[cfg(feature = "metrics")]
        metrics::gauge!("althing_requests_failing", "what" => self.0).decrement(1);
        logging::trace!(what = self.0, "counted");
    }
}
