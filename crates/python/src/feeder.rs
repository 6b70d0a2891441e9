//! Puts tasks into the queue of a Python worker: those of its schedules, and those in the outbox.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use althing::queue::Message;
use althing::schedule::{Cron, Missed, SendHook};
use althing::work::Worker;
use futures_util::FutureExt as _;
use futures_util::future::{Shared, try_join_all};
use pyo3::prelude::*;
use tokio::sync::{mpsc, oneshot};

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Fields, raise};
use crate::process::{Local, Process, lock};
use crate::queue::Outgoing;

/// The name, the expression, the zone, whether ticks overlap, and the task.
type Schedule = (String, String, String, bool, Fields<Outgoing>);

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Feeder {
    worker: Worker,
    ticks: Local<Arc<tokio::sync::Mutex<mpsc::Receiver<Tick>>>>,
}

#[pymethods]
impl Feeder {
    /// The call ends at a stop, at a drain, or with the error of a schedule.
    #[staticmethod]
    fn start(
        py: Python<'_>,
        connection: &Connection,
        queue: String,
        schedules: Vec<Schedule>,
    ) -> PyResult<(Self, Call)> {
        let mut parsed = Vec::new();
        for (name, expression, zone, overlaps, task) in schedules {
            let cron = Cron::new(&expression).and_then(|cron| cron.zone(&zone)).map_err(raise)?;
            parsed.push((name, cron, if overlaps { Missed::All } else { Missed::Latest }, task.0));
        }
        let worker = Worker::new(1);
        let process = Process::current(py)?;
        let (ticks, receiver) = mpsc::channel(1);
        let feeder =
            Self { worker: worker.clone(), ticks: Local::new(process, Arc::new(receiver.into())) };
        let call = connection.cancellable(py, async move |althing| {
            let mut sending = Vec::new();
            for (name, cron, missed, task) in parsed {
                let schedule = althing.schedule(&name, cron).missed(missed);
                let message = move |_| Message::from(task.clone());
                let hook = Some(send_hook(process, name, ticks.clone()));
                let queue = althing.queue(&queue);
                sending.push(schedule.send_with_hook(worker.clone(), queue, message, hook));
            }
            let work = async {
                if sending.is_empty() {
                    worker.stopping().await;
                }
                try_join_all(sending).await.map(drop)
            };
            althing.tasks(&queue).relay_during(work).await
        })?;
        Ok((feeder, call))
    }

    /// Waits for a tick that is about to be sent. Returns `None` once the feeder has ended.
    fn next_tick(&self) -> PyResult<Call> {
        let ticks = self.ticks.get().map_err(raise)?.clone();
        Ok(Call::cancellable(
            self.ticks.process(),
            async move { Ok(ticks.lock().await.recv().await) },
        ))
    }

    fn stop(&self) {
        self.worker.stop();
    }
}

fn send_hook(process: &'static Process, schedule: String, ticks: mpsc::Sender<Tick>) -> SendHook {
    Arc::new(move |mut message, stored| {
        let (sender, verdict) = oneshot::channel();
        let tick = Tick {
            schedule: schedule.clone(),
            id: message.id.clone().unwrap_or_default(),
            verdict: Local::new(process, Mutex::new(Some(sender))),
            stored: stored.shared(),
        };

        let ticks = ticks.clone();
        async move {
            let _ = ticks.send(tick).await;
            let mut headers = verdict.await.map_err(|_| "the worker exits".to_owned())??;
            headers.append(&mut message.headers);
            message.headers = headers;
            Ok(message)
        }
        .boxed()
    })
}

/// The headers that Python's hooks have added, or why one has failed.
type Verdict = Result<BTreeMap<String, String>, String>;

/// The schedule holds its message until Python's hooks have had it.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Tick {
    #[pyo3(get)]
    schedule: String,
    #[pyo3(get)]
    id: String,
    verdict: Local<Mutex<Option<oneshot::Sender<Verdict>>>>,
    stored: Shared<oneshot::Receiver<()>>,
}

#[pymethods]
impl Tick {
    /// Returns whether this worker has stored the message.
    fn send(&self, headers: BTreeMap<String, String>) -> Call {
        self.decide(Ok(headers));
        Call::cancellable(self.verdict.process(), self.stored.clone().map(|it| Ok(it.is_ok())))
    }

    /// Has no effect after `send`.
    fn fail(&self, reason: String) {
        self.decide(Err(reason));
    }
}

impl Tick {
    fn decide(&self, verdict: Verdict) {
        if let Some(sender) = self.verdict.get().ok().and_then(|sender| lock(sender).take()) {
            let _ = sender.send(verdict);
        }
    }
}
