//! `althing outbox`: creates and inspects the outbox of a database, and relays its messages.

mod relay;

use althing::outbox::{Backlog, Dialect, Outbox};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{
    Format, note, print, print_json, print_line, tab_separated_row, table, table_text,
};

/// Subcommands of `althing outbox`.
#[derive(Debug, Subcommand)]
pub(crate) enum OutboxCommand {
    /// Create the tables althing_outbox and althing_inbox if they are missing
    #[command(after_help = "Example:\n  althing outbox init --from postgres://shop@db/shop")]
    Init(Source),
    /// Print the statements that create the tables, for a migration
    #[command(after_help = "Example:\n  althing outbox schema postgres > migrations/7_outbox.sql")]
    Schema {
        /// Kind of database
        database: Database,
    },
    /// Move messages from the outbox to their queues, until a signal arrives
    Relay(relay::RelayArguments),
    /// Count the waiting and the refused rows of each queue
    #[command(after_help = "Example:\n  althing outbox status --from sqlite:shop.db -o json")]
    Status(Source),
    /// Offer the refused rows to the relays again
    #[command(after_help = "Example:\n  althing outbox retry --from mysql://shop@db/shop")]
    Retry(Source),
}

/// The kinds of databases.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Database {
    #[value(alias = "postgresql")]
    Postgres,
    #[value(alias = "mariadb")]
    Mysql,
    Sqlite,
}

/// The `--from` option.
#[derive(Args, Debug)]
pub(crate) struct Source {
    /// The application's database: postgres://USER@HOST/DB, mysql://USER@HOST/DB or sqlite:FILE.
    /// Put a URL with a password in the environment: other users can read command lines
    #[arg(long, value_name = "URL", env = "ALTHING_OUTBOX_FROM", hide_env_values = true)]
    from: String,
}

impl Source {
    async fn open(&self) -> Result<Outbox, Failure> {
        Ok(Outbox::open(&self.from).await?)
    }
}

/// Runs an `althing outbox` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: OutboxCommand,
) -> Result<Outcome, Failure> {
    let format = global.format();
    match command {
        OutboxCommand::Init(source) => {
            source.open().await?.create_tables().await?;
            note(format, "the tables althing_outbox and althing_inbox exist");
        }
        OutboxCommand::Schema { database } => {
            let dialect = match database {
                Database::Postgres => Dialect::Postgres,
                Database::Mysql => Dialect::MySql,
                Database::Sqlite => Dialect::Sqlite,
            };
            match format {
                Format::Json => print_json(json!({ "schema": dialect.schema() }))?,
                Format::Table | Format::Raw => print(dialect.schema().as_bytes())?,
            }
        }
        OutboxCommand::Relay(arguments) => relay::run(global, &arguments).await?,
        OutboxCommand::Status(source) => status(&source.open().await?.backlogs().await?, format)?,
        OutboxCommand::Retry(source) => {
            source.open().await?.retry_refused().await?;
            note(format, "the refused rows are waiting for a relay again");
        }
    }
    Ok(Outcome::Done)
}

fn status(backlogs: &[Backlog], format: Format) -> Result<(), Failure> {
    let cells = |it: &Backlog| {
        let oldest = it.oldest.map_or_else(String::new, |age| format!("{:.1}s", age.as_secs_f64()));
        let reason = it.reason.clone().unwrap_or_default();
        [it.queue.clone(), it.pending.to_string(), oldest, it.refused.to_string(), reason]
    };
    let document = |it: &Backlog| {
        json!({
            "queue": it.queue,
            "pending": it.pending,
            "oldest_seconds": it.oldest.map(|age| age.as_secs_f64()),
            "refused": it.refused,
            "reason": it.reason,
        })
    };
    match format {
        Format::Json => print_json(json!(backlogs.iter().map(document).collect::<Vec<_>>())),
        Format::Table if backlogs.is_empty() => print_line("the outbox is empty"),
        Format::Table => {
            let mut table = table(&["queue", "pending", "oldest", "refused", "reason"]);
            table.add_rows(backlogs.iter().map(cells));
            print(table_text(&table).as_bytes())
        }
        Format::Raw => backlogs.iter().try_for_each(|it| print_line(tab_separated_row(&cells(it)))),
    }
}
