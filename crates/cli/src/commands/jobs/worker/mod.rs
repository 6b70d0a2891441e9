//! Runs the tasks of jobs on this machine, for `althing run` and `althing work`.

mod executor;
mod live;
mod recording;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use althing::jobs::roster::{self, JobEntry};
use althing::jobs::{Slots, Status};
use althing::work::Worker;
use althing::{Althing, Error, ErrorKind};
use althing_command_jobs::stored::{CommandJob, Description};
use clap::Args;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::executor::Executor;
pub(super) use self::live::{Lines, Live};
use super::sent::{FileArguments, LocalCopy};
use crate::failure::Failure;
use crate::output::warn;
use crate::worker::CommandWorker;

/// The number of running tasks that the list of workers shows for one job.
const LISTED_TASKS_MAX: usize = 16;
/// The interval at which a job is looked at while this machine waits with its files.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// The options of a process that runs tasks.
#[derive(Args, Debug)]
pub(super) struct MachineArguments {
    /// Commands that run here at the same time; `+N`, `-N` and `N%` count from the cores [default:
    /// the number of cores]
    #[arg(short = 'j', long, visible_alias = "jobs", value_name = "COUNT")]
    #[arg(visible_short_alias = 'P', alias = "max-procs", allow_negative_numbers = true)]
    #[arg(value_parser = |text: &str| parse_slots(text, cores()))]
    slots: Option<u16>,
    /// Name of this machine in results and for --sticky [default: the host name]
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    #[command(flatten)]
    pub(super) files: FileArguments,
}

impl MachineArguments {
    pub(super) fn slots(&self) -> u32 {
        self.slots.unwrap_or_else(cores).into()
    }
}

pub(super) fn cores() -> u16 {
    Slots::cores().try_into().unwrap_or(u16::MAX)
}

fn parse_slots(text: &str, cores: u16) -> Result<u16, &'static str> {
    let number = |text: &str| text.parse::<u16>().or(Err("expected as in 4, +2, -1 or 50%"));
    let slots = match (text.strip_suffix('%'), text.split_at_checked(1)) {
        (Some(share), _) => (u32::from(number(share)?) * u32::from(cores)).div_ceil(100),
        (None, Some(("+", more))) => u32::from(cores) + u32::from(number(more)?),
        (None, Some(("-", fewer))) => cores.saturating_sub(number(fewer)?).into(),
        _ => return number(text),
    };
    Ok(slots.max(1).try_into().unwrap_or(u16::MAX))
}

/// What the tasks of all jobs in this process share.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) slots: Slots,
    althing: Althing,
    files: FileArguments,
    pub(super) supervisor: CommandWorker,
    /// Whether a stop lets running commands finish.
    has_grace: bool,
    /// The number of commands that run.
    commands: AtomicU32,
    /// The job and the number of the task in each slot.
    tasks: Mutex<Vec<Option<(u32, u64)>>>,
    /// The jobs for which this process works, and those that it has left, by name.
    jobs: Mutex<BTreeMap<String, JobEntry>>,
}

/// How a machine works for one job.
#[derive(Default)]
pub(super) struct JobSettings {
    /// Whether commands run in this process's folder, and not in the submitter's.
    pub(super) keeps_folder: bool,
    pub(super) live: Option<Arc<Live>>,
}

impl Machine {
    pub(super) fn new(
        althing: &Althing,
        arguments: &MachineArguments,
        grace: Duration,
    ) -> Result<Arc<Self>, Failure> {
        let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = arguments.machine.clone().unwrap_or_else(host);
        let worker = Worker::new(arguments.slots()).machine(&name).grace(grace);
        Ok(Arc::new(Self {
            name,
            slots: worker.slots().clone(),
            althing: althing.clone(),
            files: arguments.files.clone(),
            supervisor: CommandWorker::new(worker)?,
            has_grace: !grace.is_zero(),
            commands: AtomicU32::new(0),
            tasks: Mutex::default(),
            jobs: Mutex::default(),
        }))
    }

    /// Runs tasks until the job has stopped, the slots drain or `stop` resolves. If it cannot run
    /// them, it says why and leaves the job.
    pub(super) async fn work(
        self: &Arc<Self>,
        job: &CommandJob,
        (status, description): (&Status, &Description),
        settings: JobSettings,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let name = &status.name;
        self.jobs.lock().insert(name.clone(), JobEntry::new(status));
        let mut stop = pin!(stop);
        let result = async {
            let copy = match description.sent.is_empty() {
                true => None,
                false => tokio::select! {
                    copy = self.get_files(status, description) => Some(copy?),
                    () = self.needs_no_files(job, status.id) => return Ok(()),
                    () = &mut stop => return Ok(()),
                },
            };
            let changes = copy.as_ref().map(|it| it.changes.clone());
            let executor = Executor::new(self, job, (status, description), changes, settings)?;
            let worker = job.worker().only(status.id).on(self.supervisor.worker.clone());
            // On the thread of the tasks, the end of one starts the next without a wake-up.
            let (alive, ended) = oneshot::channel::<()>();
            let work =
                worker.run_until(async { _ = ended.await }, move |task| executor.clone().run(task));
            let mut work = tokio::spawn(work);
            let joined = tokio::select! {
                joined = &mut work => joined,
                () = stop => {
                    drop(alive);
                    work.await
                }
            };
            joined.expect("the worker does not panic")
        };
        match result.await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                warn(&format!("{} leaves the job `{name}`: {}", self.name, error.message()));
                self.update(name, |it| it.left = Some(error.message().to_owned()));
                Ok(())
            }
            result => {
                self.jobs.lock().remove(name);
                result
            }
        }
    }

    async fn get_files(
        &self,
        status: &Status,
        description: &Description,
    ) -> Result<LocalCopy, Error> {
        let name = &*status.name;
        let get = || {
            let on_wait = || self.warn(name, format!("`{name}` waits for room in the cache"));
            LocalCopy::get((&self.althing, name), &self.files, &description.sent, on_wait)
        };
        if self.is_held_back(status).await {
            // The submitter may wait for this copy, and the earlier job for its room.
            let _serving = get().await?.into_peers();
            while self.is_held_back(status).await {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
        get().await
    }

    /// Returns whether the job waits for an earlier one that can still succeed.
    async fn is_held_back(&self, status: &Status) -> bool {
        let mut earlier = status.after.clone();
        let mut seen = BTreeSet::new();
        while let Some(name) = earlier.take().filter(|it| seen.insert(it.clone())) {
            match self.althing.jobs::<(), ()>(&name).status().await {
                Ok(Some(it)) if it.has_succeeded() => return seen.len() > 1,
                Ok(Some(it)) if !it.phase.has_stopped() => earlier = it.after,
                _ => return false,
            }
        }
        !seen.is_empty()
    }

    /// Waits until other machines have done the job, or this one drains.
    async fn needs_no_files(&self, job: &CommandJob, id: u32) {
        let is_open =
            |it: Option<Status>| it.is_some_and(|it| it.id == id && !it.phase.has_stopped());
        while !self.slots.is_draining() && job.status().await.map_or(true, is_open) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Returns whether a command runs.
    pub(super) fn is_busy(&self) -> bool {
        self.commands.load(Ordering::Relaxed) > 0
    }

    /// Returns why this machine has left a job.
    pub(super) fn reason_for_leaving(&self, job: &str) -> Option<String> {
        self.jobs.lock().get(job)?.left.clone()
    }

    /// Forgets the jobs that it has left and for which `exists` is false.
    pub(super) fn forget_unless(&self, exists: impl Fn(&str) -> bool) {
        self.jobs.lock().retain(|name, it| it.left.is_none() || exists(name));
    }

    /// Prints a warning, and shows it to the job's submitter.
    fn warn(&self, job: &str, text: String) {
        warn(&text);
        self.update(job, |it| it.warning = Some(text));
    }

    fn update(&self, job: &str, change: impl FnOnce(&mut JobEntry)) {
        self.jobs.lock().get_mut(job).map(change);
    }

    /// Keeps this machine in the list of workers.
    pub(super) async fn publish(self: &Arc<Self>) -> std::convert::Infallible {
        let machine = self.clone();
        roster::publish(&self.althing, &self.supervisor.worker, move || machine.listed_jobs()).await
    }

    fn listed_jobs(&self) -> Vec<JobEntry> {
        let (mut jobs, tasks) =
            (Vec::from_iter(self.jobs.lock().values().cloned()), self.tasks.lock());
        for job in &mut jobs {
            job.tasks = tasks.iter().flatten().filter(|it| it.0 == job.id).map(|it| it.1).collect();
            job.running = job.tasks.len();
            job.tasks.sort_unstable();
            job.tasks.truncate(LISTED_TASKS_MAX);
        }
        jobs
    }

    fn take_slot(&self, job: u32, sequence: u64) -> Slot<'_> {
        let mut tasks = self.tasks.lock();
        let index = tasks.iter().position(Option::is_none).unwrap_or(tasks.len());
        let count = tasks.len().max(index + 1);
        tasks.resize(count, None);
        tasks[index] = Some((job, sequence));
        Slot { machine: self, index }
    }
}

/// The lowest free slot number, until it is dropped.
struct Slot<'a> {
    machine: &'a Machine,
    index: usize,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.machine.tasks.lock()[self.index] = None;
    }
}

#[test]
fn a_sign_or_a_share_counts_from_the_cores() {
    let slots =
        ["0", "3", "+0", "+3", "-1", "-9", "50%", "1%", "200%"].map(|it| parse_slots(it, 8));
    assert_eq!(slots, [0, 3, 8, 11, 7, 1, 4, 1, 16].map(Ok));
    assert!(["", "%", "1.5", "all"].iter().all(|it| parse_slots(it, 8).is_err()));
}
