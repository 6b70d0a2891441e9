//! Builds and validates a saga.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_work::queue::{GroupName, Message, telemetry};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::body::{self, invalid_json_error};
use super::branch::Branch;
use super::headers::Headers;
use super::record::{Kind, Record};
use super::{STARTS_QUEUE, Saga, Step, address, machines};
use crate::tasks::{Task, format};

/// Maximum steps of a saga. Each answer replays the whole plan.
const STEPS_MAX: usize = 1_000;

/// The steps of a saga, with their settings. A mistake is reported when the saga starts.
///
/// ```
/// use althing::services::{Action, Plan};
/// use serde_json::json;
///
/// let plan = Plan::new()
///     .header("authorization", "Bearer 7f3a")
///     .step(Action::new("http://bank/charge").undo("http://bank/refund").body(&json!([30])))
///     .step(Action::new("task:mail/send_receipt").input("payment", 0));
/// assert!(plan.validate().is_ok());
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "pass it to `Coordinator::start`"]
pub struct Plan {
    pub(super) definition: PlanJson,
    /// Unlike the JSON form, it has the fractions of a second.
    time_limit: Option<Duration>,
    mistake: Option<Error>,
}

/// One step of a [`Plan`].
#[derive(Clone, Debug)]
#[must_use = "pass it to `Plan::step`"]
pub struct Action(Result<Branch, Error>);

/// The JSON form of a plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `steps`")]
pub(super) struct PlanJson {
    steps: Vec<Branch>,
    #[serde(default)]
    headers: Headers,
    timeout_seconds: Option<u64>,
}

impl Plan {
    /// Returns a plan without steps.
    pub fn new() -> Self {
        Self::default()
    }

    /// Parses the form of `althing txn submit`. Numbers in the bodies stay as they are written.
    ///
    /// # Errors
    /// [`ErrorKind::Input`] for invalid JSON, an unknown field or no steps.
    pub fn from_json(json: &str) -> Result<Self, Error> {
        let definition: PlanJson = serde_json::from_str(json).map_err(invalid_json_error)?;
        if definition.steps.is_empty() {
            return Err(input_error("the saga has no steps").with_hint("add at least one step"));
        }
        Ok(definition.into())
    }

    /// Adds a step. Steps are numbered from 0.
    pub fn step(mut self, action: Action) -> Self {
        match action.0 {
            Ok(step) => self.definition.steps.push(step),
            Err(error) => _ = self.mistake.get_or_insert(error),
        }
        self
    }

    /// Adds a header to all HTTP calls, unless the plan or the step has one of this name.
    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        let headers = &mut self.definition.headers.0;
        if !headers.keys().any(|known| known.eq_ignore_ascii_case(name)) {
            headers.insert(name.to_owned(), value.into());
        }
        self
    }

    /// Undoes the saga if it has not completed within this time, which is at least a second.
    pub const fn undo_after(mut self, time: Duration) -> Self {
        self.definition.timeout_seconds = Some(time.as_secs());
        self.time_limit = Some(time);
        self
    }

    /// Checks the plan without an engine.
    ///
    /// # Errors
    /// [`ErrorKind::Input`], with the step and its mistake.
    pub fn validate(&self) -> Result<(), Error> {
        self.clone().into_record()?.encode_checked().map(drop)
    }

    pub(super) fn with_current_trace(self) -> Self {
        if !cfg!(feature = "opentelemetry") {
            return self;
        }
        let name = GroupName::new(STARTS_QUEUE, GroupName::DEFAULT).expect("the name is valid");
        let mut carrier = [Message::default()];
        telemetry::send_span(&name, &mut carrier);
        self.with_trace_of(&carrier[0])
    }

    pub(super) fn into_record(self) -> Result<Record, Error> {
        self.mistake.map_or(Ok(()), Err)?;
        let PlanJson { mut steps, mut headers, timeout_seconds } = self.definition;
        if steps.len() > STEPS_MAX {
            return Err(input_error(format!("a saga has at most {STEPS_MAX} steps")));
        }

        machines::build_plan(steps.iter().map(|step| &step.after))
            .map_err(|error| input_error(error.to_string()))?;
        headers.normalize()?;
        let trace = headers.take_trace();

        for (number, step) in steps.iter_mut().enumerate() {
            if step.action.is_none() || step.confirm.is_some() || step.cancel.is_some() {
                return Err(input_error(format!("step {number} needs `do`, and can have `undo`")));
            }
            if step.name.is_some() {
                return Err(input_error(format!(
                    "step {number} has a `name`, which only a reservation takes"
                )));
            }
            step.normalize(&format!("step {number}"))?;
            if step.has_url() {
                step.headers.add_defaults(&headers);
            }
        }

        check_inputs(&steps)?;
        check_pivot(&steps)?;
        let time_limit = self.time_limit.or_else(|| timeout_seconds.map(Duration::from_secs));
        let mut record = Record { steps, trace, ..Record::new(Kind::Saga, time_limit) };
        if record.has_large_bodies() {
            record.submitted = Some(record.fingerprint());
        }
        Ok(record)
    }

    pub(super) fn with_trace_of(self, message: &Message) -> Self {
        let trace = Headers(message.headers.clone()).take_trace();
        trace.0.into_iter().fold(self, |plan, (name, value)| plan.header(&name, value))
    }
}

impl From<PlanJson> for Plan {
    fn from(definition: PlanJson) -> Self {
        Self { definition, ..Self::default() }
    }
}

impl From<Saga> for Plan {
    fn from(saga: Saga) -> Self {
        let action = |Step { action, undo, after, body }| {
            let action = Action::new(action)
                .undo(undo)
                .with_change(|branch| branch.body = body::to_raw_json(&body));
            action.with_change(|branch| branch.after = after)
        };
        saga.steps.into_iter().map(action).fold(Self::new(), Self::step)
    }
}

impl Action {
    /// Returns a step that calls a URL, or the task at `task:QUEUE/NAME`.
    pub fn new(address: impl Into<String>) -> Self {
        Self(Ok(Branch { action: Some(address.into()), ..Branch::default() }))
    }

    /// Returns a step that runs `task` on a worker of `queue`.
    pub fn task<T: Task>(queue: &str, task: &T) -> Self {
        let body = format::arguments_as_json(task);
        let body = body.and_then(|json| RawValue::from_string(json).map_err(invalid_json_error));
        Self::new(address::task_address(queue, T::NAME)).with_body(body)
    }

    /// Returns a step that calls nothing, and is done after this time.
    pub fn wait(time: Duration) -> Self {
        Self::new(address::wait_address(time))
    }

    /// Sets the address that compensates for the step. Without one, a rollback passes over it.
    pub fn undo(self, address: impl Into<String>) -> Self {
        self.with_change(|branch| branch.undo = Some(address.into()))
    }

    /// Sets the task that compensates for the step. It gets the same arguments.
    pub fn undo_task<T: Task>(self, queue: &str) -> Self {
        self.undo(address::task_address(queue, T::NAME))
    }

    /// Marks a step that cannot be undone. Once it may have started, only its own refusal undoes
    /// the saga. The steps after it are retried until they succeed.
    pub fn pivot(self) -> Self {
        self.with_change(|branch| branch.pivot = true)
    }

    /// Sets the JSON body of both calls. The fields of an object are the arguments of a task.
    pub fn body(self, body: &(impl Serialize + ?Sized)) -> Self {
        self.with_body(to_raw_value(body).map_err(invalid_json_error))
    }

    /// Adds the result of an earlier `step` to the body, as `field`. With the step's own number,
    /// only the undo gets the field, which is `null` if no result has arrived.
    pub fn input(self, field: &str, step: usize) -> Self {
        self.with_change(|branch| _ = branch.inputs.insert(field.to_owned(), step))
    }

    /// Sets the earlier steps that must complete first. The default is the previous step.
    pub fn after(self, steps: impl IntoIterator<Item = usize>) -> Self {
        self.with_change(|branch| branch.after = Some(steps.into_iter().collect()))
    }

    /// Adds a header to its HTTP calls. No status or log shows the value.
    pub fn header(self, name: &str, value: impl Into<String>) -> Self {
        self.with_change(|branch| _ = branch.headers.0.insert(name.to_owned(), value.into()))
    }

    /// Sets the time after which an attempt has failed. The default is 10 seconds for a URL, and a
    /// minute for a task.
    pub fn timeout(self, time: Duration) -> Self {
        self.with_change(|branch| branch.timeout_seconds = Some(time.as_secs_f64()))
    }

    /// Undoes the saga after this many failed attempts. There is no limit by default, and never one
    /// for an undo.
    pub fn attempts(self, attempts: u32) -> Self {
        self.with_change(|branch| branch.attempts = Some(attempts))
    }

    /// Sets the pause before the second attempt, and the limit up to which it doubles. The defaults
    /// are 200 ms and a minute.
    pub fn backoff(self, first: Duration, longest: Duration) -> Self {
        self.with_change(|branch| {
            branch.backoff_seconds = Some((first.as_secs_f64(), longest.as_secs_f64()))
        })
    }

    /// Names the HTTP statuses that refuse the step, besides 409.
    pub fn refusals(self, statuses: impl IntoIterator<Item = u16>) -> Self {
        self.with_change(|branch| branch.refusals = statuses.into_iter().collect())
    }

    /// Lets the service [answer](super::Coordinator::answer) later, within this time. A URL then
    /// responds with 202, and the task of `do` just returns.
    pub fn callback(self, time: Duration) -> Self {
        self.with_change(|branch| branch.callback_seconds = Some(time.as_secs_f64()))
    }

    fn with_body(self, body: Result<Box<RawValue>, Error>) -> Self {
        Self(self.0.and_then(|step| Ok(Branch { body: body?, ..step })))
    }

    fn with_change(mut self, change: impl FnOnce(&mut Branch)) -> Self {
        if let Ok(step) = &mut self.0 {
            change(step);
        }
        self
    }
}

/// Fails unless each input is certain to exist when its step starts.
fn check_inputs(steps: &[Branch]) -> Result<(), Error> {
    for (number, step) in steps.iter().enumerate().filter(|(_, step)| !step.inputs.is_empty()) {
        let awaited = step_with_prerequisites(steps, number);
        if let Some(source) = step.inputs.values().find(|source| !awaited.contains(source)) {
            let message = format!(
                "step {number} takes the result of step {source}, but does not wait for it"
            );
            return Err(input_error(message).with_hint("count the steps from 0, and check `after`"));
        }

        let is_wait =
            |source: &&usize| steps[**source].action.as_deref().is_some_and(address::is_wait);
        if let Some(source) = step.inputs.values().find(is_wait) {
            return Err(input_error(format!(
                "step {source} only waits, and has no result for step {number}"
            )));
        }
    }
    Ok(())
}

/// Fails if anything but the pivot's own refusal could undo the saga once the pivot has started.
fn check_pivot(steps: &[Branch]) -> Result<(), Error> {
    let Some(pivot) = steps.iter().position(|step| step.pivot) else { return Ok(()) };

    let fault = if step_with_prerequisites(steps, pivot).len() <= pivot {
        "it must wait for all earlier steps"
    } else if (pivot..steps.len())
        .any(|later| !step_with_prerequisites(steps, later).contains(&pivot))
    {
        "all later steps must wait for it"
    } else if steps[pivot..].iter().any(|step| step.undo.is_some() || step.attempts.is_some()) {
        "neither it nor a later step can have `undo` or `attempts`"
    } else {
        return Ok(());
    };
    Err(input_error(format!("step {pivot} is the pivot, so {fault}")))
}

/// Returns the step, and all that complete before it.
fn step_with_prerequisites(steps: &[Branch], number: usize) -> BTreeSet<usize> {
    let mut awaited = BTreeSet::from([number]);
    for earlier in (0..=number).rev() {
        if awaited.contains(&earlier) {
            awaited.extend(machines::dependencies(earlier, &steps[earlier].after));
        }
    }
    awaited
}

fn input_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Input, message)
}
