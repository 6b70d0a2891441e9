//! The rules for the attempts at a call, which URLs and tasks share.

use std::ops::Not;
use std::time::Duration;

use althing_work::queue::rules::backoff_after_attempt;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::address::{is_task, is_wait};
use super::machines::Call;
use super::pivot::LATE_REQUEST_WINDOW;
use super::record::{Record, unix_time};
use super::{FailingCall, Operation, body};
use crate::tasks::step::{RESULT_BYTES_MAX, StepAnswer};

/// A call is reported as failing after this many failures, or once it costs this much time.
const FAILURE_REPORT_THRESHOLDS: (u32, Duration) = (4, Duration::from_secs(1));
/// Maximum number of failing calls that one status lists.
const REPORTED_CALLS_MAX: usize = 64;
const REASON_BYTES_MAX: usize = 1000;
/// Maximum size of all results of a saga. A result that no step needs is kept only while all
/// results are under [`RESULT_BYTES_MAX`].
const RESULTS_BYTES_MAX: usize = 4 * RESULT_BYTES_MAX;

const EARLY_REFUSAL_REASON: &str = "it is refused, but an earlier attempt may still arrive";

/// The state of a call that has failed, or that waits for a task, a callback or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempts {
    pub(super) call: Call,
    failures: u32,
    /// The number of its latest message, if it is a task.
    pub(super) serial: u32,
    /// Whether it waits for its answer, and not for its next attempt.
    pub(super) is_sent: bool,
    /// The end of that wait, in Unix milliseconds.
    until: u64,
    /// Whether its service has promised a callback.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_accepted: bool,
    /// Whether an attempt has passed its time limit or lost its connection, and so can still run.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) was_overdue: bool,
    /// Until when a send without a response can still store the task, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    late_send_until: Option<u64>,
}

/// What has become of an attempt.
#[derive(Clone, Debug)]
pub(super) enum AttemptEvent {
    Answered(StepAnswer),
    /// It has failed, and the service asks for this pause.
    Deferred(String, Duration),
    /// Its connection has broken, so the service may have the request.
    Broken(String),
    /// The task is in its queue, or the wait has begun.
    Sent {
        was_retried: bool,
        /// Whether the queue already had a message of the task's batch.
        has_duplicate: bool,
    },
    /// The service answers through a callback.
    Accepted,
    /// The time limit has passed.
    Overdue {
        is_queued: bool,
    },
}

impl Attempts {
    pub(super) const fn wait_end(&self) -> Duration {
        Duration::from_millis(self.until)
    }

    /// Returns whether its task can return after a withdrawal, which frees the message's ID.
    pub(super) fn awaits_late_send(&self) -> bool {
        self.late_send_until.is_some_and(|end| unix_time().as_secs() < end)
    }

    fn after_send(self, was_retried: bool, has_duplicate: bool) -> Self {
        // Unless the task was overdue, a duplicate comes from a turn that has no response.
        let may_recur = was_retried || has_duplicate && !self.was_overdue;
        let window_end = may_recur.then(|| (unix_time() + LATE_REQUEST_WINDOW).as_secs());
        Self { is_sent: true, late_send_until: window_end.or(self.late_send_until), ..self }
    }

    /// Makes the next attempt due now.
    const fn make_due(&mut self) {
        self.is_accepted = false;
        self.is_sent = false;
        self.until = 0;
    }

    fn with_wait(self, time: Duration) -> Self {
        Self { until: (unix_time() + time).as_millis() as u64, ..self }
    }
}

impl Record {
    pub(super) fn attempts_for(&self, call: Call) -> Attempts {
        let first = Attempts {
            call,
            failures: 0,
            serial: 0,
            is_sent: false,
            until: 0,
            is_accepted: false,
            was_overdue: false,
            late_send_until: None,
        };
        self.attempts.iter().copied().find(|attempts| attempts.call == call).unwrap_or(first)
    }

    /// Applies the event of an attempt that has started in the state `seen`. Returns whether that
    /// changes anything: an answer counts from any attempt, and a failure only from the latest.
    pub(super) fn apply_event(&mut self, seen: Attempts, event: AttemptEvent) -> bool {
        let call @ (operation, number) = seen.call;
        if !self.due_calls().contains(&call) {
            return false;
        }

        let has_waited = seen.is_accepted && matches!(event, AttemptEvent::Overdue { .. });
        if let Some(reason) = self.pending_refusal.take_if(|_| has_waited) {
            self.attempts.retain(|attempts| attempts.call != call);
            self.record_answer(call, Some(reason));
            return true;
        }

        let branch = &self.branches()[number];
        let callback_time = branch.callback_time().unwrap_or_default();
        let timeout = branch.timeout(operation);
        let is_latest = self.attempts_for(call) == seen;
        let is_unanswered = matches!(event, AttemptEvent::Overdue { .. } | AttemptEvent::Broken(_));
        let is_queued = matches!(event, AttemptEvent::Overdue { is_queued: true });

        let least_pause = match event {
            AttemptEvent::Deferred(_, pause) => pause,
            _ => Duration::ZERO,
        };

        if !matches!(event, AttemptEvent::Answered(StepAnswer::Refused(_)) | AttemptEvent::Accepted)
        {
            self.note_unanswered(call);
        }

        let answer = match event {
            AttemptEvent::Answered(StepAnswer::Refused(reason))
                if self.awaits_late_request(call) =>
            {
                Err(format!("{EARLY_REFUSAL_REASON}: {reason}"))
            }
            AttemptEvent::Answered(StepAnswer::Done(result)) => {
                self.keep_result(call, result).map(|()| None)
            }
            AttemptEvent::Answered(StepAnswer::Refused(reason)) if self.is_refusable(call) => {
                Ok(Some(shorten_reason(&reason)))
            }
            AttemptEvent::Answered(StepAnswer::Refused(error) | StepAnswer::Failed(error))
            | AttemptEvent::Deferred(error, _)
            | AttemptEvent::Broken(error) => Err(error),
            AttemptEvent::Overdue { .. } if seen.is_accepted => {
                Err(format!("no callback within {callback_time:?}"))
            }
            AttemptEvent::Overdue { .. } if is_queued => {
                Err(format!("no worker has finished the task within {timeout:?}"))
            }
            AttemptEvent::Overdue { .. } => Err(format!("no answer within {timeout:?}")),
            AttemptEvent::Sent { was_retried, has_duplicate } if is_latest => {
                self.set_attempts(seen.after_send(was_retried, has_duplicate).with_wait(timeout));
                return true;
            }
            AttemptEvent::Sent { .. } => return false,
            AttemptEvent::Accepted => return self.await_callback(seen, callback_time),
        };

        match answer {
            Ok(refusal) => {
                self.pending_refusal = None;
                self.attempts.retain(|attempts| attempts.call != call);
                self.record_answer(call, refusal);
            }
            Err(error) if is_latest => {
                // With the same number, the queue drops a second message while the first waits.
                let serial = seen.serial.wrapping_add((!is_queued).into());
                let attempts =
                    Attempts { serial, was_overdue: seen.was_overdue || is_unanswered, ..seen };
                self.record_failure(attempts, shorten_reason(&error), least_pause);
            }
            Err(_) => return false,
        }

        true
    }

    /// Stores the result of a step. Fails if it is unusable, and a step needs it.
    pub(super) fn keep_result(
        &mut self,
        (operation, number): Call,
        result: Option<Box<RawValue>>,
    ) -> Result<(), String> {
        if operation != Operation::Do {
            return Ok(());
        }

        let user =
            self.steps.iter().position(|step| step.inputs.values().any(|source| *source == number));
        let limit = if user.is_some() { RESULTS_BYTES_MAX } else { RESULT_BYTES_MAX };
        let used: usize = self.results.values().map(|result| result.get().len()).sum();
        let room = limit.saturating_sub(used).min(RESULT_BYTES_MAX);
        let result = result.and_then(|json| body::normalize(json.get()).ok());

        match (result.filter(|json| json.get() != "null" && json.get().len() <= room), user) {
            (Some(result), _) => _ = self.results.insert(number, result),
            (None, Some(user)) => {
                return Err(format!(
                    "step {user} needs the result, which is missing, no JSON or over {room} bytes"
                ));
            }
            (None, None) => {}
        }
        Ok(())
    }

    pub(super) fn has_failures(&self) -> bool {
        self.attempts.iter().any(|attempts| attempts.failures > 0)
    }

    /// Ends the pauses between attempts. A wait for a time or for a callback goes on.
    pub(super) fn end_pauses(&mut self) {
        for mut attempts in self.attempts.clone() {
            if !attempts.is_accepted && !self.address(attempts.call).is_some_and(is_wait) {
                attempts.make_due();
                self.set_attempts(attempts);
            }
        }
    }

    /// Keeps a callback's refusal until no earlier request can arrive. It is sent only once.
    pub(super) fn refuse_later(&mut self, call: Call, reason: &str) {
        let attempts = self.attempts_for(call).with_wait(self.time_of_late_requests());
        self.set_attempts(Attempts { is_sent: true, is_accepted: true, ..attempts });
        self.pending_refusal = Some(shorten_reason(reason));
        self.report(call, shorten_reason(&format!("{EARLY_REFUSAL_REASON}: {reason}")), true);
    }

    /// Makes the calls that wait for a callback again.
    pub(super) fn end_callback_waits(&mut self) {
        if self.pending_refusal.is_some() {
            return;
        }
        for attempts in self.attempts.iter_mut().filter(|attempts| attempts.is_accepted) {
            attempts.serial = attempts.serial.wrapping_add(1);
            attempts.make_due();
        }
    }

    /// Prepares a call for a new address. A task at the old one is withdrawn by the next turn.
    pub(super) fn abandon_attempt(&mut self, call: Call) {
        let mut attempts = self.attempts_for(call);
        let task = self.address(call).filter(|address| is_task(address)).map(str::to_owned);
        self.abandoned.extend(task.map(|task| (task, attempts)));
        attempts.make_due();
        self.pending_refusal = None;
        self.set_attempts(Attempts { serial: attempts.serial.wrapping_add(1), ..attempts });
    }

    /// Notes the tasks among these calls that are no longer due. A turn can have sent one without
    /// having stored that.
    pub(super) fn abandon_tasks(&mut self, formerly_due: &[Call]) {
        let due = self.due_calls();
        for call in formerly_due.iter().filter(|call| !due.contains(call)) {
            if self.address(*call).is_some_and(is_task) {
                self.set_attempts(self.attempts_for(*call));
            }
        }
    }

    /// Removes the attempts that no longer count, and returns each with its address.
    pub(super) fn take_abandoned(&mut self, due: &[Call]) -> Vec<(String, Attempts)> {
        let mut all = std::mem::take(&mut self.abandoned);
        for attempts in
            Vec::from_iter(self.attempts.extract_if(.., |attempts| !due.contains(&attempts.call)))
        {
            all.extend(self.address(attempts.call).map(|address| (address.to_owned(), attempts)));
        }
        all
    }

    fn set_attempts(&mut self, attempts: Attempts) {
        self.attempts.retain(|earlier| earlier.call != attempts.call);
        self.attempts.push(attempts);
    }

    /// Returns whether that wait is new. A reply that has become the turn arrives at each wake-up.
    fn await_callback(&mut self, seen: Attempts, time: Duration) -> bool {
        let attempts = self.attempts_for(seen.call);
        let is_new = !attempts.is_accepted && attempts.serial == seen.serial;
        if is_new {
            self.set_attempts(Attempts {
                is_sent: true,
                is_accepted: true,
                ..attempts.with_wait(time)
            });
        }
        is_new
    }

    /// Records a failed attempt. After the last one, the saga rolls back.
    fn record_failure(&mut self, attempts: Attempts, error: String, least_pause: Duration) {
        let call @ (operation, branch) = attempts.call;
        let failures = attempts.failures.saturating_add(1);
        let rules = &self.branches()[branch];
        let pause = backoff_after_attempt(rules.backoff(), failures).max(least_pause);
        let is_last =
            operation == Operation::Do && rules.attempts.is_some_and(|limit| failures >= limit);

        self.set_attempts(Attempts {
            failures,
            is_sent: false,
            is_accepted: false,
            ..attempts.with_wait(pause)
        });
        if is_last {
            let reason = format!("step {branch} has failed in attempt {failures}: {error}");
            return self.roll_back(reason);
        }

        let is_lasting = attempts.was_overdue
            || failures >= FAILURE_REPORT_THRESHOLDS.0
            || pause >= FAILURE_REPORT_THRESHOLDS.1;
        self.report(call, error, is_lasting);
    }

    fn report(&mut self, call @ (operation, branch): Call, error: String, is_lasting: bool) {
        if let Some(reported) = self.trouble.iter_mut().find(|failing| failing.call() == call) {
            reported.error = error;
        } else if is_lasting && self.trouble.len() < REPORTED_CALLS_MAX {
            self.trouble.push(FailingCall { operation, branch, error });
        }
    }
}

pub(super) fn shorten_reason(reason: &str) -> String {
    let reason = reason.trim();
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}
