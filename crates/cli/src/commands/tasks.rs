//! `althing task`: shows and cancels a task or a flow that has a record.

use althing::tasks::{State, Status, Submitted};
use althing::{Althing, AsClient as _};
use clap::{Args, Subcommand};
use serde_json::json;
use serde_json::value::RawValue;

use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, confirm, print_item, print_json};

const FIELDS: [&str; 11] = [
    "id",
    "task",
    "queue",
    "state",
    "progress",
    "result",
    "error",
    "workers",
    "sent_at",
    "started_at",
    "ended_at",
];

/// Subcommands of `althing task`.
#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Show the state, the progress and the result
    #[command(after_help = "Example:\n  althing task show report-7")]
    Show(Target),
    /// Delete the task, or the steps of the flow
    #[command(after_help = "\
Exits with 3 if it has ended already.

Example:
  althing task cancel report-7")]
    Cancel(Target),
}

/// One submission.
#[derive(Args, Debug)]
pub(crate) struct Target {
    /// ID of a flow, or of a task that was submitted with a kept result
    id: String,
    /// Name of the task, if several have this ID
    #[arg(long)]
    task: Option<String>,
    /// Take the flow, if a task has this ID too
    #[arg(long, conflicts_with = "task")]
    flow: bool,
}

/// Runs an `althing task` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: TaskCommand,
) -> Result<Outcome, Failure> {
    let althing = global.connect().await?;
    let format = global.format();
    match command {
        TaskCommand::Show(target) => {
            let (_, status) = target.find(&althing).await?;
            show(&status, format)?;
        }
        TaskCommand::Cancel(target) => {
            global.store.name_at_exit();
            let (submitted, _) = target.find(&althing).await?;
            cancel(&submitted, &target.id, format).await?;
        }
    }
    Ok(Outcome::Done)
}

impl Target {
    async fn find(&self, althing: &Althing) -> Result<(Submitted, Status), Failure> {
        let mut found = Vec::new();
        for submitted in Submitted::find_all(althing.as_client(), &self.id).await? {
            let status = submitted.status().await?;
            let is_any_fine = self.task.is_none() && !self.flow;
            if is_any_fine || status.task == self.task {
                found.push((submitted, status));
            }
        }

        if found.len() > 1 {
            let option = |(_, status): &(Submitted, Status)| match &status.task {
                Some(task) => format!("`--task {task}`"),
                None => "`--flow`".to_owned(),
            };
            let options = Vec::from_iter(found.iter().map(option)).join(" or ");
            let message = format!("several submissions have the ID `{}`", self.id);
            return Err(Failure::new(Kind::Usage, message).hint(format!("add {options}")));
        }
        found.pop().ok_or_else(|| {
            Failure::new(Kind::NotFound, format!("no record has the ID `{}`", self.id))
                .cause("a task has one only if it keeps its result")
                .hint("`althing queue peek QUEUE` lists all unfinished tasks")
        })
    }
}

async fn cancel(submitted: &Submitted, id: &str, format: Format) -> Result<(), Failure> {
    let has_deleted = submitted.cancel().await?;
    let state = submitted.status().await?.state;
    if !has_deleted && state != State::Cancelled {
        return Err(Failure::new(Kind::NotFound, format!("`{id}` has ended as {state} already")));
    }

    confirm(format, &format!("cancelled `{id}`"));
    if format == Format::Json { print_json(json!({ "cancelled": id })) } else { Ok(()) }
}

fn show(status: &Status, format: Format) -> Result<(), Failure> {
    let time =
        |time: Option<_>| time.map(|time| humantime::format_rfc3339_millis(time).to_string());
    let error = if status.has_ended { status.failure.as_ref() } else { status.errors.last() };
    let mut item = json!({
        "id": status.id,
        "task": status.task,
        "queue": status.queue,
        "state": status.state.name(),
        "error": error.map(|error| &error.reason),
        "traceback": error.and_then(|error| error.detail.as_ref()),
        "workers": status.workers,
        "sent_at": time(status.sent),
        "started_at": time(status.first_started),
        "ended_at": time(status.ended),
    });

    // These two stay as they were written, because parsing would round a large number.
    let result = status.value.as_ref().map(|value| &*value.json);
    let values = [("progress", status.progress.as_deref()), ("result", result)];
    if format == Format::Json {
        let values =
            values.map(|(name, json)| format!(r#""{name}":{},"#, json.unwrap_or(RawValue::NULL)));
        return print_json(item.to_string().replacen('{', &format!("{{{}", values.concat()), 1));
    }
    values.into_iter().for_each(|(name, json)| item[name] = json.map(RawValue::get).into());
    print_item(format, &FIELDS, &item)
}
