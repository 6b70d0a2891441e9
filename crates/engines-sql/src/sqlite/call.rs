//! Everything that the engine asks of its file.

use rusqlite::{Connection, Result};

use super::file::changes_nothing;
use super::messages;
use super::room::require_room;
use super::routines::{self, Tables};
use super::statements;
use crate::sql::{Request, Row, Value, message_requests};

#[derive(Clone, Debug)]
pub(super) enum Call {
    Locks(Request),
    Queues(message_requests::Request),
    /// Creates or migrates the tables of message queues.
    InstallQueues,
    /// Lists the tokens of all members.
    Tokens,
    /// Waits and fails as sending the largest message does, and changes nothing.
    ProbeWrites,
    /// One statement on the outbox.
    Outbox {
        statement: String,
        arguments: Vec<Value>,
    },
}

impl Call {
    pub(super) fn may_be_read_only(&self) -> bool {
        match self {
            Self::Locks(request) => routines::is_read_only(request),
            Self::Queues(request) => messages::may_be_read_only(request),
            Self::ProbeWrites => false,
            Self::InstallQueues | Self::Tokens => true,
            Self::Outbox { statement, .. } => statement.starts_with("SELECT"),
        }
    }

    /// Returns whether the response `rows` must wait until the change survives a machine crash.
    pub(super) const fn needs_sync(&self, rows: &[Row]) -> bool {
        match self {
            Self::Locks(request) => !rows.is_empty() && routines::needs_sync(request),
            Self::Queues(request) => messages::needs_sync(request),
            Self::InstallQueues | Self::Outbox { .. } => true,
            Self::Tokens | Self::ProbeWrites => false,
        }
    }

    /// Like [`Self::run`], but returns `None` if something must be written first.
    pub(super) fn run_if_read_only(
        &self,
        connection: &Connection,
        prefix: &str,
    ) -> Result<Option<Vec<Row>>> {
        match self {
            Self::Queues(request) => messages::run_if_read_only(connection, prefix, request),
            Self::Outbox { .. } => self.run(connection, prefix).map(Some),
            Self::InstallQueues => {
                let install = || messages::install(connection, prefix);
                Ok(changes_nothing(connection, install)?.then(Vec::new))
            }
            _ if Tables { connection, prefix }.has_expired_rows()? => Ok(None),
            _ => self.run(connection, prefix).map(Some),
        }
    }

    pub(super) fn run(&self, connection: &Connection, prefix: &str) -> Result<Vec<Row>> {
        match self {
            Self::Locks(request) => Tables { connection, prefix }.run(request),
            Self::Queues(request) => messages::run(connection, prefix, request),
            Self::InstallQueues => messages::install(connection, prefix).map(|()| Vec::new()),
            Self::Tokens => Tables { connection, prefix }.tokens(),
            Self::Outbox { statement, arguments } => {
                statements::run(connection, statement, arguments)
            }
            Self::ProbeWrites => require_room(connection, 1 << 20).map(|()| Vec::new()),
        }
    }
}
