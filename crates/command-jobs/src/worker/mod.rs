//! Runs the tasks of jobs on this machine, for `althing run` and `althing work`.

mod executor;
mod live;
mod recording;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use althing::jobs::Status;
use althing::jobs::roster::{self, JobEntry};
use althing::work::Worker;
use althing::{Althing, Error, ErrorKind};
use althing_process::Runner;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::executor::Executor;
pub use self::live::{Lines, Live};
use crate::Warn;
use crate::sent::{FileSettings, LocalCopy};
use crate::stored::{CommandJob, Description};

/// The number of running tasks that the list of workers shows for one job.
const LISTED_TASKS_MAX: usize = 16;
/// The interval at which a job is looked at while this machine waits with its files.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// What the tasks of all jobs in this process share.
#[derive(Debug)]
pub struct Machine {
    althing: Althing,
    settings: MachineSettings,
    /// The number of commands that run.
    commands: AtomicU32,
    /// The job and the number of the task in each slot.
    tasks: Mutex<Vec<Option<(u32, u64)>>>,
    /// The jobs for which this process works, and those that it has left, by name.
    jobs: Mutex<BTreeMap<String, JobEntry>>,
}

/// How a machine works for all jobs.
#[derive(Debug)]
pub struct MachineSettings {
    /// Its name in results.
    pub name: String,
    pub worker: Worker,
    pub runner: Arc<Runner>,
    /// Whether a stop lets running commands finish.
    pub has_grace: bool,
    pub files: FileSettings,
    pub warn: Warn,
}

/// How a machine works for one job.
#[derive(Default)]
pub struct JobSettings {
    /// Whether commands run in this process's folder, and not in the submitter's.
    pub keeps_folder: bool,
    pub live: Option<Arc<Live>>,
}

impl Machine {
    pub fn new(althing: &Althing, settings: MachineSettings) -> Arc<Self> {
        Arc::new(Self {
            althing: althing.clone(),
            settings,
            commands: AtomicU32::new(0),
            tasks: Mutex::default(),
            jobs: Mutex::default(),
        })
    }

    pub fn name(&self) -> &str {
        &self.settings.name
    }

    pub fn is_draining(&self) -> bool {
        self.settings.worker.slots().is_draining()
    }

    /// Runs tasks until the job has stopped, the slots drain or `stop` resolves. If it cannot run
    /// them, it says why and leaves the job.
    pub async fn work(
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
            let worker = job.worker().only(status.id).on(self.settings.worker.clone());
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
                let text = format!("{} leaves the job `{name}`: {}", self.name(), error.message());
                (self.settings.warn)(&text);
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
            LocalCopy::get((&self.althing, name), &self.settings.files, &description.sent, on_wait)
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
        let job: CommandJob = self.althing.jobs(&status.name);
        matches!(job.may_start(status).await, Ok(false))
    }

    /// Waits until other machines have done the job, or this one drains.
    async fn needs_no_files(&self, job: &CommandJob, id: u32) {
        let is_open =
            |it: Option<Status>| it.is_some_and(|it| it.id == id && !it.phase.has_stopped());
        while !self.is_draining() && job.status().await.map_or(true, is_open) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Returns whether a command runs.
    pub fn is_busy(&self) -> bool {
        self.commands.load(Ordering::Relaxed) > 0
    }

    /// Returns why this machine has left a job.
    pub fn reason_for_leaving(&self, job: &str) -> Option<String> {
        self.jobs.lock().get(job)?.left.clone()
    }

    /// Forgets the jobs that it has left and for which `exists` is false.
    pub fn forget_unless(&self, exists: impl Fn(&str) -> bool) {
        self.jobs.lock().retain(|name, it| it.left.is_none() || exists(name));
    }

    /// Prints a warning, and shows it to the job's submitter.
    fn warn(&self, job: &str, text: String) {
        (self.settings.warn)(&text);
        self.update(job, |it| it.warning = Some(text));
    }

    fn update(&self, job: &str, change: impl FnOnce(&mut JobEntry)) {
        self.jobs.lock().get_mut(job).map(change);
    }

    /// Keeps this machine in the list of workers.
    pub async fn publish(self: &Arc<Self>) -> std::convert::Infallible {
        let machine = self.clone();
        roster::publish(&self.althing, &self.settings.worker, move || machine.listed_jobs()).await
    }

    fn listed_jobs(&self) -> Vec<JobEntry> {
        let mut jobs = Vec::from_iter(self.jobs.lock().values().cloned());
        let tasks = self.tasks.lock();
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
