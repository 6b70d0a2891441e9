//! A job of commands: what is stored for it, and how a worker runs one task.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use althing::jobs::{Failed, Job, Status, Task};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_json::json;
use tokio::process::Command;

use super::template::{Expanded, Row, Template, Values};
use crate::failure::Failure;
use crate::output::{bytes_from_json, json_bytes};
use crate::runner::{Capture, Runner};

/// Maximum standard output of a task in bytes. As base64 it still fits in a result.
const STDOUT_BYTES_MAX: usize = 700 << 10;
/// Maximum size of text as a JSON string. It is that of the largest output as base64.
const TEXT_BYTES_MAX: usize = STDOUT_BYTES_MAX / 3 * 4;
/// The number of last bytes of standard error that a result keeps.
const STDERR_BYTES_KEPT: usize = 8 << 10;

/// A job whose tasks are commands.
pub(super) type CommandJob = Job<Input, Output>;

/// The inputs of one task, each as its columns.
pub(super) type Input = Vec<Vec<Text>>;

/// Bytes that are a JSON string if they are UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Text(pub(super) Vec<u8>);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // An escape takes up to six bytes, so base64 is shorter for such text.
        let escapes = self.0.iter().filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
        let growth: usize =
            escapes.map(|byte| if b"\n\t\r\"\\".contains(byte) { 1 } else { 5 }).sum();
        match self.0.len() + growth > TEXT_BYTES_MAX {
            true => json!({ "b64": STANDARD.encode(&self.0) }).serialize(serializer),
            false => json_bytes(&self.0).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        bytes_from_json(&value).map(Self).ok_or_else(|| de::Error::custom("expected text"))
    }
}

/// The description of a job of commands.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) command: Vec<Text>,
    /// The submitter's working folder. A worker without that folder uses its own.
    pub(super) folder: Text,
}

impl Description {
    /// Returns `None` if the job's tasks are not commands.
    pub(super) fn of(status: &Status) -> Option<Self> {
        let description: Self = serde_json::from_value(status.description.clone()).ok()?;
        (!description.command.is_empty()).then_some(description)
    }

    pub(super) fn template(&self) -> Template {
        Template::new(&self.command.iter().map(|word| word.0.clone()).collect::<Vec<_>>())
    }
}

/// The result of one command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Output {
    pub(super) exit_code: Option<i32>,
    pub(super) signal: Option<i32>,
    pub(super) stdout: Text,
    pub(super) stderr: Text,
    pub(super) machine: String,
    /// Unix time in seconds.
    pub(super) start: f64,
    pub(super) seconds: f64,
}

pub(super) fn rows(input: &Input) -> Vec<Row> {
    input.iter().map(|row| row.iter().map(|column| column.0.clone()).collect()).collect()
}

/// What the tasks of all jobs in this process share.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    runner: Runner,
    /// Whether each slot number is in use.
    slots: Mutex<Vec<bool>>,
}

impl Machine {
    pub(super) fn new(name: Option<&str>) -> Result<Arc<Self>, Failure> {
        let host = || rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = name.map_or_else(host, str::to_owned);
        Ok(Arc::new(Self { name, runner: Runner::new()?, slots: Mutex::default() }))
    }

    fn take_slot(&self) -> Slot<'_> {
        let mut slots = self.slots.lock();
        let index = slots.iter().position(|is_taken| !is_taken).unwrap_or(slots.len());
        let count = slots.len().max(index + 1);
        slots.resize(count, false);
        slots[index] = true;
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
        self.machine.slots.lock()[self.index] = false;
    }
}

/// Runs the tasks of one job on this machine.
#[derive(Debug)]
pub(super) struct Executor {
    machine: Arc<Machine>,
    job: String,
    template: Template,
    folder: Option<PathBuf>,
}

impl Executor {
    /// Runs in the submitter's folder only if `follows_folder` is set and that folder exists here.
    pub(super) fn new(
        machine: Arc<Machine>,
        job: &str,
        description: &Description,
        follows_folder: bool,
    ) -> Arc<Self> {
        let folder = Path::new(OsStr::from_bytes(&description.folder.0));
        let folder = (follows_folder && folder.is_dir()).then(|| folder.to_owned());
        Arc::new(Self { machine, job: job.to_owned(), template: description.template(), folder })
    }

    pub(super) async fn run(self: Arc<Self>, task: Task<Input>) -> Result<Output, Failed<Output>> {
        let (slot, sequence) = (self.machine.take_slot(), task.index + 1);
        let values = Values { rows: &rows(&task.input), sequence, slot: slot.index as u32 + 1 };
        let Expanded { words, variables } =
            self.template.expand(values).map_err(|refusal| match refusal.hint {
                Some(hint) => format!("{} ({hint})", refusal.message),
                None => refusal.message,
            })?;
        let (program, arguments) = words.split_first().ok_or("the task has no input")?;
        let mut command = Command::new(program);
        command.args(arguments).envs(variables).envs([
            ("ALTHING_JOB", self.job.clone()),
            ("ALTHING_SEQ", sequence.to_string()),
            ("ALTHING_ATTEMPT", task.attempt.to_string()),
            ("ALTHING_TOKEN", task.token.to_string()),
        ]);
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        let (start, began) = (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), Instant::now());
        let captures = [STDOUT_BYTES_MAX, STDERR_BYTES_KEPT].map(Capture::Tail);
        let finished = self.machine.runner.run(&mut command, &[], captures).await;
        let mut output = Output {
            machine: self.machine.name.clone(),
            start: start.as_secs_f64(),
            seconds: began.elapsed().as_secs_f64(),
            ..Output::default()
        };
        let finished = match finished {
            Ok(finished) => finished,
            Err(error) => {
                let reason = format!("cannot run `{}`: {error}", program.display());
                return Err(Failed::with_output(reason, Output { exit_code: Some(127), ..output }));
            }
        };
        if !finished.status.success() && self.machine.runner.is_part_of_stop(finished.status).await
        {
            // The stop cancels this call, which hands the task back.
            std::future::pending::<()>().await;
        }
        let failure = match finished.stdout.total {
            size if size > STDOUT_BYTES_MAX as u64 => Some(format!(
                "the output has {size} bytes, the limit is 700 KiB; write it to a file"
            )),
            _ => (!finished.status.success()).then(|| finished.reason()),
        };
        (output.exit_code, output.signal) = (finished.status.code(), finished.status.signal());
        output.stderr = Text(finished.stderr.bytes);
        // The end of an output must not pass for all of it.
        if finished.stdout.total <= STDOUT_BYTES_MAX as u64 {
            output.stdout = Text(finished.stdout.bytes);
        }
        match failure {
            None => Ok(output),
            Some(reason) => Err(Failed::with_output(reason, output)),
        }
    }
}
