//! Follows a flow.

use althing_client::Client;
use althing_engine_api::Error;
use althing_work::queue::Stage;

use super::place::{self, Place};
use super::status::{State, Status, stop_of};
use super::{Target, Tracker};
use crate::tasks::flow::{FlowRun, Node, read_tally};
use crate::tasks::record::{Ending, Record, Records, Stop};
use crate::tasks::sequel;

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
    if is_starting || record.is_some() || !matches!(steps, Steps::Gone) {
        target.note_stored(Some(&token));
    }

    let status = Status::of(&target.id, None, record.as_ref());
    Ok(match (record.as_ref().and_then(|record| record.ending.clone()), steps) {
        (Some(Ending::Done(None)), _) => status.done(None),
        (Some(Ending::Done(Some(stored))), _) => {
            status.done(records.results(Default::default()).load(&stored).await?)
        }
        (Some(Ending::Cancelled), _) => status.ended_as(State::Cancelled),
        (_, Steps::Open { has_begun }) => status.open(has_begun),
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

pub(super) async fn cancel(target: &Target, client: &Client) -> Result<bool, Error> {
    let token = find_token(target, client).await?;
    let run = FlowRun::load(client, &token).await?;
    // Only its sender knows of a flow whose transaction is still open.
    let is_awaited = !target.queues.is_empty() && target.known().token.as_ref() == Some(&target.id);
    if run.is_none() && !is_awaited && !is_starting(target, client, &token).await? {
        return Ok(false);
    }

    let new = match &run {
        Some(run) => run.plan.new_record(),
        None => Record { id: token.clone(), ..Record::default() },
    };
    let cancel = |record: &mut Record| {
        record.end(Ending::Cancelled);
        true
    };
    match Records::new(client).update(&token, &new, &cancel).await {
        Ok(Record { ending: Some(Ending::Done(_)), .. }) => return Ok(false),
        // Cancelling is a way to make room.
        Err(error) if !error.is_full() => return Err(error),
        _ => {}
    }

    let mut has_deleted = false;
    for queue in &target.queues {
        has_deleted |= place::delete(client, queue, &Tracker::start_id(&token)).await?;
    }
    let Some(run) = run else { return Ok(has_deleted) };
    for (index, step) in run.plan.steps() {
        let id = run.plan.message_id(index);
        if let Place::Unfinished(..) = Place::in_queue(client, &step.queue, &id).await? {
            has_deleted |= place::delete(client, &step.queue, &id).await?;
        }
    }
    run.delete_data().await.map(|()| has_deleted)
}

/// An ID that no flow has is taken for a token.
async fn find_token(target: &Target, client: &Client) -> Result<String, Error> {
    if let Some(token) = target.known().token {
        return Ok(token);
    }

    // Only this key knows a flow of 0.2.0, and one that is still in the outbox.
    let recent = client.kv().get(&format!("althing/task-flows/{}", target.id)).await?;
    let token = match recent {
        Some(entry) => Some(String::from_utf8_lossy(&entry.value).into_owned()),
        None => Records::new(client).token_of(&target.id, None).await?,
    };
    target.known.lock().token.clone_from(&token);
    Ok(token.unwrap_or_else(|| target.id.clone()))
}

/// Returns whether a worker has yet to start the flow of a transaction.
async fn is_starting(target: &Target, client: &Client, token: &str) -> Result<bool, Error> {
    for queue in &target.queues {
        let place = Place::anywhere(client, queue, &Tracker::start_id(token)).await?;
        if matches!(place, Place::Outbox(_) | Place::Unfinished(..)) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn load(target: &Target, client: &Client, token: &str) -> Result<Option<FlowRun>, Error> {
    if let Some(plan) = target.known().plan {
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
