//! The queues that have failed to take their rows, which a relay serves apart from the others.
//!
//! Such a queue gets one message at a time. The relay then knows which row a broker refuses, and a
//! lost response repeats only one.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_client::logging;
use althing_client::observe::FailingRequestGuard;
use althing_engine_api::backoff::Backoff;
use althing_engine_api::{Error, ErrorKind, clock};

/// The first and the longest pause before a queue is tried again.
const RETRY_PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// After this many rows without a failure, a queue gets batches again.
const ROWS_BEFORE_BATCHING: usize = 2000;
/// Maximum size of the report to other programs.
const REPORT_BYTES_MAX: usize = 4000;

#[derive(Debug, Default)]
pub(super) struct BlockedQueues {
    queues: BTreeMap<String, BlockedQueue>,
    /// The latest error that says that this relay cannot reach the destination.
    pub(super) outage: Option<Error>,
}

#[derive(Debug)]
struct BlockedQueue {
    /// `None` while the queue takes rows again.
    reason: Option<String>,
    failing: Option<FailingRequestGuard>,
    pause: Backoff,
    /// When to try again, by [`clock::now`].
    due: Duration,
    /// The rows that it must take before it gets batches again.
    rows_until_batches: usize,
}

impl BlockedQueues {
    pub(super) fn queues(&self) -> Vec<&str> {
        self.queues.keys().map(String::as_str).collect()
    }

    pub(super) fn due_queues(&self) -> Vec<String> {
        let due = self.queues.iter().filter(|(_, obstacle)| obstacle.due <= clock::now());
        due.map(|(queue, _)| queue.clone()).collect()
    }

    /// Returns the time until the next queue is due.
    pub(super) fn due_in(&self) -> Duration {
        self.queues
            .values()
            .map(|obstacle| obstacle.due.saturating_sub(clock::now()))
            .min()
            .unwrap_or(Duration::MAX)
    }

    pub(super) fn record_failure(&mut self, queue: &str, error: &Error) {
        let new = BlockedQueue {
            reason: None,
            failing: None,
            pause: RETRY_PAUSE,
            due: Duration::ZERO,
            rows_until_batches: 0,
        };
        let is_new = !self.queues.contains_key(queue);
        let obstacle = self.queues.entry(queue.to_owned()).or_insert(new);
        let previous = obstacle.reason.replace(error.message().to_owned());

        if is_new || previous.is_some_and(|reason| reason != error.message()) {
            logging::warn!(queue, %error, "a queue does not take its rows; retrying");
        }

        obstacle.failing = Some(FailingRequestGuard::new("a queue does not take its rows"));
        obstacle.due = clock::now() + obstacle.pause.next_pause();

        match error.kind() {
            // Nothing was stored.
            ErrorKind::Unreachable => self.outage = Some(error.clone()),
            _ => obstacle.rows_until_batches = ROWS_BEFORE_BATCHING,
        }
    }

    /// Records that `queue` has taken `rows`. Zero means that it has none left.
    pub(super) fn record_success(&mut self, queue: &str, rows: usize) {
        let Some(obstacle) = self.queues.get_mut(queue) else { return };
        (obstacle.reason, obstacle.pause) = (None, RETRY_PAUSE);
        obstacle.failing = None;
        obstacle.rows_until_batches = obstacle.rows_until_batches.saturating_sub(rows);
        if rows == 0 || obstacle.rows_until_batches == 0 {
            logging::info!(queue, "the queue takes its rows again");
            self.queues.remove(queue);
        }
    }

    /// Returns a line with the queue and the reason for each that fits.
    pub(super) fn encode(&self) -> String {
        let mut report = String::new();
        for (queue, BlockedQueue { reason, .. }) in &self.queues {
            let line =
                reason.as_ref().map(|reason| format!("{queue} {}\n", reason.replace('\n', " ")));
            report.extend(line.filter(|line| report.len() + line.len() <= REPORT_BYTES_MAX));
        }
        report
    }
}

pub(super) fn decode(report: &[u8]) -> Vec<(String, String)> {
    let report = String::from_utf8_lossy(report);
    let pairs = report.lines().filter_map(|line| line.split_once(' '));
    pairs.map(|(queue, reason)| (queue.to_owned(), reason.to_owned())).collect()
}
