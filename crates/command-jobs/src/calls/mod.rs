//! Jobs whose tasks are calls in processes that stay, as those of Python's executor with pickle.
//!
//! The engine has only a number for each call. The submitter has the calls, holds all tasks, and
//! sends each to a process here or on a machine of the [pool](crate::pool). A large value is a
//! file, which goes to each machine once.

mod dispatch;
mod host;
mod pooled;
mod processes;
mod protocol;
mod remote;
mod table;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::Error;
use althing_work::jobs::{Job, Status};
use althing_work::work::Worker;
use futures_util::TryStreamExt as _;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::dispatch::{CallSite, dispatch};
pub use self::host::Host;
use self::processes::ProcessPool;
pub use self::protocol::Payload;
use self::remote::RemoteHost;
pub use self::table::{Answer, Table};
use crate::Warn;
use crate::pool::{MachineStates, Pool, Sources};
use crate::scratch::ScratchFolder;
use crate::worker::MachineWorker;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long calls wait for a machine before a warning says so.
const WAIT_BEFORE_WARNING: Duration = Duration::from_secs(10);

/// The submitter's side of one run.
pub struct Calls {
    pub table: Table,
    /// Ends the work, with all calls that run.
    pub stop: CancellationToken,
    pub(crate) settings: Settings,
    pub(crate) machine_states: MachineStates,
    scratch: ScratchFolder,
}

pub struct Settings {
    /// The name of the job.
    pub name: String,
    /// Tells this submitter from others that continue the job.
    pub run: u64,
    pub lease: Duration,
    pub interpreter: Interpreter,
    /// The shell code that starts a [`Host`] on its standard streams.
    pub agent: String,
    /// With this folder for their files, results go through the engine, and so outlast the run.
    pub kept: Option<PathBuf>,
    pub warn: Warn,
}

/// The program that runs calls.
#[derive(Clone)]
pub struct Interpreter {
    /// It gets two more arguments: the folder of the files, and the number by which the supervisor
    /// finds its child processes.
    pub command: Vec<PathBuf>,
    /// The interpreter's version, which all machines must share.
    pub version: String,
}

/// What the input of a task says of its call.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Ticket {
    /// Tells the submitters apart that continue one job.
    pub run: Option<u64>,
    pub number: u64,
    /// Identifies the function and its arguments, if a later run may reuse the result.
    pub key: Option<String>,
}

type CallJob = Job<Ticket, Option<Payload>>;

impl Calls {
    pub fn new(settings: Settings) -> io::Result<(Arc<Self>, mpsc::Receiver<Answer>)> {
        let (table, answers) = Table::new();
        let scratch = ScratchFolder::new(&std::env::temp_dir())?;
        let stop = CancellationToken::new();
        Ok((
            Arc::new(Self {
                table,
                stop,
                settings,
                machine_states: MachineStates::default(),
                scratch,
            }),
            answers,
        ))
    }

    /// Returns the folder with the files of all parcels. Their owner deletes each after its use.
    pub fn folder(&self) -> &Path {
        &self.scratch.path
    }

    /// Runs calls in `slots` processes here and on the other machines, until the job has stopped.
    pub async fn work(
        self: &Arc<Self>,
        client: &Client,
        slots: u32,
        sources: &Sources,
    ) -> Result<(), Error> {
        let _ending = self.stop.drop_guard_ref();
        let job = CallJob::new(client, &self.settings.name);
        let Some(status) =
            self.stop.run_until_cancelled(wait_until_created(&job)).await.transpose()?
        else {
            return Ok(());
        };

        let Settings { lease, warn, .. } = self.settings;
        let pool =
            Pool::for_task_kind(client, self.clone(), &status, &self.machine_states, lease, warn);

        let here = async {
            if slots > 0 {
                self.work_here(client, &status, slots).await?;
            }
            self.stop.run_until_cancelled(self.wait_until_no_machines()).await.map_or(Ok(()), Err)
        };

        let follow = async {
            let _ending = self.stop.drop_guard_ref();
            self.stop.run_until_cancelled(self.answer_finished_calls(&job)).await.unwrap_or(Ok(()))
        };

        tokio::try_join!(here, follow, pool.work(sources, self.stop.cancelled())).map(drop)
    }

    async fn work_here(
        self: &Arc<Self>,
        client: &Client,
        status: &Status,
        slots: u32,
    ) -> Result<(), Error> {
        let Settings { interpreter, warn, .. } = &self.settings;
        let processes = Arc::new(ProcessPool::new(interpreter, self.folder(), slots));
        let worker = Worker::new(slots).grace(Duration::ZERO);
        let member =
            MachineWorker::new(client, &althing_os::host_name(), worker, &Arc::default(), *warn);

        let _working = self.machine_states.register_link(&member.name);
        let site = CallSite::Here(processes.clone());
        let result = tokio::select! {
            biased;
            never = member.publish_in_roster() => match never {},
            result = dispatch(self, &member, status.id, site) => result,
        };

        processes.close().await;
        result
    }

    /// Answers the calls whose tasks the engine has finished.
    async fn answer_finished_calls(&self, job: &CallJob) -> Result<(), Error> {
        let mut results = job.results();
        while let Some(finished) = results.try_next().await? {
            if finished.input.run == Some(self.settings.run) {
                self.table.deliver_outcome(finished.input.number, finished.failure).await;
            }
        }
        Ok(())
    }

    /// Returns when no machine can come any more.
    async fn wait_until_no_machines(&self) -> Error {
        let name = &self.settings.name;
        let mut waits_since = Some(Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            if self.table.is_empty() || !self.machine_states.working().is_empty() {
                waits_since = Some(Instant::now());
                continue;
            }

            let awaited = match self.machine_states.prospect() {
                Ok(awaited) if awaited.is_empty() => "a worker".to_owned(),
                Ok(awaited) => awaited,
                Err((kind, why)) => {
                    return Error::new(
                        kind,
                        format!("no machine runs the calls of `{name}`: {why}"),
                    );
                }
            };

            if waits_since.take_if(|since| since.elapsed() > WAIT_BEFORE_WARNING).is_some() {
                (self.settings.warn)(&format!("the calls of `{name}` wait for {awaited}"));
            }
        }
    }
}

async fn wait_until_created(job: &CallJob) -> Result<Status, Error> {
    let mut backoff =
        althing_engine_api::backoff::Backoff::new(Duration::from_millis(2), POLL_INTERVAL);
    loop {
        match job.status().await? {
            Some(status) => return Ok(status),
            None => backoff.pause().await,
        }
    }
}

/// Returns the name under which workers and the submitter find each other.
pub(crate) fn meeting_name(job: &str) -> String {
    format!("{}/calls", crate::sent::prefix(job))
}
