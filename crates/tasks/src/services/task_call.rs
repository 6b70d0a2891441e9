//! Calls a task through its queue. The worker's side is `tasks::step`.

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::retry::{retry_transient, retry_transient_or_full};
use althing_work::queue::{Message, Queue};
use serde::{Deserialize, Serialize};

use super::Operation;
use super::address::is_task;
use super::attempts::{AttemptEvent, Attempts};
use super::machines::Call;
use super::post::BatchSender;
use super::record::{Record, unix_time};
use super::request::Request;
use crate::tasks::format;
use crate::tasks::step::{StepAnswer, TICKET_HEADER};

/// Names one message of one call. It returns with the reply.
#[derive(Serialize, Deserialize)]
pub(super) struct CallTicket {
    pub(super) id: String,
    pub(super) run: String,
    pub(super) call: Call,
    pub(super) serial: u32,
}

impl CallTicket {
    pub(super) fn new(id: &str, record: &Record, attempts: Attempts) -> Self {
        let Attempts { call, serial, .. } = attempts;
        Self { id: id.to_owned(), run: record.run.clone(), call, serial }
    }

    /// Returns `None` if the message is no reply.
    pub(super) fn of_reply(message: &Message) -> Option<(Self, StepAnswer)> {
        let ticket = serde_json::from_str(message.headers.get(TICKET_HEADER)?).ok()?;
        Some((ticket, serde_json::from_slice(&message.body).ok()?))
    }

    pub(super) async fn send(
        &self,
        post: &BatchSender,
        queue: &str,
        name: &str,
        Request { context, body, .. }: Request,
    ) -> Result<AttemptEvent, Error> {
        let fields = if body == "null" { "{}" } else { &body };
        let ticket = serde_json::to_string(self).expect("a ticket has a form in JSON");

        let mut message = Message::new(format::encode_call(name, fields)).id(self.message_id());
        message.headers = context.0;
        let message = message.header(TICKET_HEADER, ticket);

        let mut requests = 0;
        let sent = retry_transient_or_full(|| {
            requests += 1;
            post.send(queue, message.clone())
        })
        .await?;
        Ok(AttemptEvent::Sent { was_retried: requests > 1, has_duplicate: sent.duplicates > 0 })
    }

    /// Looks for the message after its time limit.
    pub(super) async fn check_overdue(&self, queue: &Queue) -> Result<AttemptEvent, Error> {
        let id = self.message_id();
        retry_transient(|| queue.is_unfinished(&id))
            .await
            .map(|is_queued| AttemptEvent::Overdue { is_queued })
    }

    /// Deletes the message, so that a step does not start long after its saga was undone. Returns
    /// whether it is gone.
    pub(super) async fn delete_message(&self, queue: &Queue) -> bool {
        let id = self.message_id();
        match retry_transient(|| queue.cancel(&id)).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                logging::debug!(%error, id, "cannot withdraw a task");
                false
            }
            _ => true,
        }
    }

    pub(super) fn message_id(&self) -> String {
        let Self { id, run, call: (operation, number), serial } = self;
        format!("{id}.{run}/{number}/{operation}/{serial}")
    }
}

impl Record {
    /// Applies the reply of a task, whose message becomes the turn. Returns whether it counts.
    pub(super) fn apply_reply(
        &mut self,
        message: Option<&str>,
        ticket: &CallTicket,
        answer: &StepAnswer,
    ) -> bool {
        let mut http_calls = self.due_calls();
        http_calls.retain(|call| {
            let is_http = !self.address(*call).is_some_and(is_task);
            is_http && self.attempts_for(*call).wait_end() <= unix_time()
        });

        let mut attempts = self.attempts_for(ticket.call);
        attempts.serial = ticket.serial;
        let (operation, number) = ticket.call;
        let has_callback =
            self.steps.get(number).is_some_and(|step| step.callback_seconds.is_some());
        let event = match answer {
            StepAnswer::Done(_) if has_callback && operation == Operation::Do => {
                AttemptEvent::Accepted
            }
            _ => AttemptEvent::Answered(answer.clone()),
        };
        if self.run != ticket.run || !self.apply_event(attempts, event) {
            return false;
        }

        // A new holder would repeat an HTTP call that the present one still awaits.
        let awaits_http = self.due_calls().iter().any(|call| http_calls.contains(call));
        if !awaits_http {
            self.turn = message.map(str::to_owned);
            self.lane = None;
        }
        true
    }
}
