//! `althing txn submit`.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing::services::Plan;
use clap::Args;
use serde_json::json;

use super::{coordinator, print_if_json, show};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{confirm, redact};
use crate::{duration, input};

/// Arguments of `althing txn submit`.
#[derive(Args, Debug)]
pub(crate) struct SubmitArguments {
    /// Transaction ID; submitting the same saga again has no effect
    id: String,
    /// JSON file with the saga; `-` reads standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Roll back the saga if it has not finished within this time
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    undo_after: Option<Duration>,
    /// Wait this long for the outcome; exit with 4 if it is undone, and with 10 if it still runs
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
}

pub(super) async fn run(
    global: &GlobalArguments,
    SubmitArguments { id, file, undo_after, wait }: SubmitArguments,
) -> Result<Outcome, Failure> {
    // A mistake in the file is reported before the engine is opened.
    let mut plan = Plan::from_json(&read_saga(&id, &file)?)
        .map_err(|error| invalid_saga(error.message().trim_start_matches("invalid JSON: ")))?;
    plan.validate()?;
    plan = undo_after.into_iter().fold(plan, Plan::undo_after);
    if let Some(trace) = input::non_blank_env_variable("TRACEPARENT") {
        plan = plan.header("traceparent", trace);
    }
    let coordinator = coordinator(global).await?;
    coordinator.start(&id, plan).await?;
    if let Some(limit) = wait {
        return show::outcome(global.format(), &coordinator, &id, limit).await;
    }
    confirm(global.format(), &format!("submitted `{id}`"));
    print_if_json(global, &json!({ "submitted": id }))
}

/// Reads a saga as strict JSON.
fn read_saga(id: &str, file: &Path) -> Result<String, Failure> {
    let is_stdin = file.as_os_str() == "-";
    let absent = || {
        Failure::usage("no saga on standard input")
            .cause(format!("`{id}` is the ID of the saga, and no file follows it"))
            .hint("althing txn submit ID FILE")
    };
    if is_stdin && std::io::stdin().is_terminal() && id.ends_with(".json") {
        return Err(absent());
    }
    let text = input::read_file_or_stdin(file).map_err(|error| {
        Failure::new(Kind::Other, format!("cannot read {}", file.display())).cause(error)
    })?;
    if is_stdin && text.trim().is_empty() {
        return Err(absent());
    }
    input::to_strict_json(&text).map_err(invalid_saga)
}

fn invalid_saga(cause: impl std::fmt::Display) -> Failure {
    Failure::usage("invalid saga")
        .cause(redact(&cause.to_string()))
        .hint("`althing txn submit --help` has an example")
}
