//! Takes back the tasks that a saga no longer wants, and finds the attempts that can still run.

use althing_client::Client;
use althing_work::queue::{Found, Queue, Stage};

use super::address::Address;
use super::machines::Call;
use super::record::{Record, unix_time};
use super::task_call::CallTicket;

/// Deletes the messages of the abandoned calls, and removes those from the record. Returns the
/// calls whose messages can still wait.
pub(super) async fn withdraw_tasks(client: &Client, id: &str, record: &mut Record) -> Vec<Call> {
    let mut remaining = Vec::new();
    if record.attempts.is_empty() && record.abandoned.is_empty() {
        return remaining;
    }

    for (address, attempts) in record.take_abandoned(&record.due_calls()) {
        let Ok(Address::Task { queue, .. }) = Address::parse(&address) else { continue };
        let ticket = CallTicket::new(id, record, attempts);
        if !Box::pin(ticket.delete_message(&Queue::new(client, &queue))).await {
            remaining.push(attempts.call);
        }
    }
    remaining
}

/// Returns whether an attempt at a due call may have started, and has no answer.
pub(super) async fn is_unanswered(client: &Client, id: &str, record: &Record, call: Call) -> bool {
    let attempts = record.attempts_for(call);
    let is_held_back = record.lane.is_some() || record.done_by_hand.contains(&call.1);
    let may_be_starting = !is_held_back && attempts.wait_end() <= unix_time();

    match Address::parse(record.address(call).unwrap_or_default()) {
        _ if attempts.is_accepted || attempts.awaits_late_send() => true,
        Ok(Address::Http(_)) => attempts.was_overdue || may_be_starting,
        Ok(Address::Task { queue, .. }) => {
            let message = CallTicket::new(id, record, attempts).message_id();
            match Queue::new(client, &queue).find(&message).await {
                // A turn that has missed the response sends it again.
                _ if may_be_starting && !attempts.is_sent => true,
                Ok(Some(Found::Stored(Stage::Ready | Stage::Delayed, found))) => found.attempts > 0,
                Ok(None) => attempts.is_sent,
                _ => true,
            }
        }
        Ok(Address::Wait(_)) | Err(_) => false,
    }
}
