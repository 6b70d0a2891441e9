//! Runs one task, and tells its failure from that of the machine.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use althing_process::{Capture, Finished, blocking};
use althing_text::{format_duration, printable};
use rustix::io::Errno;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::Host;
use super::admission::{TaskLimits, TaskPermits};
use super::feed::{BlockStream, write_feed};
use crate::needs::find_program;
use crate::protocol::{AttemptError, AttemptResult, Completion, HostCapacity, JobPlan, RunOrder};
use crate::recording::{OutputRecording, RecordingError};
use crate::resources::GPU_VARIABLE;
use crate::sent::ChangeWatch;
use crate::stored::{Output, rows};
use crate::template::{Expanded, Template, Values};

/// The number of last bytes of standard error that explain a failure.
const STDERR_TAIL_BYTES: usize = 8 << 10;
/// A worker leaves if more than this many commands find no program before any command has.
const PROGRAM_NOT_FOUND_MAX: u32 = 3;
/// The exit code of a shell that does not find a program.
const EXIT_CODE_NOT_FOUND: i32 = 127;
/// The pause before a start is tried again, while other commands use up a resource.
const START_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a program that has just arrived may count as open for writing. Another command that
/// starts meanwhile holds it for a moment.
const BUSY_PROGRAM_WAIT: Duration = Duration::from_secs(2);

/// Runs the tasks of one job on this machine.
pub(crate) struct Executor {
    pub(crate) admission: TaskLimits,
    host: Arc<Host>,
    pub(crate) plan: JobPlan,
    template: Template,
    environment: Vec<(String, OsString)>,
    /// `None` is this process's folder.
    folder: Option<PathBuf>,
    copy: Option<Arc<ChangeWatch>>,
    warning: Option<String>,
    /// The programs that the submitter has, and this machine lacks.
    missing: Vec<String>,
    /// The number of commands that found no program, or `u32::MAX` once one has.
    not_found: AtomicU32,
}

/// What one command has for itself.
pub(crate) struct CommandContext<'a> {
    pub(crate) admitted: &'a TaskPermits<'a>,
    pub(crate) folder: Option<&'a Path>,
    pub(crate) feed: Option<BlockStream<'a>>,
    pub(crate) recording: &'a OutputRecording,
}

/// Why a command was ended, unless its worker stops or its output cannot be kept.
enum KillReason {
    TimeLimit(Duration),
    NoInput(AttemptError),
}

impl Executor {
    /// Fails with the reason if this machine cannot run the job. With `keeps_folder`, commands run
    /// in this process's folder, and not in the submitter's.
    pub(crate) async fn new(
        host: &Arc<Host>,
        plan: JobPlan,
        copy: Option<Arc<ChangeWatch>>,
        keeps_folder: bool,
    ) -> Result<Self, String> {
        let JobPlan { name, description, parameters, .. } = &plan;
        let is_unset =
            |name: &&String| name.contains(['=', '\0']) || std::env::var_os(name).is_none();
        if let Some(name) = parameters.variables.iter().find(is_unset) {
            return Err(format!(
                "its command reads ${name}, which is not set for this worker; set it there, or \
                 submit the job with --env {name}"
            ));
        }

        if parameters.temporary_folder.is_some() {
            let folder = parameters.scratch_folder();
            let created = tokio::fs::create_dir_all(&folder).await;
            created.map_err(|error| format!("cannot create {folder:?} (--tmpdir): {error}"))?;
        }

        let has_workspaces = description.files.is_some();
        let keeps_folder = keeps_folder || has_workspaces;
        let wanted =
            copy.as_ref().map_or_else(|| description.folder.as_path(), |copy| &copy.folder);
        let own = std::env::current_dir().unwrap_or_default();
        let folder = (!keeps_folder && wanted.is_dir()).then(|| wanted.to_owned());
        let warning = (folder.is_none() && !keeps_folder).then(|| {
            let wanted = wanted.display();
            let own = own.display();
            format!("there is no folder {wanted}, so `{name}` runs in {own}")
        });

        // In this process's own folder, `PWD` stays as it is, because it can spell the path with
        // the links that the user has followed.
        let folder = folder.filter(|folder| *folder != own);

        let start = folder.as_ref().unwrap_or(&own);
        let path = description.environment.get("PATH");
        let is_missing = |name: &&String| {
            let travels = has_workspaces && name.contains('/') && !name.starts_with('/');
            !travels && find_program(name.as_bytes(), start, path).is_none()
        };
        let missing = parameters.programs.iter().filter(is_missing).cloned().collect();

        let has_gpus = parameters.resources.is_some_and(|needs| needs.gpus.is_some());
        // With `--gpus`, the job's variable lists all GPUs, and each task gets a variable with only
        // its own.
        let environment = description
            .environment
            .iter()
            .filter(|variable| !has_gpus || variable.0 != GPU_VARIABLE);

        Ok(Self {
            admission: TaskLimits::new(host, &plan).await?,
            host: host.clone(),
            template: description.template(),
            environment: environment
                .map(|(name, value)| (name.clone(), OsStr::from_bytes(&value.0).into()))
                .collect(),
            missing,
            folder,
            copy,
            warning,
            not_found: AtomicU32::new(0),
            plan,
        })
    }

    pub(crate) fn offered_capacity(&self) -> HostCapacity {
        HostCapacity {
            name: self.host.settings.name.clone(),
            cores: self.admission.cores,
            slots: None,
            tasks_max: self.admission.tasks_max,
            warning: self.warning.clone(),
        }
    }

    /// Runs the command once, until it ends or `stop` resolves.
    pub(crate) async fn run(
        &self,
        order: &RunOrder,
        placement: CommandContext<'_>,
        stop: impl Future<Output = ()>,
    ) -> AttemptResult {
        let slot = self.host.tasks.occupy_slot(self.plan.id, order.index + 1);
        let command = self.build_command(order, &placement, slot.index as u32 + 1);
        let verdict =
            self.run_command(command.map_err(AttemptError::OfTask)?, placement, stop).await;
        self.require_sent_unchanged().await?;
        verdict
    }

    /// After a change, a task may have read wrong files, or written a result that would be lost.
    async fn require_sent_unchanged(&self) -> Result<(), AttemptError> {
        let Some(copy) = self.copy.clone().filter(|copy| !copy.is_quiet()) else { return Ok(()) };
        let Some(path) = blocking(move || copy.last_change()).await else { return Ok(()) };
        Err(AttemptError::OfMachine(format!(
            "a task or another program has changed the sent files at {path:?}; tasks must write \
             elsewhere, as into `mktemp -d` or a path of --return"
        )))
    }

    fn build_command(
        &self,
        order: &RunOrder,
        placement: &CommandContext<'_>,
        slot: u32,
    ) -> Result<Command, String> {
        let sequence = order.index + 1;
        let expanded = self.template.expand(Values::new(&rows(&order.input), sequence, slot));
        let Expanded { words, variables } = expanded.map_err(|refusal| refusal.to_line())?;
        let (program, arguments) = words.split_first().ok_or("the task has no input")?;

        let mut command = Command::new(program);
        command.envs(placement.admitted.grant.iter().flat_map(|grant| grant.variables()));
        command.args(arguments).envs(self.environment.iter().cloned()).envs(variables).envs([
            ("ALTHING_JOB", self.plan.name.clone()),
            ("ALTHING_SEQ", sequence.to_string()),
            ("ALTHING_ATTEMPT", order.attempt.to_string()),
            ("ALTHING_TOKEN", order.token.to_string()),
            ("PARALLEL_SEQ", sequence.to_string()),
            ("PARALLEL_JOBSLOT", slot.to_string()),
        ]);

        if self.copy.is_some() {
            // As root, Python would put its cache beside each module that it imports.
            command.env("PYTHONDONTWRITEBYTECODE", "1");
        }
        if let Some(folder) = placement.folder.or(self.folder.as_deref()) {
            command.current_dir(folder).env("PWD", folder);
        }
        Ok(command)
    }

    async fn run_command(
        &self,
        mut command: Command,
        CommandContext { mut feed, recording, .. }: CommandContext<'_>,
        stop: impl Future<Output = ()>,
    ) -> AttemptResult {
        let start = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let began = Instant::now();
        let mut stop = pin!(stop);

        let finished = loop {
            let finished =
                self.spawn_and_wait(&mut command, feed.as_mut(), recording, &mut stop).await;
            match finished.as_ref().err().and_then(Errno::from_io_error) {
                Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM)
                    if self.host.is_busy() => {}
                Some(Errno::TXTBSY) if began.elapsed() < BUSY_PROGRAM_WAIT => {}
                _ => break finished,
            }
            sleep(START_RETRY_PAUSE).await;
        };

        let mut output = Output {
            start: start.as_secs_f64(),
            seconds: began.elapsed().as_secs_f64(),
            warning: self.warning.clone(),
            ..Output::default()
        };

        let (finished, cut) = match finished {
            Ok(finished) => finished,
            Err(error) => {
                let program = printable(command.as_std().get_program().as_bytes());
                let reason = format!("cannot run `{program}`: {error}");
                if !self.is_fault_of_input(&error)
                    || self.count_not_found(Some(EXIT_CODE_NOT_FOUND))
                {
                    return Err(AttemptError::OfMachine(reason));
                }
                output.exit_code = Some(EXIT_CODE_NOT_FOUND);
                return Ok(Completion { output, failure: Some(reason), is_whole: true });
            }
        };

        let recorded = recording.append_stderr_tail(&finished.stderr);
        let is_whole = recorded.is_ok();
        let failure = match (recorded, cut) {
            (_, Some(KillReason::NoInput(setback))) => return Err(setback),
            (Err(RecordingError::OfTask(reason)), _) => Some(reason),
            (Err(RecordingError::OfMachine(reason)), _) => {
                return Err(AttemptError::OfMachine(reason));
            }
            (_, Some(KillReason::TimeLimit(limit))) => {
                Some(format!("the time limit of {} has passed", format_duration(limit)))
            }
            _ => self.classify_exit(&finished, began.elapsed()).await?,
        };

        output.is_cut_short = finished.was_terminated;
        output.exit_code = finished.status.code();
        output.signal = finished.status.signal();
        Ok(Completion { output, failure, is_whole })
    }

    async fn spawn_and_wait(
        &self,
        command: &mut Command,
        feed: Option<&mut BlockStream<'_>>,
        recording: &OutputRecording,
        stop: impl Future<Output = ()>,
    ) -> io::Result<(Finished, Option<KillReason>)> {
        let passes = (
            |bytes: &[u8]| recording.add_stdout(bytes),
            |bytes: &[u8]| recording.add_stderr(bytes),
        );
        let captures = [
            Capture::TailAndPass(0, &passes.0),
            Capture::TailAndPass(STDERR_TAIL_BYTES, &passes.1),
        ];

        let mut input = None;
        command.stdin(Stdio::null());
        if let Some(feed) = feed {
            let (reader, writer) = io::pipe()?;
            command.stdin(reader);
            input = Some((feed, Arc::new(writer)));
        }

        let mut cut = None;
        let end = async {
            let limit = self.plan.parameters.time_limit;
            cut = tokio::select! {
                () = stop => None,
                () = recording.failed() => None,
                () = sleep(limit.unwrap_or_default()), if limit.is_some() => {
                    limit.map(KillReason::TimeLimit)
                }
                Err(setback) = write_feed(&mut input) => Some(KillReason::NoInput(setback)),
            };
        };

        let commands = &self.host.commands;
        commands.fetch_add(1, Ordering::Relaxed);
        let _running = scopeguard::guard((), |()| _ = commands.fetch_sub(1, Ordering::Relaxed));
        let finished = self.host.settings.runner.run_with_own_input(command, captures, end).await?;
        Ok((finished, cut))
    }

    fn is_fault_of_input(&self, error: &io::Error) -> bool {
        match Errno::from_io_error(error) {
            Some(Errno::TOOBIG) | None => true,
            Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM) => false,
            Some(_) => self.template.program().is_none(),
        }
    }

    /// Returns why a command that was not cut short has failed, or hands its task back.
    async fn classify_exit(
        &self,
        finished: &Finished,
        time: Duration,
    ) -> Result<Option<String>, AttemptError> {
        let status = finished.status;
        if finished.was_terminated {
            return Err(AttemptError::Stopped);
        }

        let is_stopped = match status.success() {
            true if self.host.settings.has_grace => false,
            true => self.host.settings.runner.may_be_part_of_stop(time).await,
            false => self.host.settings.runner.is_part_of_stop(status).await,
        };
        if is_stopped {
            self.host.settings.worker.stop();
            return Err(AttemptError::Stopped);
        }

        // In a pipeline, only the message of a shell or a wrapper shows that a program is missing.
        let errors = String::from_utf8_lossy(&finished.stderr);
        let is_named = |name: &&String| {
            let lines = errors
                .lines()
                .filter(|line| line.contains("not found") || line.contains("No such file"));
            lines.flat_map(|line| line.split([' ', ':', '\'', '‘', '’'])).any(|word| word == *name)
        };
        let named = self.missing.iter().find(is_named);
        if let Some(name) = named
            .or_else(|| self.missing.first().filter(|_| status.code() == Some(EXIT_CODE_NOT_FOUND)))
        {
            return Err(AttemptError::OfMachine(format!(
                "cannot run `{name}`: there is no such program"
            )));
        }

        if self.count_not_found(status.code()) {
            let reason = finished.reason();
            return Err(AttemptError::OfMachine(format!(
                "no command has found its program: {reason}"
            )));
        }
        Ok((!status.success()).then(|| finished.reason()))
    }

    /// Counts an exit code. Returns whether too many commands, and all so far, found no program.
    fn count_not_found(&self, code: Option<i32>) -> bool {
        let count = |count: u32| {
            Some(if code == Some(EXIT_CODE_NOT_FOUND) { count.saturating_add(1) } else { u32::MAX })
        };
        let before = self.not_found.try_update(Ordering::Relaxed, Ordering::Relaxed, count);
        code == Some(EXIT_CODE_NOT_FOUND)
            && before.is_ok_and(|count| (PROGRAM_NOT_FOUND_MAX..u32::MAX).contains(&count))
    }
}
