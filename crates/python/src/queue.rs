//! Message queues.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use althing::queue::{
    self, Consumer, ConsumerBuilder, Counts, Feature, GroupName, Message, Peeked, Policy, Settled,
    Stage, State,
};
use althing::tasks::binding::send_submission;
use althing::{Althing, Error, ErrorKind};
use futures_util::{FutureExt as _, TryStreamExt as _};
use pyo3::prelude::*;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::call::{Call, Operation, Output};
use crate::connection::{Connection, PerProcess};
use crate::convert::{Fields, Record, Seconds, raise};
use crate::process::{Process, lock};
use crate::shared::Shared;
use crate::stream::Stream;

/// Maximum wait for the engine to take a message back. After that, its lease expires.
const GIVE_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// One group of a queue. Its consumer starts with the first receive in each process.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Queue {
    connection: Py<Connection>,
    name: GroupName,
    settings: Settings,
    receiver: PerProcess<Receiver>,
}

/// The receives of one `Queue` until it is closed.
#[derive(Default)]
struct Receiver {
    closed: CancellationToken,
    share: OnceLock<Arc<Share>>,
}

/// A consumer. Running calls hold only the inner `Arc`, so the outer one counts the receivers.
#[derive(Default)]
struct Share(Arc<OnceCell<Shared<Consumer>>>);

/// The consumers of a connection. Equal queues share one, because a consumer can protect only its
/// own messages from each other's crashes.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<Vec<(GroupName, Settings, Weak<Share>)>>);

impl Consumers {
    fn share(&self, name: &GroupName, settings: Settings) -> Arc<Share> {
        let mut consumers = lock(&self.0);
        consumers.retain(|(.., share)| share.strong_count() > 0);
        let equal = consumers.iter().find(|it| it.0 == *name && it.1 == settings);
        equal.and_then(|(.., share)| share.upgrade()).unwrap_or_else(|| {
            let share = Arc::default();
            consumers.push((name.clone(), settings, Arc::downgrade(&share)));
            share
        })
    }
}

/// `althing._base.Consuming`.
#[derive(Clone, Copy, PartialEq, Eq, FromPyObject)]
struct Settings {
    lease: Seconds,
    attempts: u32,
    backoff: (Seconds, Seconds),
    isolate: bool,
    time_limit: Option<Seconds>,
    poll: Option<Seconds>,
    retention: Option<Seconds>,
}

/// `althing.Policy`.
#[derive(FromPyObject)]
pub(crate) struct GivenPolicy {
    attempts: Option<u32>,
    backoff: Option<(Seconds, Seconds)>,
    time_limit: Option<Seconds>,
    max_running: Option<u32>,
    rate: Option<(u32, Seconds)>,
    max_dead: Option<u32>,
    dead_retention: Option<Seconds>,
    burst: Option<u32>,
    max_wait: Option<Seconds>,
}

impl From<GivenPolicy> for Policy {
    fn from(given: GivenPolicy) -> Self {
        let mut policy = Self::default();
        policy.attempts = given.attempts;
        policy.backoff = given.backoff.map(|(first, longest)| (first.0, longest.0));
        policy.time_limit = given.time_limit.map(|it| it.0);
        policy.max_running = given.max_running;
        policy.rate = given.rate.map(|(count, period)| (count, period.0));
        policy.max_dead = given.max_dead;
        policy.dead_retention = given.dead_retention.map(|it| it.0);
        policy.burst = given.burst;
        policy.max_wait = given.max_wait.map(|it| it.0);
        policy
    }
}

/// `althing.Message`.
#[derive(Clone, FromPyObject)]
pub(crate) struct Outgoing {
    body: Vec<u8>,
    id: Option<String>,
    key: Option<String>,
    headers: BTreeMap<String, String>,
    delay: Seconds,
    expires: Option<Seconds>,
    replace: bool,
    max_delay: Option<Seconds>,
}

impl From<Outgoing> for Message {
    fn from(given: Outgoing) -> Self {
        let Outgoing { body, id, key, headers, delay, expires, replace, max_delay } = given;
        let mut message = Self::new(body).delay(delay.0);
        (message.id, message.key, message.headers) = (id, key, headers);
        if replace {
            message = message.replacing();
        }
        message = max_delay.map(|it| it.0).into_iter().fold(message, Self::max_delay);
        expires.map(|it| it.0).into_iter().fold(message, Self::expires_in)
    }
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
        Ok(Self { connection, name, settings: settings.0, receiver: PerProcess::new() })
    }

    /// Returns the number of stored messages.
    fn send(&self, py: Python<'_>, messages: Vec<Fields<Outgoing>>) -> PyResult<Call> {
        let messages: Vec<Message> = messages.into_iter().map(|it| it.0.into()).collect();
        self.write(py, async |queue| Ok(queue.send_all(messages).await?.stored))
    }

    /// Returns whether the task is new.
    fn send_task(&self, py: Python<'_>, message: Fields<Outgoing>) -> PyResult<Call> {
        let message = Message::from(message.0);
        self.write(py, async |queue| send_submission(&queue, message).await)
    }

    /// Returns `None` after the wait.
    fn receive(&self, py: Python<'_>, wait: Option<Seconds>) -> PyResult<Call> {
        let (process, receiver) = self.receiver.get(py)?;
        let settings = self.settings;
        let (_, consumers) = self.connection.get().consumers.get(py)?;
        let consumer =
            receiver.share.get_or_init(|| consumers.share(&self.name, settings)).0.clone();
        let group = self.group();
        let closed = receiver.closed.clone();
        let receive = async move |althing: Althing| {
            let start = async || {
                let started = settings.apply(group(&althing).consumer()).start().await?;
                Ok::<_, Error>(Shared::new(process, started))
            };
            let consumer = consumer.get_or_try_init(start).await?.handle()?;
            let receiving = consumer.with(|consumer| match wait {
                None => consumer.receive().map(|it| it.map(Some)).boxed(),
                Some(Seconds(limit)) => consumer.receive_within(limit).boxed(),
            });
            let received = receiving.await.unwrap_or_else(closed_error)?;
            Ok(received.map(|delivery| Delivery::new(process, delivery)))
        };
        self.connection.get().cancellable(py, async move |althing| {
            closed.run_until_cancelled(receive(althing)).await.unwrap_or_else(closed_error)
        })
    }

    /// Ends the receives of this object. The last receiver stops the consumer, and gives back the
    /// messages that it has claimed ahead.
    fn close(&self, py: Python<'_>) -> PyResult<Call> {
        let receiver = self.receiver.take().inspect(|it| it.closed.cancel());
        let last =
            receiver.and_then(|it| Arc::into_inner(Arc::into_inner(it)?.share.into_inner()?));
        let started = last.and_then(|it| it.0.get()?.handle().ok());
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

    fn peek(&self, py: Python<'_>, stage: &str) -> PyResult<Stream> {
        let stages = [Stage::Ready, Stage::Delayed, Stage::Leased, Stage::Dead];
        let stage = stages.into_iter().find(|it| it.name() == stage).ok_or_else(|| {
            let error = Error::new(ErrorKind::Input, format!("there is no stage `{stage}`"));
            raise(error.with_hint("use `ready`, `delayed`, `leased` or `dead`"))
        })?;
        let peeked = |it: Peeked| {
            let time = it.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let time = time.map(|time| time.as_secs_f64());
            Record("Peeked", (message(it.message), it.attempts, time, it.is_blocked, it.reason))
        };
        let group = self.group();
        let open = move |althing| Ok(group(&althing).peek(stage).map_ok(peeked));
        Ok(Stream::new(self.connection.clone_ref(py), open))
    }

    fn cancel(&self, py: Python<'_>, id: String) -> PyResult<Call> {
        self.write(py, async move |queue| {
            althing::tasks::binding::cancel_message(&queue, &id).await
        })
    }

    /// Returns whether the message with this chosen ID is unfinished, if the engine can tell.
    fn is_unfinished(&self, py: Python<'_>, id: String) -> PyResult<Call> {
        let group = self.group();
        self.connection.get().cancellable(py, async move |althing| {
            let queue = group(&althing);
            // The engines and routines that lack this feature cannot look an ID up either.
            let can_tell = queue.guarantees().await?.supports(Feature::Replace);
            Ok(can_tell.then_some(queue.is_unfinished(&id).await?))
        })
    }

    fn set_paused(&self, py: Python<'_>, is_paused: bool) -> PyResult<Call> {
        self.write(py, async move |it| if is_paused { it.pause().await } else { it.resume().await })
    }

    fn pause_for(&self, py: Python<'_>, time: Seconds) -> PyResult<Call> {
        self.write(py, async move |queue| queue.pause_for(time.0).await)
    }

    fn policy(&self, py: Python<'_>) -> PyResult<Call> {
        let group = self.group();
        self.connection.get().cancellable(py, async move |althing| {
            let policy = group(&althing).control().await?.policy;
            let Policy { attempts, backoff, time_limit, max_running, rate, max_dead, .. } = policy;
            let age = policy.dead_retention.map(|it| it.as_secs_f64());
            let backoff = backoff.map(|it| (it.0.as_secs_f64(), it.1.as_secs_f64()));
            let time_limit = time_limit.map(|it| it.as_secs_f64());
            let rate = rate.map(|it| (it.0, it.1.as_secs_f64()));
            let wait = policy.max_wait.map(|it| it.as_secs_f64());
            let limits = (
                attempts,
                backoff,
                time_limit,
                max_running,
                rate,
                max_dead,
                age,
                policy.burst,
                wait,
            );
            Ok(Record("Policy", limits))
        })
    }

    fn set_policy(&self, py: Python<'_>, policy: Fields<GivenPolicy>) -> PyResult<Call> {
        self.write(py, async move |queue| queue.set_policy(policy.0.into()).await)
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
    /// Returns the queue's name, and a function that gives the settings of its consumer.
    pub(crate) fn consumer(&self) -> (String, impl Fn(&Althing) -> ConsumerBuilder + Send + use<>) {
        let group = self.group();
        let settings = self.settings;
        (self.name.queue().to_owned(), move |it: &Althing| settings.apply(group(it).consumer()))
    }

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
        let builder = self.time_limit.into_iter().fold(builder, |it, limit| it.time_limit(limit.0));
        let builder = self.retention.into_iter().fold(builder, |it, time| it.retention(time.0));
        self.poll.into_iter().fold(builder, |it, poll| it.poll(poll.0)).backoff(first.0, longest.0)
    }
}

fn closed_error<T>() -> Result<T, Error> {
    Err(Error::new(ErrorKind::Aborted, "the queue is closed"))
}

pub(crate) type MessageRecord =
    Record<(Vec<u8>, Option<String>, Option<String>, BTreeMap<String, String>)>;

pub(crate) fn message(message: Message) -> MessageRecord {
    Record("Message", (message.body, message.id, message.key, message.headers))
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Delivery {
    message: Message,
    #[pyo3(get)]
    attempt: u32,
    #[pyo3(get)]
    token: u64,
    /// The time limit, and when the message was received.
    limit: Option<(Duration, Instant)>,
    delivery: Shared<queue::Delivery>,
    is_given_back: AtomicBool,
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

    /// The seconds until the time limit, which are negative after it.
    #[getter]
    fn time_left(&self) -> Option<f64> {
        self.limit.map(|(limit, start)| limit.as_secs_f64() - start.elapsed().as_secs_f64())
    }

    /// Whether this process has yet to report an outcome.
    #[getter]
    fn is_open(&self) -> bool {
        matches!(self.delivery.peek(|_| ()), Ok(Some(())))
    }

    #[getter]
    fn is_given_back(&self) -> bool {
        self.is_given_back.load(Ordering::Relaxed)
    }

    /// Takes an open delivery from its holder, and then gives the message back. Only a `failure`
    /// counts as an attempt. The call has no error, and a later outcome fails as lost.
    fn give_back(&self, failure: Option<String>) -> PyResult<Option<Call>> {
        if !self.is_open() {
            return Ok(None);
        }
        let delivery = self.delivery.handle().map_err(raise)?.take();
        self.is_given_back.store(true, Ordering::Relaxed);
        Ok(Some(Call::finishing(self.delivery.process(), async move {
            let Some(delivery) = delivery.await else { return Ok(()) };
            let settled = match failure {
                Some(reason) => delivery.retry(reason),
                None => delivery.release(),
            };
            let _ = timeout(GIVE_BACK_TIMEOUT, settled).await;
            Ok(())
        })))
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
        let message = delivery.message().clone();
        let attempt = delivery.attempt();
        let token = delivery.token().number();
        let limit = delivery.time_limit().map(|limit| (limit, Instant::now()));
        let delivery = Shared::new(process, delivery);
        Self { message, attempt, token, limit, delivery, is_given_back: AtomicBool::new(false) }
    }

    fn settle(
        &self,
        outcome: impl FnOnce(queue::Delivery) -> Settled + Send + 'static,
    ) -> PyResult<Call> {
        let delivery = self.delivery.handle().map_err(raise)?.take();
        let is_given_back = self.is_given_back();
        Ok(Call::finishing(self.delivery.process(), async move {
            if is_given_back {
                let message = "the message was given back, because the client was closed";
                let hint = "end the delivery before closing the client";
                return Err(Error::new(ErrorKind::Lost, message).with_hint(hint));
            }
            let settled = || Error::new(ErrorKind::Input, "the message has an outcome already");
            outcome(delivery.await.ok_or_else(settled)?).await
        }))
    }
}
