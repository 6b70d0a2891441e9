//! The queues that have failed to take their rows, which a relay serves apart from the others.
//!
//! A broker with a limit can store the start of a batch and refuse the rest. Such a queue therefore
//! gets one message at a time, so that the relay knows what it has stored.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;

use crate::{Error, clock};

/// The first and the longest pause before a queue is tried again.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// After this many rows without a failure, a queue gets batches again.
const RECOVERY_ROWS: usize = 2000;
/// Maximum size of the report to other programs.
const REPORT_BYTES_MAX: usize = 4000;

#[derive(Debug, Default)]
pub(super) struct Obstacles(BTreeMap<String, Obstacle>);

#[derive(Debug)]
struct Obstacle {
    /// `None` while the queue takes rows again.
    reason: Option<String>,
    pause: Backoff,
    /// When to try again, by [`clock::now`].
    due: Duration,
    accepted: usize,
}

impl Obstacles {
    pub(super) fn queues(&self) -> Vec<&str> {
        self.0.keys().map(String::as_str).collect()
    }

    pub(super) fn due_queues(&self) -> Vec<String> {
        let due = self.0.iter().filter(|(_, it)| it.due <= clock::now());
        due.map(|(queue, _)| queue.clone()).collect()
    }

    /// Returns the time until the next queue is due.
    pub(super) fn due_in(&self) -> Duration {
        self.0.values().map(|it| it.due.saturating_sub(clock::now())).min().unwrap_or(Duration::MAX)
    }

    pub(super) fn record_failure(&mut self, queue: &str, error: &Error) {
        let new = Obstacle { reason: None, pause: PAUSE, due: Duration::ZERO, accepted: 0 };
        let is_new = !self.0.contains_key(queue);
        let obstacle = self.0.entry(queue.to_owned()).or_insert(new);
        let previous = obstacle.reason.replace(error.message().to_owned());
        if is_new || previous.is_some_and(|it| it != error.message()) {
            tracing::warn!(queue, %error, "a queue does not take its rows; retrying");
        }
        (obstacle.due, obstacle.accepted) = (clock::now() + obstacle.pause.next_pause(), 0);
    }

    /// Records that `queue` has taken `rows`. Zero means that it has none left.
    pub(super) fn record_success(&mut self, queue: &str, rows: usize) {
        let Some(obstacle) = self.0.get_mut(queue) else { return };
        (obstacle.reason, obstacle.pause) = (None, PAUSE);
        obstacle.accepted += rows;
        if rows == 0 || obstacle.accepted >= RECOVERY_ROWS {
            tracing::info!(queue, "the queue takes its rows again");
            self.0.remove(queue);
        }
    }

    /// Returns a line with the queue and the reason for each that fits.
    pub(super) fn encode(&self) -> String {
        let mut report = String::new();
        for (queue, Obstacle { reason, .. }) in &self.0 {
            let line = reason.as_ref().map(|it| format!("{queue} {}\n", it.replace('\n', " ")));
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
