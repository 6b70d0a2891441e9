//! A task that is a step of a saga tells the coordinator how it has ended.
//!
//! The coordinator has the rules for retries, so each of its messages stands for one attempt.

use althing_client::Client;
use althing_engine_api::support::planted::{Bug, planted};
use althing_work::queue::retry::retry_transient_or_full;
use althing_work::queue::rules::storable_reason;
use althing_work::queue::{Message, Queue};
use althing_work::work::{Attempt, Failure, FailureAction};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The queue from which the coordinators take their work.
pub(crate) const TURNS_QUEUE: &str = "althing.saga-turns";
/// Names the call, in the task's message and in the reply. Only the coordinator reads the value.
pub(crate) const TICKET_HEADER: &str = "althing-ticket";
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

/// Runs `handler`. If the task is a step, its message is done once the reply is stored.
pub(super) fn run_and_reply<F: Future<Output = Result<(), Failure>>, H: FnOnce(Attempt) -> F>(
    client: &Client,
    mut attempt: Attempt,
    handler: H,
) -> impl Future<Output = Result<(), Failure>> + use<F, H> {
    let ticket = attempt.message().headers.get(TICKET_HEADER).cloned();
    if ticket.is_some() {
        attempt.mark_as_saga_step();
    }

    let step = ticket.map(|ticket| (Queue::new(client, TURNS_QUEUE), ticket, attempt.clone()));
    async move {
        let result = handler(attempt).await;
        match step {
            Some((turns, ticket, attempt)) => {
                Box::pin(send_reply(turns, ticket, attempt, result)).await
            }
            None => result,
        }
    }
}

async fn send_reply(
    turns: Queue,
    ticket: String,
    attempt: Attempt,
    result: Result<(), Failure>,
) -> Result<(), Failure> {
    let answer = match result {
        Ok(()) => {
            let result = attempt.take_step_result();
            StepAnswer::Done(result.filter(|json| json.get().len() <= RESULT_BYTES_MAX))
        }
        // The worker gives an interrupted task back to its queue.
        Err(failure) if attempt.interrupt().ending().is_some() => return Err(failure),
        Err(failure) => match failure.next_action() {
            FailureAction::Reject if planted(Bug::RefusalCountsAsDone) => StepAnswer::Done(None),
            FailureAction::Reject => StepAnswer::Refused(storable_reason(&failure)),
            FailureAction::Retry(_) => StepAnswer::Failed(storable_reason(&failure)),
            FailureAction::Postpone(_) | FailureAction::Release => return Err(failure),
        },
    };

    let body = serde_json::to_vec(&answer)?;
    let message = Message::new(body).id(new_turn_id()).header(TICKET_HEADER, ticket);
    retry_transient_or_full(|| turns.send(message.clone())).await?;
    Ok(())
}

/// Returns an ID for a message of [`TURNS_QUEUE`].
pub(crate) fn new_turn_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}
