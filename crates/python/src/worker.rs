//! The library's worker, for the tasks of Python. It only passes attempts to Python's main thread.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::queue::Consumer;
use althing::tasks::binding::{self, DeathHook};
use althing::tasks::{DeadTask, Registry};
use althing::work::{self, Ending, Failure, Slots};
use althing::{AsClient as _, Error, ErrorKind};
use futures_util::FutureExt as _;
use pyo3::prelude::*;
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Fields, Seconds, raise};
use crate::process::{Local, Process, lock};
use crate::queue::{GivenPolicy, MessageRecord, Queue, message};
use crate::tasks::{raw_json, set_result};

/// The time that an interrupted task gets. Python ends its process before that.
const CLEANUP: Duration = Duration::from_secs(10);

/// The settings and the version of each.
type RulesByTask = BTreeMap<String, (Fields<GivenPolicy>, u32)>;

/// Returns the number of cores that this process may use, within its container's CPU quota.
#[pyfunction]
pub(crate) fn cores() -> u32 {
    Slots::cores()
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Worker(Local<Arc<Shared>>);

struct Shared {
    worker: work::Worker,
    demand: Arc<Semaphore>,
    attempts: tokio::sync::Mutex<mpsc::Receiver<Attempt>>,
    deaths: tokio::sync::Mutex<mpsc::Receiver<Death>>,
}

#[pymethods]
impl Worker {
    /// Takes the queues by falling priority, with their tasks. The call ends with the worker.
    #[staticmethod]
    fn start(
        py: Python<'_>,
        connection: &Connection,
        queues: Vec<(Py<Queue>, RulesByTask)>,
        slots: u32,
        grace: Option<Seconds>,
    ) -> PyResult<(Self, Call)> {
        let process = Process::current(py)?;
        let mut sources = Vec::new();
        for (queue, tasks) in queues {
            let mut registry = Registry::default();
            for (name, (rules, version)) in tasks {
                registry.add_version(&name, rules.0.into(), version, ()).map_err(raise)?;
            }
            sources.push((queue.get().consumer(), registry));
        }
        let grace = grace.map_or(Duration::MAX, |it| it.0);
        let worker = work::Worker::new(slots).grace(grace).cleanup(CLEANUP);
        let (sender, receiver) = mpsc::channel(1);
        let demand = Arc::new(Semaphore::new(0));
        let (on_death, deaths) = death_hook(process);
        let shared = Shared {
            worker: worker.clone(),
            demand: demand.clone(),
            attempts: receiver.into(),
            deaths: deaths.into(),
        };
        let call = connection.cancellable(py, async move |althing| {
            let mut consumers = Vec::new();
            let mut registries = BTreeMap::new();
            for ((name, builder), mut registry) in sources {
                consumers.push(registry.start(builder(&althing)).await?);
                registries.insert(name, registry);
            }
            let Some(consumer) = consumers.into_iter().reduce(Consumer::then) else {
                return Ok(());
            };
            let handler = move |(), attempt| pass(process, sender.clone(), attempt).boxed();
            let consuming = worker.consume(consumer).on_demand(demand);
            Registry::run_with_hook(registries, consuming, handler, Some(on_death)).await
        })?;
        Ok((Self(Local::new(process, Arc::new(shared))), call))
    }

    /// Asks for one attempt. Returns `None` once the worker has ended.
    ///
    /// It completes `done` first, which spares the runtime a second wake-up.
    fn next(&self, done: Option<&Attempt>) -> PyResult<Call> {
        let done = done.and_then(|it| lock(it.result.get().ok()?).take());
        let shared = self.0.get().map_err(raise)?.clone();
        Ok(Call::cancellable(self.0.process(), async move {
            let _ = done.map(|result| result.send(Ok(())));
            shared.demand.add_permits(1);
            Ok(shared.attempts.lock().await.recv().await)
        }))
    }

    /// Waits for a task that is about to be dead. Returns `None` once the worker has ended.
    fn next_death(&self) -> PyResult<Call> {
        let shared = self.0.get().map_err(raise)?.clone();
        Ok(Call::cancellable(self.0.process(), async move {
            Ok(shared.deaths.lock().await.recv().await)
        }))
    }

    fn stall(&self, queues: BTreeSet<String>) -> PyResult<Stall> {
        let stall = binding::Stall::new(&self.0.get().map_err(raise)?.worker, queues);
        Ok(Stall(Arc::new(stall.into())))
    }

    fn stop(&self) {
        self.0.get().into_iter().for_each(|shared| shared.worker.stop());
    }

    fn interrupt(&self) {
        self.0.get().into_iter().for_each(|shared| shared.worker.interrupt());
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Stall(Arc<tokio::sync::Mutex<binding::Stall>>);

#[pymethods]
impl Stall {
    fn is_deadlock(&self, py: Python<'_>, connection: &Connection) -> PyResult<Call> {
        let stall = self.0.clone();
        connection.cancellable(py, async move |althing| {
            stall.lock().await.is_deadlock(althing.as_client()).await
        })
    }
}

async fn pass(
    process: &'static Process,
    attempts: mpsc::Sender<Attempt>,
    attempt: work::Attempt,
) -> Result<(), Failure> {
    let interrupt = attempt.interrupt().clone();
    let (sender, result) = oneshot::channel();
    let result = result.map(|it| it.unwrap_or_else(|_| Err(Failure::release("Python exits"))));
    let mut result = pin!(result);
    let sender = Local::new(process, Mutex::new(Some(sender)));
    let _ = attempts.send(Attempt { attempt, start: Instant::now(), result: sender }).await;
    tokio::select! {
        biased;
        result = &mut result => return result,
        _ = interrupt.wait() => signal_interruption(),
    }
    result.await
}

/// Only a signal reaches a thread that waits in a system call. This one is harmless.
fn signal_interruption() {
    let _ = kill_process(getpid(), Signal::URG);
}

fn death_hook(process: &'static Process) -> (DeathHook, mpsc::Receiver<Death>) {
    let (deaths, receiver) = mpsc::channel(1);
    let hook = move |dead| {
        let deaths = deaths.clone();
        let (sender, reported) = oneshot::channel();
        let death = Death { dead, reported: Local::new(process, Mutex::new(Some(sender))) };
        async move {
            let _ = deaths.send(death).await;
            let _ = reported.await;
        }
        .boxed()
    };
    (Arc::new(hook), receiver)
}

/// The worker holds the message until Python's hooks have had it.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Death {
    dead: DeadTask,
    reported: Local<Mutex<Option<oneshot::Sender<()>>>>,
}

#[pymethods]
impl Death {
    #[getter]
    fn task(&self) -> &str {
        &self.dead.task
    }

    #[getter]
    fn queue(&self) -> &str {
        &self.dead.queue
    }

    #[getter]
    fn message(&self) -> MessageRecord {
        message(self.dead.message.clone())
    }

    #[getter]
    fn reason(&self) -> String {
        self.dead.failure.to_string()
    }

    fn finish(&self) {
        self.reported.get().into_iter().for_each(|sender| drop(lock(sender).take()));
    }
}

/// `kind` is the class of the exception.
pub(crate) fn failure_with_traceback(
    failure: Failure,
    traceback: Option<String>,
    kind: Option<String>,
) -> Failure {
    let failure = traceback.into_iter().fold(failure, Failure::with_detail);
    kind.into_iter().fold(failure, Failure::with_kind)
}

type ResultSender = oneshot::Sender<Result<(), Failure>>;

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Attempt {
    attempt: work::Attempt,
    start: Instant,
    result: Local<Mutex<Option<ResultSender>>>,
}

#[pymethods]
impl Attempt {
    #[getter]
    fn message(&self) -> MessageRecord {
        message(self.attempt.message().clone())
    }

    #[getter]
    fn queue(&self) -> &str {
        self.attempt.source().queue()
    }

    #[getter]
    const fn number(&self) -> u32 {
        self.attempt.number()
    }

    #[getter]
    const fn token(&self) -> u64 {
        self.attempt.token().number()
    }

    #[getter]
    const fn is_last(&self) -> bool {
        self.attempt.is_last()
    }

    /// The seconds since its start.
    #[getter]
    fn age(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// The seconds until the time limit, which are negative after it.
    #[getter]
    fn time_left(&self) -> Option<f64> {
        self.attempt.time_limit().map(|limit| limit.as_secs_f64() - self.age())
    }

    /// Why the task must end, if it must.
    #[getter]
    fn ending(&self) -> Option<&'static str> {
        self.attempt.interrupt().ending().map(|ending| match ending {
            Ending::Lost => "lost",
            Ending::TimeLimit => "time limit",
            _ => "stop",
        })
    }

    #[getter]
    fn is_held(&self) -> bool {
        self.is_open() && self.attempt.is_held()
    }

    /// Whether this process has yet to report an outcome.
    #[getter]
    fn is_open(&self) -> bool {
        self.result.get().is_ok_and(|result| lock(result).is_some())
    }

    #[getter]
    fn takes_result(&self) -> bool {
        self.attempt.outputs().is_some_and(|outputs| outputs.takes_result)
    }

    /// Whether its end is stored at once, and not together with those of later attempts.
    #[getter]
    fn is_recorded_alone(&self) -> bool {
        self.attempt.outputs().is_some_and(|outputs| !outputs.is_batched)
    }

    fn set_result(&self, text: &str) -> PyResult<()> {
        self.attempt.outputs().map_or(Ok(()), |outputs| set_result(outputs, text))
    }

    /// Like [`Self::set_result`], for JSON without the types of Python.
    fn set_plain_result(&self, json: String) -> PyResult<()> {
        self.attempt.set_result(&raw_json(json)?).map_err(raise)
    }

    fn set_progress(&self, json: String) -> PyResult<()> {
        self.attempt.set_progress(&raw_json(json)?).map_err(raise)
    }

    fn done(&self) -> PyResult<()> {
        self.finish(Ok(()))
    }

    fn retry(
        &self,
        reason: &str,
        delay: Option<Seconds>,
        traceback: Option<String>,
        kind: Option<String>,
    ) -> PyResult<()> {
        let failure = match delay {
            Some(Seconds(delay)) => Failure::retry_after(delay, reason),
            None => Failure::retry(reason),
        };
        self.finish(Err(failure_with_traceback(failure, traceback, kind)))
    }

    fn reject(
        &self,
        reason: &str,
        traceback: Option<String>,
        kind: Option<String>,
    ) -> PyResult<()> {
        self.finish(Err(failure_with_traceback(Failure::reject(reason), traceback, kind)))
    }

    fn postpone(&self, delay: Seconds, reason: &str) -> PyResult<()> {
        self.finish(Err(Failure::postpone(delay.0, reason)))
    }

    fn pause_queue(&self, delay: Seconds, reason: &str) -> PyResult<()> {
        self.finish(Err(Failure::pause_queue(delay.0, reason)))
    }

    fn release(&self) -> PyResult<()> {
        self.finish(Err(Failure::release("the task has released its message")))
    }

    /// Sends this process the signal of an interruption after `time`, unless the attempt has ended.
    fn signal_after(&self, time: Seconds) {
        let interrupt = self.attempt.interrupt().clone();
        self.result.process().runtime.spawn(async move {
            if timeout(time.0, interrupt.closed()).await.is_err() {
                signal_interruption();
            }
        });
    }

    /// Waits until the attempt has left its slot.
    fn closed(&self) -> Call {
        let interrupt = self.attempt.interrupt().clone();
        Call::cancellable(self.result.process(), async move { interrupt.closed().map(Ok).await })
    }
}

impl Attempt {
    fn finish(&self, result: Result<(), Failure>) -> PyResult<()> {
        let sender = lock(self.result.get().map_err(raise)?).take();
        let finished = || raise(Error::new(ErrorKind::Input, "the message has an outcome already"));
        // After a loss, the worker no longer waits for it.
        let _ = sender.ok_or_else(finished)?.send(result);
        Ok(())
    }
}
