//! Opens connections to PostgreSQL and runs queries for the connection pool.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::Error;
use async_trait::async_trait;
use tokio::task::AbortHandle;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Connection, Socket, Statement};

use super::errors;
use super::tls::{Stream, Tls};
use crate::sql::{Driver, Row, Value};

/// Error codes with which connection poolers reject per-session startup options.
const POOLER_REJECTIONS: [SqlState; 2] =
    [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED];

/// Starts a query that each connection prepares once. The types of its arguments never change.
pub(super) const FREQUENT: &str = "/* frequent */ ";
/// Error codes that say that the session is not the one that has prepared a statement.
const FOREIGN_SESSION: [SqlState; 2] =
    [SqlState::INVALID_SQL_STATEMENT_NAME, SqlState::DUPLICATE_PSTATEMENT];

/// Connection factory for one PostgreSQL server or a list of failover hosts.
pub(super) struct Postgres {
    config: Config,
    tls: Tls,
    server: String,
    is_behind_pooler: AtomicBool,
    can_prepare: AtomicBool,
}

/// A client and the task that drives its socket.
pub(super) struct PoolConnection {
    client: Client,
    task: AbortHandle,
    prepared: HashMap<String, Statement>,
}

impl Postgres {
    pub(super) fn new(config: Config, tls: Tls, address: &str) -> Self {
        let server = format!("PostgreSQL at {address}");
        Self { config, tls, server, is_behind_pooler: false.into(), can_prepare: false.into() }
    }

    /// Records that the connections lead straight to the server, so they keep prepared statements.
    pub(super) fn allow_preparing(&self) {
        self.can_prepare.store(true, Ordering::Relaxed);
    }

    /// Returns whether a connection pooler has rejected the startup options. Some poolers drop
    /// options silently; only a query to the server detects those.
    pub(super) fn is_behind_pooler(&self) -> bool {
        self.is_behind_pooler.load(Ordering::Relaxed)
    }

    /// Opens a connection outside the pool. The caller must drive it.
    pub(super) async fn connect_unpooled(
        &self,
    ) -> Result<(Client, Connection<Socket, Stream>), Error> {
        self.connect_with_options("-c default_transaction_isolation=read\\ committed").await
    }

    /// Opens a connection with these startup options, or without them behind a pooler.
    async fn connect_with_options(
        &self,
        options: &str,
    ) -> Result<(Client, Connection<Socket, Stream>), Error> {
        if !self.is_behind_pooler() {
            let mut config = self.config.clone();
            // The last value of a setting applies, so these override the URL's.
            config.options(
                format!("{} {options}", self.config.get_options().unwrap_or_default()).trim(),
            );
            match self.tls.connect(config).await {
                // A pooler rejects options that would leak to the next user of the connection.
                Err(error) if error.code().is_some_and(|code| POOLER_REJECTIONS.contains(code)) => {
                    self.is_behind_pooler.store(true, Ordering::Relaxed);
                }
                connected => return connected.map_err(|error| self.connect_error(error)),
            }
        }
        self.tls.connect(self.config.clone()).await.map_err(|error| self.connect_error(error))
    }

    /// Opens a dedicated session that is read-only outside explicit transactions. Falls back to an
    /// ordinary session if that is not possible. The setting `althing.session` shows which it is.
    pub(super) async fn connect_for_transactions(&self) -> Result<Client, Error> {
        // Failover finds the writable host by the read-only setting, so it cannot be used then.
        let is_single_host = self.config.get_target_session_attrs() == TargetSessionAttrs::Any;
        let options = match is_single_host {
            true => "-c default_transaction_read_only=on -c althing.session=own",
            false => "",
        };
        let (client, connection) = self.connect_with_options(options).await?;
        // The task ends when the client is dropped or the connection times out.
        tokio::spawn(connection);
        Ok(client)
    }

    fn connect_error(&self, error: tokio_postgres::Error) -> Error {
        errors::connect_error(error, &self.server)
    }
}

impl PoolConnection {
    async fn query_prepared(
        &mut self,
        query: &str,
        arguments: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<tokio_postgres::Row>, tokio_postgres::Error> {
        let (values, types): (Vec<_>, Vec<_>) = arguments.iter().cloned().unzip();
        if !self.prepared.contains_key(query) {
            self.prepared.insert(query.to_owned(), self.client.prepare_typed(query, &types).await?);
        }
        self.client.query(&self.prepared[query], &values).await
    }
}

impl Drop for PoolConnection {
    fn drop(&mut self) {
        // The task could otherwise wait forever for a response.
        self.task.abort();
    }
}

#[async_trait]
impl Driver for Postgres {
    type Connection = PoolConnection;

    fn server_description(&self) -> String {
        self.server.clone()
    }

    async fn connect(&self) -> Result<PoolConnection, Error> {
        let (client, connection) = self.connect_unpooled().await?;
        let task = tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to PostgreSQL closed");
            }
        });
        Ok(PoolConnection { client, task: task.abort_handle(), prepared: HashMap::new() })
    }

    async fn is_open(&self, connected: &mut PoolConnection, _: Duration) -> bool {
        !connected.client.is_closed()
    }

    async fn query(
        &self,
        connected: &mut PoolConnection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        // A multi-statement query takes no arguments and returns no rows.
        if arguments.is_empty() && query.contains(';') {
            let done = connected.client.batch_execute(query).await;
            return done.map(|()| Vec::new()).map_err(errors::query_error);
        }
        let arguments: Vec<_> = arguments.iter().map(to_parameter).collect();
        let mut rows = None;
        if query.starts_with(FREQUENT) && self.can_prepare.load(Ordering::Relaxed) {
            match connected.query_prepared(query, &arguments).await {
                Err(error) if error.code().is_some_and(|code| FOREIGN_SESSION.contains(code)) => {
                    self.can_prepare.store(false, Ordering::Relaxed);
                }
                response => rows = Some(response),
            }
        }
        let rows = match rows {
            Some(rows) => rows,
            None => connected.client.query_typed(query, &arguments).await,
        };
        rows.map_err(errors::query_error)?.iter().map(convert_row).collect()
    }

    fn is_conflict(error: &Error) -> bool {
        matches!(errors::code(error), Some("40001" | "40P01"))
    }
}

fn to_parameter(value: &Value) -> (&(dyn ToSql + Sync), Type) {
    match value {
        // The server infers the type.
        Value::Null => (&None::<String>, Type::UNKNOWN),
        Value::Flag(flag) => (flag, Type::BOOL),
        Value::Number(number) => (number, Type::INT8),
        Value::Text(text) => (text, Type::TEXT),
        Value::Bytes(bytes) => (bytes, Type::BYTEA),
        Value::Numbers(numbers) => (numbers, Type::INT8_ARRAY),
        Value::Texts(texts) => (texts, Type::TEXT_ARRAY),
        Value::Blobs(blobs) => (blobs, Type::BYTEA_ARRAY),
    }
}

fn convert_row(row: &tokio_postgres::Row) -> Result<Row, Error> {
    let value = |(index, column): (usize, &tokio_postgres::Column)| {
        let value = match *column.type_() {
            Type::BOOL => row.try_get::<_, Option<bool>>(index).map(|found| found.map(Value::Flag)),
            Type::INT8 => {
                row.try_get::<_, Option<i64>>(index).map(|found| found.map(Value::Number))
            }
            Type::BYTEA => {
                row.try_get::<_, Option<Vec<u8>>>(index).map(|found| found.map(Value::Bytes))
            }
            Type::TEXT => {
                row.try_get::<_, Option<String>>(index).map(|found| found.map(Value::Text))
            }
            _ => Ok(None),
        };
        value.map(|value| value.unwrap_or(Value::Null)).map_err(errors::decode_error)
    };
    row.columns().iter().enumerate().map(value).collect::<Result<_, _>>().map(Row)
}
