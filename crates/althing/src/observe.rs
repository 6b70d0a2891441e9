//! What can be measured of everything that is held, told where every primitive passes.
//!
//! With the feature `metrics` it goes to the recorder that the program has installed for the crate
//! of that name. Each has the label `kind`: `lock`, `rwlock` and so on.

use std::time::Duration;

#[cfg(feature = "metrics")]
use crate::ErrorKind;
use crate::engine::Kind;
use crate::{Error, clock};

/// A wish of that time was fulfilled, or not: `althing_wait_seconds`, with how it ended in the
/// label `outcome` (`held`, `busy`, `error`).
pub(crate) fn waited(kind: Kind, since: Duration, error: Option<&Error>) {
    // Nobody looks at the clock for nothing.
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

/// Something is held no longer that was since then: `althing_hold_seconds`; where it was lost,
/// `althing_losses_total` too.
pub(crate) fn held(kind: Kind, since: Duration, is_lost: bool) {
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

/// A lease was renewed, or that failed: `althing_renewals_total` with the label `outcome` (`kept`,
/// `failed`).
pub(crate) fn renewed(is_kept: bool) {
    #[cfg(feature = "metrics")]
    {
        let outcome = if is_kept { "kept" } else { "failed" };
        metrics::counter!("althing_renewals_total", "outcome" => outcome).increment(1);
    }
    tracing::trace!(is_kept, "renewed");
}

/// A service was called for a transaction: `althing_service_call_seconds`, with how it ended in the
/// label `outcome` (`done`, `refused`, `failed`).
#[cfg(feature = "services")]
pub(crate) fn record_service_call(outcome: &'static str, time: Duration) {
    #[cfg(feature = "metrics")]
    metrics::histogram!("althing_service_call_seconds", "outcome" => outcome).record(time);
    tracing::trace!(outcome, ?time, "called");
}

/// One more of something, in the gauge of this name, for as long as this is kept.
#[cfg(feature = "services")]
#[derive(Debug)]
pub(crate) struct GaugeGuard(&'static str);

#[cfg(feature = "services")]
impl GaugeGuard {
    /// Whether this is the coordinator that calls the services.
    pub(crate) const LEADS: &str = "althing_service_coordinator_leads";
    /// Transactions across services that it carries out, and that have not ended.
    pub(crate) const TRANSACTIONS: &str = "althing_service_transactions";
    /// Calls that no service has answered for more than a second.
    pub(crate) const FAILING: &str = "althing_service_calls_failing";

    pub(crate) fn new(gauge: &'static str) -> Self {
        Self::change(gauge, 1.0);
        Self(gauge)
    }

    /// Has all of them there, also where another coordinator leads.
    pub(crate) fn begin() {
        for gauge in [Self::LEADS, Self::TRANSACTIONS, Self::FAILING] {
            Self::change(gauge, 0.0);
        }
    }

    fn change(gauge: &'static str, by: f64) {
        #[cfg(feature = "metrics")]
        metrics::gauge!(gauge).increment(by);
        tracing::trace!(gauge, by, "counted");
    }
}

#[cfg(feature = "services")]
impl Drop for GaugeGuard {
    fn drop(&mut self) {
        Self::change(self.0, -1.0);
    }
}

/// A sweep looked for what transactions had left: `althing_transactions_resolved_total` and
/// `althing_transactions_in_doubt`, the parts that it could not resolve, with the age of the oldest
/// in `althing_transactions_in_doubt_seconds`.
#[cfg(feature = "transactions")]
pub(crate) fn record_sweep(findings: &crate::transaction::Findings) {
    let (resolved, doubts) = (findings.committed + findings.rolled_back, &findings.doubts);
    let oldest = doubts.iter().filter_map(|doubt| doubt.age).max().unwrap_or_default();
    #[cfg(feature = "metrics")]
    {
        metrics::counter!("althing_transactions_resolved_total").increment(resolved);
        metrics::gauge!("althing_transactions_in_doubt").set(doubts.len() as f64);
        metrics::gauge!("althing_transactions_in_doubt_seconds").set(oldest.as_secs_f64());
    }
    tracing::trace!(resolved, in_doubt = doubts.len(), ?oldest, "swept");
}
