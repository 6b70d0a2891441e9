//! Prints the results of commands, the job log and the progress of a job.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use althing::jobs::{Finished, Status};
use serde_json::{Value, json};

use super::command::{Input, Output, rows};
use super::template::{Expanded, Template, Values};
use crate::failure::{Failure, Kind};
use crate::output::{Format, escaped_json, print_unless_closed, printable};

/// The columns of GNU parallel's `--joblog`.
const JOB_LOG_HEADING: &str =
    "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n";

pub(super) type FinishedCommand = Finished<Input, Output>;

/// Returns whether [`print_result`] writes anything.
pub(super) fn has_text(task: &FinishedCommand, format: Format) -> bool {
    let has_output = |it: &Output| !it.stdout.0.is_empty() || !it.stderr.0.is_empty();
    format == Format::Json || task.failure.is_some() || task.output.as_ref().is_some_and(has_output)
}

/// Prints a task's output as its command wrote it, or as a line of JSON. Returns `false` if
/// standard output is closed.
pub(super) fn print_result(task: &FinishedCommand, format: Format) -> Result<bool, Failure> {
    if format == Format::Json {
        return print_unless_closed((escaped_json(result_json(task)) + "\n").as_bytes());
    }
    let none = Output::default();
    let Output { stdout, stderr, .. } = task.output.as_ref().unwrap_or(&none);
    let is_open = stdout.0.is_empty() || print_unless_closed(&stdout.0)?;
    // A closed standard error must not stop the command.
    let _ = io::stderr().write_all(&stderr.0);
    if let Some(reason) = &task.failure {
        let (input, reason) = (input_text(&task.input), printable(reason.as_bytes()));
        let _ = writeln!(io::stderr(), "task {} ({input}) failed: {reason}", task.index + 1);
    }
    Ok(is_open)
}

pub(super) fn result_json(task: &FinishedCommand) -> Value {
    let mut document = json!(task.output.clone().unwrap_or_default());
    document["seq"] = json!(task.index + 1);
    document["input"] = json!(task.input.iter().flatten().collect::<Vec<_>>());
    (document["attempts"], document["failure"]) = (json!(task.attempts), json!(task.failure));
    document
}

/// Returns the inputs of a task for a message, shortened.
pub(super) fn input_text(input: &Input) -> String {
    let words: Vec<_> = input.iter().flatten().take(8).map(|word| printable(&word.0)).collect();
    words.join(" ").chars().take(200).collect()
}

/// A file with a line for each finished task.
pub(super) struct JobLog {
    file: File,
    template: Template,
}

impl JobLog {
    pub(super) fn create(path: &Path, template: Template) -> Result<Self, Failure> {
        let mut log = Self { file: File::create(path).map_err(log_failure)?, template };
        log.file.write_all(JOB_LOG_HEADING.as_bytes()).map_err(log_failure).map(|()| log)
    }

    pub(super) fn append(&mut self, task: &FinishedCommand) -> Result<(), Failure> {
        let (sequence, output) = (task.index + 1, task.output.clone().unwrap_or_default());
        let values = Values { rows: &rows(&task.input), sequence, slot: 1 };
        // A refused input had no command.
        let Expanded { words, variables } = self.template.expand(values).unwrap_or_default();
        let variables = variables
            .iter()
            .map(|(name, value)| format!("{name}={}", printable(value.as_encoded_bytes())));
        let command: Vec<_> =
            variables.chain(words.iter().map(|word| printable(word.as_encoded_bytes()))).collect();
        let Output { machine, start, seconds, stdout, signal, exit_code, .. } = output;
        // A task that failed without an exit code of its own must not read as a success.
        let code = match (exit_code, signal, &task.failure) {
            (Some(code @ 1..), ..) => code,
            (_, None, Some(_)) => -1,
            _ => 0,
        };
        let line = format!(
            "{sequence}\t{}\t{start:.3}\t{seconds:10.3}\t0\t{}\t{code}\t{}\t{}\n",
            printable(machine.as_bytes()),
            stdout.0.len(),
            signal.unwrap_or(0),
            command.join(" "),
        );
        self.file.write_all(line.as_bytes()).map_err(log_failure)
    }
}

fn log_failure(error: io::Error) -> Failure {
    Failure::new(Kind::Other, "cannot write the file of --joblog").cause(error)
}

/// Returns the counts of a job in one line.
pub(super) fn counts_text(status: &Status) -> String {
    let Status { done, failed, running, open, cancelled, .. } = status;
    let text = format!("{done} done, {failed} failed, {running} running, {open} open");
    match (status.missing(), cancelled) {
        (0, 0) => text,
        (0, _) => format!("{text}, {cancelled} cancelled"),
        (missing, _) => format!("{text}, {missing} missing"),
    }
}

pub(super) fn status_json(status: &Status) -> Value {
    json!({
        "name": status.name,
        "phase": status.phase.name(),
        "total": status.total,
        "done": status.done,
        "failed": status.failed,
        "running": status.running,
        "open": status.open,
        "cancelled": status.cancelled,
        "missing": status.missing(),
        "after": status.after,
        "retention_seconds": status.retention.as_secs(),
        "command": status.description.get("command"),
    })
}
