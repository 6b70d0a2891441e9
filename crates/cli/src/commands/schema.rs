//! `althing schema`: prints the script that creates or upgrades the tables of an SQL engine.

use althing::schema::{self, Dialect};
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::failure::Failure;
use crate::global::GlobalArguments;
use crate::input;
use crate::outcome::Outcome;
use crate::output::{Format, print, print_json};

/// Arguments of `althing schema`.
#[derive(Args, Debug)]
#[command(after_help = "\
A client runs these statements by itself if its user may. Otherwise its error names the options to
use here. `althing outbox schema` prints the outbox.

Examples:
  althing schema postgres | psql --username owner app
  althing schema mysql --only queues --prefix shop | mysql --user root app")]
pub(crate) struct SchemaArguments {
    /// Kind of database
    #[arg(value_parser = input::enum_parser::<Database>())]
    database: Database,
    /// Print only this part
    #[arg(long, value_name = "PART", value_parser = input::enum_parser::<Part>())]
    only: Option<Part>,
    /// Print only the migrations after this version of the part
    #[arg(long, value_name = "VERSION", requires = "only")]
    after: Option<u32>,
    /// The option `prefix` of the engine's URL [default: althing]
    #[arg(long)]
    prefix: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Database {
    #[value(alias = "postgresql")]
    Postgres,
    #[value(alias = "mariadb")]
    Mysql,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Locks, elections, groups and keys; every client needs it
    Locks,
    /// Queues and jobs
    Queues,
}

/// Runs `althing schema`.
pub(crate) fn run(
    global: &GlobalArguments,
    arguments: &SchemaArguments,
) -> Result<Outcome, Failure> {
    let SchemaArguments { database, only, after, prefix } = arguments;
    let dialect = match database {
        Database::Postgres => Dialect::Postgres,
        Database::Mysql => Dialect::MySql,
    };
    let mut script = String::new();
    for (name, part) in [(Part::Locks, schema::Part::Locks), (Part::Queues, schema::Part::Queues)] {
        if only.is_none_or(|only| only == name) {
            script += &schema::script(dialect, part, prefix.as_deref(), after.unwrap_or(0))?;
        }
    }
    match global.format() {
        Format::Json => print_json(json!({ "schema": script }))?,
        Format::Table | Format::Raw => print(script.as_bytes())?,
    }
    Ok(Outcome::Done)
}
