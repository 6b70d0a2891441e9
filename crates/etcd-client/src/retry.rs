//! Decides whether and when a failed request is sent again. Does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::{Error, FailureOutcome};
use crate::status::Reason;

/// The pause before each retry but the first.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Whether a request may be sent again after an attempt with an unknown outcome.
///
/// A request that was certainly not executed is always retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// A duplicate is harmless, however late it arrives.
    Safe,
    /// The caller retries, because it must know that an earlier attempt may have been executed. A
    /// [`Connection`](crate::Connection) gives up on an unresponsive endpoint early.
    ByCaller,
    /// A duplicate would change the result. The one attempt gets the whole timeout.
    Never,
}

impl Retry {
    /// Returns whether the request may be sent again after `error`.
    pub(crate) fn allows(self, error: &Error) -> bool {
        match error.outcome() {
            FailureOutcome::NotExecuted => true,
            FailureOutcome::Unknown => self == Self::Safe,
            FailureOutcome::Rejected => false,
        }
    }
}

/// The retry state of one [`Connection::call`](crate::Connection::call).
#[derive(Debug)]
pub(crate) struct RetryState {
    retry: Retry,
    timeout: Duration,
    pub(crate) deadline: Instant,
    /// How long the next retryable attempt waits for its response. Doubles after each failure.
    attempt_timeout: Duration,
    endpoint_count: u32,
    tls_failures: u32,
    has_retried: bool,
    /// The last error with an unknown outcome, or else the first error.
    reported: Option<Error>,
}

impl RetryState {
    pub(crate) fn new(retry: Retry, timeout: Duration, endpoint_count: u32, now: Instant) -> Self {
        Self {
            retry,
            timeout,
            deadline: now + timeout,
            attempt_timeout: timeout / endpoint_count.saturating_add(1),
            endpoint_count,
            tls_failures: 0,
            has_retried: false,
            reported: None,
        }
    }

    /// Returns the deadline of an attempt that starts `now`.
    pub(crate) fn attempt_deadline(&self, now: Instant) -> Instant {
        match self.retry {
            Retry::Safe | Retry::ByCaller => self.deadline.min(now + self.attempt_timeout),
            Retry::Never => self.deadline,
        }
    }

    /// Records a failed attempt. Returns the pause before the next one, or the call's final error.
    ///
    /// `renews_token` means that the auth token was rejected and the next attempt gets a new one.
    pub(crate) fn on_failure(
        &mut self,
        error: Error,
        renews_token: bool,
        now: Instant,
    ) -> Result<Duration, Error> {
        let is_tls = matches!(&error, Error::Status { status, .. }
            if matches!(Reason::of(status), Reason::Tls(_)));
        self.tls_failures += u32::from(is_tls);
        if !(renews_token || self.retry.allows(&error)) || self.tls_failures == self.endpoint_count
        {
            return Err(error);
        }
        let is_unknown = error.outcome() == FailureOutcome::Unknown;
        if now + RETRY_DELAY >= self.deadline {
            return Err(if is_unknown { error } else { self.take_final_error(error) });
        }
        // An unknown outcome stays unknown, whatever later attempts report. An expired token is
        // routine, and must not turn a later outage into a denial.
        if is_unknown || self.reported.is_none() && !renews_token {
            self.reported = Some(error);
        }
        self.attempt_timeout = self.timeout.min(self.attempt_timeout * 2);
        // The first retry is immediate, because the cached connection may just have been stale.
        let has_retried = std::mem::replace(&mut self.has_retried, true);
        Ok(if has_retried { RETRY_DELAY } else { Duration::ZERO })
    }

    /// Returns the call's final error: that of an earlier attempt, or else `error`.
    pub(crate) fn take_final_error(&mut self, error: Error) -> Error {
        self.reported.take().unwrap_or(error)
    }
}
