//! The machines that one run has a link to: through ssh, Slurm, or a worker that comes by itself.
//!
//! The run is a worker for each of them, so they need no access to the engine.

mod allocation;
mod grant;
mod login;
mod program;
mod reconnector;
mod sbatch;
mod shell;
mod slurm;
mod work;

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::Error;
use althing_engine_api::backoff::Backoff;
use althing_macros::compile_once;
use althing_process::Runner;
use althing_share::share::Side;
use althing_text::format_duration;
use althing_work::jobs::Status;
use althing_work::work::Worker;
use futures_util::future::{LocalBoxFuture, OptionFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, TryStreamExt as _};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub use self::login::{Login, Logins};
use self::reconnector::Reconnector;
pub use self::sbatch::Sbatch;
pub(crate) use self::shell::Agent;
use self::shell::{Connection, Shell};
use self::work::CommandTasks;
pub(crate) use self::work::{PreparationResult, PreparedMachine, TaskKind};
use crate::link::{Link, LinkEnding, Mode};
pub use crate::machine_states::MachineStates;
use crate::machine_states::State;
use crate::protocol::{AttemptError, HostCapacity};
use crate::resources::{Resources, SlotCount};
use crate::sent::Address;
use crate::worker::{Assignment, HostContact, MachineWorker, Submitter};
use crate::{Invalid, Warn};

/// The first and the longest pause before a machine is tried again.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// A machine that has not answered in this time is named at the end.
const SLOW_START_THRESHOLD: Duration = Duration::from_secs(3);

/// Where the machines come from.
#[derive(Default)]
pub struct Sources {
    pub logins: Vec<Login>,
    pub sbatch: Option<Sbatch>,
    /// Where the processes of `althing work` reach this one.
    pub guests: Option<Address>,
}

pub struct Pool<'a> {
    client: &'a Client,
    work: Box<dyn TaskKind + 'a>,
    status: &'a Status,
    machine_states: &'a MachineStates,
    lease: Duration,
    slots: SlotCount,
    warn: Warn,
    setup: Option<&'a str>,
    /// How long the tasks of an ssh host outlast a silent connection.
    grace: Duration,
    /// How long the first machines wait for the others.
    patience: Duration,
    /// The number of tasks that the newest node of Slurm runs at once, or zero.
    latest_size: AtomicU32,
    stop: CancellationToken,
}

/// Why a machine works no longer.
enum StopReason {
    /// The job or the run is over, or the machine is idle.
    Done,
    /// Another try would end in the same way.
    Unfit(String),
    Unreachable(String),
    /// It has worked until its process was stopped, or the link broke.
    Lost(String),
}

impl Sources {
    /// Adds the nodes of this allocation. Outside of one, or with `options`, workers are submitted.
    #[compile_once]
    pub async fn add_slurm(
        &mut self,
        options: Option<&str>,
        needs: Option<Resources>,
        limits: (usize, Duration),
    ) -> Result<(), Invalid> {
        if let Some(job) = slurm::current_job_id().filter(|_| options.is_none()) {
            let unknown = Invalid::new("cannot list the nodes of this Slurm allocation");
            self.logins.extend(slurm::nodes_of(&job).await.map_err(|error| unknown.cause(error))?);
        } else {
            self.sbatch = Some(Sbatch::new(options.unwrap_or_default(), needs, limits)?);
        }
        Ok(())
    }

    /// Returns whether the run starts workers.
    pub const fn starts_workers(&self) -> bool {
        !self.logins.is_empty() || self.sbatch.is_some()
    }
}

impl<'a> Pool<'a> {
    pub fn new(
        client: &'a Client,
        (assignment, submitter): (&'a Assignment, &'a Submitter),
        slots: SlotCount,
        warn: Warn,
    ) -> Self {
        let work = CommandTasks { assignment, submitter };
        let pool = Self::for_task_kind(
            client,
            work,
            &assignment.status,
            &submitter.seats,
            submitter.lease,
            warn,
        );
        Self { slots, ..pool }
    }

    /// Returns a pool whose machines run a task on each core.
    pub(crate) fn for_task_kind(
        client: &'a Client,
        work: impl TaskKind + 'a,
        status: &'a Status,
        machine_states: &'a MachineStates,
        lease: Duration,
        warn: Warn,
    ) -> Self {
        Self {
            client,
            work: Box::new(work),
            status,
            machine_states,
            lease,
            slots: SlotCount::CORES,
            warn,
            setup: None,
            grace: Duration::ZERO,
            patience: Duration::ZERO,
            latest_size: AtomicU32::new(0),
            stop: CancellationToken::new(),
        }
    }

    /// Sets the shell code that each started machine runs before its worker.
    #[must_use]
    pub const fn with_setup(mut self, setup: Option<&'a str>) -> Self {
        self.setup = setup;
        self
    }

    /// Sets how long the tasks of an ssh host outlast a silent connection.
    #[must_use]
    pub const fn with_reconnect_grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets how long a machine waits for the first answers of all.
    #[must_use]
    pub const fn with_startup_wait(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// Has the machines work until `stop` resolves, and then waits until they have cleaned up.
    pub async fn work(
        &self,
        sources: &Sources,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        if self.status.phase.has_stopped() {
            return Ok(());
        }

        let stopping = async {
            stop.await;
            self.stop.cancel();
            Ok(())
        };
        tokio::try_join!(self.run_machines(sources), stopping).map(drop)
    }

    /// Returns a box, so that no caller compiles it again. `compile_once` needs a `Send` future.
    fn run_machines<'f>(&'f self, sources: &'f Sources) -> LocalBoxFuture<'f, Result<(), Error>> {
        let logins = try_join_all(
            sources.logins.iter().map(|login| Box::pin(self.keep_machine_working(login))),
        );
        let sbatch = try_join_all(
            sources.sbatch.iter().map(|sbatch| Box::pin(sbatch.scale_to_backlog(self))),
        );
        let guests = try_join_all(
            sources.guests.iter().map(|address| Box::pin(self.accept_workers(address))),
        );
        Box::pin(async { tokio::try_join!(logins, sbatch, guests).map(drop) })
    }

    async fn keep_machine_working(&self, login: &Login) -> Result<(), Error> {
        let name = &login.name;
        let machine_states = self.machine_states;
        let mut backoff = Backoff::new(RETRY_PAUSE.0, RETRY_PAUSE.1);
        let mut last_warning = String::new();

        machine_states.set(name, State::Starting);
        for tries in 1.. {
            let began = Instant::now();
            let text = match self.run_machine(login, None).await? {
                StopReason::Done
                    if machine_states.is_starting(name)
                        && began.elapsed() > SLOW_START_THRESHOLD =>
                {
                    (self.warn)(&format!(
                        "{name} has run no task, because it was not ready in time"
                    ));
                    break;
                }
                StopReason::Done => break,
                StopReason::Unfit(reason) => {
                    machine_states.set(name, State::Unfit(reason));
                    break;
                }
                StopReason::Unreachable(reason)
                    if login.is_node && slurm::is_job_ended_message(&reason) =>
                {
                    machine_states.set(name, State::Unfit("its allocation has ended".to_owned()));
                    break;
                }
                StopReason::Unreachable(reason) => {
                    let text = format!("cannot reach {name}, and tries again: {reason}");
                    machine_states.set(name, State::Unreachable { tries, reason });
                    text
                }
                StopReason::Lost(reason) => {
                    if began.elapsed() > RETRY_PAUSE.1 {
                        backoff.reset();
                    }
                    last_warning.clear();
                    let text = format!("lost {name}, and tries again; its tasks go back: {reason}");
                    machine_states.set(name, State::Unreachable { tries, reason });
                    text
                }
            };

            if text != last_warning {
                (self.warn)(&format!("the run {text}"));
                last_warning = text;
            }

            if timeout(backoff.next_pause(), self.stop.cancelled()).await.is_ok() {
                break;
            }
        }
        Ok(())
    }

    /// Starts a process on a machine, and passes it tasks until it is `idle` for this long.
    async fn run_machine(
        &self,
        login: &Login,
        idle: Option<Duration>,
    ) -> Result<StopReason, Error> {
        // Slurm ends a step whose connection is gone, and the hosts of calls have no grace time.
        let can_reconnect = !login.is_node && !self.grace.is_zero();
        let reconnector = can_reconnect.then(|| Reconnector::new(login, self.grace, self.warn));
        let arguments =
            reconnector.as_ref().map(|reconnector| reconnector.host_arguments(&self.status.name));
        let agent = match &arguments {
            Some(arguments) => Agent::Own { arguments, path: "" },
            None => self.work.agent_program(),
        };

        let start = Shell::start(login, self.setup, agent);
        let started = match self.stop.run_until_cancelled(start).await {
            None => return Ok(StopReason::Done),
            Some(Err(StopReason::Unfit(reason))) => {
                return Ok(self.report_unfit(&login.name, reason));
            }
            Some(Err(ending)) => return Ok(ending),
            Some(Ok(started)) => started,
        };

        let (ending, exit_message) = match reconnector {
            Some(reconnector) => Box::pin(self.use_session(&reconnector, started, login)).await?,
            None => Box::pin(self.use_connection(started, login, idle)).await?,
        };
        Ok(match ending {
            StopReason::Lost(reason) => StopReason::Lost(exit_message.unwrap_or(reason)),
            StopReason::Unreachable(reason) => {
                StopReason::Unreachable(exit_message.unwrap_or(reason))
            }
            ending => ending,
        })
    }

    /// Also returns why the host has ended the link, if that is known.
    async fn use_connection(
        &self,
        (shell, connection): (Shell, Connection),
        login: &Login,
        idle: Option<Duration>,
    ) -> Result<(StopReason, Option<String>), Error> {
        let link = Link::new(connection, Mode::Client);
        let end = link.ended();
        let ending = self.dispatch_over_link(link, Some(login), idle, shell.has_crashed()).await?;

        let exit_message = match end.await {
            LinkEnding::Silent => {
                Some(format!("the connection was silent for {}", format_duration(self.lease)))
            }
            LinkEnding::Closed => shell.wait_for_exit().await,
        };
        Ok((ending, exit_message))
    }

    /// Like [`Self::use_connection`], for a link that outlasts its first connection.
    async fn use_session(
        &self,
        reconnector: &Reconnector<'_>,
        first: (Shell, Connection),
        login: &Login,
    ) -> Result<(StopReason, Option<String>), Error> {
        let (link, session) = Link::resumable(Mode::Client);
        let (crash, has_crashed) = oneshot::channel();
        let work =
            self.dispatch_over_link(link, Some(login), None, has_crashed.map(|told| told.is_ok()));

        let (ending, exit_message) =
            tokio::join!(work, reconnector.keep_connected(session, first, crash));
        Ok((ending?, exit_message))
    }

    async fn accept_workers(&self, address: &Address) -> Result<(), Error> {
        let mut meeting = address.share(self.client, &self.work.meeting_name()).meet(Side::Host);
        let mut guests = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return guests.try_for_each(async |_| Ok(())).await,
                ending = guests.try_next(), if !guests.is_empty() => drop(ending?),
                connection = meeting.next() => {
                    let link = Link::new(connection?, Mode::Client);
                    let has_crashed = link.ended().map(|end| end == LinkEnding::Closed);
                    guests.push(self.dispatch_over_link(link, None, None, has_crashed));
                }
            }
        }
    }

    /// Gives tasks to the machine at `link`. One without a `login` runs `althing work`, which lists
    /// itself in the roster.
    async fn dispatch_over_link(
        &self,
        link: Link,
        login: Option<&Login>,
        idle: Option<Duration>,
        has_crashed: impl Future<Output = bool> + Send + 'static,
    ) -> Result<StopReason, Error> {
        let start = self.work.prepare_machine(
            link,
            login.and_then(|login| login.cores),
            has_crashed.boxed(),
        );
        let (briefed, ready) =
            match (self.stop.run_until_cancelled(start).await.transpose()?, login) {
                (Some(Ok(started)), _) => started,
                (None, _) => return Ok(StopReason::Done),
                (Some(Err(AttemptError::OfMachine(reason))), Some(login)) => {
                    return Ok(self.report_unfit(&login.name, reason));
                }
                (Some(Err(_)), _) => {
                    return Ok(StopReason::Unreachable(CONNECTION_CLOSED.to_owned()));
                }
            };

        let name = login.map_or(&ready.name, |login| &login.name).clone();
        let slots = ready.slots.unwrap_or_else(|| self.slots.of(ready.cores));
        let ready = HostCapacity { slots: Some(slots), ..ready };
        if login.is_some_and(|login| login.is_node) {
            self.latest_size.store(ready.tasks_at_once().max(1), Ordering::Relaxed);
        }

        let worker = Worker::new(slots).grace(Duration::ZERO).cleanup(Runner::CLEANUP);
        let worker = if login.is_some() { worker } else { worker.unlisted() };
        let contact = briefed.contact();
        let member = MachineWorker::new(self.client, &name, worker, &contact.tasks, self.warn);
        let _working = self.machine_states.register_link(&name);
        self.stop
            .run_until_cancelled(self.machine_states.wait_for_first_answers(self.patience))
            .await;

        let status = self.status;
        let work = briefed.dispatch(&member, status.id, &ready, &self.stop);
        let mut ending = None;
        tokio::select! {
            biased;
            never = member.publish_in_roster() => match never {},
            never = drain_on_stop_reason(&member, contact, idle, &mut ending) => match never {},
            result = member.list_job_during(status, work) => result?,
        }

        contact.link.close();
        Ok(match member.reason_for_leaving(&status.name) {
            Some(reason) => StopReason::Unfit(reason),
            None => ending.unwrap_or(StopReason::Done),
        })
    }

    fn report_unfit(&self, name: &str, reason: String) -> StopReason {
        (self.warn)(&format!("{name} cannot run the job `{}`: {reason}", self.status.name));
        StopReason::Unfit(reason)
    }
}

const CONNECTION_CLOSED: &str = "the connection has closed";

async fn drain_on_stop_reason(
    member: &MachineWorker,
    contact: &HostContact,
    idle: Option<Duration>,
    ending: &mut Option<StopReason>,
) -> Infallible {
    let slots = member.worker.slots();
    let idle = OptionFuture::from(idle.map(|time| contact.tasks.wait_until_idle_for(time)));

    *ending = Some(tokio::select! {
        left = contact.wait_until_leaving() => {
            StopReason::Lost(left.unwrap_or_else(|_| CONNECTION_CLOSED.to_owned()))
        }
        () = slots.draining() => StopReason::Unfit("it was drained".to_owned()),
        Some(()) = idle => StopReason::Done,
    });
    slots.drain();
    pending().await
}
