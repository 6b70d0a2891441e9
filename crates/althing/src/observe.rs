//! Metrics and trace events of the library.
//!
//! With the feature `metrics`, values go to the program's `metrics` recorder. Wait, hold and loss
//! metrics have the label `kind`: `lock`, `rwlock` and so on.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::watch;

#[cfg(feature = "metrics")]
use crate::ErrorKind;
use crate::engine::Kind;
use crate::{Error, clock};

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
    tracing::debug!(%kind, time = ?time(), error = error.map(tracing::field::display), "waited");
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
    tracing::debug!(%kind, time = ?time(), is_lost, "held");
}

/// Counts a lease renewal in `althing_renewals_total`, with the label `outcome` (`kept`, `failed`).
pub(crate) fn record_renewal(is_kept: bool) {
    #[cfg(feature = "metrics")]
    {
        let outcome = if is_kept { "kept" } else { "failed" };
        metrics::counter!("althing_renewals_total", "outcome" => outcome).increment(1);
    }
    tracing::trace!(is_kept, "renewed");
}

/// The latest error with which a full store has refused a request of this process.
static REFUSAL_FOR_ROOM: LazyLock<watch::Sender<Option<Error>>> = LazyLock::new(Default::default);

/// Tells [`next_refusal_for_room`] of a failed request, if a full store is its cause.
pub(crate) fn record_if_full(error: &Error) {
    if error.is_full() {
        REFUSAL_FOR_ROOM.send_replace(Some(error.clone()));
    }
}

/// Resolves when a full store next refuses a request that this process then repeats.
#[doc(hidden)]
pub async fn next_refusal_for_room() -> Error {
    let mut refusals = REFUSAL_FOR_ROOM.subscribe();
    refusals.changed().await.expect("the sender is static");
    refusals.borrow().clone().expect("each change is an error")
}

/// Counts a request in `althing_requests_failing` until it is dropped. Readiness probes read that.
#[derive(Debug)]
pub(crate) struct Failing(&'static str);

impl Failing {
    /// Also counts this failure in `althing_request_failures_total`.
    pub(crate) fn new(what: &'static str) -> Self {
        #[cfg(feature = "metrics")]
        {
            metrics::gauge!("althing_requests_failing", "what" => what).increment(1);
            metrics::counter!("althing_request_failures_total", "what" => what).increment(1);
        }
        Self(what)
    }
}

impl Drop for Failing {
    fn drop(&mut self) {
        #[cfg(feature = "metrics")]
        metrics::gauge!("althing_requests_failing", "what" => self.0).decrement(1);
        tracing::trace!(what = self.0, "counted");
    }
}

/// Records a saga or TCC call in `althing_service_call_seconds`, with the label `outcome` (`done`,
/// `refused`, `failed`).
#[cfg(feature = "services")]
pub(crate) fn record_service_call(outcome: &'static str, time: Duration) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("althing_service_call_seconds", "outcome" => outcome).record(time);
    tracing::trace!(outcome, ?time, "called");
}

/// Records the unfinished sagas and their failing calls. Only the leader counts them, so that the
/// sum over all coordinators is right. The others pass `None`.
#[cfg(feature = "services")]
pub(crate) fn record_sagas(counts: Option<(usize, usize)>) {
    let (unfinished, failing) = counts.unwrap_or_default();
    #[cfg(feature = "metrics")]
    {
        metrics::gauge!("althing_service_coordinator_leads").set(u8::from(counts.is_some()));
        metrics::gauge!("althing_service_transactions").set(unfinished as f64);
        metrics::gauge!("althing_service_calls_failing").set(failing as f64);
    }
    tracing::trace!(unfinished, failing, "counted");
}

/// Records a recovery sweep in `althing_transactions_resolved_total`,
/// `althing_transactions_in_doubt` (unresolved branches) and
/// `althing_transactions_in_doubt_seconds` (age of the oldest).
#[cfg(feature = "transactions")]
pub(crate) fn record_sweep(findings: &crate::transaction::SweepReport) {
    let resolved = findings.committed + findings.rolled_back;
    let doubts = &findings.doubts;
    let oldest = doubts.iter().filter_map(|doubt| doubt.age).max().unwrap_or_default();
    #[cfg(feature = "metrics")]
    {
        metrics::counter!("althing_transactions_resolved_total").increment(resolved);
        metrics::gauge!("althing_transactions_in_doubt").set(doubts.len() as f64);
        metrics::gauge!("althing_transactions_in_doubt_seconds").set(oldest.as_secs_f64());
    }
    tracing::trace!(resolved, in_doubt = doubts.len(), ?oldest, "swept");
}
