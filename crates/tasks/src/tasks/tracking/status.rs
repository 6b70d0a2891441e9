//! What one look at a submission has found.

use std::fmt;
use std::time::SystemTime;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::Peeked;
use althing_work::queue::engine::EXPIRED_REASON;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::tasks::record::{AttemptError, Record, Stop, Time};
use crate::tasks::value::Value;

/// The state of a task or a flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// It waits in the outbox, for its delay, for a worker or for a retry.
    Waiting,
    /// An attempt runs, or the flow has begun.
    Running,
    /// It has succeeded.
    Done,
    /// The task or a step is dead. A replay continues it.
    Failed,
    /// Its message was cancelled, purged or replaced before it was done.
    Cancelled,
    /// No attempt could start in time.
    Expired,
    /// Nothing is stored of it. Its record has expired, its transaction has not committed, or
    /// something else than a worker of tasks has completed it.
    #[default]
    Unknown,
}

/// The state of a task or a flow, and what its record has.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Status {
    /// Its state.
    pub state: State,
    /// Whether a wait for it is over.
    pub has_ended: bool,
    /// The ID that its sender has given it.
    pub id: String,
    /// The name of the task, or `None` for a flow.
    pub task: Option<String>,
    /// The queue of the task.
    pub queue: Option<String>,
    /// Why it has failed.
    pub failure: Option<AttemptError>,
    /// The errors of the last five attempts that have failed.
    pub errors: Vec<AttemptError>,
    /// The workers of the last twenty attempts, as `MACHINE:PID`.
    pub workers: Vec<String>,
    /// When it was sent.
    pub sent: Option<SystemTime>,
    /// When its first attempt has started.
    pub first_started: Option<SystemTime>,
    /// When its latest attempt has started.
    pub last_started: Option<SystemTime>,
    /// When it has ended, if that is recorded.
    pub ended: Option<SystemTime>,
    #[doc(hidden)]
    pub progress: Option<Box<RawValue>>,
    /// The result, with its types.
    #[doc(hidden)]
    pub value: Option<Value>,
    /// Whether its sender has asked for the result.
    #[doc(hidden)]
    pub keeps_result: bool,
    /// What a framework, such as Django, has stored with the call.
    #[doc(hidden)]
    pub details: Option<Value>,
    /// The arguments without and with a name, if it has details.
    #[doc(hidden)]
    pub arguments: Option<(Value, Value)>,
}

impl State {
    /// Returns the name for tables and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Expired => "expired",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Status {
    /// Returns the result.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`] if it has failed, is cancelled or has expired, and
    /// [`ErrorKind::Busy`] if it has not ended. [`ErrorKind::Unknown`] if the result is not known
    /// any more, and [`ErrorKind::Input`] if none is kept or it does not fit `R`.
    pub fn result<R: DeserializeOwned>(&self) -> Result<R, Error> {
        decode(&self.result_with_types()?.json, "result")
    }

    /// Returns what a handler has last passed to `Attempt::set_progress`.
    ///
    /// # Errors
    /// It does not fit `P`.
    pub fn progress<P: DeserializeOwned>(&self) -> Result<Option<P>, Error> {
        self.progress.as_deref().map(|json| decode(json, "progress")).transpose()
    }

    #[doc(hidden)]
    pub fn result_with_types(&self) -> Result<&Value, Error> {
        let what = if self.task.is_some() { "task" } else { "flow" };
        let (kind, message) = match (self.state, &self.value, &self.failure) {
            (State::Done, Some(value), _) => return Ok(value),
            (State::Done, None, _) if self.keeps_result => {
                (ErrorKind::Unknown, format!("the {what} is done, but its result has expired"))
            }
            (State::Done, None, _) => (ErrorKind::Input, "no result is kept".to_owned()),
            (State::Waiting | State::Running, ..) => {
                (ErrorKind::Busy, format!("the {what} has no result yet"))
            }
            (State::Unknown, ..) => {
                (ErrorKind::Unknown, format!("nothing is known of the {what}'s end any more"))
            }
            (.., Some(failure)) => {
                let named =
                    self.task.iter().fold(failure.clone(), |error, task| error.of_task(task));
                (ErrorKind::Aborted, named.reason)
            }
            (state, ..) => (ErrorKind::Aborted, format!("the {what} is {state}")),
        };
        Err(Error::new(kind, message))
    }

    /// Returns the facts of the record, in the state [`State::Unknown`].
    pub(super) fn of(id: &str, task: Option<&str>, record: Option<&Record>) -> Self {
        let task = task.map(str::to_owned);
        let Some(record) = record.cloned() else {
            return Self { id: id.to_owned(), task, keeps_result: true, ..Self::default() };
        };
        Self {
            id: record.id,
            queue: task.is_some().then_some(record.queue),
            task,
            errors: record.errors,
            workers: record.workers,
            sent: Some(record.sent.to_system_time()),
            first_started: record.first_started.map(Time::to_system_time),
            last_started: record.last_started.map(Time::to_system_time),
            ended: record.ended.map(Time::to_system_time),
            progress: record.progress,
            keeps_result: !record.keep.is_zero(),
            details: record.details,
            arguments: record.arguments,
            ..Self::default()
        }
    }

    pub(super) fn open(self, is_running: bool) -> Self {
        let state = if is_running { State::Running } else { State::Waiting };
        Self { state, ended: None, ..self }
    }

    pub(super) fn ended_as(self, state: State) -> Self {
        Self { state, has_ended: true, ..self }
    }

    pub(super) fn done(self, value: Option<Value>) -> Self {
        Self { value, ..self.ended_as(State::Done) }
    }

    pub(super) fn stopped(self, Stop { error, is_expiry, .. }: Stop) -> Self {
        let state = if is_expiry { State::Expired } else { State::Failed };
        Self { failure: Some(error), ..self.ended_as(state) }
    }

    /// Takes a result of format 1.
    pub(super) fn with_older_outcome(self, outcome: Result<Value, AttemptError>) -> Self {
        match outcome {
            Ok(value) => self.done(Some(value)),
            Err(mut error) => {
                let name = self.task.as_ref().map(|task| format!("`{task}`: ")).unwrap_or_default();
                error.reason = error.reason.strip_prefix(&name).unwrap_or(&error.reason).to_owned();
                self.stopped(Stop { error, is_expiry: false, step: None })
            }
        }
    }
}

/// Returns the failure of a dead message whose worker has recorded none.
pub(super) fn stop_of(dead: &Peeked) -> Stop {
    let reason = dead.reason.as_deref().unwrap_or_default();
    let detail = dead.attempt.as_ref().and_then(|attempt| attempt.error.as_deref());
    let detail = detail.and_then(|text| text.strip_prefix(reason)?.strip_prefix('\n'));
    let is_expiry = reason == EXPIRED_REASON;
    Stop { error: AttemptError::new(reason, detail), is_expiry, step: None }
}

fn decode<T: DeserializeOwned>(json: &RawValue, what: &str) -> Result<T, Error> {
    serde_json::from_str(json.get()).map_err(|error| {
        Error::new(ErrorKind::Input, format!("the {what} has another type")).with_source(error)
    })
}
