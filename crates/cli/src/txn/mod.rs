//! `althing txn`: transactions over services, coordinated here; and what transactions have left
//! prepared in databases, whoever began them.

mod api;
mod description;
mod grpc;
mod orphans;
mod probes;
mod serve;
mod show;
mod simulate;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use althing::services::{Coordinator, Saga, Status};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::duration;
use crate::engine::EngineArguments;
use crate::failure::{Failure, Kind};
use crate::input;
use crate::output::{Format, print_json, redact};
use orphans::{OrphansArguments, ResolveArguments, SweepArguments};
use serve::ServeArguments;
use simulate::SimulateArguments;

/// The commands of `althing txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// Coordinate sagas and reservations over services that speak HTTP
    Serve(ServeArguments),
    /// Take a saga in, from a file of JSON or from the standard input
    #[command(after_help = "\
Example of a file; the second step waits for the first:
  { \"steps\": [
    { \"do\": \"http://stock/take\", \"undo\": \"http://stock/put\", \"body\": { \"item\": 7 } },
    { \"do\": \"http://bank/charge\", \"undo\": \"http://bank/refund\" } ] }

It is carried out by whoever runs `althing txn serve` on the same engine.")]
    Submit(SubmitArguments),
    /// Show all transactions over services
    #[command(after_help = "Example:\n  althing txn list --engine sqlite:txn.db --state running")]
    List(ListArguments),
    /// Show one, with what each service has answered
    #[command(after_help = "Example:\n  althing txn show order-17 --engine sqlite:txn.db")]
    Show(OneArguments),
    /// Undo a transaction that has not ended
    #[command(after_help = "Example:\n  althing txn cancel order-17 --engine sqlite:txn.db")]
    Cancel(OneArguments),
    /// Forget one that has ended; after a week that happens by itself
    #[command(after_help = "Example:\n  althing txn forget order-17 --engine sqlite:txn.db")]
    Forget(OneArguments),
    /// Show what databases have prepared and hold locks for, whoever began it
    Orphans(OrphansArguments),
    /// Commit or roll back by hand what a database has prepared
    Resolve(ResolveArguments),
    /// Resolve what the transactions of a decision log have left, as the log says
    Sweep(SweepArguments),
    /// Live simulated transactions under a protocol, and look who decides what
    Simulate(SimulateArguments),
}

/// Arguments of `althing txn submit`.
#[derive(Args, Debug)]
pub(crate) struct SubmitArguments {
    /// Its name. The same name again is the same transaction
    id: String,
    /// The file; `-` is the standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Undo it if it has not ended after so long, as in 30s or 5m
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    undo_after: Option<std::time::Duration>,
    #[command(flatten)]
    engine: EngineArguments,
}

/// Arguments of `althing txn list`.
#[derive(Args, Debug)]
pub(crate) struct ListArguments {
    /// Only those in this state: open, running, done or undone
    #[arg(long, value_parser = input::one_of(&["open", "running", "done", "undone"]))]
    state: Option<String>,
    #[command(flatten)]
    engine: EngineArguments,
}

/// One transaction.
#[derive(Args, Debug)]
pub(crate) struct OneArguments {
    /// Its name
    id: String,
    #[command(flatten)]
    engine: EngineArguments,
}

/// Does what the command says.
pub(crate) async fn run(global: &GlobalArguments, command: TxnCommand) -> Result<Outcome, Failure> {
    match command {
        TxnCommand::Serve(arguments) => serve::run(global, arguments).await,
        TxnCommand::Submit(arguments) => submit(global, arguments).await,
        TxnCommand::List(ListArguments { state, engine }) => {
            let mut found = coordinator(global, &engine).await?.list().await?;
            found.retain(|status| state.as_ref().is_none_or(|state| state == status.state));
            show::list(global.format(), &found)
        }
        TxnCommand::Show(OneArguments { id, engine }) => {
            let found = coordinator(global, &engine).await?.status(&id).await?;
            show::one(global.format(), &found.ok_or_else(|| missing(&id))?)
        }
        TxnCommand::Cancel(OneArguments { id, engine }) => {
            let coordinator = coordinator(global, &engine).await?;
            coordinator.status(&id).await?.ok_or_else(|| missing(&id))?;
            coordinator.cancel(&id).await?;
            done(global, &json!({ "cancelled": id }))
        }
        TxnCommand::Forget(OneArguments { id, engine }) => {
            let is_gone = coordinator(global, &engine).await?.forget(&id).await?;
            if is_gone { done(global, &json!({ "forgotten": id })) } else { Err(missing(&id)) }
        }
        TxnCommand::Orphans(arguments) => orphans::show(global, arguments).await,
        TxnCommand::Resolve(arguments) => orphans::resolve(global, arguments).await,
        TxnCommand::Sweep(arguments) => orphans::sweep(global, arguments).await,
        TxnCommand::Simulate(arguments) => simulate::run(global, arguments),
    }
}

async fn coordinator(
    global: &GlobalArguments,
    engine: &EngineArguments,
) -> Result<Coordinator, Failure> {
    Ok(Coordinator::new(&engine.connect(global).await?))
}

fn missing(id: &str) -> Failure {
    Failure::new(Kind::NotFound, format!("there is no transaction {id}"))
}

async fn submit(global: &GlobalArguments, arguments: SubmitArguments) -> Result<Outcome, Failure> {
    let SubmitArguments { id, file, undo_after, engine } = arguments;
    let text = read_plan(&id, &file)?;
    // A mistake in the file is reported before the engine is opened.
    serde_json::from_str::<Saga>(&text).map_err(invalid_plan)?;
    coordinator(global, &engine).await?.submit_json(&id, &text, undo_after).await?;
    done(global, &json!({ "submitted": id }))
}

/// Reads a saga as strict JSON.
fn read_plan(id: &str, file: &Path) -> Result<String, Failure> {
    let is_stdin = file.as_os_str() == "-";
    let absent = || {
        Failure::usage("there is no saga on the standard input")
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
    input::strict_json(&text).map_err(invalid_plan)
}

fn invalid_plan(cause: impl std::fmt::Display) -> Failure {
    Failure::usage("the saga cannot be read")
        .cause(redact(&cause.to_string()))
        .hint("`althing txn submit --help` has an example")
}

/// Says what was done to whoever reads JSON; to people, silence says that it worked.
fn done(global: &GlobalArguments, what: &serde_json::Value) -> Result<Outcome, Failure> {
    if global.format() == Format::Json {
        print_json(what)?;
    }
    Ok(Outcome::Done)
}

/// A list of transactions as JSON. It is built as text, which keeps numbers exact.
fn list_json(found: &[Status]) -> String {
    let items: Vec<String> = found.iter().map(Status::to_json).collect();
    format!(r#"{{"transactions":[{}]}}"#, items.join(","))
}
