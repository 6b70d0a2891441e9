//! `althing work`: runs the tasks of all open jobs that it is allowed to.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::num::{NonZero, ParseIntError};
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::jobs::Slots;
use althing::{Althing, Error};
use clap::Args;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::command::{CommandJob, Description, Executor, Machine};
use crate::duration;
use crate::engine::EngineArguments;
use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::logging::init_logging;
use crate::outcome::Outcome;
use crate::output::{Format, note, printable, warn};
use crate::signals::{Signals, exit_code};

/// The interval at which a worker looks for new jobs.
const LIST_INTERVAL: Duration = Duration::from_millis(500);
/// The pause before a worker tries a job again that failed to start.
const ERROR_PAUSE: Duration = Duration::from_secs(10);

/// The options of a process that runs tasks.
#[derive(Args, Debug)]
pub(super) struct MachineArguments {
    /// Commands that run here at the same time; `+N` adds to the default [default: the number of
    /// cores]
    #[arg(short = 'j', long, visible_alias = "jobs", value_name = "COUNT")]
    #[arg(value_parser = parse_slots)]
    slots: Option<u16>,
    /// Name of this machine in results and for --sticky [default: the host name]
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
}

impl MachineArguments {
    pub(super) fn slots(&self) -> u32 {
        self.slots.unwrap_or_else(cores).into()
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.machine.as_deref()
    }
}

fn cores() -> u16 {
    std::thread::available_parallelism().map_or(1, NonZero::get).try_into().unwrap_or(u16::MAX)
}

fn parse_slots(text: &str) -> Result<u16, ParseIntError> {
    Ok(text.parse::<u16>()?.saturating_add(if text.starts_with('+') { cores() } else { 0 }))
}

/// Arguments of `althing work`.
#[derive(Args, Debug)]
#[command(after_help = "\
Anyone who can write to the engine can make this process run commands as its user. --only and
--allow limit that. --allow compares the program exactly as the job names it, and does not limit its
arguments. With it, commands run in this process's working folder. A quoted command needs `sh`.

SIGTERM and Ctrl-C kill the running commands and hand their tasks back.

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
    #[command(flatten)]
    machine: MachineArguments,
    #[command(flatten)]
    engine: EngineArguments,
}

/// Runs `althing work`.
pub(crate) async fn work(
    global: &GlobalArguments,
    arguments: &WorkArguments,
) -> Result<Outcome, Failure> {
    if arguments.machine.slots() == 0 {
        return Err(Failure::usage("a worker needs at least one slot"));
    }
    init_logging("warn");
    let althing = arguments.engine.connect(global).await?;
    let mut signals = Signals::listen()?;
    let worker = Worker {
        althing,
        arguments,
        machine: Machine::new(arguments.machine.name())?,
        slots: arguments.machine.slots().into(),
        is_stopping: watch::Sender::new(false),
        format: global.format(),
    };
    let mut running = FuturesUnordered::new();
    // The revision of each job when it was last started, or `None` while it runs.
    let mut seen: BTreeMap<String, Option<u64>> = BTreeMap::new();
    let (mut idle_since, mut listing) = (Instant::now(), Box::pin(worker.list(Duration::ZERO)));
    let outcome = loop {
        tokio::select! {
            signal = signals.received() => break Ok(Outcome::Exit(exit_code(signal))),
            Some((name, revision)) = running.next() => {
                seen.insert(name, revision);
                idle_since = Instant::now();
            }
            jobs = &mut listing => {
                let jobs = match jobs {
                    Ok(jobs) => jobs,
                    Err(error) => break Err(error.into()),
                };
                seen.retain(|name, revision| revision.is_none() || jobs.contains_key(name));
                for (name, revision) in jobs {
                    if seen.get(&name).is_none_or(|seen| seen.is_some_and(|it| it != revision)) {
                        seen.insert(name.clone(), None);
                        running.push(worker.serve(name, revision));
                    }
                }
                let has_waited = arguments.wait.is_some_and(|it| idle_since.elapsed() > it);
                if running.is_empty() && has_waited {
                    break Ok(Outcome::Done);
                }
                listing.set(worker.list(LIST_INTERVAL));
            }
        }
    };
    worker.is_stopping.send_replace(true);
    running.count().await;
    outcome
}

struct Worker<'a> {
    althing: Althing,
    arguments: &'a WorkArguments,
    machine: Arc<Machine>,
    slots: Slots,
    is_stopping: watch::Sender<bool>,
    format: Format,
}

impl Worker<'_> {
    /// Returns the revisions of the wanted jobs after `pause`.
    async fn list(&self, pause: Duration) -> Result<BTreeMap<String, u64>, Error> {
        tokio::time::sleep(pause).await;
        let only = &self.arguments.only;
        let jobs = self.althing.list_jobs().await?.into_iter();
        Ok(jobs.filter(|(name, _)| only.is_empty() || only.contains(name)).collect())
    }

    /// Works for one job. Returns the revision at which it needs no further look.
    async fn serve(&self, name: String, revision: u64) -> (String, Option<u64>) {
        let mut is_stopping = self.is_stopping.subscribe();
        let job: CommandJob = self.althing.jobs(&name);
        let status = tokio::select! {
            status = job.status() => status,
            _ = is_stopping.wait_for(|it| *it) => Ok(None),
        };
        let result = async {
            let Some(status) = status?.filter(|it| !it.phase.has_stopped()) else { return Ok(()) };
            let Some(description) = Description::of(&status).filter(|it| self.allows(&name, it))
            else {
                return Ok(());
            };
            note(self.format, &format!("working for `{}`", printable(name.as_bytes())));
            // In a folder of the submitter's choice, `./tool` could be any program.
            let follows_folder = self.arguments.allow.is_empty();
            let executor = Executor::new(self.machine.clone(), &name, &description, follows_folder);
            let worker = job.worker().only(status.id).slots(self.slots.clone());
            let stop = async { drop(is_stopping.wait_for(|it| *it).await) };
            worker
                .machine(&self.machine.name)
                .run_until(stop, move |it| executor.clone().run(it))
                .await
        };
        let result: Result<(), Error> = result.await;
        if let Err(error) = &result {
            warn(&format!("cannot work for `{name}`: {error}"));
            // Its cause can end without a new revision, as when an earlier job is retried.
            let _ =
                tokio::time::timeout(ERROR_PAUSE, self.is_stopping.subscribe().wait_for(|it| *it))
                    .await;
        }
        (name, Some(if result.is_ok() { revision } else { 0 }))
    }

    fn allows(&self, name: &str, description: &Description) -> bool {
        let (allowed, template) = (&self.arguments.allow, description.template());
        let is_allowed = allowed.is_empty()
            || allowed.iter().any(|it| template.program() == Some(it.as_encoded_bytes()));
        if !is_allowed {
            let program = printable(template.program().unwrap_or(b"{}"));
            warn(&format!("skipping the job `{name}`: --allow does not name `{program}`"));
        }
        is_allowed
    }
}

#[test]
fn a_plus_sign_counts_from_the_cores() {
    assert_eq!(["0", "3", "+0", "+3"].map(parse_slots), [0, 3, cores(), cores() + 3].map(Ok));
}
