//! Message queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing::queue::{self, Consumer, ConsumerBuilder, Counts, GroupName, Message, Settled, State};
use althing::{Althing, Error, ErrorKind};
use futures_util::{FutureExt as _, TryStreamExt as _};
use pyo3::prelude::*;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::call::{Call, Operation, Output};
use crate::connection::{Connection, PerProcess};
use crate::convert::{Fields, Record, Seconds, raise};
use crate::process::Process;
use crate::shared::Shared;
use crate::stream::Stream;

/// The shortest wait for a message, which leaves time to ask the engine.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// One group of a queue. Its consumer starts with the first receive in each process.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Queue {
    connection: Py<Connection>,
    name: GroupName,
    settings: Settings,
    consumer: PerProcess<OnceCell<Shared<Consumer>>>,
}

/// `althing._base.Consuming`.
#[derive(Clone, Copy, FromPyObject)]
struct Settings {
    lease: Seconds,
    attempts: u32,
    backoff: (Seconds, Seconds),
    isolate: bool,
}

/// `althing.Message`.
#[derive(FromPyObject)]
struct Outgoing {
    body: Vec<u8>,
    id: Option<String>,
    key: Option<String>,
    headers: BTreeMap<String, String>,
    delay: Seconds,
}

#[pymethods]
impl Queue {
    #[new]
    fn new(
        connection: Py<Connection>,
        name: &str,
        group: &str,
        settings: Fields<Settings>,
    ) -> PyResult<Self> {
        let name = GroupName::new(name, group).map_err(raise)?;
        Ok(Self { connection, name, settings: settings.0, consumer: PerProcess::new() })
    }

    /// Returns the number of stored messages.
    fn send(&self, py: Python<'_>, messages: Vec<Fields<Outgoing>>) -> PyResult<Call> {
        let messages = messages.into_iter().map(|Fields(outgoing)| {
            let Outgoing { body, id, key, headers, delay } = outgoing;
            let mut message = Message::new(body).delay(delay.0);
            (message.id, message.key, message.headers) = (id, key, headers);
            message
        });
        let messages: Vec<Message> = messages.collect();
        self.write(py, async |queue| Ok(queue.send_all(messages).await?.stored))
    }

    /// Returns `None` after the wait.
    fn receive(&self, py: Python<'_>, wait: Option<Seconds>) -> PyResult<Call> {
        let ((process, consumer), settings) = (self.consumer.get(py)?, self.settings);
        let group = self.group();
        self.connection.get().cancellable(py, async move |althing| {
            let start = async || {
                let started = settings.apply(group(&althing).consumer()).start().await?;
                Ok::<_, Error>(Shared::new(process, started))
            };
            let consumer = consumer.get_or_try_init(start).await?.handle()?;
            let receiving = consumer.with(|consumer| consumer.receive().boxed());
            let received = match wait {
                None => Some(receiving.await),
                Some(Seconds(limit)) => timeout(limit.max(WAIT_MIN), receiving).await.ok(),
            };
            let closed = || Err(Error::new(ErrorKind::Aborted, "the queue is closed"));
            let received = received.map(|it| it.unwrap_or_else(closed)).transpose()?;
            Ok(received.map(|delivery| Delivery::new(process, delivery)))
        })
    }

    /// Stops the consumer, and gives back the messages that it has claimed ahead.
    fn close(&self, py: Python<'_>) -> PyResult<Call> {
        let started = self.consumer.take().and_then(|it| it.get()?.handle().ok());
        let consumer = started.map(|consumer| consumer.take());
        Ok(Call::finishing(Process::current(py)?, async move {
            let Some(consumer) = consumer else { return Ok(()) };
            if let Some(consumer) = consumer.await {
                consumer.close().await;
            }
            Ok(())
        }))
    }

    fn create(&self, py: Python<'_>) -> PyResult<Call> {
        self.write(py, async |queue| queue.create().await)
    }

    fn delete(&self, py: Python<'_>) -> PyResult<Call> {
        self.write(py, async |queue| queue.delete().await)
    }

    fn counts(&self, py: Python<'_>) -> PyResult<Call> {
        let group = self.group();
        self.connection.get().cancellable(py, async move |althing| {
            let counts = group(&althing).counts().await?;
            let Counts { sent, done, ready, leased, delayed, dead, purged, .. } = counts;
            Ok(Record("Counts", (sent, done, ready, leased, delayed, dead, purged)))
        })
    }

    fn dead(&self, py: Python<'_>) -> Stream {
        let dead = |record: queue::Record| {
            let reason = if let State::Dead { reason } = record.state { reason } else { "".into() };
            Record("DeadMessage", (message(record.message), record.attempts, reason))
        };
        let group = self.group();
        Stream::new(self.connection.clone_ref(py), move |it| Ok(group(&it).dead().map_ok(dead)))
    }

    fn replay(&self, py: Python<'_>, id: Option<String>) -> PyResult<Call> {
        self.write(py, async move |queue| match id {
            Some(id) => queue.replay_one(&id).await.map(u64::from),
            None => queue.replay().await,
        })
    }

    fn purge(&self, py: Python<'_>, dead: bool) -> PyResult<Call> {
        self.write(py, async move |it| if dead { it.purge_dead().await } else { it.purge().await })
    }
}

impl Queue {
    fn group(&self) -> impl Fn(&Althing) -> althing::Queue + Send + Sync + use<> {
        let name = Arc::new(self.name.clone());
        move |althing| althing.queue(name.queue()).group(name.group())
    }

    fn write<T: Output, F: Operation<T>>(
        &self,
        py: Python<'_>,
        operation: impl FnOnce(althing::Queue) -> F + Send + 'static,
    ) -> PyResult<Call> {
        let group = self.group();
        self.connection.get().finishing(py, move |althing| operation(group(&althing)))
    }
}

impl Settings {
    fn apply(self, builder: ConsumerBuilder) -> ConsumerBuilder {
        let (first, longest) = self.backoff;
        let builder = builder.lease(self.lease.0).attempts(self.attempts).isolate(self.isolate);
        builder.backoff(first.0, longest.0)
    }
}

type MessageRecord = Record<(Vec<u8>, Option<String>, Option<String>, BTreeMap<String, String>)>;

fn message(message: Message) -> MessageRecord {
    Record("Message", (message.body, message.id, message.key, message.headers))
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Delivery {
    message: Message,
    #[pyo3(get)]
    attempt: u32,
    #[pyo3(get)]
    token: u64,
    delivery: Shared<queue::Delivery>,
}

#[pymethods]
impl Delivery {
    #[getter]
    fn message(&self) -> MessageRecord {
        message(self.message.clone())
    }

    #[getter]
    fn is_held(&self) -> bool {
        matches!(self.delivery.peek(queue::Delivery::is_held), Ok(Some(true)))
    }

    /// Whether this process has yet to report an outcome.
    #[getter]
    fn is_open(&self) -> bool {
        matches!(self.delivery.peek(|_| ()), Ok(Some(())))
    }

    fn done(&self) -> PyResult<Call> {
        self.settle(queue::Delivery::done)
    }

    fn retry(&self, reason: String, delay: Option<Seconds>) -> PyResult<Call> {
        self.settle(move |delivery| match delay {
            Some(Seconds(delay)) => delivery.retry_after(delay, reason),
            None => delivery.retry(reason),
        })
    }

    fn reject(&self, reason: String) -> PyResult<Call> {
        self.settle(|delivery| delivery.reject(reason))
    }

    fn release(&self) -> PyResult<Call> {
        self.settle(queue::Delivery::release)
    }
}

impl Delivery {
    fn new(process: &'static Process, mut delivery: queue::Delivery) -> Self {
        // A call can be cancelled after it has received a message, which is no attempt.
        delivery.release_on_drop();
        let (message, attempt) = (delivery.message().clone(), delivery.attempt());
        let token = delivery.token().number();
        Self { message, attempt, token, delivery: Shared::new(process, delivery) }
    }

    fn settle(
        &self,
        outcome: impl FnOnce(queue::Delivery) -> Settled + Send + 'static,
    ) -> PyResult<Call> {
        let delivery = self.delivery.handle().map_err(raise)?.take();
        Ok(Call::finishing(self.delivery.process(), async move {
            let settled = || Error::new(ErrorKind::Input, "the message has an outcome already");
            outcome(delivery.await.ok_or_else(settled)?).await
        }))
    }
}
