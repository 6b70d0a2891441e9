//! Schedules: any number of machines run one, and each tick runs on one of them.
//!
//! `althing::schedule` has the documentation for users.

mod cron;
pub mod crontab;
mod operating;
mod pause;
mod peers;
mod record;
mod running;
mod status;
mod trigger;
mod turns;

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing_client::{Acquire, Client};
use althing_engine_api::engine::Token;
use althing_engine_api::{Error, ErrorKind};
#[doc(hidden)]
pub use running::SendHook;

pub use self::cron::Cron;
pub use self::operating::{delete, pause, resume, trigger};
use self::record::KEY_PREFIX;
pub use self::status::{Status, list, list_page};
pub use self::trigger::Triggers;
use self::turns::DueTick;
use crate::queue::{GroupName, Message, Queue};
use crate::work::{Failure, Interrupt, SourceRunner, Worker, spawn_aborting_on_drop};

/// Maximum wait for storing how a tick has ended, and for releasing the lock.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// A named schedule. `Althing::schedule` creates it.
#[derive(Clone, Debug)]
#[must_use = "call `run` or `send` to start it"]
pub struct Schedule {
    client: Client,
    /// All schedules of a connection share it.
    triggers: Arc<Triggers>,
    name: String,
    cron: Cron,
    missed: Missed,
    lease: Duration,
    time_limit: Option<Duration>,
    /// Empty unless it runs a line of a crontab.
    version: String,
}

/// What happens to ticks that were due while no process ran, or while an earlier tick was running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Missed {
    /// The latest of them runs as soon as it can.
    #[default]
    Latest,
    /// None runs, except that a tick can start up to a minute late after an outage.
    Skip,
    /// All run in order, up to the latest 1,000.
    All,
}

/// One tick that this process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tick {
    /// When it was due, or was triggered.
    pub time: SystemTime,
    /// The fencing token, which exceeds that of every earlier tick.
    pub token: Token,
}

impl Schedule {
    #[doc(hidden)]
    pub fn new(client: &Client, triggers: &Arc<Triggers>, name: &str, cron: Cron) -> Self {
        let client = client.clone();
        let name = name.to_owned();
        Self {
            client,
            triggers: triggers.clone(),
            name,
            cron,
            missed: Missed::default(),
            lease: Acquire::LEASE,
            time_limit: None,
            version: String::new(),
        }
    }

    /// Sets what happens to missed ticks. The default is [`Missed::Latest`].
    pub fn missed(self, missed: Missed) -> Self {
        Self { missed, ..self }
    }

    /// Sets how long a process that crashes during a tick holds up the next. The default is 10
    /// seconds.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets the time after which a tick is interrupted, and has failed. There is none by default.
    pub fn time_limit(self, limit: Duration) -> Self {
        Self { time_limit: Some(limit), ..self }
    }

    /// Makes this process stand by while the newest has another command or other variables.
    pub fn of_line(self, line: &crontab::Line) -> Self {
        Self { version: line.version(), ..self }
    }

    /// Runs `handler` as a Tokio task for each tick that falls to this process, until `worker`
    /// stops or is drained. Unlike [`Self::run`], this can always be spawned.
    ///
    /// # Errors
    /// See [`Self::run`].
    pub async fn run_on<F>(
        self,
        worker: Worker,
        handler: impl Fn(Tick, Interrupt) -> F + Send + Sync + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let handler = Arc::new(handler);

        let act = |run, turn: DueTick| {
            let schedule = self.clone();
            let handler = handler.clone();
            spawn_aborting_on_drop(async move {
                let tick = turn.tick;
                let interrupt = Interrupt::default();
                let work = async { handler(tick, interrupt.clone()).await };
                schedule.run_tick(run, turn, interrupt.clone(), work).await
            })
        };

        self.serve(&worker, None, pending(), act).await
    }

    /// Calls `handler` for each tick that falls to this process, until an error or until this call
    /// is cancelled. A tick is not repeated if it fails or its process dies; [`Self::send`] gives
    /// it retries. A panic fails the tick. After a loss of the lock, the handler is cancelled
    /// before the next tick is due.
    ///
    /// # Errors
    /// The name is invalid, or the engine has no locks, denies access, or keeps failing for another
    /// reason than being unreachable. It also fails if an operator drains this worker.
    pub async fn run<E: fmt::Display>(
        &self,
        handler: impl AsyncFn(Tick) -> Result<(), E>,
    ) -> Result<Infallible, Error> {
        self.run_until(pending(), handler).await?;
        Err(drained_error())
    }

    /// Like [`Self::run`]. When `stop` resolves, it returns after the running tick.
    ///
    /// # Errors
    /// See [`Self::run`].
    pub async fn run_until<E: fmt::Display>(
        &self,
        stop: impl Future<Output = ()>,
        handler: impl AsyncFn(Tick) -> Result<(), E>,
    ) -> Result<(), Error> {
        let act = |run, turn| self.run_borrowed(run, turn, &handler);
        self.serve(&Worker::new(1), None, stop, act).await
    }

    /// Sends a message to `queue` for each tick, until an error or until this call is cancelled,
    /// which is safe at any time. The queue can be on another engine.
    ///
    /// The message gets the ID `NAME@TIME` and the header `tick`. It is sent before the tick is
    /// stored, so a crash loses none, and the ID drops the repetition. While it is unfinished in
    /// the group of `queue`, later ticks count as [missed](Missed), except on a broker.
    ///
    /// # Errors
    /// See [`Self::run`] and [`Queue::send`].
    pub async fn send(
        &self,
        queue: &Queue,
        message: impl Fn(Tick) -> Message,
    ) -> Result<Infallible, Error> {
        self.clone().send_on(Worker::new(1), queue.clone(), message).await?;
        Err(drained_error())
    }

    /// Like [`Self::send`], until `worker` stops or is drained. Sending takes none of its slots.
    ///
    /// # Errors
    /// See [`Self::send`].
    pub async fn send_on(
        self,
        worker: Worker,
        queue: Queue,
        message: impl Fn(Tick) -> Message,
    ) -> Result<(), Error> {
        self.send_with_hook(worker, queue, message, None).await
    }

    /// Like [`Self::send_on`], and passes each message through `hook`.
    #[doc(hidden)]
    pub async fn send_with_hook(
        self,
        worker: Worker,
        queue: Queue,
        message: impl Fn(Tick) -> Message,
        hook: Option<SendHook>,
    ) -> Result<(), Error> {
        queue.guarantees().await?;

        let act = |_, turn: DueTick| {
            let message = message(turn.tick);
            let sending = self.send_tick(turn, &queue, message, hook.as_ref());
            async {
                tokio::select! {
                    sent = sending => sent,
                    () = worker.stopping() => Ok(()),
                }
            }
        };

        self.serve(&worker, Some(&queue), pending(), act).await
    }

    async fn run_borrowed<E: fmt::Display>(
        &self,
        run: Arc<SourceRunner>,
        turn: DueTick,
        handler: &impl AsyncFn(Tick) -> Result<(), E>,
    ) -> Result<(), Error> {
        let tick = turn.tick;
        let work = async { handler(tick).await.map_err(Failure::retry) };
        self.run_tick(run, turn, Interrupt::default(), work).await
    }

    fn validate(&self) -> Result<(), Error> {
        GroupName::new(&self.name, GroupName::DEFAULT).map(drop).map_err(|error| {
            Error::new(ErrorKind::Input, format!("invalid schedule name {:?}", self.name))
                .with_hint(error.next_step().unwrap_or_default())
        })
    }

    fn key(&self) -> String {
        format!("{KEY_PREFIX}{}", self.name)
    }
}

/// Returns the error of a call that only an error ends.
fn drained_error() -> Error {
    Error::new(ErrorKind::Aborted, "an operator has drained this worker")
}
