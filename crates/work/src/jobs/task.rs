//! One task, as a worker and as a reader of results sees it.

use std::fmt;
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::{Error, ErrorKind};
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::queue::{Message, Record, State};
use crate::work::{Ending, Interrupt};

/// One input that a worker holds.
///
/// A task can run more than once, although only one result counts. Fence its other effects with
/// `token`, or make them idempotent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Task<I> {
    /// The input.
    pub input: I,
    /// The input's position in the submission, from 0.
    pub index: u64,
    /// The number of this attempt, from 1. It rises if a worker dies or loses its lease.
    pub attempt: u32,
    /// The fencing token. It exceeds that of every earlier attempt.
    pub token: Token,
    pub(super) is_stopping: watch::Receiver<bool>,
    pub(super) interrupt: Interrupt,
}

impl<I> Task<I> {
    /// Resolves when the worker stops, the job is halted or cancelled, or the lease is lost. The
    /// task then has the worker's [grace time](super::Worker::grace) to clean up and
    /// [hand back](Failed::hand_back).
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<I> {
        let mut is_stopping = self.is_stopping.clone();
        let interrupt = self.interrupt.clone();
        async move {
            tokio::select! {
                _ = interrupt.wait() => {}
                _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
        }
    }

    /// Returns whether the loss of its lease is why it [stops](Self::stopping).
    #[doc(hidden)]
    pub fn has_lost_lease(&self) -> bool {
        self.interrupt.ending() == Some(Ending::Lost)
    }
}

/// The failure of a task. Every displayable error converts into it, so `?` works in a handler.
#[derive(Clone, Debug)]
pub struct Failed<O> {
    pub(super) reason: String,
    pub(super) output: Option<O>,
    pub(super) next: FailureAction,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum FailureAction {
    Fail,
    HandBack,
    Postpone(Duration),
    Release,
    Crash,
}

impl<O> Failed<O> {
    /// Creates a failure that keeps an output, such as what a failed command has printed.
    pub fn with_output(reason: impl fmt::Display, output: O) -> Self {
        Self { reason: reason.to_string(), output: Some(output), next: FailureAction::Fail }
    }

    /// Says that this worker cannot run the job's tasks. The task is open again, without counting
    /// an attempt. The worker finishes its other tasks, and then fails with this reason and
    /// [`ErrorKind::Unsupported`], unless it is stopping anyway.
    pub fn hand_back(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), output: None, next: FailureAction::HandBack }
    }

    /// Says that this worker cannot run this task now. It is open again after `delay`, without
    /// counting an attempt, and the worker goes on.
    pub fn postpone(delay: Duration, reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), output: None, next: FailureAction::Postpone(delay) }
    }

    /// Like [`Self::postpone`], and the task keeps its place.
    #[doc(hidden)]
    pub const fn release() -> Self {
        Self { reason: String::new(), output: None, next: FailureAction::Release }
    }

    /// Says that the process which ran the task for this worker has died. That counts an attempt.
    #[doc(hidden)]
    pub fn crash(reason: impl fmt::Display) -> Self {
        Self { reason: reason.to_string(), output: None, next: FailureAction::Crash }
    }
}

impl<O, E: fmt::Display> From<E> for Failed<O> {
    fn from(error: E) -> Self {
        Self { reason: format!("{error:#}"), output: None, next: FailureAction::Fail }
    }
}

/// The result of one input.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Finished<I, O> {
    /// The input.
    pub input: I,
    /// The input's position in the submission, from 0.
    pub index: u64,
    /// The number of the attempt that ended the task.
    pub attempts: u32,
    /// The output. A failed task may have none.
    pub output: Option<O>,
    /// Why the task failed, or `None` if it succeeded.
    pub failure: Option<String>,
}

impl<I, O> Finished<I, O> {
    /// Returns the output of a successful task.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`] with the reason, if the task failed.
    pub fn into_output(self) -> Result<O, Error> {
        let failed =
            |why| Error::new(ErrorKind::Aborted, format!("task {} failed: {why}", self.index));
        match self.failure {
            None => self.output.ok_or_else(|| failed("it has no output".to_owned())),
            Some(reason) => Err(failed(reason)),
        }
    }
}

impl<I: DeserializeOwned, O: DeserializeOwned> Finished<I, O> {
    pub(super) fn decode(record: Record) -> Result<Self, Error> {
        Ok(Self {
            input: decode("input", &record.message.body)?,
            index: index_of(&record.message),
            attempts: record.attempts,
            output: record.result.map(|result| decode("output", &result)).transpose()?,
            failure: match record.state {
                State::Done => None,
                State::Dead { reason } => Some(reason),
            },
        })
    }
}

pub(super) fn index_of(message: &Message) -> u64 {
    message.id.as_deref().and_then(|id| id.parse().ok()).unwrap_or(u64::MAX)
}

pub(super) fn decode<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json).map_err(|error| {
        let message = format!("an {what} is not a {}: {error}", std::any::type_name::<T>());
        Error::new(ErrorKind::Input, message).with_hint("use the same types as the job's submitter")
    })
}
