//! `althing txn`: coordinates sagas and TCC transactions, and resolves prepared transactions in
//! databases.

mod access;
mod api;
mod cancel;
mod grpc;
mod hosts;
mod listing;
mod openapi;
mod orphans;
mod repair;
mod serve;
mod show;
mod simulate;
mod submit;

use std::time::Duration;

use althing::services::Coordinator;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::duration;
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, confirm, print_json};
use cancel::CancelArguments;
use listing::ListArguments;
use orphans::{OrphansArguments, ResolveArguments, SweepArguments};
use repair::{RedirectArguments, RetryArguments, SettleArguments};
use serve::ServeArguments;
use simulate::SimulateArguments;
use submit::SubmitArguments;

/// Subcommands of `althing txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// Run a coordinator for sagas and TCC transactions
    Serve(ServeArguments),
    /// Submit a saga
    #[command(after_help = "\
An `althing txn serve` on the same engine executes the saga. By default each step waits for the
previous one. A step can also have `after`, `inputs`, `headers`, `timeout_seconds`, `attempts`,
`backoff_seconds`, `refusals`, `callback_seconds` and `pivot`. The address of a task is
task:QUEUE/NAME, and wait:30m only waits.

Example:
  althing txn submit order-17 --engine sqlite:txn.db <<'EOF'
  { \"steps\": [
      { \"do\": \"http://stock/take\", \"undo\": \"http://stock/put\", \"body\": { \"item\": 7 } },
      { \"do\": \"http://bank/charge\", \"undo\": \"http://bank/refund\" } ] }
  EOF")]
    Submit(SubmitArguments),
    /// List sagas and TCC transactions
    #[command(after_help = "Example:\n  althing txn list --engine sqlite:txn.db --state running")]
    List(ListArguments),
    /// Show a transaction and the state of each step
    #[command(after_help = "Example:\n  althing txn show order-17 --engine sqlite:txn.db")]
    Show(ShowArguments),
    /// Retry the failing calls now
    Retry(RetryArguments),
    /// Correct the address of a call
    Redirect(RedirectArguments),
    /// Mark a call as done by hand
    Settle(SettleArguments),
    /// Cancel and roll back unfinished transactions
    Cancel(CancelArguments),
    /// Delete the record of a finished transaction; automatic after a week
    #[command(after_help = "Example:\n  althing txn delete order-17 --engine sqlite:txn.db")]
    Delete(IdArguments),
    /// List prepared (in-doubt) transactions in databases
    Orphans(OrphansArguments),
    /// Commit or roll back a prepared transaction manually
    Resolve(ResolveArguments),
    /// Resolve prepared transactions according to a decision log
    Sweep(SweepArguments),
    /// Run randomized failure simulations of a commit protocol
    Simulate(SimulateArguments),
}

/// Arguments of `althing txn show`.
#[derive(Args, Debug)]
pub(crate) struct ShowArguments {
    /// Transaction ID
    id: String,
    /// Wait this long for the outcome; exit with 4 if it is undone, and with 10 if it still runs
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait: Option<Duration>,
}

/// The arguments that select one transaction.
#[derive(Args, Debug)]
pub(crate) struct IdArguments {
    /// Transaction ID
    id: String,
}

/// Runs an `althing txn` subcommand.
pub(crate) async fn run(global: &GlobalArguments, command: TxnCommand) -> Result<Outcome, Failure> {
    match command {
        TxnCommand::Serve(arguments) => serve::run(global, arguments).await,
        TxnCommand::Submit(arguments) => submit::run(global, arguments).await,
        TxnCommand::List(arguments) => {
            show::list(global.format(), &arguments.find(&coordinator(global).await?).await?)
        }
        TxnCommand::Show(ShowArguments { id, wait: Some(limit) }) => {
            show::outcome(global.format(), &coordinator(global).await?, &id, limit).await
        }
        TxnCommand::Show(ShowArguments { id, wait: None }) => {
            let found = coordinator(global).await?.status(&id).await?;
            show::details(global.format(), &found.ok_or_else(|| not_found(&id))?)
        }
        TxnCommand::Retry(arguments) => repair::retry(global, arguments).await,
        TxnCommand::Redirect(arguments) => repair::redirect(global, arguments).await,
        TxnCommand::Settle(arguments) => repair::settle(global, arguments).await,
        TxnCommand::Cancel(arguments) => cancel::run(global, arguments).await,
        TxnCommand::Delete(IdArguments { id }) => {
            global.store.name_at_exit();
            let is_gone = coordinator(global).await?.forget(&id).await?;
            if is_gone {
                confirm(global.format(), &format!("deleted `{id}`"));
                print_if_json(global, &json!({ "forgotten": id }))
            } else {
                Err(not_found(&id))
            }
        }
        TxnCommand::Orphans(arguments) => orphans::show(global, arguments).await,
        TxnCommand::Resolve(arguments) => orphans::resolve(global, arguments).await,
        TxnCommand::Sweep(arguments) => orphans::sweep(global, arguments).await,
        TxnCommand::Simulate(arguments) => simulate::run(global, arguments),
    }
}

async fn coordinator(global: &GlobalArguments) -> Result<Coordinator, Failure> {
    Ok(Coordinator::new(&global.connect().await?))
}

fn not_found(id: &str) -> Failure {
    Failure::new(Kind::NotFound, format!("there is no transaction {id}"))
}

/// Prints `what` if the format is JSON. The other formats print nothing on success.
fn print_if_json(global: &GlobalArguments, what: &serde_json::Value) -> Result<Outcome, Failure> {
    if global.format() == Format::Json {
        print_json(what)?;
    }
    Ok(Outcome::Done)
}
