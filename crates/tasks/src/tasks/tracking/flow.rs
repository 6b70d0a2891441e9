//! Follows a flow.

use althing_client::Client;
use althing_engine_api::Error;
use althing_work::queue::Stage;
use althing_work::queue::engine::Rows;

use super::place::{self, Place};
use super::status::{State, Status, stop_of};
use super::{Target, Tracker};
use crate::tasks::envelope::Envelope;
use crate::tasks::flow::{FlowRun, FlowStart, Node, read_tally};
use crate::tasks::record::{Ending, Record, Records, Stop, Time};
use crate::tasks::sequel;

/// Maximum number of waiting starts with one ID that a cancellation deletes.
const NAMESAKES_MAX: usize = 1000;

/// What the queues have of a flow.
enum Steps {
    /// A step waits or runs.
    Open {
        has_begun: bool,
    },
    Dead(Stop),
    Gone,
}

/// Returns whether the record has an ending, which one read tells.
pub(super) async fn has_ending(target: &Target, client: &Client) -> Result<bool, Error> {
    let record = Records::new(client).read(&find_token(target, client).await?).await?;
    Ok(record.is_some_and(|record| record.ending.is_some()))
}

pub(super) async fn status(target: &Target, client: &Client) -> Result<Status, Error> {
    let records = Records::new(client);
    let token = find_token(target, client).await?;
    let mut record = records.read(&token).await?;
    let is_starting = record.is_none() && is_starting(target, client, &token).await?;

    // A record that is newer than the search says nothing of steps that were still to be sent.
    let was_sent = record.is_some();
    let mut steps = Steps::Gone;
    if !record.as_ref().is_some_and(Record::is_final) {
        if let Some(run) = load(target, client, &token).await? {
            steps = find_steps(target, client, &run, record.as_ref()).await?;
        }
        // The last step can have ended the flow during the search.
        if matches!(steps, Steps::Gone) {
            record = records.read(&token).await?;
        }
    }
    if let Some(holder) = record.as_ref().and_then(|record| record.duplicate_of.as_deref()) {
        target.note_stored(Some(holder));
        return Box::pin(status(target, client)).await;
    }
    if is_starting || record.is_some() {
        target.note_stored(Some(&token));
    }

    let status = Status::of(&target.id, None, record.as_ref());
    Ok(match (record.as_ref().and_then(|record| record.ending.clone()), steps) {
        (Some(Ending::Done(None)), _) => status.done(None),
        (Some(Ending::Done(Some(stored))), _) => {
            status.done(records.results(Default::default()).load(&stored).await?)
        }
        (Some(Ending::Cancelled), _) => status.ended_as(State::Cancelled),
        // A replay makes the first step look new.
        (failure, Steps::Open { has_begun }) => status.open(has_begun || failure.is_some()),
        (_, Steps::Dead(stop)) | (Some(Ending::Failed(stop)), Steps::Gone) => status.stopped(stop),
        (None, Steps::Gone) if is_starting => status.open(false),
        (None, Steps::Gone) => match sequel::read_result(client, &token).await? {
            Some(outcome) => status.with_older_outcome(outcome),
            None if was_sent => status.ended_as(State::Cancelled),
            None if record.is_some() => status.open(false),
            None => Status { has_ended: target.known().was_stored, ..status },
        },
    })
}

/// All open submissions with one ID are one flow, although only a worker finds that out of those
/// from transactions. So it cancels them all, or else the next would take the ID.
pub(super) async fn cancel(target: &Target, client: &Client) -> Result<bool, Error> {
    // The handle of a transaction that is open or rolled back has no say over other submissions.
    let token = find_token(target, client).await?;
    let is_stored = is_starting(target, client, &token).await?
        || Records::new(client).read(&token).await?.is_some();
    if !cancel_one(target, client).await? {
        return Ok(false);
    }
    let Some(id) = target.known().flow_id.filter(|_| is_stored) else { return Ok(true) };

    for _ in 0..NAMESAKES_MAX {
        let Some((token, queue)) = find_start(client, &id).await? else { break };
        if !cancel_one(&Tracker::of_start(&token, &id, &queue).0, client).await? {
            break;
        }
    }
    if let Some(holder) = client.kv().get(&FlowRun::id_key(&id)).await? {
        cancel_one(&Tracker::of_flow(&String::from_utf8_lossy(&holder.value)).0, client).await?;
    }
    Ok(true)
}

async fn cancel_one(target: &Target, client: &Client) -> Result<bool, Error> {
    let records = Records::new(client);
    let token = find_token(target, client).await?;
    let before = records.read(&token).await?;
    if let Some(holder) = before.as_ref().and_then(|record| record.duplicate_of.as_deref()) {
        target.note_stored(Some(holder));
        return Box::pin(cancel_one(target, client)).await;
    }

    let run = FlowRun::load(client, &token).await?;
    // A start in an open transaction is known only to its sender.
    let start_queue = target.known().start_queue;
    if run.is_none() && start_queue.is_none() {
        return Ok(false);
    }

    let new = match &run {
        Some(run) => run.plan.new_record(),
        None => Record { id: target.id.clone(), sent: Time::now(), ..Record::default() },
    };
    target.known.lock().flow_id.get_or_insert_with(|| new.id.clone());
    match records.cancel(&token, &new).await {
        Ok(false) => return Ok(false),
        // Cancelling is a way to make room.
        Err(error) if !error.is_full() => return Err(error),
        _ => {}
    }

    if let Some(queue) = &start_queue {
        place::delete(client, queue, &FlowStart::message_id(&token)).await?;
    }
    // An earlier call can have ended before these steps were deleted.
    if let Some(run) = run {
        for (index, step) in run.plan.steps() {
            let id = run.plan.message_id(index);
            if Place::in_queue(client, &step.queue, &id).await?.body().is_some() {
                place::delete(client, &step.queue, &id).await?;
            }
        }
        run.delete_data().await?;
    }
    Ok(!before.is_some_and(|record| record.is_final()))
}

/// Returns the token and the queue of a waiting start whose flow has this ID or token.
pub(super) async fn find_start(
    client: &Client,
    id: &str,
) -> Result<Option<(String, String)>, Error> {
    let (key, message_id) = (FlowStart::message_key(id), FlowStart::message_id(id));
    for rows in [Rows::Key(&key), Rows::Id(&message_id)] {
        for (queue, body) in place::unrelayed(client, rows).await? {
            let start = Envelope::parse(&body).ok().and_then(|envelope| envelope.start);
            if let Some(start) = start.filter(|start| start.id == id || start.token == id) {
                return Ok(Some((start.token, queue)));
            }
        }
    }

    // A transaction that is rolled back leaves its notice.
    let prefix = FlowStart::notice_key(id, "");
    for notice in client.kv().list(&prefix).await? {
        let token = notice.key[prefix.len()..].to_owned();
        let queue = String::from_utf8_lossy(&notice.value).into_owned();
        let place = Place::in_queue(client, &queue, &FlowStart::message_id(&token)).await?;
        if matches!(place, Place::Unfinished(..)) {
            return Ok(Some((token, queue)));
        }
    }
    Ok(None)
}

/// An ID that no flow has is taken for a token.
async fn find_token(target: &Target, client: &Client) -> Result<String, Error> {
    if let Some(token) = target.known().token {
        return Ok(token);
    }

    let token = if let Some((token, queue)) = find_start(client, &target.id).await? {
        target.known.lock().start_queue = Some(queue);
        Some(token)
    } else if let Some(entry) = client.kv().get(&FlowRun::id_key(&target.id)).await? {
        // Only this key knows a flow of format 1.
        Some(String::from_utf8_lossy(&entry.value).into_owned())
    } else {
        Records::new(client).token_of(&target.id, None).await?
    };
    target.known.lock().token.clone_from(&token);
    Ok(token.unwrap_or_else(|| target.id.clone()))
}

/// Returns whether a worker has yet to start the flow of a transaction.
async fn is_starting(target: &Target, client: &Client, token: &str) -> Result<bool, Error> {
    let Some(queue) = target.known().start_queue else { return Ok(false) };
    let place = Place::anywhere(client, &queue, &FlowStart::message_id(token)).await?;
    Ok(matches!(place, Place::Outbox(_) | Place::Unfinished(..)))
}

async fn load(target: &Target, client: &Client, token: &str) -> Result<Option<FlowRun>, Error> {
    if let Some(plan) = target.known().plan.filter(|plan| plan.token == token) {
        return Ok(Some(FlowRun::new(client, plan)));
    }
    let run = FlowRun::load(client, token).await?;
    target.known.lock().plan = run.as_ref().map(|run| run.plan.clone());
    Ok(run)
}

async fn find_steps(
    target: &Target,
    client: &Client,
    run: &FlowRun,
    record: Option<&Record>,
) -> Result<Steps, Error> {
    if let Some(Ending::Failed(stop)) = record.and_then(|record| record.ending.as_ref())
        && let Some(index) = stop.step
    {
        // Its worker has not ended the message yet, or an operator has replayed it.
        if let Place::Dead(_) | Place::Gone = place_of(client, run, index).await? {
            return Ok(Steps::Dead(stop.clone()));
        }
    }

    let passed = target.known().passed_steps;
    let (position, steps) = match search(client, run, passed, true).await? {
        // A member is still open for a moment after it has set its bit, and a replay opens a step
        // that was passed.
        (_, Steps::Gone) => search(client, run, 0, false).await?,
        found => found,
    };
    target.known.lock().passed_steps = position;
    Ok(steps)
}

/// Returns the first step from a position on that is open or dead, and the position of that.
///
/// A step sends the next before it is done, so a search in this order misses no flow that goes on.
async fn search(
    client: &Client,
    run: &FlowRun,
    from: usize,
    trusts_tallies: bool,
) -> Result<(usize, Steps), Error> {
    let mut tally: Option<(usize, Vec<bool>)> = None;

    for (position, (index, step)) in run.plan.steps().enumerate().skip(from) {
        if trusts_tallies && let Some((group, member)) = run.plan.nodes[index].joined_member() {
            if tally.as_ref().is_none_or(|(known, _)| *known != group) {
                tally = Some((group, read_tally(run, group).await?));
            }
            if tally.as_ref().is_some_and(|(_, finished)| finished[member]) {
                continue;
            }
        }

        match place_of(client, run, index).await? {
            Place::Unfinished(stage, peeked) => {
                let has_begun = position > 0 || stage == Stage::Leased || peeked.attempts > 0;
                return Ok((position, Steps::Open { has_begun }));
            }
            Place::Dead(peeked) => {
                let stop = stop_of(&peeked);
                return Ok((
                    position,
                    Steps::Dead(Stop { error: stop.error.of_task(&step.task), ..stop }),
                ));
            }
            _ => {}
        }
    }
    Ok((0, Steps::Gone))
}

async fn place_of(client: &Client, run: &FlowRun, index: usize) -> Result<Place, Error> {
    let Some(step) = run.plan.nodes.get(index).and_then(Node::step) else { return Ok(Place::Gone) };
    Place::in_queue(client, &step.queue, &run.plan.message_id(index)).await
}
