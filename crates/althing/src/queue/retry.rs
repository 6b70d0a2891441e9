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

/// The recent errors of a worker whose login has worked before. A server can refuse it for a
/// moment, as during a change of passwords.
#[derive(Default)]
pub(crate) struct Denials {
    /// The times of the first and the latest.
    series: Option<(Duration, Duration)>,
}

impl Denials {
    /// Returns `None` after a pause if the caller should try again.
    pub(crate) async fn outlast<T>(
        &mut self,
        result: Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        const INTERVAL: Duration = Duration::from_secs(1);
        let error = match result {
            Err(error) if error.kind() == ErrorKind::Denied => error,
            result => return result.map(Some),
        };
        let now = clock::now();
        self.series.take_if(|(_, latest)| now > *latest + SERVER_ERROR_GRACE);
        let (first, latest) = self.series.get_or_insert_with(|| {
            tracing::warn!(%error, "the engine denies access; retrying");
            (now, now)
        });
        *latest = now;
        if now > *first + SERVER_ERROR_GRACE {
            return Err(error);
        }
        tokio::time::sleep(INTERVAL).await;
        Ok(None)
    }
}
