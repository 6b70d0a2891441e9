//! Schedules: any number of machines run one, and each tick runs on one of them.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use althing::schedule::Cron;
//!
//! let althing = althing::Althing::connect("mem:").await?;
//! let report = althing.schedule("report", Cron::new("30 2 * * *")?.zone("Europe/Berlin")?);
//! # let stop = async {};
//! report.run_until(stop, async |tick| {
//!     println!("the report for {:?}, with token {}", tick.time, tick.token);
//!     Ok::<_, althing::Error>(())
//! }).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A process takes the schedule's lock for each tick, so runs do not overlap. It stores the tick in
//! a key by compare-and-set before the work starts, so no tick runs twice even if the lock is lost.

mod cron;
mod peers;
mod record;

use std::convert::Infallible;
use std::fmt;
use std::future::pending;
use std::pin::{Pin, pin};
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};

pub use self::cron::Cron;
use self::peers::Peers;
pub use self::record::Status;
use self::record::{PREFIX, Record, time, unix};
pub(crate) use self::record::{delete, list, list_page};
use crate::queue::engine::Outcome;
use crate::queue::retry::persist;
use crate::queue::{GroupName, Message, check_message};
use crate::{Acquire, Althing, Error, ErrorKind, Guard, Queue, Token};

/// How late a tick can start under [`Missed::Skip`], and how far ahead a stored tick can be
/// without a warning.
const TOLERANCE: Duration = Duration::from_secs(60);
/// Maximum number of missed ticks that [`Missed::All`] runs.
const BACKLOG_MAX: usize = 1000;
/// Maximum wait for storing how a tick has ended, and for releasing the lock.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// A named schedule. [`Althing::schedule`] creates it.
#[derive(Clone, Debug)]
#[must_use = "call `run` or `send` to start it"]
pub struct Schedule {
    althing: Althing,
    name: String,
    cron: Cron,
    missed: Missed,
    lease: Duration,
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
    /// When it was due.
    pub time: SystemTime,
    /// The fencing token, which exceeds that of every earlier tick.
    pub token: Token,
}

/// A tick that is due, with the lock and the record that lacks it.
struct Turn {
    guard: Guard,
    record: Record,
    tick: Tick,
}

impl Schedule {
    pub(crate) fn new(althing: &Althing, name: &str, cron: Cron) -> Self {
        let (althing, name) = (althing.clone(), name.to_owned());
        Self { althing, name, cron, missed: Missed::default(), lease: Acquire::LEASE }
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

    /// Calls `handler` for each tick that falls to this process, until an error or until this call
    /// is cancelled. A tick is not repeated if it fails or its process dies; [`Self::send`] gives
    /// it retries. The handler is cancelled if the lock is lost.
    ///
    /// # Errors
    /// The name is invalid, or the engine has no locks, denies access, or keeps failing for another
    /// reason than being unreachable.
    pub async fn run<E: fmt::Display>(
        &self,
        handler: impl AsyncFn(Tick) -> Result<(), E>,
    ) -> Result<Infallible, Error> {
        self.run_until(pending(), handler).await?;
        pending().await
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
        let handler = &handler;
        let act = |mut turn| async move { (self.run_tick(&mut turn, handler).await, turn) };
        self.take_turns(stop, act).await
    }

    /// Sends a message to `queue` for each tick, until an error or until this call is cancelled,
    /// which is safe at any time. The queue can be on another engine.
    ///
    /// The message gets the ID `NAME@TIME` and the header `tick`. It is sent before the tick is
    /// stored, so a crash loses none, and the ID drops the repetition.
    ///
    /// # Errors
    /// See [`Self::run`] and [`Queue::send`].
    pub async fn send(
        &self,
        queue: &Queue,
        message: impl Fn(Tick) -> Message,
    ) -> Result<Infallible, Error> {
        queue.guarantees().await?;
        let message = &message;
        let act = |mut turn| async move { (self.send_tick(&mut turn, queue, message).await, turn) };
        self.take_turns(pending(), act).await?;
        pending().await
    }

    async fn run_tick<E: fmt::Display>(
        &self,
        Turn { guard, record, tick }: &mut Turn,
        handler: &impl AsyncFn(Tick) -> Result<(), E>,
    ) -> Result<(), Error> {
        if !record.store(&self.althing, &self.key()).await? {
            return Ok(());
        }
        let (schedule, due) = (&self.name, self.cron.format(tick.time));
        tracing::info!(schedule, tick = due, "a tick starts");
        let outcome = match guard.run(handler(*tick)).await {
            Ok(result) => result.map_err(|it| it.to_string()),
            Err(lost) => Err(lost.message().to_owned()),
        };
        record.outcome = Some(outcome.map_err(|mut reason| {
            reason.truncate(reason.floor_char_boundary(Outcome::REASON_BYTES_MAX));
            tracing::warn!(schedule, tick = due, reason, "a tick has failed");
            reason
        }));
        if self.missed == Missed::Skip {
            record.passed = record.passed.max(unix(SystemTime::now()));
        }
        let _ = timeout(FINISH_TIMEOUT, record.store(&self.althing, &self.key())).await;
        Ok(())
    }

    async fn send_tick(
        &self,
        Turn { guard, record, tick }: &mut Turn,
        queue: &Queue,
        message: &impl Fn(Tick) -> Message,
    ) -> Result<(), Error> {
        let (schedule, due) = (&self.name, self.cron.format(tick.time));
        let message = message(*tick).id(format!("{schedule}@{due}")).header("tick", &due);
        check_message(queue.guarantees().await?, &message)?;
        // Without the lock, the next holder sends it.
        if let Ok(sent) = guard.run(persist(|| queue.send(message.clone()))).await {
            sent?;
            tracing::info!(schedule, tick = due, "a tick is sent");
            record.outcome = Some(Ok(()));
            record.store(&self.althing, &self.key()).await?;
        }
        Ok(())
    }

    /// Passes each turn to `act`, with a record that has the tick but is not stored yet. With an
    /// async closure that borrows the turn, the compiler cannot prove that the future is `Send`.
    async fn take_turns<F: Future<Output = (Result<(), Error>, Turn)>>(
        &self,
        stop: impl Future<Output = ()>,
        act: impl Fn(Turn) -> F,
    ) -> Result<(), Error> {
        GroupName::new(&self.name, GroupName::DEFAULT).map_err(|error| {
            Error::new(ErrorKind::Input, format!("invalid schedule name {:?}", self.name))
                .with_hint(error.next_step().unwrap_or_default())
        })?;
        let mut stop = pin!(stop);
        let peers = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            peers = self.begin() => peers?,
        };
        tokio::select! {
            error = peers.stay() => Err(error),
            result = self.serve(&peers, stop, act) => result,
        }
    }

    /// Joins the other processes, and stores the expression if it is new. It has missed no tick.
    async fn begin(&self) -> Result<Peers, Error> {
        let (key, schedule) = (self.key(), &self.name);
        let peers = Peers::join(self.althing.group(&key), self.lease, &self.cron).await?;
        loop {
            let mut record = Record::read_or_start(&self.althing, &key, &self.cron).await?;
            if time(record.passed) > SystemTime::now() + TOLERANCE {
                let until = self.cron.format(time(record.passed));
                let remedy = "correct the clocks, and delete the schedule";
                tracing::warn!(schedule, until, "the last tick is in the future; {remedy}");
            }
            if record.has_cron(&self.cron) {
                return Ok(peers);
            }
            let before = format!("{} {}", record.expression, record.zone);
            record.passed = record.passed.max(unix(SystemTime::now()));
            record.set_cron(&self.cron);
            if record.store(&self.althing, &key).await? {
                tracing::info!(schedule, before, "the times have changed");
                return Ok(peers);
            }
        }
    }

    async fn serve<F: Future<Output = (Result<(), Error>, Turn)>>(
        &self,
        peers: &Peers,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        act: impl Fn(Turn) -> F,
    ) -> Result<(), Error> {
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        loop {
            let mut turn = tokio::select! {
                biased;
                () = &mut stop => return Ok(()),
                turn = self.next_turn(peers) => turn?,
            };
            let Turn { record, tick, .. } = &mut turn;
            (record.passed, record.outcome) = (unix(tick.time), None);
            record.last = Some((record.passed, machine.clone()));
            record.set_cron(&self.cron);
            let (result, turn) = act(turn).await;
            // Otherwise the lease expires.
            let _ = timeout(FINISH_TIMEOUT, turn.guard.release()).await;
            result?;
        }
    }

    /// Waits until a tick is due that no other process has taken.
    async fn next_turn(&self, peers: &Peers) -> Result<Turn, Error> {
        let (key, never) = (self.key(), || Error::new(ErrorKind::Input, "the schedule has ended"));
        let mut passed = time(Record::read_or_start(&self.althing, &key, &self.cron).await?.passed);
        loop {
            wait_until(self.cron.next_after(passed).ok_or_else(never)?).await;
            let lock = self.althing.lock(&key);
            let guard = persist(|| lock.acquire().lease(self.lease).into_future()).await?;
            let record = Record::read_or_start(&self.althing, &key, &self.cron).await?;
            passed = passed.max(time(record.passed));
            let (times, now) = (peers.other_times().await?, SystemTime::now());
            if let Some(times) = times {
                let schedule = &self.name;
                tracing::warn!(schedule, times, "a newer process has other times; standing by");
            } else if let Some(time) = self.choose(passed, now) {
                return Ok(Turn { tick: Tick { time, token: guard.token() }, guard, record });
            }
            passed = passed.max(now);
            let _ = timeout(FINISH_TIMEOUT, guard.release()).await;
        }
    }

    /// Applies the rule for missed ticks, and logs those that it drops.
    fn choose(&self, passed: SystemTime, now: SystemTime) -> Option<SystemTime> {
        let first = self.cron.next_after(passed).filter(|it| *it <= now)?;
        let (since, count) = match self.missed {
            Missed::Latest => (passed, 1),
            Missed::Skip => (passed.max(now - TOLERANCE), 1),
            Missed::All => (passed, BACKLOG_MAX),
        };
        let chosen = self.cron.last_ticks(since, now, count).first().copied();
        if chosen != Some(first) {
            let (from, until) = (self.cron.format(first), self.cron.format(chosen.unwrap_or(now)));
            tracing::warn!(schedule = self.name, from, until, "missed ticks are skipped");
        }
        chosen
    }

    fn key(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }
}

/// Follows the wall clock, which can be set and goes on during a suspend.
async fn wait_until(time: SystemTime) {
    while let Ok(rest) = time.duration_since(SystemTime::now()) {
        sleep(rest.min(Duration::from_secs(1))).await;
    }
}
