//! Jobs whose inputs and outputs are JSON texts.

use std::sync::Mutex;
use std::time::Duration;

use althing::jobs::{self, Failed, Options};
use althing::{Althing, Error, ErrorKind};
use althing_command_jobs::calls::Ticket;
use futures_util::future::ok;
use futures_util::stream::{once, poll_fn, select};
use futures_util::{StreamExt as _, TryStreamExt as _};
use pyo3::prelude::*;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::{mpsc, oneshot};

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Seconds, raise};
use crate::process::{Local, Process, lock};
use crate::stream::Stream;

type Json = Box<RawValue>;

/// Maximum number of inputs that wait for the engine. A further submission blocks.
const INPUTS_MAX: usize = 1000;
/// The digits of a task's index, which is the ID of its message.
const INDEX_BYTES_MAX: usize = 20;
/// Why a worker leaves a job to others, and waits for its successor.
const HANDED_BACK: &str = "the worker has another version of the function";
/// How often a worker looks for the successor of a job that has stopped.
const SUCCESSOR_INTERVAL: Duration = Duration::from_millis(200);
/// How long a cancellation waits for the engine to have its calls.
const STORED_TIMEOUT: Duration = Duration::from_secs(5);

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Job {
    connection: Py<Connection>,
    name: String,
    is_pickled: bool,
}

#[pymethods]
impl Job {
    #[new]
    #[pyo3(signature = (connection, name, is_pickled = false))]
    const fn new(connection: Py<Connection>, name: String, is_pickled: bool) -> Self {
        Self { connection, name, is_pickled }
    }

    /// Creates the job, or adds to it. The call ends when the submission is closed and stored.
    #[pyo3(signature = (lease, run = 0, first_run = 0))]
    fn submit(
        &self,
        py: Python<'_>,
        lease: Seconds,
        run: u64,
        first_run: u64,
    ) -> PyResult<(Submission, Call)> {
        let (sender, mut inputs) = mpsc::channel(INPUTS_MAX);
        let job = self.job();
        let options = Options::default()
            .lease(lease.0)
            .description(description(self.is_pickled))
            .parameters(json!({ "run": run, "first_run": first_run }))
            .appending();
        let call = self.connection.get().cancellable(py, async move |althing| {
            let inputs = poll_fn(move |context| inputs.poll_recv(context)).map(Ok);
            job(&althing).submit_with(&options, inputs).await.map(drop)
        })?;
        Ok((Submission(Local::new(Process::current(py)?, Mutex::new(Some(sender)))), call))
    }

    /// Returns the size of the largest input.
    fn input_bytes_max(&self, py: Python<'_>) -> PyResult<Call> {
        let job = self.job();
        self.connection.get().cancellable(py, async move |althing| {
            Ok(job(&althing).limits().await?.json_bytes.saturating_sub(INDEX_BYTES_MAX))
        })
    }

    /// Streams the number, output and failure of each call of this run as it finishes.
    #[pyo3(signature = (run = None))]
    fn results(&self, py: Python<'_>, run: Option<u64>) -> Stream {
        let name = self.name.clone();
        Stream::new(self.connection.clone_ref(py), move |althing| {
            let results = althing.jobs::<Ticket, Json>(&name).results();
            Ok(results.try_filter_map(move |it| {
                let answer = (it.input.number, it.output.map(|it| it.to_string()), it.failure);
                ok((it.input.run == run).then_some(answer))
            }))
        })
    }

    /// Returns the latest and the first run of the job, and whether this one can continue it.
    fn runs(&self, py: Python<'_>) -> PyResult<Call> {
        let job = self.job();
        let own = description(self.is_pickled);
        self.connection.get().cancellable(py, async move |althing| {
            Ok(job(&althing).status().await?.map(|it| {
                let run = |name| it.parameters[name].as_u64().unwrap_or_default();
                let is_open = it.description == own && it.phase != jobs::Phase::Cancelled;
                (run("run"), run("first_run"), is_open)
            }))
        })
    }

    /// Drops the unfinished calls, and returns the index of the next task.
    fn reopen(&self, py: Python<'_>) -> PyResult<Call> {
        let job = self.job();
        self.connection
            .get()
            .cancellable(py, async move |althing| job(&althing).reopen_without_unfinished().await)
    }

    /// Streams the key and the output of each call that has succeeded so far.
    fn kept(&self, py: Python<'_>) -> Stream {
        let name = self.name.clone();
        Stream::new(self.connection.clone_ref(py), move |althing| {
            let results = althing.jobs::<Ticket, Json>(&name).results_so_far();
            Ok(results.try_filter_map(|it| {
                let output = it.output.filter(|_| it.failure.is_none());
                ok(it.input.key.zip(output.map(|it| it.to_string())))
            }))
        })
    }

    /// Deletes those of these tasks that wait for a worker, and returns them.
    fn withdraw(&self, py: Python<'_>, indices: Vec<u64>) -> PyResult<Call> {
        let job = self.job();
        let last = indices.iter().copied().max().unwrap_or_default();
        self.connection.get().cancellable(py, async move |althing| {
            let job = job(&althing);
            match tokio::time::timeout(STORED_TIMEOUT, stored(&job, last)).await {
                Ok(Ok(())) => job.withdraw(indices).await,
                _ => Ok(Vec::new()),
            }
        })
    }

    /// Streams the tasks of this job and of its successors. Dropping the stream hands them back.
    fn tasks(&self, py: Python<'_>, slots: u32) -> PyResult<Stream> {
        let process = Process::current(py)?;
        let job = self.job();
        Ok(Stream::new(self.connection.clone_ref(py), move |althing| {
            let (sender, mut receiver) = mpsc::channel(1);
            // A separate task notices a cancellation while every Python thread is busy.
            let worker = process.unfinished.spawn(work(process, job(&althing), slots, sender));
            let failure = once(worker).filter_map(async |ended| Some(Err(ended.ok()?.err()?)));
            Ok(select(poll_fn(move |context| receiver.poll_recv(context)).map(Ok), failure))
        }))
    }

    /// Deletes the job, unless a command or a Rust program has submitted it.
    fn delete(&self, py: Python<'_>) -> PyResult<Call> {
        let job = self.job();
        self.connection.get().finishing(py, async move |althing| {
            let job = job(&althing);
            match job.status().await? {
                Some(status) if status.description.get("python").is_none() => Err(foreign(&status)),
                _ => job.delete().await,
            }
        })
    }
}

impl Job {
    fn job(&self) -> impl Fn(&Althing) -> jobs::Job<Json, Json> + Send + Sync + use<> {
        let name = self.name.clone();
        move |althing| althing.jobs(&name)
    }
}

/// Marks the jobs whose inputs are calls of Python functions.
fn description(is_pickled: bool) -> serde_json::Value {
    if is_pickled { json!({ "python": "pickle" }) } else { json!({ "python": 1 }) }
}

/// Resolves when the submission has stored the task `index`.
async fn stored(job: &jobs::Job<Json, Json>, index: u64) -> Result<(), Error> {
    let sent = |it: jobs::Status| it.open + it.running + it.done + it.failed + it.cancelled;
    while job.status().await?.map_or(0, sent) <= index {
        tokio::time::sleep(STORED_TIMEOUT / 500).await;
    }
    Ok(())
}

fn foreign(status: &jobs::Status) -> Error {
    let message = format!("the job `{}` exists and is not one of Python functions", status.name);
    Error::new(ErrorKind::Input, message).with_hint("use another name, or delete that job first")
}

/// Passes tasks to Python until the receiver is dropped.
async fn work(
    process: &'static Process,
    job: jobs::Job<Json, Json>,
    slots: u32,
    tasks: mpsc::Sender<Task>,
) -> Result<(), Error> {
    let sender = tasks.clone();
    let handler = move |task: jobs::Task<Json>| {
        let tasks = sender.clone();
        let (result, finished) = oneshot::channel();
        let result = Local::new(process, Mutex::new(Some(result)));
        async move {
            let _ = tasks.send(Task { input: task.input.get().to_owned(), result }).await;
            // A task that Python drops is handed back when the worker stops.
            match finished.await {
                Ok(result) => result,
                Err(_) => std::future::pending().await,
            }
        }
    };
    let mut left = None;
    let slots = jobs::Slots::from(slots);
    let serving = async {
        while !tasks.is_closed() && !slots.is_draining() {
            let status = tokio::select! {
                status = job.status() => status?,
                () = tasks.closed() => None,
            };
            match status.filter(|status| !status.phase.has_stopped() && left != Some(status.id)) {
                Some(status) if status.description == description(true) => {
                    let hint =
                        "give it `serializer=\"pickle\"` if you trust all who use the engine";
                    tracing::warn!(target: "althing", "this worker runs no pickled calls ({hint})");
                    left = Some(status.id);
                }
                Some(status) if status.description != description(false) => {
                    return Err(foreign(&status));
                }
                Some(status) => {
                    let worker = job.worker().slots(slots.clone()).only(status.id);
                    match worker.run_until(tasks.closed(), handler.clone()).await {
                        Err(error) if error.message() == HANDED_BACK => left = Some(status.id),
                        ended => ended?,
                    }
                }
                None => drop(tokio::time::timeout(SUCCESSOR_INTERVAL, tasks.closed()).await),
            }
        }
        Ok(())
    };
    job.worker().slots(slots.clone()).listed_during(Box::pin(serving)).await
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Submission(Local<Mutex<Option<mpsc::Sender<Json>>>>);

#[pymethods]
impl Submission {
    /// Returns whether the input is accepted. It is not if the submission has ended.
    fn push(&self, input: String) -> PyResult<Call> {
        let input = json(input)?;
        let sender = lock(self.0.get().map_err(raise)?).clone();
        if let Some(room) = sender.as_ref().and_then(|sender| sender.try_reserve().ok()) {
            room.send(input);
            return Ok(Call::ready(self.0.process(), true));
        }
        Ok(Call::cancellable(self.0.process(), async move {
            let Some(sender) = sender else { return Ok(false) };
            Ok(sender.send(input).await.is_ok())
        }))
    }

    fn close(&self) {
        self.0.get().into_iter().for_each(|sender| drop(lock(sender).take()));
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Task {
    #[pyo3(get)]
    input: String,
    result: Local<Mutex<Option<oneshot::Sender<TaskResult>>>>,
}

type TaskResult = Result<Json, Failed<Json>>;

#[pymethods]
impl Task {
    /// Whether the lease is still held, so that a result would count.
    #[getter]
    fn is_wanted(&self) -> bool {
        self.result.get().is_ok_and(|it| lock(it).as_ref().is_some_and(|it| !it.is_closed()))
    }

    fn finish(&self, output: String, failure: Option<String>) -> PyResult<()> {
        let outcome = match (json(output)?, failure) {
            (output, None) => Ok(output),
            (output, Some(reason)) => Err(Failed::with_output(reason, output)),
        };
        self.settle(outcome)
    }

    /// Leaves this task to other workers for a while.
    fn postpone(&self, delay: Seconds, reason: &str) -> PyResult<()> {
        self.settle(Err(Failed::postpone(delay.0, reason)))
    }

    /// Leaves this task and the rest of its job to other workers.
    fn hand_back(&self) -> PyResult<()> {
        self.settle(Err(Failed::hand_back(HANDED_BACK)))
    }
}

impl Task {
    fn settle(&self, outcome: TaskResult) -> PyResult<()> {
        if let Some(result) = lock(self.result.get().map_err(raise)?).take() {
            let _ = result.send(outcome);
        }
        Ok(())
    }
}

fn json(text: String) -> PyResult<Json> {
    let invalid = |error| Error::new(ErrorKind::Input, "the value is not JSON").with_source(error);
    RawValue::from_string(text).map_err(|error| raise(invalid(error)))
}
