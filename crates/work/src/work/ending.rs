//! The one way from the end of an attempt at a message to its outcome in the engine.

use std::time::Duration;

use althing_client::logging;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use super::run::{AttemptEnd, SourceRunner};
use super::{Ending, Failure, FailureAction};
use crate::queue::rules::overdue_reason;
use crate::queue::{Delivery, Settled};

/// How long a conclusion may go on after its worker is interrupted.
const INTERRUPTED_CONCLUSION_TIME: Duration = Duration::from_secs(3);
/// Maximum number of conclusions that have left their slots.
pub(super) const BATCHED_CONCLUSIONS_MAX: usize = 256;

/// How an attempt has ended. A panic and a time limit are failures like any other.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// What the handler has returned, or what stands for that.
    pub result: Result<(), Failure>,
    /// Whether the message is dead by that failure.
    pub is_death: bool,
}

/// Learns how one attempt has ended, unless its lease is lost.
pub struct Concluder {
    /// Whether it cares only for a death.
    pub is_only_for_death: bool,
    /// Returns what must happen before the engine gets the outcome.
    pub conclude: Box<dyn FnOnce(Verdict) -> Conclusion + Send>,
}

/// Work between the end of an attempt and its outcome, which holds the lease.
pub struct Conclusion {
    /// Returns the verdict that the engine gets.
    pub work: BoxFuture<'static, Verdict>,
    /// Whether it waits for later attempts, and so must free its slot.
    pub is_batched: bool,
}

althing_engine_api::debug_fields!(Concluder, is_only_for_death);
althing_engine_api::debug_fields!(Conclusion, is_batched);

/// An attempt whose handler has ended.
pub(super) struct EndedAttempt<'a> {
    pub(super) run: &'a SourceRunner,
    pub(super) delivery: Delivery,
    pub(super) slot: OwnedSemaphorePermit,
    /// Whether it keeps the slot until the engine has the outcome.
    pub(super) confirms: bool,
}

impl EndedAttempt<'_> {
    /// A message with only one attempt waits until its outcome is stored, because a crash in the
    /// next handler would otherwise make it dead.
    pub(super) async fn end(
        self,
        finish: AttemptEnd<(), Failure>,
        concluder: Option<(Concluder, &Semaphore)>,
    ) {
        let Self { run, mut delivery, slot, confirms } = self;
        let Some(mut verdict) = judge(&delivery, finish) else {
            return delivery.give_up().detach();
        };
        let must_confirm = confirms || delivery.is_only_attempt();

        let mut slot = Some(slot);
        if let Some((concluder, room)) = concluder
            && (verdict.is_death || !concluder.is_only_for_death)
        {
            delivery.set_time_limit(None);
            let Conclusion { work, is_batched } = (concluder.conclude)(verdict.clone());
            let _room = match is_batched && !must_confirm {
                true => room.acquire().await.inspect(|_| slot = None).ok(),
                false => None,
            };

            let out_of_time = async {
                run.interrupted().await;
                sleep(INTERRUPTED_CONCLUSION_TIME).await;
            };
            verdict = tokio::select! {
                biased;
                verdict = work => verdict,
                _ = delivery.lease_lost() => return delivery.give_up().detach(),
                () = out_of_time => match verdict.result {
                    Ok(()) => return delivery.release().detach(),
                    Err(_) => verdict,
                },
            };
        }

        note_outcome(run, &delivery, &verdict);
        if !must_confirm {
            return settle(delivery, verdict).detach();
        }

        let id = delivery.message().id.clone();
        let settled = settle(delivery, verdict);
        tokio::select! {
            // Closing the consumer waits a bounded time for it.
            () = run.interrupted() => {}
            stored = settled => if let Err(error) = stored {
                logging::warn!(id, error = error.message(), "an outcome may not be stored");
            },
        }
    }
}

/// Ends a delivery whose handler does not start.
pub(super) fn refuse(delivery: Delivery, failure: Failure) {
    let verdict = judge_failure(&delivery, failure);
    settle(delivery, verdict).detach();
}

/// Returns `None` if the lease is lost.
fn judge(delivery: &Delivery, finish: AttemptEnd<(), Failure>) -> Option<Verdict> {
    let overdue = || delivery.time_limit().map(|limit| Failure::retry(overdue_reason(limit)));
    let failure = match finish {
        AttemptEnd::Returned(Ok(())) => return Some(Verdict { result: Ok(()), is_death: false }),
        AttemptEnd::Returned(Err(failure)) => failure,
        AttemptEnd::Panicked(message) => Failure::retry(format!("the handler panicked: {message}")),
        AttemptEnd::Interrupted(Ending::Stop, _) => Failure::release("the worker stops"),
        AttemptEnd::Interrupted(Ending::TimeLimit, Some(mut failure)) => {
            failure.next = FailureAction::Retry(None);
            failure
        }
        AttemptEnd::Interrupted(Ending::TimeLimit, None) => overdue()?,
        AttemptEnd::Interrupted(Ending::Lost, _) => overdue().filter(|_| delivery.is_overdue())?,
    };
    Some(judge_failure(delivery, failure))
}

/// Decides now whether a retry is a death, so that a conclusion and the engine agree on that.
fn judge_failure(delivery: &Delivery, mut failure: Failure) -> Verdict {
    let is_death = match &mut failure.next {
        FailureAction::Retry(delay) => {
            *delay = delivery.retry_delay(*delay);
            delay.is_none()
        }
        FailureAction::Reject => true,
        FailureAction::Postpone(_) | FailureAction::Release => false,
    };
    Verdict { result: Err(failure), is_death }
}

/// Counts the attempt for the list of workers.
fn note_outcome(run: &SourceRunner, delivery: &Delivery, verdict: &Verdict) {
    let reason = match &verdict.result {
        Ok(()) => None,
        Err(Failure { next: FailureAction::Retry(_) | FailureAction::Reject, reason, .. }) => {
            Some(&**reason)
        }
        Err(_) => return,
    };
    run.activity.outcomes.add(delivery, reason);
}

fn settle(mut delivery: Delivery, verdict: Verdict) -> Settled {
    let Err(Failure { next, reason, detail, pauses_queue, is_expiry, .. }) = verdict.result else {
        return delivery.done();
    };

    delivery.labels.detail = detail;
    match next {
        FailureAction::Retry(delay) => delivery.fail(delay, reason),
        FailureAction::Reject => delivery.reject(reason),
        FailureAction::Postpone(delay) if pauses_queue => delivery.pause_queue(delay, reason),
        FailureAction::Postpone(delay) => delivery.postpone(delay, reason),
        FailureAction::Release if is_expiry => delivery.expire(),
        FailureAction::Release => delivery.release(),
    }
}
