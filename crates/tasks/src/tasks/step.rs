//! A task that is a step of a saga tells the coordinator how it has ended.
//!
//! The coordinator has the rules for retries, so each of its messages stands for one attempt.

use althing_client::Client;
use althing_engine_api::support::planted::{Bug, planted};
use althing_work::queue::retry::retry_transient_or_full;
use althing_work::queue::rules::storable_reason;
use althing_work::queue::{Message, Queue};
use althing_work::work::{Failure, FailureAction, Outputs, Verdict};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::stored::to_json;

/// The queue from which the coordinators take their work.
pub(crate) const TURNS_QUEUE: &str = "althing.saga-turns";
/// Names the call, in the task's message and in the reply. Only the coordinator reads the value.
pub(crate) const TICKET_HEADER: &str = "althing-ticket";
/// Names a call in all its attempts, whose messages have different IDs.
pub(crate) const KEY_HEADER: &str = "idempotency-key";
/// Maximum size of the result of a step, in bytes.
pub(crate) const RESULT_BYTES_MAX: usize = 64 << 10;

/// How an attempt at a step has ended. Its JSON form is the body of a reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StepAnswer {
    Done(Option<Box<RawValue>>),
    Refused(String),
    /// It may or may not have taken effect.
    Failed(String),
}

/// Sends the reply. Returns the verdict for the step's message, which is done once that is stored.
pub(super) async fn reply(
    client: &Client,
    ticket: &str,
    outputs: &Outputs,
    verdict: Verdict,
) -> Verdict {
    let answer = match &verdict.result {
        Ok(()) => {
            let result = outputs.result.lock().take();
            StepAnswer::Done(result.filter(|json| json.get().len() <= RESULT_BYTES_MAX))
        }
        Err(failure) => match failure.next_action() {
            FailureAction::Reject if planted(Bug::RefusalCountsAsDone) => StepAnswer::Done(None),
            FailureAction::Reject => StepAnswer::Refused(storable_reason(failure)),
            FailureAction::Retry(_) => StepAnswer::Failed(storable_reason(failure)),
            FailureAction::Postpone(_) | FailureAction::Release => return verdict,
        },
    };

    let turns = Queue::new(client, TURNS_QUEUE);
    let message = Message::new(to_json(&answer)).id(new_turn_id()).header(TICKET_HEADER, ticket);
    let result = retry_transient_or_full(|| turns.send(message.clone())).await;
    // The coordinator finds the message missing, and decides on another attempt.
    let is_death = result.is_err();
    Verdict { result: result.map(drop).map_err(Failure::reject_error), is_death }
}

/// Returns an ID for a message of [`TURNS_QUEUE`].
pub(crate) fn new_turn_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
