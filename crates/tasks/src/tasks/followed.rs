//! The start and the end of an attempt at a task that has a record, or is a step of a flow.
//!
//! Workers share it with the tests of Python, which run a task in its sender.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::Error;
use althing_engine_api::support::planted::{Bug, planted};
use althing_work::queue::Message;
use althing_work::work::{FailureAction, Outputs, Verdict};
use serde_json::value::RawValue;
use tokio::time::sleep;

use super::envelope::{Envelope, no_task_error, with_input};
use super::flow::{FlowRun, Joins, Parcel, Plans, Position};
use super::record::{AttemptError, Ending, Record, Records, Stop, Time};
use super::sequel::Sequel;
use super::stored::unreadable_error;
use super::value::Value;

/// A larger result has keys of its own.
const INLINE_RESULT_BYTES_MAX: usize = 64 << 10;
/// The least time between two writes of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const WORKERS_MAX: usize = 20;
const ERRORS_MAX: usize = 5;

/// Which attempt it is.
#[derive(Clone, Debug)]
pub struct Try {
    /// The name of the task's queue.
    pub queue: String,
    /// Its number, from 1.
    pub number: u32,
    /// Its fencing token, or `None` in a test.
    pub fence: Option<u64>,
    /// `MACHINE:PID`.
    pub worker: String,
}

/// An attempt whose end others wait for.
#[derive(Debug)]
pub struct Followed {
    client: Client,
    attempt: Try,
    task: String,
    follower: Follower,
    /// Where its handler leaves the result and the progress.
    pub outputs: Arc<Outputs>,
}

#[derive(Debug)]
enum Follower {
    /// Has the token, and the record as its sender would store it.
    Record(String, Box<Record>),
    Flow(FlowRun, Position),
    /// Has the ID of the message.
    Sequel(Sequel, String),
}

/// Whether a handler runs.
#[derive(Debug)]
pub enum Start {
    /// It runs, with this body if that differs from the message's.
    Run(Option<Vec<u8>>),
    /// The task is done or cancelled, so its message is only completed.
    Skip,
}

impl Followed {
    /// Returns `None` if the message needs no handler, and is only completed.
    pub(super) async fn open(
        client: &Client,
        plans: &Plans,
        message: &Message,
        attempt: Try,
    ) -> Result<Option<Self>, Error> {
        let mut envelope = Envelope::parse(&message.body).map_err(no_task_error)?;
        let mut outputs = Outputs::default();

        let follower = if let Some(start) = envelope.start.take() {
            return start.run(client).await.map(|()| None);
        } else if let Some(ticket) = &envelope.record {
            outputs.takes_result = true;
            let record = Record::of_task(&attempt.queue, message, &envelope, ticket);
            Follower::Record(ticket.token.clone(), record.into())
        } else if let Some(position) = envelope.step.take() {
            let Some(run) = plans.get(client, &position.flow).await? else {
                let record = Records::new(client).read(&position.flow).await?;
                return record
                    .filter(Record::is_final)
                    .map(|_| None)
                    .ok_or_else(FlowRun::missing_plan_error);
            };
            let node = run.step_node(position.node)?;
            outputs.takes_result = node.is_result_used;
            outputs.is_batched = node.joined_member().is_some();
            Follower::Flow(run, *position)
        } else {
            let json = envelope.sequel.as_deref().map_or("null", RawValue::get);
            let sequel: Sequel = serde_json::from_str(json).map_err(unreadable_error)?;
            outputs.takes_result = sequel.needs_result();
            Follower::Sequel(sequel, message.id.clone().unwrap_or_default())
        };

        let task = envelope.name().to_owned();
        Ok(Some(Self { client: client.clone(), attempt, task, follower, outputs: outputs.into() }))
    }

    /// Returns whether a task has a record, or belongs to a flow.
    pub fn is_followed(body: &[u8]) -> bool {
        Envelope::parse(body).is_ok_and(|envelope| envelope.is_followed())
    }

    /// Opens an attempt in a test. Returns `None` if its flow is over.
    pub async fn open_locally(
        client: &Client,
        message: &Message,
        attempt: Try,
    ) -> Result<Option<Self>, Error> {
        Self::open(client, &Plans::default(), message, attempt).await
    }

    /// Records the start, or reads the input of a step.
    pub async fn start(&self, message: &Message) -> Result<Start, Error> {
        match &self.follower {
            Follower::Record(..) => match self.update(&|record| self.note_start(record)).await {
                Ok(record) if record.is_final() => Ok(Start::Skip),
                // The work can be what makes room.
                Err(error) if !error.is_full() => Err(error),
                _ => Ok(Start::Run(None)),
            },
            Follower::Flow(run, Position { input: Some(input), .. }) => {
                let input = match run.read(input).await {
                    Err(error) if error.is_lost() && self.is_over().await? => {
                        return Ok(Start::Skip);
                    }
                    input => input?,
                };
                let envelope = Envelope::parse(&message.body).map_err(no_task_error)?;
                let body = with_input(&self.task, input, &envelope.arguments());
                Ok(Start::Run(Some(body.map_err(no_task_error)?)))
            }
            Follower::Flow(..) | Follower::Sequel(..) => Ok(Start::Run(None)),
        }
    }

    /// Returns whether its task or its flow is done or cancelled.
    pub(super) async fn is_over(&self) -> Result<bool, Error> {
        Ok(self.update(&|_| false).await?.is_final())
    }

    /// Stores the progress as it changes.
    pub(super) async fn keep_progress_stored(&self) -> Infallible {
        let mut changes = self.outputs.progress.subscribe();
        changes.mark_changed();
        loop {
            // The sender outlives this call.
            let _ = changes.changed().await;
            if changes.borrow_and_update().is_none() {
                continue;
            }
            self.store_progress().await;
            sleep(PROGRESS_INTERVAL).await;
        }
    }

    /// Records the end, and returns the messages that follow it. It can be repeated.
    pub(super) async fn end(
        &self,
        verdict: &Verdict,
        joins: Option<&Joins>,
    ) -> Result<Vec<Parcel>, Error> {
        let Err(failure) = &verdict.result else { return self.succeed(joins).await };
        let error = AttemptError::of(failure);
        let is_expiry = failure.is_expiry();
        let is_last = verdict.is_death || is_expiry;

        match &self.follower {
            Follower::Record(..) => {
                let is_counted = matches!(
                    failure.next_action(),
                    FailureAction::Retry(_) | FailureAction::Reject
                );
                let stop = Stop { error, is_expiry, step: None };
                let note =
                    |record: &mut Record| self.note_failure(record, &stop, is_counted, is_last);
                self.update(&note).await.map(|_| Vec::new())
            }
            Follower::Flow(run, position) if is_last && !planted(Bug::FlowMissesFailure) => {
                let error = error.of_task(&self.task);
                run.fail(&Stop { error, is_expiry, step: Some(position.node) }).await
            }
            Follower::Sequel(sequel, _) if is_last => {
                sequel.fail(&self.client, &error.of_task(&self.task)).await.map(|()| Vec::new())
            }
            Follower::Flow(..) | Follower::Sequel(..) => Ok(Vec::new()),
        }
    }

    /// Records the end of an attempt in a test, and returns the messages that follow it.
    pub async fn end_locally(&self, verdict: &Verdict) -> Result<Vec<Parcel>, Error> {
        self.end(verdict, None).await
    }

    async fn succeed(&self, joins: Option<&Joins>) -> Result<Vec<Parcel>, Error> {
        let json = self.outputs.result.lock().clone().unwrap_or_default();
        let result = Value { json, types: self.outputs.result_types.lock().clone() };

        match &self.follower {
            Follower::Record(_, new) => {
                let folder = Records::new(&self.client).results(new.keep);
                let stored = folder.store(&result, INLINE_RESULT_BYTES_MAX).await?;
                let finish = |record: &mut Record| {
                    self.note_progress(record);
                    record.end(Ending::Done(Some(stored.clone())));
                    true
                };
                self.update(&finish).await.map(|_| Vec::new())
            }
            Follower::Flow(run, position) => {
                if self.outputs.progress.borrow().is_some() {
                    self.store_progress().await;
                }
                run.pass_on(position.node, &result, joins).await
            }
            Follower::Sequel(sequel, id) => {
                if sequel.is_of_single_task() {
                    Records::new(&self.client).unlink(id, &self.task).await?;
                }
                sequel.advance(&self.client, &result).await.map(|()| Vec::new())
            }
        }
    }

    /// The members of a group compete for one record, and none fails for its progress.
    async fn store_progress(&self) {
        if let Err(error) = self.update(&|record| self.note_progress(record)).await {
            logging::debug!(%error, "cannot store the progress of a task");
        }
    }

    async fn update(&self, change: &(dyn Fn(&mut Record) -> bool + Sync)) -> Result<Record, Error> {
        match &self.follower {
            Follower::Record(token, new) => {
                Records::new(&self.client).update(token, new, change).await
            }
            Follower::Flow(run, _) => run.update(change).await,
            Follower::Sequel(..) => Ok(Record::default()),
        }
    }

    fn note_start(&self, record: &mut Record) -> bool {
        let Try { number, fence, worker, .. } = &self.attempt;
        if fence.is_some_and(|fence| fence <= record.fence) {
            return false;
        }

        record.reopen();
        record.fence = fence.unwrap_or_default();
        record.is_local = fence.is_none();
        record.running = Some(*number);
        record.progress = None;
        record.last_started = Some(Time::now());
        record.first_started = record.first_started.or(record.last_started);
        push_bounded(&mut record.workers, worker.clone(), WORKERS_MAX);
        true
    }

    fn note_progress(&self, record: &mut Record) -> bool {
        let progress = self.outputs.progress.borrow().clone();
        let is_news = progress.is_some() && !self.is_outdated(record);
        if is_news {
            record.progress = progress;
        }
        is_news
    }

    fn note_failure(
        &self,
        record: &mut Record,
        stop: &Stop,
        is_counted: bool,
        is_last: bool,
    ) -> bool {
        let is_repeated = self.attempt.fence == Some(record.fence) && record.running.is_none();
        if is_repeated || self.is_outdated(record) {
            return false;
        }

        self.note_progress(record);
        record.reopen();
        record.fence = self.attempt.fence.unwrap_or_default();
        record.running = None;
        if is_counted {
            push_bounded(&mut record.errors, stop.error.clone(), ERRORS_MAX);
        }
        if is_last {
            record.end(Ending::Failed(stop.clone()));
        }
        true
    }

    /// Returns whether a later attempt has written the record.
    fn is_outdated(&self, record: &Record) -> bool {
        self.attempt.fence.is_some_and(|fence| fence < record.fence)
    }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, length_max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(length_max));
}
