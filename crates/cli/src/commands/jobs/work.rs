//! `althing work`: runs the tasks of all open jobs that it is allowed to.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::kv::KvWatch;
use althing::{Althing, Error};
use althing_command_jobs::stored::{CommandJob, Description};
use althing_command_jobs::template::DEFAULT_SHELL;
use althing_command_jobs::worker::{Assignment, Machine};
use clap::Args;
use futures_util::stream::{FuturesUnordered, unfold};
use futures_util::{Stream, StreamExt as _};

use super::connection::Connection;
use super::machine::MachineArguments;
use super::require;
use super::show::counts_text;
use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::init_logging;
use crate::monitoring::MetricsArguments;
use crate::outcome::Outcome;
use crate::output::{Format, confirm, note, printable, warn};
use crate::worker::CommandWorker;

/// The shortest interval at which a worker looks for new jobs.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a worker tries a job again that failed to start.
const ERROR_PAUSE: Duration = Duration::from_secs(10);

/// Arguments of `althing work`.
#[derive(Args, Debug)]
#[command(after_help = "\
Anyone who can write to the engine can make this process run commands as its user. --only and
--allow limit that. --allow compares the program exactly as the job names it, and does not limit its
arguments. With it, commands run in this process's working folder, and a job that sets variables
or sends files or blocks is skipped. A quoted command needs `sh`.

SIGTERM and Ctrl-C end the running commands and hand their tasks back. After `althing job drain`,
the worker finishes them and exits.

Examples:
  althing work --engine postgres://db/app
  althing work --slots 8 --only thumbs --allow convert")]
pub(crate) struct WorkArguments {
    /// Work only for the job with this name; can be repeated
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Run only this program; can be repeated
    #[arg(long, value_name = "COMMAND")]
    allow: Vec<OsString>,
    /// Exit after this time without an open job
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
    /// Exit when the jobs of --only have stopped; fail if one is missing, or cannot run here
    #[arg(long, requires = "only", conflicts_with_all = ["wait", "idle"])]
    until_done: bool,
    /// Exit after this time without a task, also while other workers finish a job
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    idle: Option<Duration>,
    #[command(flatten)]
    machine: MachineArguments,
    /// After a signal, wait this long for running commands, and then end them [default: no wait]
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    grace: Option<Duration>,
    #[command(flatten)]
    metrics: MetricsArguments,
}

impl WorkArguments {
    /// Returns the jobs on which the exit code depends.
    fn awaited_jobs(&self) -> &[String] {
        if self.until_done { &self.only } else { &[] }
    }
}

/// Runs `althing work`.
pub(crate) async fn work(
    global: &GlobalArguments,
    arguments: &WorkArguments,
) -> Result<Outcome, Failure> {
    arguments.metrics.start()?;
    if arguments.machine.slots() == 0 {
        return Err(Failure::usage("a worker needs at least one slot"));
    }
    init_logging("warn");
    let connection = Connection::open_when_free(global).await?;
    connection.default_note().inspect(|text| note(global.format(), text));
    for name in arguments.awaited_jobs() {
        require(&connection.althing.jobs(name), name).await?;
    }
    let grace = arguments.grace.unwrap_or_default();
    let (machine, commands) = arguments.machine.start(&connection.althing, grace)?;
    confirm(global.format(), "waiting for jobs");
    let worker = Worker {
        althing: connection.althing.clone(),
        arguments,
        machine,
        commands,
        format: global.format(),
    };
    let working = worker.commands.until_stopped(worker.format, find_jobs(&worker));
    let outcome = tokio::select! {
        biased;
        never = worker.machine.publish() => match never {},
        never = worker.drain_when_idle() => match never {},
        outcome = working => outcome,
    };
    let outcome = match outcome {
        Ok(Outcome::Done) => worker.require_stopped_jobs().await,
        other => other,
    };
    connection.close().await;
    outcome
}

async fn find_jobs(worker: &Worker<'_>) -> Result<(), Error> {
    let arguments = worker.arguments;
    let mut running = FuturesUnordered::new();
    // The revision of each job when it was last started, or `None` while it runs.
    let mut seen: BTreeMap<String, Option<u64>> = BTreeMap::new();
    let mut idle_since = Instant::now();
    let mut listings = pin!(worker.listings(Duration::ZERO));
    // A job that has just ended may have left work behind, which only a new listing shows.
    let mut is_listed = false;
    let outcome = loop {
        tokio::select! {
            () = worker.stopping() => break Ok(()),
            Some((name, revision)) = running.next() => {
                seen.insert(name, revision);
                idle_since = Instant::now();
                if take(&mut is_listed) {
                    listings.set(worker.listings(LIST_INTERVAL));
                }
            }
            Some(jobs) = listings.next() => {
                let jobs = match jobs {
                    Ok(jobs) => jobs,
                    Err(error) => break Err(error),
                };
                seen.retain(|name, revision| revision.is_none() || jobs.contains_key(name));
                worker.machine.forget_unless(|name| jobs.contains_key(name));
                let is_draining = worker.machine.is_draining();
                for (name, revision) in jobs.into_iter().filter(|_| !is_draining) {
                    if seen.get(&name).is_none_or(|seen| seen.is_some_and(|it| it != revision)) {
                        seen.insert(name.clone(), None);
                        running.push(worker.serve(name, revision));
                    }
                }
                is_listed = true;
            }
            () = tokio::time::sleep(LIST_INTERVAL) => {}
        }

        let has_waited = arguments.wait.is_some_and(|it| idle_since.elapsed() > it);
        let is_over = has_waited || worker.machine.is_draining() || arguments.until_done;
        if is_listed && running.is_empty() && is_over {
            break Ok(());
        }
    };
    worker.commands.worker.stop();
    running.count().await;
    outcome
}

struct Worker<'a> {
    althing: Althing,
    arguments: &'a WorkArguments,
    machine: Arc<Machine>,
    commands: CommandWorker,
    format: Format,
}

impl Worker<'_> {
    async fn stopping(&self) {
        self.commands.worker.stopping().await;
    }

    /// A scheduler takes the exit code 0 for the end of the work, and starts no further worker.
    async fn require_stopped_jobs(&self) -> Result<Outcome, Failure> {
        for name in self.arguments.awaited_jobs() {
            let job: CommandJob = self.althing.jobs(name);
            let Some(status) = job.status().await?.filter(|it| !it.phase.has_stopped()) else {
                continue;
            };

            let message = format!("this worker has left `{name}` ({})", counts_text(&status));
            let failure = Failure::new(Kind::Other, message);
            return Err(match self.machine.reason_for_leaving(name) {
                Some(reason) => failure.cause(reason).hint("remove the cause, and start it again"),
                None => failure,
            });
        }
        Ok(Outcome::Done)
    }

    async fn drain_when_idle(&self) -> std::convert::Infallible {
        if let Some(time) = self.arguments.idle {
            self.machine.idle_for(time).await;
            self.commands.worker.slots().drain();
        }
        std::future::pending().await
    }

    /// Returns the wanted jobs after `pause`, and then after each change.
    fn listings(
        &self,
        pause: Duration,
    ) -> impl Stream<Item = Result<BTreeMap<String, u64>, Error>> {
        let next = move |(mut watch, pause): (KvWatch, Duration)| async move {
            tokio::time::sleep(pause).await;
            watch.changed_at_most_every(LIST_INTERVAL).await;
            Some((self.list().await, (watch, Duration::ZERO)))
        };
        unfold((althing::jobs::watch_list(&self.althing), pause), next)
    }

    /// Returns the revisions of the wanted jobs.
    async fn list(&self) -> Result<BTreeMap<String, u64>, Error> {
        let only = &self.arguments.only;
        let jobs = self.althing.list_jobs().await?.into_iter();
        Ok(jobs.filter(|(name, _)| only.is_empty() || only.contains(name)).collect())
    }

    /// Works for one job. Returns the revision at which it needs no further look.
    async fn serve(&self, name: String, revision: u64) -> (String, Option<u64>) {
        let job: CommandJob = self.althing.jobs(&name);
        let status = tokio::select! {
            status = job.status() => status,
            () = self.stopping() => Ok(None),
        };
        let result = async {
            let status = status?.filter(|it| !it.phase.has_stopped());
            let description = status.as_ref().and_then(Description::of);
            let Some((status, description)) =
                status.zip(description).filter(|it| self.allows(&name, &it.1))
            else {
                return Ok(());
            };
            note(self.format, &format!("working for `{}`", printable(name.as_bytes())));
            // In a folder of the submitter's choice, `./tool` could be any program.
            let keeps_folder = !self.arguments.allow.is_empty();
            let assignment =
                Assignment { job: job.clone(), status, description, keeps_folder, submitter: None };
            self.machine.work(&assignment, self.stopping()).await
        };
        let result: Result<(), Error> = result.await;
        if let Err(error) = &result {
            warn(&format!("cannot work for `{name}`: {error}"));
            // Its cause can end without a new revision, as when an earlier job is retried.
            let _ = tokio::time::timeout(ERROR_PAUSE, self.stopping()).await;
        }
        // Each batch of inputs changes the revision, and is no reason to return to a job.
        let mut revision = if result.is_ok() { revision } else { 0 };
        if self.machine.reason_for_leaving(&name).is_some() {
            revision = self.wait_for_submission(&job, &name).await.unwrap_or(revision);
        }
        (name, Some(revision))
    }

    /// Returns the job's revision once its inputs are complete, or after a pause.
    async fn wait_for_submission(&self, job: &CommandJob, name: &str) -> Option<u64> {
        let complete = async {
            while job.status().await.ok().flatten().is_some_and(|it| it.total.is_none()) {
                tokio::time::sleep(LIST_INTERVAL).await;
            }
            self.list().await.ok()?.get(name).copied()
        };
        tokio::select! {
            revision = tokio::time::timeout(ERROR_PAUSE, complete) => revision.ok()?,
            () = self.stopping() => None,
        }
    }

    fn allows(&self, name: &str, description: &Description) -> bool {
        let allowed = &self.arguments.allow;
        let template = description.template();
        let names = |program: &[u8]| allowed.iter().any(|it| it.as_encoded_bytes() == program);
        let program = template.program();
        // A shell can do anything, so its name and the environment do not matter.
        let is_script = template.is_one_script();
        let reason = match description.environment.keys().next() {
            _ if allowed.is_empty() => return true,
            _ if !description.sent.is_empty() => "it sends files, which can be any program".into(),
            _ if description.needs_submitter() => "its submitter would choose each command".into(),
            _ if is_script && (names(DEFAULT_SHELL.as_bytes()) || program.is_some_and(names)) => {
                return true;
            }
            _ if !program.is_some_and(names) => {
                format!("--allow does not name `{}`", printable(program.unwrap_or(b"{}")))
            }
            Some(variable) => format!("it sets {variable}, which can change what a program does"),
            None => return true,
        };
        warn(&format!("skipping the job `{name}`: {reason}"));
        false
    }
}
