//! Takes one task from its claim to its result, wherever its command runs.

#![expect(clippy::result_large_err, reason = "a failed task has an output, as a finished one has")]

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_work::jobs::{Failed, Task};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::colleagues::OtherMachines;
use super::gate::ClaimGate;
use super::health::MachineHealth;
use super::remote_runs::RemoteRun;
use super::retries::{Retries, RetryLocation};
use super::{Assignment, MachineWorker, RemoteHost, Submitter};
use crate::history::input_files_stamp;
use crate::host::{CommandContext, Executor};
use crate::link::Link;
use crate::origin::StreamId;
use crate::protocol::{AttemptError, AttemptResult, Completion, HostCapacity, JobPlan, RunOrder};
use crate::recording::OutputRecording;
use crate::spool::Spool;
use crate::stored::{CommandJob, Input, Output, Text};

/// How long a machine that has given a task back claims none, so that another can take that task.
const PAUSE_AFTER_HAND_BACK: Duration = Duration::from_secs(1);
/// How long a task that waits for another machine is delayed, so that it does not block the others.
const DECLINED_TASK_DELAY: Duration = Duration::from_millis(250);
/// For how many lease times a command goes on after its task has lost the lease. The task is
/// usually claimed again in that time.
const GRACE_LEASES: u32 = 2;

type TaskResult<T = Output> = Result<T, Failed<Output>>;

/// Where commands run.
pub(crate) enum CommandSite {
    Here(Box<Executor>),
    Linked(Arc<RemoteHost>),
}

/// The tasks of one job on one machine.
pub(super) struct Dispatcher {
    pub(super) gate: Arc<ClaimGate>,
    machine: String,
    job: CommandJob,
    site: CommandSite,
    submitter: Option<Submitter>,
    retries: Retries,
    /// A host can run commands whose tasks the worker of another machine holds.
    slots: Semaphore,
    /// The earliest start of the next command, for `--delay`.
    next_start: Mutex<Instant>,
}

/// A run of a command that has ended.
pub(super) struct EndedRun {
    verdict: AttemptResult,
    recording: OutputRecording,
    /// The claim and the machine that have started it.
    task: Task<Input>,
    dispatcher: Arc<Dispatcher>,
}

impl CommandSite {
    fn link(&self) -> Option<&Link> {
        match self {
            Self::Here(_) => None,
            Self::Linked(remote) => Some(&remote.contact.link),
        }
    }

    fn recording(&self) -> OutputRecording {
        let folder = match self {
            Self::Here(executor) => executor.plan.parameters.scratch_folder(),
            Self::Linked(_) => std::env::temp_dir(),
        };
        OutputRecording::new(self.plan().limits, folder)
    }

    fn plan(&self) -> &JobPlan {
        match self {
            Self::Here(executor) => &executor.plan,
            Self::Linked(remote) => &remote.plan,
        }
    }
}

impl Dispatcher {
    pub(super) fn new(
        member: &Arc<MachineWorker>,
        assignment: &Assignment,
        site: CommandSite,
        ready: &HostCapacity,
    ) -> Arc<Self> {
        let colleagues = Arc::new(OtherMachines::new(member, assignment));
        Arc::new(Self {
            gate: Arc::new(ClaimGate::new(
                ready.tasks_max,
                MachineHealth::new(colleagues.clone(), assignment),
            )),
            machine: member.name.clone(),
            job: assignment.job.clone(),
            retries: Retries::new(colleagues, site.plan()),
            slots: Semaphore::new(ready.tasks_at_once() as usize),
            site,
            submitter: assignment.submitter.clone(),
            next_start: Mutex::new(Instant::now()),
        })
    }

    pub(super) async fn handle_task(self: Arc<Self>, task: Task<Input>) -> TaskResult {
        if task.index < self.site.plan().parameters.printed_tasks() {
            return Ok(Output::skipped());
        }

        let health = &self.gate.health;
        let mut history = self.retries.read_history(task.index).await;
        if self.find_remote_run(&task).is_none()
            && let Some(decline) =
                self.retries.leave_to_other_machine(&history, health.is_failing()).await
        {
            if decline.is_idle {
                self.gate.close_for(PAUSE_AFTER_HAND_BACK);
            }
            return Err(Failed::postpone(DECLINED_TASK_DELAY, "it has failed on this machine"));
        }

        loop {
            if self.find_remote_run(&task).is_none() {
                self.wait_for_turn(&task).await?;
            }

            let began = Instant::now();
            let ended = health
                .observe_task(Box::pin(self.run_or_rejoin(&task, history.lacked_room)))
                .await?;
            let EndedRun { verdict, recording, task: started, dispatcher } = ended;

            let is_final = matches!(verdict, Err(AttemptError::OfTask(_)));
            history.lacked_room = matches!(verdict, Err(AttemptError::NoRoom(_)));
            let ran = match verdict {
                Ok(ran) => ran,
                Err(setback) => Completion {
                    failure: Some(dispatcher.handle_attempt_error(setback).await?),
                    ..Completion::default()
                },
            };

            match &ran.failure {
                None => health.note_success().await,
                Some(_) if is_final => {}
                Some(reason) => {
                    let next = self
                        .retries
                        .record_failure_and_route(&mut history, health.is_failing())
                        .await;
                    if next == RetryLocation::Here {
                        continue;
                    }
                    health.note_failure(reason, began.elapsed());
                    if next == RetryLocation::Elsewhere {
                        return Err(Failed::release());
                    }
                }
            }

            self.retries.delete_history(&history).await;
            return dispatcher.store_result(&started, ran, recording).await;
        }
    }

    /// Runs the command, unless it still runs from an earlier claim of this process.
    async fn run_or_rejoin(
        self: &Arc<Self>,
        task: &Task<Input>,
        runs_alone: bool,
    ) -> TaskResult<EndedRun> {
        let Some(submitter) = &self.submitter else {
            return Ok(self
                .clone()
                .run_and_record(task.clone(), runs_alone, task.stopping())
                .await);
        };

        let remote_run = match (self.find_remote_run(task), self.site.link()) {
            (Some(remote_run), _) => remote_run,
            (None, Some(link)) if link.is_resumable() => {
                let stop = CancellationToken::new();
                let run = self.clone().run_and_record(
                    task.clone(),
                    runs_alone,
                    stop.clone().cancelled_owned(),
                );
                submitter.remote_runs.add(task.index, Box::pin(run), stop)
            }
            (None, _) => {
                return Ok(self
                    .clone()
                    .run_and_record(task.clone(), runs_alone, task.stopping())
                    .await);
            }
        };
        let grace = submitter.lease.saturating_mul(GRACE_LEASES);
        remote_run.wait_for_result(task, grace).await.ok_or_else(Failed::release)
    }

    fn find_remote_run(&self, task: &Task<Input>) -> Option<Arc<RemoteRun>> {
        self.submitter.as_ref()?.remote_runs.find(task.index)
    }

    async fn run_and_record(
        self: Arc<Self>,
        task: Task<Input>,
        runs_alone: bool,
        stop: impl Future<Output = ()>,
    ) -> EndedRun {
        let recording = self.site.recording();
        let verdict = self.run_once(&task, runs_alone, &recording, stop).await;
        EndedRun { verdict, recording, task, dispatcher: self }
    }

    async fn run_once(
        &self,
        task: &Task<Input>,
        runs_alone: bool,
        recording: &OutputRecording,
        stop: impl Future<Output = ()>,
    ) -> AttemptResult {
        let mut order = RunOrder {
            index: task.index,
            attempt: task.attempt,
            token: task.token.number(),
            input: task.input.clone(),
            transfers: Vec::new(),
            returns: Vec::new(),
            patterns: Vec::new(),
            runs_alone,
        };

        let submitter = self.submitter.as_ref();
        let feed = submitter
            .map_or(Ok(None), |submitter| submitter.origin.add_paths_and_block(&mut order))?;
        let live = submitter.and_then(|submitter| submitter.live.as_ref());
        let _shown = live.map(|live| live.show(task, recording.spools()));

        match &self.site {
            CommandSite::Here(executor) => {
                let admitted = executor.admission.admit(&order, None, task.stopping()).await?;
                let placement =
                    CommandContext { admitted: &admitted, folder: None, feed, recording };
                executor.run(&order, placement, stop).await
            }
            CommandSite::Linked(remote) if remote.contact.link.is_disconnected() => {
                Err(AttemptError::Busy)
            }
            CommandSite::Linked(remote) => {
                let mut stop = pin!(stop);
                let _slot = tokio::select! {
                    slot = self.slots.acquire() => slot,
                    () = &mut stop => return Err(AttemptError::Stopped),
                };
                remote.run(&order, feed, recording, stop).await
            }
        }
    }

    /// Returns why the task has failed, or gives it back if it is not to blame.
    async fn handle_attempt_error(&self, setback: AttemptError) -> TaskResult<String> {
        match setback {
            AttemptError::OfTask(reason) | AttemptError::NoRoom(reason) => return Ok(reason),
            AttemptError::OfMachine(reason) => return Err(Failed::hand_back(reason)),
            AttemptError::OfSubmitter(reason) => {
                self.submitter.iter().for_each(|submitter| submitter.origin.fail(&reason))
            }
            AttemptError::Busy | AttemptError::Stopped => {}
            AttemptError::Lost => {
                if let CommandSite::Linked(remote) = &self.site
                    && remote.contact.close_and_check_crashed().await
                {
                    self.gate.close_for(PAUSE_AFTER_HAND_BACK);
                    return Err(Failed::crash(format!("its worker on {} has died", self.machine)));
                }
            }
        }

        self.gate.close_for(PAUSE_AFTER_HAND_BACK);
        Err(Failed::release())
    }

    async fn store_result(
        &self,
        task: &Task<Input>,
        ran: Completion,
        recording: OutputRecording,
    ) -> TaskResult {
        let Completion { mut output, mut failure, is_whole } = ran;
        output.machine.clone_from(&self.machine);
        output.token = task.token.number();

        let description = &self.site.plan().description;
        output.stdout_checksum = description.reads_blocks.then(|| recording.stdout_checksum());
        if failure.is_none() && description.runs_in_place() {
            // It blocks no more than the start of a command in that folder, and a thread costs a
            // short task a tenth of its time.
            output.inputs_stamp = input_files_stamp(&task.input, description.folder.as_path());
        }

        let name_bytes = output.matches.iter().map(Text::stored_size).sum();
        let diverts = |stream, spool: &Spool| {
            let key = StreamId { index: task.index, token: output.token, stream };
            self.submitter
                .as_ref()
                .is_some_and(|submitter| submitter.origin.transit.keep_for_printer(key, spool))
        };

        match recording.store(&self.job, is_whole, name_bytes, diverts).await {
            Ok(streams) => [output.stdout, output.stderr] = streams,
            Err(error) => failure = Some(format!("cannot store the output: {error}")),
        }

        match failure {
            None => Ok(output),
            Some(reason) => Err(Failed::with_output(reason, output)),
        }
    }

    async fn wait_for_turn(&self, task: &Task<Input>) -> TaskResult<()> {
        let transit = self.submitter.as_ref().map(|submitter| &submitter.origin.transit);
        if let Some(transit) = transit.filter(|transit| transit.is_bypassing()) {
            // The printer can wait for a task that has gone back, and that needs this slot.
            let room = timeout(PAUSE_AFTER_HAND_BACK, transit.wait_for_room(task.index));
            room.await.map_err(|_| Failed::release())?;
        }

        let Some(delay) = self.site.plan().parameters.delay else { return Ok(()) };
        let start = {
            let mut next = self.next_start.lock();
            let start = Instant::now().max(*next);
            *next = start + delay;
            start
        };
        tokio::select! {
            () = sleep_until(start) => Ok(()),
            () = task.stopping() => Err(Failed::release()),
        }
    }
}
