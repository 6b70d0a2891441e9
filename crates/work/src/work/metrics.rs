//! The metrics of a worker, which are the same for every source.
#![cfg_attr(not(feature = "metrics"), allow(unused, reason = "there is no recorder"))]

use super::Ending;
use super::roster::Source;
use super::run::AttemptEnd;

/// The series of one source. A lookup for each attempt would cost more than a short handler.
#[derive(Debug)]
pub(super) struct Metrics {
    #[cfg(feature = "metrics")]
    running: metrics::Gauge,
    #[cfg(feature = "metrics")]
    attempts: [metrics::Counter; OUTCOMES.len()],
}

const OUTCOMES: [&str; 6] = ["done", "failed", "panicked", "lost", "time_limit", "stopped"];

impl Metrics {
    #[cfg(not(feature = "metrics"))]
    pub(super) const fn new(_: &Source, _: u32) -> Self {
        Self {}
    }

    #[cfg(feature = "metrics")]
    pub(super) fn new(source: &Source, slots: u32) -> Self {
        let labels = [("source", source.kind.clone()), ("name", source.name.clone())];
        metrics::gauge!("althing.worker.slots", &labels).set(slots);
        let counter = |outcome: &str| {
            let labels = [&labels[..], &[("outcome", outcome.to_owned())]].concat();
            metrics::counter!("althing.worker.attempts", &labels)
        };
        Self {
            running: metrics::gauge!("althing.worker.running", &labels),
            attempts: OUTCOMES.map(counter),
        }
    }

    pub(super) fn add_running(&self, change: i8) {
        #[cfg(feature = "metrics")]
        self.running.increment(change);
    }

    pub(super) fn count_attempt_end<T, E>(&self, finish: &AttemptEnd<T, E>) {
        let outcome = match finish {
            AttemptEnd::Returned(Ok(_)) => 0,
            AttemptEnd::Returned(Err(_)) => 1,
            AttemptEnd::Panicked(_) => 2,
            AttemptEnd::Interrupted(Ending::Lost, _) => 3,
            AttemptEnd::Interrupted(Ending::TimeLimit, _) => 4,
            AttemptEnd::Interrupted(Ending::Stop, _) => 5,
        };
        #[cfg(feature = "metrics")]
        self.attempts[outcome].increment(1);
    }
}
