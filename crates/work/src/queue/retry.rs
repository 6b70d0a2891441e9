//! Repeats a request while the engine is unreachable or restarts.

use std::time::Duration;

use althing_client::logging;
use althing_client::observe::{FailingRequestGuard, record_if_full};
use althing_engine_api::backoff::Backoff;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use futures_util::future::BoxFuture;

/// The first and the longest pause after a failed request.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The pause after a denial, and after the error of a full store.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// The least time between two warnings about one request.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// How long a server error counts as a restart in progress.
const SERVER_ERROR_GRACE: Duration = Duration::from_secs(30);

/// Repeats an idempotent request, without limit, until it succeeds or fails for good.
pub async fn retry_transient<T, F>(mut request: impl FnMut() -> F + Send) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>> + Send,
{
    retry_boxed(&mut || Box::pin(request())).await
}

/// Like [`retry_transient`], and also waits for room in a full store. That suits a service, but
/// no command.
pub async fn retry_transient_or_full<T, F>(
    mut request: impl FnMut() -> F + Send,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>> + Send,
{
    loop {
        match retry_transient(&mut request).await {
            Err(error) if error.is_full() => tokio::time::sleep(REFUSAL_PAUSE).await,
            result => return result,
        }
    }
}

/// With `dyn`, this loop is compiled once for each type of result, and not for each caller.
async fn retry_boxed<'f, T>(
    request: &mut (dyn FnMut() -> BoxFuture<'f, Result<T, Error>> + Send),
) -> Result<T, Error> {
    let mut failures = ConsecutiveFailures::default();
    loop {
        match request().await {
            Err(error) if failures.may_retry(&error) => {
                failures.report_and_back_off("a request failed", &error).await
            }
            result => return result,
        }
    }
}

/// The consecutive failures of one request.
#[derive(Default)]
pub(super) struct ConsecutiveFailures {
    /// `None` before the first failure.
    backoff: Option<Backoff>,
    /// The latest warning, and its time.
    logged: Option<(String, Duration)>,
    /// When the current series of server errors began.
    server_errors_since: Option<Duration>,
    failing: Option<FailingRequestGuard>,
}

impl ConsecutiveFailures {
    pub(super) fn may_retry(&mut self, error: &Error) -> bool {
        record_if_full(error);
        if error.kind() != ErrorKind::Server {
            self.server_errors_since = None;
            return error.is_transient();
        }
        clock::since(*self.server_errors_since.get_or_insert_with(clock::now)) < SERVER_ERROR_GRACE
    }

    #[compile_once]
    pub(super) async fn report_and_back_off(&mut self, what: &'static str, error: &Error) {
        self.failing = Some(FailingRequestGuard::new(what));

        // The first error is often just a lost connection, and a later one has the cause.
        let is_news = |(message, at): &(String, Duration)| {
            message != error.message() && clock::since(*at) >= WARNING_INTERVAL
        };
        if self.logged.as_ref().is_none_or(is_news) {
            logging::warn!(%error, "{what}; retrying");
            self.logged = Some((error.message().to_owned(), clock::now()));
        }

        // A full store still answers other requests, and each success restarts the backoff.
        if error.is_full() {
            tokio::time::sleep(REFUSAL_PAUSE).await;
        } else {
            self.backoff.get_or_insert(RETRY_BACKOFF).pause().await;
        }
    }
}

/// The recent denials that a worker has met, although its login has worked before. A server can
/// refuse a login for a moment, as during a change of passwords. A full store ends no worker
/// either, because workers empty it.
#[derive(Default)]
pub(crate) struct RecentDenials {
    /// The times of the first and the latest.
    series: Option<(Duration, Duration)>,
}

impl RecentDenials {
    /// Returns `None` after a pause if the caller should try again.
    pub(crate) async fn pause_if_refused<T>(
        &mut self,
        result: Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let _failing =
            result.is_err().then(|| FailingRequestGuard::new("the engine refuses a request"));
        let error = match result {
            Err(error) if error.kind() == ErrorKind::Denied => error,
            Err(error) if error.is_full() => {
                tokio::time::sleep(REFUSAL_PAUSE).await;
                return Ok(None);
            }
            result => return result.map(Some),
        };

        let now = clock::now();
        self.series.take_if(|(_, latest)| now > *latest + SERVER_ERROR_GRACE);
        let (first, latest) = self.series.get_or_insert_with(|| {
            logging::warn!(%error, "the engine denies access; retrying");
            (now, now)
        });
        *latest = now;

        if now > *first + SERVER_ERROR_GRACE {
            return Err(error);
        }
        tokio::time::sleep(REFUSAL_PAUSE).await;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_worker_outlasts_a_full_store_and_a_short_denial() {
        clock::follow_paused_time();
        let full = Error::new(ErrorKind::Server, "no room").with_full(true);
        let denied = Error::new(ErrorKind::Denied, "wrong password");
        let other = Error::new(ErrorKind::Server, "no table");
        for (error, seconds, ends) in
            [(&full, 600, false), (&denied, 20, false), (&denied, 40, true), (&other, 40, true)]
        {
            let mut denials = RecentDenials::default();
            let worker =
                async { while denials.pause_if_refused::<()>(Err(error.clone())).await.is_ok() {} };
            assert_eq!(
                timeout(Duration::from_secs(seconds), worker).await.is_ok(),
                ends,
                "{error}"
            );
        }
        for (error, ends) in [(full, false), (other, true)] {
            let request = retry_transient_or_full(|| ready(Err::<(), _>(error.clone())));
            assert_eq!(timeout(Duration::from_secs(600), request).await.is_ok(), ends, "{error}");
        }
    }
}
