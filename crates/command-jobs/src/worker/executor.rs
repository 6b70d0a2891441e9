//! Runs one task, and tells its failure from that of the machine.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use althing::jobs::{Failed, Limits, Status, Task};
use althing::{Error, ErrorKind};
use althing_process::{Capture, Finished, blocking};
use althing_text::{format_duration, printable};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::process::Command;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, sleep_until};

use super::recording::{Fault, Recording};
use super::{JobSettings, Live, Machine};
use crate::needs::find_program;
use crate::sent::ChangeWatch;
use crate::stored::{CommandJob, Description, Input, Output, Parameters, rows};
use crate::template::{Expanded, Template, Values};

/// The number of last bytes of standard error that explain a failure.
const STDERR_TAIL: usize = 8 << 10;
/// A worker leaves if this many commands find no program before any command has.
const NOT_FOUND_MAX: u32 = 3;
/// The exit code of a shell that does not find a program.
const NOT_FOUND: i32 = 127;
/// The pause before a start is tried again, while other commands use up a resource.
const RESOURCE_PAUSE: Duration = Duration::from_millis(100);

type TaskResult<T = Output> = Result<T, Failed<Output>>;

/// Runs the tasks of one job on this machine.
pub(super) struct Executor {
    machine: Arc<Machine>,
    job: CommandJob,
    name: String,
    id: u32,
    template: Template,
    parameters: Parameters,
    environment: Vec<(String, OsString)>,
    /// `None` is this process's folder.
    folder: Option<PathBuf>,
    copy: Option<Arc<ChangeWatch>>,
    warning: Option<String>,
    /// The programs that the submitter has, and this machine lacks.
    missing: Vec<String>,
    limits: OnceCell<Limits>,
    live: Option<Arc<Live>>,
    /// The earliest start of the next command, for `--delay`.
    next_start: Mutex<Instant>,
    /// The number of commands that found no program, or `u32::MAX` once one has.
    not_found: AtomicU32,
}

/// One run of a command.
struct Try {
    output: Output,
    recording: Recording,
    failure: Option<String>,
}

impl Executor {
    /// Fails with [`ErrorKind::Unsupported`] if a script reads a variable that is not set here.
    pub(super) fn new(
        machine: &Arc<Machine>,
        job: &CommandJob,
        (status, description): (&Status, &Description),
        copy: Option<Arc<ChangeWatch>>,
        settings: JobSettings,
    ) -> Result<Arc<Self>, Error> {
        let parameters = Parameters::of(status);
        let is_unset =
            |name: &&String| name.contains(['=', '\0']) || std::env::var_os(name).is_none();
        if let Some(name) = parameters.variables.iter().find(is_unset) {
            let message = format!(
                "its command reads ${name}, which is not set for this worker; set it there, or \
                 submit the job with --env {name}"
            );
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        let submitters = Path::new(OsStr::from_bytes(&description.folder.0));
        let wanted = copy.as_ref().map_or(submitters, |it| &it.folder);
        let own = std::env::current_dir().unwrap_or_default();
        let folder = (!settings.keeps_folder && wanted.is_dir()).then(|| wanted.to_owned());
        let warning = (folder.is_none() && !settings.keeps_folder).then(|| {
            let name = &status.name;
            let wanted = wanted.display();
            let own = own.display();
            format!("there is no folder {wanted}, so `{name}` runs in {own}")
        });
        warning.iter().for_each(|text| machine.warn(&status.name, text.clone()));
        // The own PWD stays, because it can have the links by which the user has come here.
        let folder = folder.filter(|it| *it != own);
        let start = folder.as_ref().unwrap_or(&own);
        let path = description.environment.get("PATH");
        let is_missing = |name: &&String| find_program(name.as_bytes(), start, path).is_none();
        let environment = description.environment.iter();
        Ok(Arc::new(Self {
            machine: machine.clone(),
            job: job.clone(),
            name: status.name.clone(),
            id: status.id,
            template: description.template(),
            environment: environment
                .map(|(name, it)| (name.clone(), OsStr::from_bytes(&it.0).into()))
                .collect(),
            missing: parameters.programs.iter().filter(is_missing).cloned().collect(),
            parameters,
            folder,
            copy,
            warning,
            limits: OnceCell::new(),
            live: settings.live,
            next_start: Mutex::new(Instant::now()),
            not_found: AtomicU32::new(0),
        }))
    }

    pub(super) async fn run(self: Arc<Self>, task: Task<Input>) -> TaskResult {
        let slot = self.machine.take_slot(self.id, task.index + 1);
        let limits = self.limits.get_or_try_init(|| self.job.limits()).await;
        let limits = *limits.map_err(Failed::hand_back)?;
        let mut command = self.command(&task, slot.index as u32 + 1)?;
        let mut tries_left = self.parameters.tries.unwrap_or(1);
        let Try { mut output, recording, mut failure } = loop {
            self.wait_for_turn(&task).await?;
            let done = self.try_once(&mut command, &task, limits).await;
            self.require_same_copy().await?;
            let done = done?;
            tries_left = tries_left.saturating_sub(1);
            if done.failure.is_none() || tries_left == 0 {
                break done;
            }
        };
        match recording.store(&self.job).await {
            Ok(streams) => [output.stdout, output.stderr] = streams,
            Err(error) => failure = Some(format!("cannot store the output: {error}")),
        }
        match failure {
            None => Ok(output),
            Some(reason) => Err(Failed::with_output(reason, output)),
        }
    }

    /// After a change, a task may have read wrong files, or written a result that would be lost.
    async fn require_same_copy(&self) -> TaskResult<()> {
        let Some(copy) = self.copy.clone().filter(|it| !it.is_quiet()) else { return Ok(()) };
        let Some(path) = blocking(move || copy.last_change()).await else { return Ok(()) };
        Err(Failed::hand_back(format!(
            "a task or another program has changed the sent files at {path:?}; tasks must write \
             elsewhere, as into `mktemp -d`"
        )))
    }

    fn command(&self, task: &Task<Input>, slot: u32) -> Result<Command, String> {
        let sequence = task.index + 1;
        let expanded = self.template.expand(Values::new(&rows(&task.input), sequence, slot));
        let Expanded { words, variables } = expanded.map_err(|refusal| match refusal.hint {
            Some(hint) => format!("{} ({hint})", refusal.message),
            None => refusal.message,
        })?;
        let (program, arguments) = words.split_first().ok_or("the task has no input")?;
        let mut command = Command::new(program);
        command.args(arguments).envs(self.environment.iter().cloned()).envs(variables).envs([
            ("ALTHING_JOB", self.name.clone()),
            ("ALTHING_SEQ", sequence.to_string()),
            ("ALTHING_ATTEMPT", task.attempt.to_string()),
            ("ALTHING_TOKEN", task.token.to_string()),
            ("PARALLEL_SEQ", sequence.to_string()),
            ("PARALLEL_JOBSLOT", slot.to_string()),
        ]);
        if self.copy.is_some() {
            // As root, Python would put its cache beside each module that it imports.
            command.env("PYTHONDONTWRITEBYTECODE", "1");
        }
        if let Some(folder) = &self.folder {
            command.current_dir(folder).env("PWD", folder);
        }
        Ok(command)
    }

    async fn wait_for_turn(&self, task: &Task<Input>) -> TaskResult<()> {
        let Some(delay) = self.parameters.delay else { return Ok(()) };
        let start = {
            let mut next = self.next_start.lock();
            let start = Instant::now().max(*next);
            *next = start + delay;
            start
        };
        tokio::select! {
            () = sleep_until(start) => Ok(()),
            () = task.stopping() => Err(stopped()),
        }
    }

    async fn try_once(
        &self,
        command: &mut Command,
        task: &Task<Input>,
        limits: Limits,
    ) -> TaskResult<Try> {
        let recording = Recording::new(limits);
        let _shown = self.live.as_ref().map(|live| live.show(task, recording.spools()));
        let start = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let began = Instant::now();
        let finished = self.start(command, task, &recording).await;
        let mut output = Output {
            machine: self.machine.name().to_owned(),
            start: start.as_secs_f64(),
            seconds: began.elapsed().as_secs_f64(),
            token: task.token.number(),
            warning: self.warning.clone(),
            ..Output::default()
        };
        let (finished, is_late) = match finished {
            Ok(finished) => finished,
            Err(error) => {
                let program = printable(command.as_std().get_program().as_bytes());
                let reason = format!("cannot run `{program}`: {error}");
                if !self.is_fault_of_input(&error) || self.finds_nothing(Some(NOT_FOUND)) {
                    return Err(Failed::hand_back(reason));
                }
                output.exit_code = Some(NOT_FOUND);
                return Ok(Try { output, recording, failure: Some(reason) });
            }
        };
        let failure = match (recording.end(&finished.stderr), self.parameters.time_limit) {
            (Err(Fault::OfTask(reason)), _) => Some(reason),
            (Err(Fault::OfMachine(reason)), _) => return Err(Failed::hand_back(reason)),
            (_, Some(limit)) if is_late => {
                Some(format!("the time limit of {} has passed", format_duration(limit)))
            }
            _ => self.judge(&finished, began.elapsed()).await?,
        };
        output.is_cut_short = finished.was_terminated;
        (output.exit_code, output.signal) = (finished.status.code(), finished.status.signal());
        Ok(Try { output, recording, failure })
    }

    /// Runs the command. Also returns whether it has reached the time limit.
    async fn start(
        &self,
        command: &mut Command,
        task: &Task<Input>,
        recording: &Recording,
    ) -> io::Result<(Finished, bool)> {
        let passes = (|it: &[u8]| recording.add_stdout(it), |it: &[u8]| recording.add_stderr(it));
        let captures =
            [Capture::TailAndPass(0, &passes.0), Capture::TailAndPass(STDERR_TAIL, &passes.1)];
        let commands = &self.machine.commands;
        loop {
            let mut is_late = false;
            let end = async {
                let limit = self.parameters.time_limit;
                tokio::select! {
                    () = task.stopping() => {}
                    () = recording.failed() => {}
                    () = sleep(limit.unwrap_or_default()), if limit.is_some() => is_late = true,
                }
            };
            commands.fetch_add(1, Ordering::Relaxed);
            let running = scopeguard::guard((), |()| _ = commands.fetch_sub(1, Ordering::Relaxed));
            let finished = self.machine.settings.runner.run(command, &[], captures, end).await;
            drop(running);
            match finished.as_ref().map_err(Errno::from_io_error) {
                Err(Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM))
                    if self.machine.is_busy() =>
                {
                    sleep(RESOURCE_PAUSE).await
                }
                _ => return finished.map(|finished| (finished, is_late)),
            }
        }
    }

    fn is_fault_of_input(&self, error: &io::Error) -> bool {
        match Errno::from_io_error(error) {
            Some(Errno::TOOBIG) | None => true,
            Some(Errno::MFILE | Errno::NFILE | Errno::AGAIN | Errno::NOMEM) => false,
            Some(_) => self.template.program().is_none(),
        }
    }

    /// Returns why a command that was not cut short has failed, or hands its task back.
    async fn judge(&self, finished: &Finished, time: Duration) -> TaskResult<Option<String>> {
        let status = finished.status;
        if finished.was_terminated {
            return Err(stopped());
        }
        let is_stopped = match status.success() {
            true if self.machine.settings.has_grace => false,
            true => self.machine.settings.runner.may_be_part_of_stop(time).await,
            false => self.machine.settings.runner.is_part_of_stop(status).await,
        };
        if is_stopped {
            self.machine.settings.worker.stop();
            return Err(stopped());
        }
        // In a pipeline, only the message of a shell or a wrapper shows that a program is missing.
        let errors = String::from_utf8_lossy(&finished.stderr);
        let is_named = |name: &&String| {
            let lines =
                errors.lines().filter(|it| it.contains("not found") || it.contains("No such file"));
            lines.flat_map(|it| it.split([' ', ':', '\'', '‘', '’'])).any(|word| word == *name)
        };
        let named = self.missing.iter().find(is_named);
        if let Some(name) =
            named.or_else(|| self.missing.first().filter(|_| status.code() == Some(NOT_FOUND)))
        {
            return Err(Failed::hand_back(format!(
                "cannot run `{name}`: there is no such program"
            )));
        }
        if self.finds_nothing(status.code()) {
            let reason = finished.reason();
            return Err(Failed::hand_back(format!("no command has found its program: {reason}")));
        }
        Ok((!status.success()).then(|| finished.reason()))
    }

    /// Counts an exit code. Returns whether too many commands, and all so far, found no program.
    fn finds_nothing(&self, code: Option<i32>) -> bool {
        let count = |count: u32| {
            Some(if code == Some(NOT_FOUND) { count.saturating_add(1) } else { u32::MAX })
        };
        let before = self.not_found.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count);
        code == Some(NOT_FOUND) && before.is_ok_and(|it| (NOT_FOUND_MAX..u32::MAX).contains(&it))
    }
}

fn stopped() -> Failed<Output> {
    Failed::hand_back("the worker stops")
}
