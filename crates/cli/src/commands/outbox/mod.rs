//! `althing outbox`: creates and inspects the outbox of a database, and relays its messages.

mod prune;
mod relay;
mod status;

use althing::outbox::{Dialect, Outbox};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{Format, note, print, print_json};

/// Subcommands of `althing outbox`.
#[derive(Debug, Subcommand)]
pub(crate) enum OutboxCommand {
    /// Create the tables althing_outbox and althing_inbox, or upgrade them
    #[command(after_help = "Example:\n  althing outbox init --from postgres://shop@db/shop")]
    Init {
        #[command(flatten)]
        source: OutboxDatabase,
        #[command(flatten)]
        trigger: Trigger,
    },
    /// Print the statements that create the tables, for a migration
    #[command(after_help = "Example:\n  althing outbox schema postgres > migrations/7_outbox.sql")]
    Schema {
        /// Kind of database
        #[arg(value_parser = input::enum_parser::<Database>())]
        database: Database,
        #[command(flatten)]
        trigger: Trigger,
    },
    /// Move messages from the outbox to their queues, until a signal arrives
    Relay(relay::RelayArguments),
    /// Count the waiting and the refused rows of each queue, and say why
    #[command(after_help = "Example:\n  althing outbox list --from sqlite:shop.db -o json")]
    List(OutboxDatabase),
    /// Offer the refused rows to the relays again
    #[command(after_help = "Example:\n  althing outbox retry --from mysql://shop@db/shop")]
    Retry(OutboxDatabase),
    /// Delete old IDs from the inbox
    Prune(prune::PruneArguments),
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
pub(crate) struct OutboxDatabase {
    /// The application's database: postgres://USER@HOST/DB, mysql://USER@HOST/DB or sqlite:FILE.
    /// Without it: --engine, ALTHING_OUTBOX_FROM or ALTHING_ENGINE
    #[arg(long, value_name = "URL")]
    from: Option<String>,
}

impl OutboxDatabase {
    async fn open(&self, global: &GlobalArguments) -> Result<Outbox, Failure> {
        let store =
            global.store.resolve_own("--from", self.from.as_deref(), "ALTHING_OUTBOX_FROM")?;
        Ok(Outbox::open(&store.secret_url()).await?)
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
            let outbox = source.open(global).await?;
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
        OutboxCommand::Prune(arguments) => prune::run(global, &arguments).await?,
        OutboxCommand::List(source) => status::run(&source.open(global).await?, format).await?,
        OutboxCommand::Retry(source) => {
            source.open(global).await?.retry_refused().await?;
            note(format, "the refused rows are waiting for a relay again");
        }
    }
    Ok(Outcome::Done)
}
