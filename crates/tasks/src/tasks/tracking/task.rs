//! Follows a single task.

use std::sync::Arc;
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::{Feature, Message, Queue, Stage};
use tokio::time::timeout;

use super::place::{self, Place};
use super::status::{State, Status, stop_of};
use super::{Known, Target, Tracker};
use crate::tasks::envelope::{Envelope, no_task_error};
use crate::tasks::record::{Ending, Record, Records};
use crate::tasks::sequel;

/// How much later than a transaction's task another can be sent, and still commit before it.
const RACE_TIME: Duration = Duration::from_secs(60);

/// Sends a task that can have a record, and returns whether it is new.
#[compile_once]
pub async fn send_submission(queue: &Queue, message: Message) -> Result<bool, Error> {
    let is_broker = !queue.guarantees().await?.supports(Feature::Peek);
    if is_broker && Envelope::parse(&message.body).is_ok_and(|task| task.record.is_some()) {
        let fault = "a record needs an engine with keys, and a broker has none";
        return Err(Error::new(ErrorKind::Unsupported, fault)
            .with_hint("send the task without a result, or use a database"));
    }
    Ok(queue.send_task(message).await?.stored > 0)
}

/// What has become of the message of a submission.
#[derive(Clone, Debug)]
pub enum Handover {
    /// The queue has stored it.
    Stored,
    /// The queue has dropped it, so the submission with its ID counts.
    Duplicate,
    /// It is in an open transaction.
    InTransaction {
        /// The token of the submission that had its ID.
        earlier: Option<String>,
    },
}

impl Handover {
    /// How long an open transaction waits to learn whether its task is a duplicate.
    pub const CHECK_TIME: Duration = Duration::from_secs(1);

    /// Looks whether the ID of a task is known, before a transaction gets the task. Returns the
    /// handover, and whether it is. A slow or failing engine does not hold the transaction up.
    #[compile_once]
    pub async fn check_transaction(
        client: &Client,
        queue: &str,
        message: &Message,
    ) -> (Self, bool) {
        let check = async {
            let id = message.chosen_id()?;
            client.queues().await.ok()?.unrelayed()?;
            let task = Envelope::parse(&message.body).ok()?;
            find_holder(client, queue, id, task.name()).await.ok()?
        };

        let known = timeout(Self::CHECK_TIME, check).await.ok().flatten();
        let is_known = known.is_some();
        (Self::InTransaction { earlier: known.flatten() }, is_known)
    }
}

impl Tracker {
    /// Follows the task in `message`.
    pub fn of_message(queue: &str, message: &Message, handover: &Handover) -> Result<Self, Error> {
        let envelope = Envelope::parse(&message.body).map_err(no_task_error)?;
        let token = envelope.record.as_ref().map(|ticket| ticket.token.clone());
        let id = message.id.as_deref().unwrap_or_default();
        let tracker = Self::of_task(id, envelope.name(), vec![queue.to_owned()], token.is_some());

        match handover {
            Handover::Stored => tracker.0.note_stored(token.as_deref()),
            Handover::Duplicate => tracker.0.note_stored(None),
            Handover::InTransaction { earlier } => {
                let mut known = tracker.0.known.lock();
                known.token = token;
                known.earlier_token.clone_from(earlier);
                let record = |ticket| Arc::new(Record::of_task(queue, message, &envelope, ticket));
                known.unsent = envelope.record.as_deref().map(record);
            }
        }
        Ok(tracker)
    }

    /// Like [`Self::of_message`], after a direct send. It stores the record of a new task.
    #[compile_once]
    pub async fn of_sent(
        client: &Client,
        queue: &str,
        message: &Message,
        is_new: bool,
    ) -> Result<Self, Error> {
        let handover = if is_new { Handover::Stored } else { Handover::Duplicate };
        let tracker = Self::of_message(queue, message, &handover)?;
        let envelope = Envelope::parse(&message.body).map_err(no_task_error)?;
        let Some(ticket) = &envelope.record else { return Ok(tracker) };

        let result = match is_new {
            true => {
                let record = Record::of_task(queue, message, &envelope, ticket);
                Records::new(client).create(&ticket.token, &record).await
            }
            // A later submission can take the ID before the first look.
            false => find_token(&tracker.0, envelope.name(), client).await.map(drop),
        };
        // The task runs all the same, and its worker stores the record.
        if let Err(error) = result {
            logging::warn!(%error, "a task is sent, but its record is not stored");
        }
        Ok(tracker)
    }

    /// Like [`Self::of_sent`], for a task that runs in its sender, and so is in no queue.
    #[compile_once]
    pub async fn of_local(client: &Client, queue: &str, message: &Message) -> Result<Self, Error> {
        let envelope = Envelope::parse(&message.body).map_err(no_task_error)?;
        if let Some(ticket) = &envelope.record {
            let record = Record::of_task(queue, message, &envelope, ticket);
            let record = Record { is_local: true, ..record };
            Records::new(client).create(&ticket.token, &record).await?;
        }
        Self::of_message(queue, message, &Handover::Stored)
    }
}

/// The message and the record of one submission.
struct Sighting {
    /// `None` for a task of format 1.
    token: Option<String>,
    queue: Option<String>,
    place: Place,
    record: Option<Record>,
}

pub(super) async fn status(target: &Target, task: &str, client: &Client) -> Result<Status, Error> {
    let Sighting { token, queue, place, record } = sight(target, task, client).await?;

    // A task gets its record only when it leaves the outbox.
    let first = match (&record, &queue) {
        (None, Some(queue)) => first_record(&target.id, queue, &place),
        _ => None,
    };
    let mut status = Status::of(&target.id, Some(task), record.as_ref().or(first.as_ref()));
    status.queue = status.queue.or(queue);

    let ending = record.as_ref().and_then(|record| record.ending.clone());
    let running = record.as_ref().and_then(|record| record.running);
    match (place, ending) {
        (_, Some(Ending::Cancelled)) => Ok(status.ended_as(State::Cancelled)),
        // Its ID is free only once the worker has completed the message.
        (Place::Unfinished(Stage::Leased, _), Some(Ending::Done(_))) => Ok(status.open(true)),
        (_, Some(Ending::Done(stored))) => {
            let folder = Records::new(client).results(Duration::ZERO);
            let Some(stored) = stored else { return Ok(status.done(None)) };
            Ok(status.done(folder.load(&stored).await?))
        }
        (Place::Outbox(_), _) => Ok(status.open(false)),
        (Place::Unfinished(stage, peeked), _) => {
            // A worker claims ahead, so only the record knows that an attempt has started.
            let has_started = running == Some(peeked.attempts) || token.is_none();
            Ok(status.open(stage == Stage::Leased && has_started))
        }
        (Place::Dead(_), Some(Ending::Failed(stop))) => Ok(status.stopped(stop)),
        (Place::Dead(peeked), _) => Ok(status.stopped(stop_of(&peeked))),
        (place @ (Place::Done | Place::Gone), _) => {
            let name = token.clone().unwrap_or_else(|| format!("{task}/{}", target.id));
            Ok(match (sequel::read_result(client, &name).await?, record) {
                (Some(outcome), _) => status.with_older_outcome(outcome),
                (None, Some(record)) => {
                    // What is done under its ID can be a later submission.
                    let latest = Records::new(client).token_of(&target.id, Some(task)).await?;
                    let has_successor = latest.is_some() && latest != token;
                    status_without_message(
                        status,
                        record,
                        matches!(place, Place::Gone) || has_successor,
                    )
                }
                (None, None) => Status { has_ended: target.known().was_stored, ..status },
            })
        }
    }
}

/// Returns the record with which the task in this place starts.
fn first_record(id: &str, queue: &str, place: &Place) -> Option<Record> {
    let envelope = Envelope::parse(place.body()?).ok()?;
    Some(Record::of_task(queue, &Message::default().id(id), &envelope, envelope.record.as_ref()?))
}

/// A worker records a success before it completes the message, so this task has had none.
fn status_without_message(status: Status, record: Record, was_id_freed: bool) -> Status {
    let was_deleted = was_id_freed || record.is_replacing;
    match record.ending {
        Some(Ending::Failed(stop)) => status.stopped(stop),
        _ if record.is_local => status.open(record.running.is_some()),
        _ if was_deleted => status.ended_as(State::Cancelled),
        _ => status.ended_as(State::Unknown),
    }
}

pub(super) async fn cancel(target: &Target, task: &str, client: &Client) -> Result<bool, Error> {
    if !target.has_record {
        for queue in &target.queues {
            if place::delete(client, queue, &target.id).await? {
                return Ok(true);
            }
        }
        return Ok(false);
    }

    // It is not the task that a handle from a transaction follows. That can be open or rolled back.
    let token = find_token(target, task, client).await?;
    let Sighting { token, queue, place, record } = sight_token(target, task, client, token).await?;
    if let (Some(token), Some(local)) = (&token, record.as_ref().filter(|it| it.is_local)) {
        return Ok(local.ending.is_none() && Records::new(client).cancel(token, local).await?);
    }
    let Some((queue, body)) = queue.zip(place.body()) else {
        // A task in an open transaction is known only to its sender.
        let Known { was_stored: false, unsent: Some(new), .. } = target.known() else {
            return Ok(false);
        };
        // Its row is out of reach, and would keep a chosen ID from the task that replaces it.
        let Some(token) = token.filter(|token| record.is_none() && *token == target.id) else {
            return Ok(false);
        };
        return Records::new(client).cancel(&token, &new).await;
    };
    let envelope = Envelope::parse(body).map_err(no_task_error)?;
    let Some(ticket) = &envelope.record else {
        return place::delete(client, &queue, &target.id).await;
    };

    let new = Record::of_task(&queue, &Message::default().id(&target.id), &envelope, ticket);
    match Records::new(client).cancel(&ticket.token, &new).await {
        Ok(false) => Ok(false),
        // No worker starts it now, even if a relay is just moving it.
        Ok(true) => place::delete(client, &queue, &target.id).await.map(|_| true),
        // Cancelling is a way to make room.
        Err(error) if error.is_full() => place::delete(client, &queue, &target.id).await,
        Err(error) => Err(error),
    }
}

async fn sight(target: &Target, task: &str, client: &Client) -> Result<Sighting, Error> {
    let token = find_token(target, task, client).await?;
    let own = sight_token(target, task, client, token).await?;
    if own.place.body().is_some() || own.record.is_some() {
        target.note_stored(None);
        return Ok(own);
    }

    let Known { earlier_token, was_stored, unsent, .. } = target.known();
    if earlier_token.is_some() {
        return sight_token(target, task, client, earlier_token).await;
    }

    // The sender could not see a task with its ID in the same transaction, or in another open one.
    if let Some(unsent) = unsent.filter(|_| !was_stored)
        && let Some(Some(holder)) = find_holder(client, &unsent.queue, &target.id, task).await?
    {
        let other = sight_token(target, task, client, Some(holder)).await?;
        let ticket = other.place.body().and_then(|body| Envelope::parse(body).ok()?.record);
        let sent = ticket.map(|ticket| ticket.sent).or_else(|| Some(other.record.as_ref()?.sent));
        if sent.is_some_and(|sent| sent.to_system_time() < unsent.sent.to_system_time() + RACE_TIME)
        {
            target.known.lock().earlier_token.clone_from(&other.token);
            return Ok(other);
        }
    }
    Ok(own)
}

/// Returns `None` if the ID is free, and else the token of the submission that has it, if any.
async fn find_holder(
    client: &Client,
    queue: &str,
    id: &str,
    task: &str,
) -> Result<Option<Option<String>>, Error> {
    Ok(match Place::anywhere(client, queue, id).await? {
        Place::Gone => None,
        Place::Done => Some(Records::new(client).token_of(id, Some(task)).await?),
        stored => Some(token_in(&stored, task).flatten()),
    })
}

/// Reads the record last, because a worker writes it before it ends the message.
async fn sight_token(
    target: &Target,
    task: &str,
    client: &Client,
    token: Option<String>,
) -> Result<Sighting, Error> {
    let records = Records::new(client);
    let mut sighting = Sighting { token, queue: None, place: Place::Gone, record: None };

    for queue in &target.queues {
        let place = Place::anywhere(client, queue, &target.id).await?;
        if token_in(&place, task).is_some_and(|token| token == sighting.token) {
            sighting.queue = Some(queue.clone());
            sighting.place = place;
            break;
        }
        if matches!(place, Place::Done) {
            sighting.place = place;
        }
    }

    let Some(token) = &sighting.token else { return Ok(sighting) };
    sighting.record = records.read(token).await?;
    let Some(record) = &sighting.record else { return Ok(sighting) };

    // Its sender has chosen a queue of which the caller does not know.
    if !target.queues.contains(&record.queue) && !record.is_final() {
        let place = Place::anywhere(client, &record.queue, &target.id).await?;
        let is_other =
            place.body().is_some() && token_in(&place, task) != Some(Some(token.clone()));
        sighting.place = if is_other { Place::Gone } else { place };
        sighting.queue = Some(record.queue.clone());
        sighting.record = records.read(token).await?;
    }
    Ok(sighting)
}

/// Returns the token of the submission that the target follows, if that is known by now.
async fn find_token(target: &Target, task: &str, client: &Client) -> Result<Option<String>, Error> {
    if let Some(token) = target.known().token {
        return Ok(Some(token));
    }

    for queue in &target.queues {
        if let Some(token) = token_in(&Place::anywhere(client, queue, &target.id).await?, task) {
            target.note_stored(token.as_deref());
            return Ok(token);
        }
    }

    let records = Records::new(client);
    let token = match records.token_of(&target.id, Some(task)).await? {
        Some(token) => token,
        None => match records.read(&target.id).await? {
            Some(record) if record.task.as_deref() == Some(task) => target.id.clone(),
            _ => return Ok(None),
        },
    };
    target.note_stored(Some(&token));
    Ok(Some(token))
}

/// Returns `None` unless the place has a message of this task, and else its token if it has one.
fn token_in(place: &Place, task: &str) -> Option<Option<String>> {
    let envelope = Envelope::parse(place.body()?).ok().filter(|found| found.name() == task)?;
    Some(envelope.record.map(|ticket| ticket.token))
}
