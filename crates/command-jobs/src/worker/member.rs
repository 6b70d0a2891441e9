//! A machine as the engine sees it: a worker of the library, and its entry in the list of workers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_work::jobs::Status;
use althing_work::jobs::roster::{self, JobEntry};
use althing_work::work::Worker;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::dispatcher::Dispatcher;
use super::{Assignment, CommandSite};
use crate::Warn;
use crate::host::RunningTasks;
use crate::protocol::HostCapacity;

/// The number of running tasks that the list of workers shows for one job.
const LISTED_TASKS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct MachineWorker {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(crate) worker: Worker,
    pub(crate) tasks: Arc<RunningTasks>,
    /// The jobs for which it works, and those that it has left, by name.
    jobs: Mutex<BTreeMap<String, JobEntry>>,
    warn: Warn,
}

impl MachineWorker {
    pub(crate) fn new(
        client: &Client,
        name: &str,
        worker: Worker,
        tasks: &Arc<RunningTasks>,
        warn: Warn,
    ) -> Arc<Self> {
        Arc::new(Self {
            client: client.clone(),
            name: name.to_owned(),
            worker: worker.machine(name),
            tasks: tasks.clone(),
            jobs: Mutex::default(),
            warn,
        })
    }

    /// Lists the job during `work`, and afterwards if that finds the machine unfit.
    pub(crate) async fn list_job_during(
        &self,
        status: &Status,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        let name = &status.name;
        self.jobs.lock().insert(name.clone(), JobEntry::new(status));
        match work.await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                (self.warn)(&format!("{} leaves the job `{name}`: {}", self.name, error.message()));
                self.update_job_entry(name, |job| job.left = Some(error.message().to_owned()));
                Ok(())
            }
            result => {
                self.jobs.lock().remove(name);
                result
            }
        }
    }

    /// Passes tasks to `site` until the job has stopped, the slots drain or `stop` resolves.
    pub(crate) async fn dispatch(
        self: &Arc<Self>,
        assignment: &Assignment,
        site: CommandSite,
        ready: &HostCapacity,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let Assignment { job, status, submitter, .. } = assignment;

        // The results carry the warning too, and the submitter prints it from there.
        if let Some(text) = ready.warning.clone().filter(|_| submitter.is_none()) {
            self.warn(&status.name, text);
        }
        let _room = submitter
            .as_ref()
            .map(|submitter| submitter.origin.read_ahead_for(ready.tasks_at_once()));
        let dispatcher = Dispatcher::new(self, assignment, site, ready);
        let worker =
            job.worker().only(status.id).on(self.worker.clone()).gate(dispatcher.gate.clone());
        let worker = worker
            .with_crash_counter(submitter.as_ref().map(|submitter| submitter.crashes.clone()));

        // On the thread of the tasks, the end of one starts the next without a wake-up.
        let (alive, ended) = oneshot::channel::<()>();
        let work = worker
            .run_until(async { _ = ended.await }, move |task| dispatcher.clone().handle_task(task));
        let mut work = althing_spawn::task(work);

        let joined = tokio::select! {
            joined = &mut work => joined,
            () = stop => {
                drop(alive);
                work.await
            }
        };
        joined.expect("the worker does not panic")
    }

    pub(crate) async fn publish_in_roster(self: &Arc<Self>) -> Infallible {
        let member = self.clone();
        roster::publish(&self.client, &self.worker, move || member.listed_jobs()).await
    }

    pub(crate) fn reason_for_leaving(&self, job: &str) -> Option<String> {
        self.jobs.lock().get(job)?.left.clone()
    }

    pub(super) fn retain_jobs(&self, exists: impl Fn(&str) -> bool) {
        self.jobs.lock().retain(|name, job| job.left.is_none() || exists(name));
    }

    /// Prints a warning, and shows it to the job's submitter.
    pub(super) fn warn(&self, job: &str, text: String) {
        (self.warn)(&format!("{}: {text}", self.name));
        self.update_job_entry(job, |entry| entry.warning = Some(text));
    }

    pub(super) fn update_job_entry(&self, job: &str, change: impl FnOnce(&mut JobEntry)) {
        self.jobs.lock().get_mut(job).map(change);
    }

    fn listed_jobs(&self) -> Vec<JobEntry> {
        let mut jobs = Vec::from_iter(self.jobs.lock().values().cloned());
        for job in &mut jobs {
            job.tasks = self.tasks.task_numbers_of(job.id);
            job.running = job.tasks.len();
            job.tasks.sort_unstable();
            job.tasks.truncate(LISTED_TASKS_MAX);
        }
        jobs
    }
}
