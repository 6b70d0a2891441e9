//! `althing outbox`: creates and inspects the outbox of a database, and relays its messages.

mod relay;
mod status;

use althing::outbox::{Dialect, Outbox};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{Format, note, print, print_json};

/// Subcommands of `althing outbox`.
#[derive(Debug, Subcommand)]
pub(crate) enum OutboxCommand {
    /// Create the tables althing_outbox and althing_inbox, or upgrade them
    #[command(after_help = "Example:\n  althing outbox init --from postgres://shop@db/shop")]
    Init {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        trigger: Trigger,
    },
    /// Print the statements that create the tables, for a migration
    #[command(after_help = "Example:\n  althing outbox schema postgres > migrations/7_outbox.sql")]
    Schema {
        /// Kind of database
        database: Database,
        #[command(flatten)]
        trigger: Trigger,
    },
    /// Move messages from the outbox to their queues, until a signal arrives
    Relay(relay::RelayArguments),
    /// Count the waiting and the refused rows of each queue, and say why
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

/// The `--notify` option.
#[derive(Args, Debug)]
pub(crate) struct Trigger {
    /// Add a trigger by which each transaction wakes the relays, on PostgreSQL. Such commits take
    /// turns on the whole server
    #[arg(long)]
    notify: bool,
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
        OutboxCommand::Init { source, trigger } => {
            let outbox = source.open().await?;
            outbox.create_tables().await?;
            if trigger.notify {
                outbox.create_trigger().await?;
            }
            note(format, "the tables althing_outbox and althing_inbox exist");
        }
        OutboxCommand::Schema { database, trigger } => {
            let dialect = match database {
                Database::Postgres => Dialect::Postgres,
                Database::Mysql => Dialect::MySql,
                Database::Sqlite => Dialect::Sqlite,
            };
            let trigger = if trigger.notify { dialect.trigger()? } else { "" };
            let schema = [dialect.schema(), trigger].concat();
            match format {
                Format::Json => print_json(json!({ "schema": schema }))?,
                Format::Table | Format::Raw => print(schema.as_bytes())?,
            }
        }
        OutboxCommand::Relay(arguments) => relay::run(global, &arguments).await?,
        OutboxCommand::Status(source) => status::run(&source.open().await?, format).await?,
        OutboxCommand::Retry(source) => {
            source.open().await?.retry_refused().await?;
            note(format, "the refused rows are waiting for a relay again");
        }
    }
    Ok(Outcome::Done)
}
