//! The metrics of sagas and reservations.

use std::time::Duration;

use althing_client::logging;

/// Records a saga or TCC call in `althing_service_call_seconds`, with the label `outcome` (`done`,
/// `refused`, `failed`).
pub(super) fn record_service_call(outcome: &'static str, time: Duration) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("althing_service_call_seconds", "outcome" => outcome).record(time);
    logging::trace!(outcome, ?time, "called");
}

/// Records the unfinished sagas and their failing calls. Only the leader counts them, so that the
/// sum over all coordinators is right. The others pass `None`.
pub(super) fn record_sagas(counts: Option<(usize, usize)>) {
    let (unfinished, failing) = counts.unwrap_or_default();
    #[cfg(feature = "metrics")]
    {
        metrics::gauge!("althing_service_coordinator_leads").set(u8::from(counts.is_some()));
        metrics::gauge!("althing_service_transactions").set(unfinished as f64);
        metrics::gauge!("althing_service_calls_failing").set(failing as f64);
    }
    logging::trace!(unfinished, failing, "counted");
}
