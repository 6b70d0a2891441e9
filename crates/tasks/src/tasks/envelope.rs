//! The body of a task's message, which Rust and Python share.
//!
//! A plain call is `{"task": NAME, "args": [], "kwargs": {}}`. That is format 1, which other
//! languages send too. A task with a version, a record or a place in a flow states its format.

use std::borrow::Cow;
use std::time::Duration;

use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::flow::{FlowStart, Position};
use super::record::{Time, new_token};
use super::value::{Value, types_of};

pub(super) const FORMAT: Format = Format { subject: "the task", number: 2 };
/// In format 1, it can follow the name of a task, which the field `name` then repeats.
const NAME_SUFFIX: &str = " (needs Althing 0.3)";
/// The version of a task that states none.
pub(super) const FIRST_VERSION: u32 = 1;

/// All parts of a task. A worker leaves one with any other part to newer workers.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Envelope<'a> {
    #[serde(default, skip_serializing, rename = "format")]
    _format: IgnoredAny,
    #[serde(borrow)]
    task: Cow<'a, str>,
    #[serde(default, skip_serializing, rename = "name")]
    _name: IgnoredAny,
    /// The least version that its handler must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    #[serde(borrow)]
    args: &'a RawValue,
    #[serde(borrow)]
    kwargs: &'a RawValue,
    #[serde(default, rename = "$types", skip_serializing_if = "Option::is_none")]
    types: Option<serde_json::Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) record: Option<Box<Ticket>>,
    /// Its place in a flow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<Box<Position>>,
    /// A flow that a transaction has submitted. Such a message has no handler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) start: Option<Box<FlowStart>>,
    /// What follows it in a flow of format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sequel: Option<Box<RawValue>>,
}

/// Names the record of one submission, and has all that a worker needs to create it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ticket {
    pub(super) token: String,
    /// How long the record stays after its end.
    pub(super) keep: Duration,
    pub(super) sent: Time,
    /// What a framework knows of the call. The record then also has the arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) details: Option<Value>,
}

/// What a sender adds to a plain call.
#[derive(Clone, Debug, Default)]
pub struct Extras {
    /// See [`Task::VERSION`](super::Task::VERSION).
    pub version: u32,
    /// How long its record stays after its end. Without it, the task has none.
    pub keep: Option<Duration>,
    /// The ID of the message, if it is random, so that it can serve as the token.
    pub random_id: Option<String>,
    /// See [`Status::details`](super::Status::details).
    pub details: Option<Value>,
}

impl Extras {
    /// Returns the body of the plain call `body` with these parts.
    pub fn add_to(self, body: &[u8]) -> Result<Vec<u8>, Error> {
        let mut envelope = Envelope::parse(body).map_err(no_task_error)?;
        envelope.require_version(self.version);

        if let Some(keep) = self.keep {
            let token = self.random_id.unwrap_or_else(new_token);
            let ticket = Ticket { token, keep, sent: Time::now(), details: self.details };
            envelope.record = Some(ticket.into());
        }
        Ok(envelope.to_body())
    }
}

impl<'a> Envelope<'a> {
    pub(super) fn new(name: &'a str, args: &'a Value, kwargs: &'a Value) -> Self {
        let parts = [("args", args), ("kwargs", kwargs)];
        Self {
            _format: IgnoredAny,
            task: name.into(),
            _name: IgnoredAny,
            version: None,
            args: &args.json,
            kwargs: &kwargs.json,
            types: types_of(
                parts.map(|(name, part)| (name.into(), part.types.clone())).into_iter(),
            ),
            record: None,
            step: None,
            start: None,
            sequel: None,
        }
    }

    /// Returns whether a framework has sent it, which finds its function by its name.
    pub(super) fn is_of_framework(&self) -> bool {
        self.record.as_ref().is_some_and(|ticket| ticket.details.is_some())
    }

    pub(super) fn parse(body: &'a [u8]) -> serde_json::Result<Self> {
        FORMAT.check_json("", body).map_err(serde::de::Error::custom)?;
        serde_json::from_slice(body)
    }

    pub(super) fn to_body(&self) -> Vec<u8> {
        let json = serde_json::to_vec(self).expect("all parts have a form in JSON");
        if self.is_followed() || self.version.is_some() { FORMAT.mark(json) } else { json }
    }

    pub(super) fn name(&self) -> &str {
        name_in(&self.task)
    }

    pub(super) fn version(&self) -> u32 {
        self.version.unwrap_or(FIRST_VERSION)
    }

    /// Returns the arguments without and with a name.
    pub(super) fn arguments(&self) -> (Value, Value) {
        let whole = Value { json: Box::default(), types: self.types.clone() };
        (whole.part("args", self.args.to_owned()), whole.part("kwargs", self.kwargs.to_owned()))
    }

    /// Returns whether somebody follows the task, so that its worker records each end.
    pub(super) const fn is_followed(&self) -> bool {
        self.record.is_some()
            || self.step.is_some()
            || self.start.is_some()
            || self.sequel.is_some()
    }

    pub(super) fn require_version(&mut self, version: u32) {
        if version > FIRST_VERSION {
            self.version = Some(version);
        }
    }
}

/// Returns the name of a task, from its field `task`.
pub fn name_in(field: &str) -> &str {
    field.strip_suffix(NAME_SUFFIX).unwrap_or(field)
}

/// Returns the body of a plain call whose first argument is `input`.
pub(super) fn with_input(
    name: &str,
    input: Value,
    (args, kwargs): &(Value, Value),
) -> serde_json::Result<Vec<u8>> {
    let args = Value::list([input].into_iter().chain(args.items()?).collect());
    Ok(Envelope::new(name, &args, kwargs).to_body())
}

pub(super) fn no_task_error(error: serde_json::Error) -> Error {
    Error::new(ErrorKind::Input, "the message is no task").with_source(error)
}
