//! The metrics of transactions.

use althing_client::logging;

use super::SweepReport;

/// Records a recovery sweep in `althing_transactions_resolved_total`,
/// `althing_transactions_in_doubt` (unresolved branches) and
/// `althing_transactions_in_doubt_seconds` (age of the oldest).
pub(super) fn record_sweep(findings: &SweepReport) {
    let resolved = findings.committed + findings.rolled_back;
    let doubts = &findings.doubts;
    let oldest = doubts.iter().filter_map(|doubt| doubt.age).max().unwrap_or_default();
    #[cfg(feature = "metrics")]
    {
        metrics::counter!("althing_transactions_resolved_total").increment(resolved);
        metrics::gauge!("althing_transactions_in_doubt").set(doubts.len() as f64);
        metrics::gauge!("althing_transactions_in_doubt_seconds").set(oldest.as_secs_f64());
    }
    logging::trace!(resolved, in_doubt = doubts.len(), ?oldest, "swept");
}
