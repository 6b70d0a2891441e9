//! The numbered migrations that create and change the tables and routines in a user's database.
//!
//! A database has version N of a part if it has the routine `PREFIX_schema_N`, or
//! `PREFIX_queue_schema_N`. Each client looks for the version that it was built with, and runs the
//! missing migrations under a lock. It refuses a database that has the next version.
//!
//! Each part has a folder. `tables_N.sql` is the change of tables that version N has made, and is
//! never edited after a release. `routines.sql` has all current routines. It ends the latest
//! migration, and ends with the routines that mark the versions. A migration follows these rules:
//!
//! - It drops no routine that marks a version, or a client of that version would migrate again.
//! - On MySQL, a changed procedure gets a new name, because an existing one stays as it is.
//! - It can be repeated after an interruption, because MySQL commits each statement.
//! - It takes no longer than a request, so it rewrites no large table.
//!
//! SQLite and Redis need none, because their routines are part of the client.

use althing_engine_api::queue::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, LEASE_EXPIRED_REASON, Message,
};
use althing_engine_api::support::format::Format;
use althing_engine_api::support::turns::{BOOKING_HORIZON, LATENESS_MAX};
use althing_engine_api::{Error, ErrorKind};

use super::outbox::Dialect;
use super::prefix::DEFAULT_PREFIX;

/// The migrations of one part of the schema, for one kind of database.
#[derive(Clone, Debug)]
pub struct Series {
    /// The kind of database.
    pub dialect: Dialect,
    /// The tables and routines that it concerns.
    pub part: Part,
    /// In ascending order. The first one creates everything.
    pub migrations: Vec<Migration>,
}

/// A set of tables and routines with a version of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// Locks, elections, groups and keys. Connecting needs it.
    Locks,
    /// Queues and jobs. Their first use needs it.
    Queues,
}

/// One change of the schema.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The version that it leads to.
    pub version: u32,
    /// Its statements, with `{prefix}` before each name. `$$` separates those of MySQL.
    pub statements: &'static str,
}

impl Series {
    pub(crate) fn latest(&self) -> u32 {
        self.migrations.last().map_or(0, |migration| migration.version)
    }

    pub(crate) fn after(&self, version: u32) -> impl Iterator<Item = &Migration> {
        self.migrations.iter().filter(move |migration| migration.version > version)
    }

    /// Returns the name of the routine that marks `version`.
    pub(crate) fn marker(&self, prefix: &str, version: u32) -> String {
        match self.part {
            Part::Locks => format!("{prefix}_schema_{version}"),
            Part::Queues => format!("{prefix}_queue_schema_{version}"),
        }
    }

    /// Returns whether a database with the version `found` needs migrations. A client that
    /// `only_looks` may not run those of queues.
    pub(crate) fn is_due(&self, prefix: &str, found: u32, only_looks: bool) -> Result<bool, Error> {
        let latest = self.latest();
        Format { subject: "the schema", number: latest }
            .check(self.marker(prefix, found), found)?;
        if found == latest || !only_looks || self.part == Part::Locks {
            return Ok(found < latest);
        }

        if found == 0 {
            return Err(Error::new(ErrorKind::NotFound, "the database has no queues"));
        }
        let message = format!("the tables of queues have version {found}, and need {latest}");
        let hint = format!("start a worker, or {}", self.remedy(prefix, found));
        Err(Error::new(ErrorKind::Server, message).with_hint(hint))
    }

    /// Returns the error for a user who may not migrate from the version `found`.
    pub(crate) fn denied(&self, prefix: &str, found: u32, source: Error) -> Error {
        let verb = if found == 0 { "create" } else { "upgrade" };
        let part = self.part.word();
        let message =
            format!("permission denied: the user may not use or {verb} the tables of {part}");
        let rights = match self.dialect {
            Dialect::Postgres => "on its tables, and USAGE on its sequences",
            _ => "and EXECUTE on the database",
        };
        let remedy = self.remedy(prefix, found);
        let hint = format!("{remedy}; the user needs SELECT, INSERT, UPDATE, DELETE {rights}");
        Error::new(ErrorKind::Denied, message).with_hint(hint).with_source(source)
    }

    /// Says how another user migrates from the version `found`.
    fn remedy(&self, prefix: &str, found: u32) -> String {
        let database = if self.dialect == Dialect::Postgres { "postgres" } else { "mysql" };
        let mut options = match (found, self.part) {
            (0, Part::Locks) => String::new(),
            (0, Part::Queues) => " --only queues".to_owned(),
            _ => format!(" --only {} --after {found}", self.part.word()),
        };
        if prefix != DEFAULT_PREFIX {
            options += &format!(" --prefix {prefix}");
        }
        format!(
            "run the script that `althing schema {database}{options}` prints as the schema's owner"
        )
    }
}

impl Part {
    const fn word(self) -> &'static str {
        match self {
            Self::Locks => "locks",
            Self::Queues => "queues",
        }
    }
}

impl Migration {
    /// Fills in the prefix and the constants of the queue contract.
    pub(crate) fn expand(&self, prefix: &str) -> String {
        self.statements
            .replace("{prefix}", prefix)
            .replace("{rows_max}", &BATCH_MESSAGES_MAX.to_string())
            .replace("{bytes_max}", &BATCH_BYTES_MAX.to_string())
            .replace("{booking_horizon}", &BOOKING_HORIZON.as_micros().to_string())
            .replace("{lateness_max}", &LATENESS_MAX.as_micros().to_string())
            .replace("{generated}", Message::GENERATED_ID_PREFIX)
            .replace("{expired_reason}", &LEASE_EXPIRED_REASON.replace('\'', "''"))
    }
}

/// Explains an error if it says that a migration has given up waiting for its table.
pub(crate) fn if_busy(error: Error) -> Error {
    let texts = ["due to lock timeout", "Lock wait timeout"];
    if !texts.iter().any(|text| format!("{error:?}").contains(text)) {
        return error;
    }
    Error::new(ErrorKind::Server, "cannot upgrade a table while a transaction or a backup uses it")
        .with_hint("try again; if it lasts, look for a synchronous standby that is away")
        .with_source(error)
}
