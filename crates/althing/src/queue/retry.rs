//! Repeats a request while the engine is unreachable or restarts.

use std::time::Duration;

use althing_engine_api::backoff::Backoff;

use crate::{Error, ErrorKind, clock};

/// The first and the longest pause after a failed request.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// How long a server error counts as a restart in progress.
const SERVER_ERROR_GRACE: Duration = Duration::from_secs(30);

/// Repeats an idempotent request, without limit, until it succeeds or fails for good.
#[cfg(any(feature = "jobs", feature = "schedules"))]
pub(crate) async fn persist<T, F>(mut request: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut failures = Failures::default();
    loop {
        match request().await {
            Err(error) if failures.may_retry(&error) => {
                failures.pause("a request failed", &error).await
            }
            result => return result,
        }
    }
}

/// The consecutive failures of one request.
#[derive(Default)]
pub(super) struct Failures {
    /// `None` before the first failure.
    backoff: Option<Backoff>,
    /// When the current series of server errors began.
    server_errors_since: Option<Duration>,
}

impl Failures {
    pub(super) fn may_retry(&mut self, error: &Error) -> bool {
        if error.kind() != ErrorKind::Server {
            self.server_errors_since = None;
            return error.is_transient();
        }
        clock::since(*self.server_errors_since.get_or_insert_with(clock::now)) < SERVER_ERROR_GRACE
    }

    pub(super) async fn pause(&mut self, what: &str, error: &Error) {
        let start = || {
            tracing::warn!(%error, "{what}; retrying");
            PAUSE
        };
        self.backoff.get_or_insert_with(start).pause().await;
    }
}
