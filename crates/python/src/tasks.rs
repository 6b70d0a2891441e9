//! The records and flows of tasks. Values pass as the text of Python's codec.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing::queue::Message;
use althing::tasks::binding::{self, Extras, Followed, Handover, Parcel, Start, Try, Value};
use althing::tasks::{self, AttemptError, Flow, Step, Submitted};
use althing::work::{Failure, Outputs, Verdict};
use althing::{AsClient as _, Error, ErrorKind};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use serde_json::value::RawValue;
use tokio::time::timeout;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Fields, Record, Seconds, raise};
use crate::queue::Outgoing;
use crate::worker::failure_with_traceback;

/// Returns the body of a plain call with a version, or with the ticket for a record.
#[pyfunction]
pub(crate) fn add_extras(
    body: &[u8],
    version: u32,
    keep: Option<Seconds>,
    random_id: Option<String>,
    details: Option<&str>,
) -> PyResult<Vec<u8>> {
    let keep = keep.map(|time| time.0);
    let details = details.map(decode).transpose()?;
    let extras = Extras { version, keep, random_id, details };
    extras.add_to(body).map_err(raise)
}

/// Returns the name of a task, from the field `task` of its message.
#[pyfunction]
pub(crate) fn task_name(field: &str) -> &str {
    binding::name_in(field)
}

/// Returns the status of each task and flow with this ID.
#[pyfunction]
pub(crate) fn find_records(py: Python<'_>, connection: &Connection, id: String) -> PyResult<Call> {
    connection.cancellable(py, async move |althing| {
        let mut found = Vec::new();
        for submitted in Submitted::find_all(althing.as_client(), &id).await? {
            found.push(Status(submitted.status().await?));
        }
        Ok(found)
    })
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Tracker(binding::Tracker);

#[pymethods]
impl Tracker {
    #[staticmethod]
    fn of_task(id: &str, task: &str, queues: Vec<String>, has_record: bool) -> Self {
        Self(binding::Tracker::of_task(id, task, queues, has_record))
    }

    #[staticmethod]
    fn of_flow(id: &str) -> Self {
        Self(binding::Tracker::of_flow_id(id))
    }

    /// `earlier` is what [`Self::check_transaction`] has returned.
    #[staticmethod]
    fn in_transaction(
        queue: &str,
        message: Fields<Outgoing>,
        earlier: Option<String>,
    ) -> PyResult<Self> {
        let handover = Handover::InTransaction { earlier };
        binding::Tracker::of_message(queue, &message.0.into(), &handover).map(Self).map_err(raise)
    }

    /// Returns whether the ID of the message is known, and the token of the task that has it.
    #[staticmethod]
    fn check_transaction(
        py: Python<'_>,
        connection: &Connection,
        queue: String,
        message: Fields<Outgoing>,
    ) -> PyResult<Call> {
        let message = Message::from(message.0);
        connection.within(py, Handover::CHECK_TIME, async move |althing| {
            Ok(match Handover::check_transaction(althing.as_client(), &queue, &message).await {
                (Handover::InTransaction { earlier }, is_known) => (is_known, earlier),
                (_, is_known) => (is_known, None),
            })
        })
    }

    #[staticmethod]
    fn of_sent(
        py: Python<'_>,
        connection: &Connection,
        queue: String,
        message: Fields<Outgoing>,
        is_new: bool,
    ) -> PyResult<Call> {
        let message = Message::from(message.0);
        connection.finishing(py, async move |althing| {
            binding::Tracker::of_sent(althing.as_client(), &queue, &message, is_new).await.map(Self)
        })
    }

    #[staticmethod]
    fn of_local(
        py: Python<'_>,
        connection: &Connection,
        queue: String,
        message: Fields<Outgoing>,
    ) -> PyResult<Call> {
        let message = Message::from(message.0);
        connection.finishing(py, async move |althing| {
            binding::Tracker::of_local(althing.as_client(), &queue, &message).await.map(Self)
        })
    }

    #[getter]
    fn id(&self) -> &str {
        self.0.id()
    }

    fn status(&self, py: Python<'_>, connection: &Connection) -> PyResult<Call> {
        let tracker = self.0.clone();
        connection.cancellable(py, async move |althing| {
            tracker.status(althing.as_client()).await.map(Status)
        })
    }

    /// Returns `None` after the time, or the error of an outage that has lasted until then.
    fn wait(
        &self,
        py: Python<'_>,
        connection: &Connection,
        time: Option<Seconds>,
    ) -> PyResult<Call> {
        let tracker = self.0.clone();
        connection.cancellable(py, async move |althing| {
            let client = althing.as_client();
            let status = match timeout(
                time.map_or(Duration::MAX, |time| time.0),
                tracker.wait(client),
            )
            .await
            {
                Ok(status) => status?,
                Err(_) => match tracker.outage() {
                    Some(outage) => return Err(outage),
                    // The time can be shorter than one look.
                    None => tracker.status(client).await?,
                },
            };
            Ok(status.has_ended.then_some(Status(status)))
        })
    }

    fn cancel(&self, py: Python<'_>, connection: &Connection) -> PyResult<Call> {
        let tracker = self.0.clone();
        connection.finishing(py, async move |althing| tracker.cancel(althing.as_client()).await)
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Status(tasks::Status);

/// The reason, the traceback, and the class of the exception.
type ErrorFields = (String, Option<String>, Option<String>);

#[pymethods]
impl Status {
    #[getter]
    const fn state(&self) -> &'static str {
        self.0.state.name()
    }

    #[getter]
    const fn has_ended(&self) -> bool {
        self.0.has_ended
    }

    #[getter]
    fn task(&self) -> Option<&str> {
        self.0.task.as_deref()
    }

    #[getter]
    fn failure(&self) -> Option<ErrorFields> {
        self.0.failure.as_ref().map(error_fields)
    }

    #[getter]
    fn errors(&self) -> Vec<ErrorFields> {
        self.0.errors.iter().map(error_fields).collect()
    }

    #[getter]
    fn workers(&self) -> Vec<String> {
        self.0.workers.clone()
    }

    /// When it was sent, has first and last started, and has ended, in seconds since 1970.
    #[getter]
    fn times(&self) -> [Option<f64>; 4] {
        let tasks::Status { sent, first_started, last_started, ended, .. } = self.0;
        let seconds = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
        [sent, first_started, last_started, ended].map(|time| Some(seconds(time?)?.as_secs_f64()))
    }

    #[getter]
    fn progress(&self) -> Option<&str> {
        self.0.progress.as_deref().map(RawValue::get)
    }

    #[getter]
    fn details(&self) -> Option<String> {
        self.0.details.as_ref().map(Value::encode)
    }

    #[getter]
    fn arguments(&self) -> Option<(String, String)> {
        self.0.arguments.as_ref().map(|(args, kwargs)| (args.encode(), kwargs.encode()))
    }

    /// Raises `Aborted` with the reason if the task has none, and never will.
    fn result(&self) -> PyResult<String> {
        self.0.result_with_types().map(Value::encode).map_err(raise)
    }
}

fn error_fields(AttemptError { reason, detail, kind, .. }: &AttemptError) -> ErrorFields {
    (reason.clone(), detail.clone(), kind.clone())
}

/// `althing.tasks._flows.Call`.
#[derive(FromPyObject)]
pub(crate) struct GivenStep {
    queue: String,
    message: Fields<Outgoing>,
    version: u32,
    takes_input: bool,
    expires: Option<Seconds>,
}

impl From<GivenStep> for Step {
    fn from(GivenStep { queue, message, version, takes_input, expires }: GivenStep) -> Self {
        Self::of_call(&queue, message.0.into(), version, takes_input, expires.map(|time| time.0))
    }
}

/// Converts a list of stages. Each is a step, or the list of the chains of a group.
fn chain(stages: &Bound<'_, PyAny>) -> PyResult<Flow> {
    let stage = |stage: PyResult<Bound<'_, PyAny>>| {
        let stage = stage?;
        if !stage.is_instance_of::<pyo3::types::PyList>() {
            return Ok(Step::from(stage.extract::<Fields<GivenStep>>()?.0).into());
        }
        let members = stage.try_iter()?.map(|member| chain(&member?));
        Ok(Flow::group(members.collect::<PyResult<Vec<_>>>()?))
    };
    Ok(Flow::chain(stages.try_iter()?.map(stage).collect::<PyResult<Vec<Flow>>>()?))
}

/// `althing.tasks._flows.Options`.
#[derive(FromPyObject)]
pub(crate) struct FlowOptions {
    token: String,
    id: Option<String>,
    keep: Option<Seconds>,
    retention: Option<Seconds>,
    on_failure: Option<GivenStep>,
    is_for_transaction: bool,
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct PreparedFlow(Arc<binding::PreparedFlow>);

#[pymethods]
impl PreparedFlow {
    #[staticmethod]
    fn prepare(
        py: Python<'_>,
        connection: &Connection,
        stages: &Bound<'_, PyAny>,
        options: Fields<FlowOptions>,
    ) -> PyResult<Call> {
        let FlowOptions { token, id, keep, retention, on_failure, is_for_transaction } = options.0;
        let mut flow = id.into_iter().fold(chain(stages)?, Flow::id);
        flow = keep.map(|time| time.0).into_iter().fold(flow, Flow::keep_result);
        flow = retention.map(|time| time.0).into_iter().fold(flow, Flow::retention);
        flow = on_failure.map(Step::from).into_iter().fold(flow, Flow::on_failure);

        connection.finishing(py, async move |althing| {
            Ok(Self(flow.prepare_as(token, althing.as_client(), is_for_transaction).await?.into()))
        })
    }

    /// See [`Flow::message_ids`].
    #[staticmethod]
    fn message_ids(stages: &Bound<'_, PyAny>, token: String) -> PyResult<Vec<String>> {
        chain(stages)?.message_ids(token).map_err(raise)
    }

    #[getter]
    fn parcels(&self) -> Vec<ParcelFields> {
        self.0.parcels.iter().cloned().map(parcel_fields).collect()
    }

    #[getter]
    fn tracker(&self) -> Tracker {
        Tracker(self.0.tracker.clone())
    }

    fn confirm(&self, py: Python<'_>, connection: &Connection) -> PyResult<Call> {
        let prepared = self.0.clone();
        connection.finishing(py, async move |_| {
            prepared.confirm().await;
            Ok(())
        })
    }
}

/// The queue, and the message with its delay.
type ParcelFields =
    (String, Record<(Vec<u8>, Option<String>, Option<String>, BTreeMap<String, String>, f64)>);

fn parcel_fields(Parcel { queue, message }: Parcel) -> ParcelFields {
    let Message { body, id, key, headers, delay, .. } = message;
    (queue, Record("Message", (body, id, key, headers, delay.as_secs_f64())))
}

/// An attempt in a test, at a task that has a record or belongs to a flow.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct LocalRun {
    followed: Arc<Followed>,
    /// That which the function gets.
    #[pyo3(get)]
    body: Vec<u8>,
}

#[pymethods]
impl LocalRun {
    #[staticmethod]
    fn is_needed(body: &[u8]) -> bool {
        Followed::is_followed(body)
    }

    /// Returns `None` if the task is done or cancelled.
    #[staticmethod]
    fn start(
        py: Python<'_>,
        connection: &Connection,
        queue: String,
        message: Fields<Outgoing>,
        number: u32,
    ) -> PyResult<Call> {
        let message = Message::from(message.0);
        let attempt =
            Try { queue, number, fence: None, worker: format!("local:{}", std::process::id()) };
        connection.finishing(py, async move |althing| {
            let opened = Followed::open_locally(althing.as_client(), &message, attempt).await?;
            let Some(followed) = opened else { return Ok(None) };
            let Start::Run(body) = followed.start(&message).await? else { return Ok(None) };
            Ok(Some(Self { followed: followed.into(), body: body.unwrap_or(message.body) }))
        })
    }

    #[getter]
    fn takes_result(&self) -> bool {
        self.followed.outputs.takes_result
    }

    fn set_result(&self, text: &str) -> PyResult<()> {
        set_result(&self.followed.outputs, text)
    }

    fn set_progress(&self, json: String) -> PyResult<()> {
        self.followed.outputs.progress.send_replace(Some(raw_json(json)?));
        Ok(())
    }

    /// Returns the messages that follow. `outcome` is that of `_local.LocalAttempt`.
    fn end(
        &self,
        py: Python<'_>,
        connection: &Connection,
        outcome: &str,
        failure: ErrorFields,
    ) -> PyResult<Call> {
        let (reason, traceback, kind) = failure;
        let result = match outcome {
            "done" => Ok(()),
            "again" => Err(Failure::release(reason)),
            _ => Err(failure_with_traceback(Failure::retry(reason), traceback, kind)),
        };
        let verdict = Verdict { result, is_death: outcome == "dead" };

        let followed = self.followed.clone();
        connection.finishing(py, async move |_| {
            Ok(Vec::from_iter(followed.end_locally(&verdict).await?.into_iter().map(parcel_fields)))
        })
    }
}

/// Takes the text of Python's codec.
pub(crate) fn set_result(outputs: &Outputs, text: &str) -> PyResult<()> {
    let Value { json, types } = decode(text)?;
    *outputs.result.lock() = Some(json);
    *outputs.result_types.lock() = types;
    Ok(())
}

pub(crate) fn raw_json(json: String) -> PyResult<Box<RawValue>> {
    RawValue::from_string(json).map_err(|error| PyValueError::new_err(error.to_string()))
}

fn decode(text: &str) -> PyResult<Value> {
    let invalid =
        |error| Error::new(ErrorKind::Input, "the value has no form in JSON").with_source(error);
    Value::decode(text.as_bytes()).map_err(|error| raise(invalid(error)))
}
