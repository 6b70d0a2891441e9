//! Tracks the requests to a pivot's URL that have no answer.
//!
//! A pivot has no undo that would bar a late request. While one can arrive, a refusal is not final.
//! If it takes effect, a later attempt succeeds.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Operation;
use super::machines::Call;
use super::record::{Record, unix_time};

/// How long after the end of its attempt a request may still reach a service or the engine.
pub(super) const LATE_REQUEST_WINDOW: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PivotRequests {
    /// The turn that makes a request. It is stored first, because a crash stores no failure.
    caller: Option<u32>,
    /// Until when an unanswered request may arrive, in Unix seconds.
    arrive_until: u64,
}

impl PivotRequests {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn expect_late_request_for(&mut self, time: Duration) {
        self.arrive_until = self.arrive_until.max((unix_time() + time).as_secs());
    }
}

impl Record {
    /// Notes whether `turn` calls the pivot now. Returns whether that changes anything.
    pub(super) fn update_pivot_caller(
        &mut self,
        turn: u32,
        start: impl Fn(&Self, Call) -> Duration,
    ) -> bool {
        let Some(number) = self.steps.iter().position(|step| step.pivot) else { return false };
        let call = (Operation::Do, number);

        let is_calling = self.is_http_pivot(call)
            && self.due_calls().contains(&call)
            && start(self, call) <= unix_time();
        let caller = is_calling.then_some(turn);
        let before = std::mem::replace(&mut self.pivot_requests.caller, caller);

        if before.is_some_and(|earlier| earlier != turn) {
            let timeout = self.steps[number].timeout(Operation::Do);
            self.pivot_requests.expect_late_request_for(timeout + LATE_REQUEST_WINDOW);
        }
        before != caller
    }

    pub(super) fn may_start(&self, turn: u32, call: Call) -> bool {
        !self.is_http_pivot(call) || self.pivot_requests.caller == Some(turn)
    }

    pub(super) fn note_unanswered(&mut self, call: Call) {
        if self.is_http_pivot(call) {
            self.pivot_requests.expect_late_request_for(LATE_REQUEST_WINDOW);
        }
    }

    pub(super) fn awaits_late_request(&self, (_, number): Call) -> bool {
        self.branches()[number].pivot && unix_time().as_secs() < self.pivot_requests.arrive_until
    }

    pub(super) fn time_of_late_requests(&self) -> Duration {
        Duration::from_secs(self.pivot_requests.arrive_until).saturating_sub(unix_time())
    }

    fn is_http_pivot(&self, (_, number): Call) -> bool {
        let step = &self.branches()[number];
        step.pivot && step.has_url()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::attempts::AttemptEvent;
    use crate::tasks::step::StepAnswer;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_counts_once_the_request_of_a_crashed_turn_cannot_arrive() {
        althing_engine_api::clock::follow_paused_time();
        let stored = br#"{"kind":"saga","began":0,
            "steps":[{"do":"http://a/","after":[],"body":null,"pivot":true}]}"#;
        let mut record = Record::decode("order", stored).expect("it is valid");
        for turn in [1, 2] {
            assert!(record.update_pivot_caller(turn, |_, _| Duration::ZERO));
            record = Record::decode("order", &record.encode()).expect("it is valid");
        }
        for decision in [None, None, Some(false)] {
            let refusal = AttemptEvent::Answered(StepAnswer::Refused("sold out".to_owned()));
            record.apply_event(record.attempts_for((Operation::Do, 0)), refusal);
            assert_eq!(record.certain_outcome(), decision);
            tokio::time::advance(LATE_REQUEST_WINDOW).await;
        }
    }
}
