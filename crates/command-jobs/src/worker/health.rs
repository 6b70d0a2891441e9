//! Pauses a machine that only fails. Failing is fast, so it would take most of a job.
//!
//! A run of failures can as well come from the inputs. The pause therefore ends when the other
//! machines fail too, and the next pause needs a run that is twice as long.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Assignment;
use super::colleagues::OtherMachines;
use crate::stored::CommandJob;

/// The failures in a row that pause a machine: before its first success, and after it.
const FAILURES_BEFORE_PAUSE: (u32, u32) = (3, 10);
/// The first and the longest time until a paused machine tries one more task.
const FAILING_MACHINE_PAUSE: (Duration, Duration) =
    (Duration::from_secs(10), Duration::from_secs(600));
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A task that runs this long, and three times as long as any failure, shows that the machine
/// works.
const HEALTHY_RUN_TIME: Duration = Duration::from_secs(5);

/// Counts the failures of one machine in one job, and pauses the machine.
pub(super) struct MachineHealth {
    colleagues: Arc<OtherMachines>,
    job: CommandJob,
    name: String,
    record: Mutex<FailureStats>,
}

#[derive(Default)]
struct FailureStats {
    failures: u32,
    failures_max: u32,
    last_reason: String,
    longest_failure: Duration,
    pause: Duration,
    is_marked: bool,
    has_warned: bool,
}

impl MachineHealth {
    pub(super) fn new(colleagues: Arc<OtherMachines>, assignment: &Assignment) -> Self {
        let record = Mutex::new(FailureStats {
            failures_max: FAILURES_BEFORE_PAUSE.0,
            ..FailureStats::default()
        });
        Self {
            colleagues,
            job: assignment.job.clone(),
            name: assignment.status.name.clone(),
            record,
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        let record = self.record.lock();
        record.failures >= record.failures_max
    }

    /// Awaits a `task`. A long one need not end to count as a success of the machine.
    pub(super) async fn observe_task<T>(&self, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        let proof = HEALTHY_RUN_TIME.max(self.record.lock().longest_failure * 3);

        match timeout(proof, &mut task).await {
            Ok(ended) => ended,
            Err(_) => tokio::join!(task, self.note_success()).0,
        }
    }

    pub(super) fn note_failure(&self, reason: &str, time: Duration) {
        let mut record = self.record.lock();
        record.failures = record.failures.saturating_add(1);
        record.last_reason = reason.chars().take(200).collect();
        record.longest_failure = record.longest_failure.max(time);
    }

    pub(super) async fn note_success(&self) {
        let was_marked = {
            let mut record = self.record.lock();
            record.failures = 0;
            record.failures_max = record.failures_max.max(FAILURES_BEFORE_PAUSE.1);
            std::mem::take(&mut record.is_marked)
        };
        if was_marked {
            self.end_pause();
            self.colleagues.publish_failing(false).await;
        }
    }

    /// Resolves when the machine may take one task.
    pub(super) async fn wait_while_paused(&self) {
        if self.is_failing() && Box::pin(self.pause_until_others_fail()).await {
            self.end_pause();
            let mut record = self.record.lock();
            record.failures_max = record.failures_max.max(record.failures.saturating_mul(2));
        }
    }

    /// Watches the other machines for the time of one pause.
    async fn pause_until_others_fail(&self) -> bool {
        if self.colleagues.cached_snapshot().await.is_alone {
            return true;
        }

        self.colleagues.publish_failing(true).await;
        let end = {
            let mut record = self.record.lock();
            record.is_marked = true;
            record.pause =
                (record.pause * 3).clamp(FAILING_MACHINE_PAUSE.0, FAILING_MACHINE_PAUSE.1);
            Instant::now() + record.pause
        };

        let mut first = None;
        while Instant::now() < end {
            sleep(POLL_INTERVAL).await;
            if !self.is_failing() {
                return false;
            }
            if self.colleagues.cached_snapshot().await.healthy.is_empty() {
                return true;
            }

            // Until the first success, the failures can be those of a second broken machine.
            let status = self.job.status().await.ok().flatten();
            let Some(now) = status.filter(|status| status.done > 0) else { continue };
            let before = *first.get_or_insert((now.done, now.failed));
            let done = now.done.saturating_sub(before.0);
            match now.failed.saturating_sub(before.1) {
                failed if failed > FAILURES_BEFORE_PAUSE.0.into() && failed * 4 >= done => {
                    return true;
                }
                0 if done > 0 => self.warn_of_pause(),
                _ => {}
            }
        }

        self.warn_of_pause();
        false
    }

    /// Warns of the pause, once.
    fn warn_of_pause(&self) {
        let mut record = self.record.lock();
        if !std::mem::replace(&mut record.has_warned, true) {
            let FailureStats { failures, last_reason, .. } = &*record;
            let text = format!(
                "paused, because {failures} tasks in a row have failed only there: {last_reason}"
            );
            self.colleagues.member.warn(&self.name, text);
        }
    }

    fn end_pause(&self) {
        let mut record = self.record.lock();
        record.pause = Duration::ZERO;
        if std::mem::take(&mut record.has_warned) {
            self.colleagues.member.update_job_entry(&self.name, |job| job.warning = None);
        }
    }
}
