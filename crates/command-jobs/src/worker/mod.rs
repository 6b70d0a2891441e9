//! Holds the tasks of jobs under their leases, and has a [host](crate::host) run them.

mod colleagues;
mod contact;
mod dispatcher;
mod gate;
mod health;
mod live;
mod member;
mod remote;
mod remote_runs;
mod retries;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_share::share::Side;
use althing_work::jobs::{Crashes, Status};
use tokio_util::sync::CancellationToken;

pub(crate) use self::contact::{HostContact, with_background};
pub(crate) use self::dispatcher::CommandSite;
pub use self::live::{Lines, Live};
pub(crate) use self::member::MachineWorker;
pub(crate) use self::remote::RemoteHost;
pub use self::remote_runs::RemoteRuns;
use crate::Warn;
use crate::host::{Executor, Host, agent};
use crate::link::{Link, Mode};
use crate::machine_states::MachineStates;
use crate::origin::Origin;
use crate::protocol::{AttemptError, HostCapacity, JobPlan, OutputLimits};
use crate::sent::{LocalCopy, Senders};
use crate::stored::{CommandJob, Description, Parameters};

/// How often a job's status is read while this machine waits for its files or its submitter.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The worker of `althing run` and `althing work`, whose host is this process.
#[derive(Debug)]
pub struct Machine {
    host: Arc<Host>,
    member: Arc<MachineWorker>,
}

/// A job, and how this process works for it.
#[derive(Clone)]
pub struct Assignment {
    pub job: CommandJob,
    pub status: Status,
    pub description: Description,
    /// Whether commands run in this process's folder, and not in the submitter's.
    pub keeps_folder: bool,
    pub submitter: Option<Submitter>,
}

/// What only the process of `althing run` has.
#[derive(Clone)]
pub struct Submitter {
    pub origin: Arc<Origin>,
    pub senders: Senders,
    pub seats: Arc<MachineStates>,
    pub live: Option<Arc<Live>>,
    pub lease: Duration,
    pub remote_runs: Arc<RemoteRuns>,
    /// The engine would count the death of this process against the tasks that it holds.
    pub crashes: Arc<Crashes>,
}

impl Assignment {
    pub(crate) async fn plan(&self) -> Result<JobPlan, Error> {
        let limits = self.job.limits().await?;
        let mut parameters = Parameters::of(&self.status);
        parameters.temporary_folder.take_if(|_| self.keeps_folder);
        Ok(JobPlan {
            name: self.status.name.clone(),
            id: self.status.id,
            description: self.description.clone(),
            parameters,
            limits: OutputLimits {
                json_bytes: limits.json_bytes,
                attachment_bytes: limits.attachment_bytes,
            },
            cores: None,
        })
    }

    /// Returns the name under which workers and the submitter find each other.
    pub(crate) fn meeting_name(&self) -> String {
        format!("{}/{:08x}", crate::sent::prefix(&self.status.name), self.status.id)
    }
}

impl Machine {
    pub fn new(client: &Client, host: Arc<Host>, warn: Warn) -> Arc<Self> {
        let settings = &host.settings;
        let member =
            MachineWorker::new(client, &settings.name, settings.worker.clone(), &host.tasks, warn);
        Arc::new(Self { host, member })
    }

    pub fn name(&self) -> &str {
        &self.member.name
    }

    pub fn is_draining(&self) -> bool {
        self.member.worker.slots().is_draining()
    }

    /// Runs tasks until the job has stopped, the slots drain or `stop` resolves. If it cannot run
    /// them, it says why and leaves the job.
    pub async fn work(
        &self,
        assignment: &Assignment,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let stopped = CancellationToken::new();
        let forward = async {
            stop.await;
            stopped.cancel();
        };

        with_background(self.work_until(assignment, &stopped), forward).await
    }

    /// Returns whether a command runs.
    pub fn is_busy(&self) -> bool {
        self.host.is_busy()
    }

    /// Resolves when no task has run for this time.
    pub async fn idle_for(&self, time: Duration) {
        self.host.tasks.wait_until_idle_for(time).await;
    }

    /// Returns why this machine has left a job.
    pub fn reason_for_leaving(&self, job: &str) -> Option<String> {
        self.member.reason_for_leaving(job)
    }

    /// Forgets the jobs that it has left and for which `exists` is false.
    pub fn forget_unless(&self, exists: impl Fn(&str) -> bool) {
        self.member.retain_jobs(exists);
    }

    /// Keeps this machine in the list of workers.
    #[compile_once]
    pub async fn publish(&self) -> Infallible {
        self.member.publish_in_roster().await
    }

    #[compile_once]
    async fn work_until(
        &self,
        assignment: &Assignment,
        stopped: &CancellationToken,
    ) -> Result<(), Error> {
        let stop = stopped.cancelled();
        let description = &assignment.description;

        let work = async {
            match &assignment.submitter {
                None if description.needs_submitter() => self.serve_submitter(assignment).await,
                Some(submitter) if description.files.is_some() => {
                    self.work_over_local_link(assignment, submitter, stop).await
                }
                _ => self.work_directly(assignment, stop).await,
            }
        };
        self.member.list_job_during(&assignment.status, pin!(work)).await
    }

    async fn work_directly(
        &self,
        assignment: &Assignment,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let Assignment { job, status, description, keeps_folder, .. } = assignment;
        let mut stop = pin!(stop);

        let prepare = async {
            let copy = if description.sent.is_empty() {
                None
            } else {
                tokio::select! {
                    copy = self.get_files(status, description) => Some(copy?),
                    () = self.until_not_needed(job, status.id) => return Ok(None),
                }
            };

            let changes = copy.as_ref().map(|copy| copy.changes.clone());
            let executor =
                Executor::new(&self.host, assignment.plan().await?, changes, *keeps_folder);
            Ok::<_, Error>(Some((executor.await.map_err(unfit_machine_error)?, copy)))
        };

        let prepared = tokio::select! {
            prepared = prepare => prepared?,
            () = &mut stop => None,
        };
        let Some((executor, _copy)) = prepared else { return Ok(()) };

        let ready =
            HostCapacity { slots: Some(self.host.settings.slots), ..executor.offered_capacity() };
        self.member.dispatch(assignment, CommandSite::Here(Box::new(executor)), &ready, stop).await
    }

    /// Files take the same way to the submitter's own tasks as to any other.
    async fn work_over_local_link(
        &self,
        assignment: &Assignment,
        submitter: &Submitter,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let (near, far) = Link::in_process_pair();

        let work = async {
            let mut stop = pin!(stop);
            let submitter = Submitter { lease: Duration::MAX, ..submitter.clone() };
            let start =
                RemoteHost::start(near, assignment.plan().await?, &submitter, async { false });
            let (remote, ready) = tokio::select! {
                started = start => started.map_err(|setback| match setback {
                    AttemptError::OfMachine(reason) => unfit_machine_error(reason),
                    _ => unfit_machine_error("it has stopped".to_owned()),
                })?,
                () = &mut stop => return Ok(()),
            };

            let _closing = scopeguard::guard(remote.clone(), |remote| remote.contact.link.close());
            let ready = HostCapacity { slots: Some(self.host.settings.slots), ..ready };
            self.member.dispatch(assignment, CommandSite::Linked(remote), &ready, stop).await
        };

        tokio::join!(work, agent::serve(&self.host, far, agent::SlotOwner::OfSubmitter)).0
    }

    /// Lends the host to the job's submitter, which has the files and so holds the tasks.
    async fn serve_submitter(&self, assignment: &Assignment) -> Result<(), Error> {
        let Assignment { job, status, .. } = assignment;
        let address = &self.host.settings.files.address;
        let mut meeting =
            address.share(&self.member.client, &assignment.meeting_name()).meet(Side::Guest);

        loop {
            let connection = tokio::select! {
                biased;
                () = self.member.worker.slots().draining() => return Ok(()),
                () = self.until_not_needed(job, status.id) => return Ok(()),
                connection = meeting.next() => connection?,
            };

            let link = Link::new(connection, Mode::Server);
            if let Some(reason) = agent::serve(&self.host, link, agent::SlotOwner::OfHost).await {
                return Err(unfit_machine_error(reason));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn get_files(
        &self,
        status: &Status,
        description: &Description,
    ) -> Result<LocalCopy, Error> {
        let name = &*status.name;
        let get = || {
            let on_wait =
                || self.member.warn(name, format!("`{name}` waits for room in the cache"));
            LocalCopy::fetch(
                (&self.member.client, name),
                &self.host.settings.files,
                &description.sent,
                on_wait,
            )
        };

        if self.waits_for_earlier_job(status).await {
            // The submitter may wait for this copy, and the earlier job for its room.
            let _serving = get().await?.into_peers();
            while self.waits_for_earlier_job(status).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        get().await
    }

    /// Returns whether the job waits for an earlier one that can still succeed.
    async fn waits_for_earlier_job(&self, status: &Status) -> bool {
        let job = CommandJob::new(&self.member.client, &status.name);
        matches!(job.may_start(status).await, Ok(false))
    }

    /// Waits until other machines have done the job, or this one drains.
    async fn until_not_needed(&self, job: &CommandJob, id: u32) {
        let is_open = |status: Option<Status>| {
            status.is_some_and(|status| status.id == id && !status.phase.has_stopped())
        };
        while !self.is_draining() && job.status().await.map_or(true, is_open) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the error by which a worker leaves a job that other machines may still run.
pub(crate) fn unfit_machine_error(reason: String) -> Error {
    Error::new(ErrorKind::Unsupported, reason)
}
