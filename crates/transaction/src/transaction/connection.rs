//! The driver-independent SQL connection trait, with implementations for PostgreSQL and MySQL.

use std::fmt;

use async_trait::async_trait;

use super::dialect::Dialect;

/// A SQL connection that can take part in transactions. Implement it to support another driver or
/// pool.
#[async_trait]
pub trait Connection: Send + Sync + 'static {
    /// The SQL dialect of the database.
    const DIALECT: Dialect;

    /// Runs statements without arguments in one round trip. Returns the last non-empty result set
    /// as text, with NULL as the empty string.
    ///
    /// # Errors
    /// A statement failed, or the connection broke.
    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError>;

    /// Sends statements without waiting for the response (pipelining). Returns `false`, and sends
    /// nothing, if the driver does not support that.
    fn send(&mut self, statements: &str) -> bool {
        let _ = statements;
        false
    }

    /// Returns whether the connection is unusable: closed, or waiting for the response to a
    /// cancelled statement that the driver cannot skip.
    fn is_closed(&self) -> bool;

    /// Discards a connection that may have an open transaction. The default drops it. If dropping
    /// returns the connection to a pool, override this to roll back or close it first.
    fn abandon(self)
    where
        Self: Sized,
    {
    }
}

/// Checks that the next response on a connection belongs to the next statement.
///
/// After a cancelled statement, a MySQL driver can return each response for the statement that
/// follows it. The PostgreSQL drivers skip the responses to cancelled statements.
pub(super) async fn check_in_sync<C: Connection>(connection: &mut C) -> Result<(), StatementError> {
    if C::DIALECT != Dialect::MySql {
        return Ok(());
    }
    let nonce = format!("{:x}", rand::random::<u64>());
    match connection.run(&format!("SELECT '{nonce}'")).await {
        Ok(rows) if rows == [[nonce]] => Ok(()),
        Ok(_) => Err(StatementError::out_of_sync()),
        // The error code could belong to the cancelled statement.
        Err(error) => Err(StatementError { code: None, ..error }),
    }
}

/// Runs statements outside a branch and leaves the session's settings unchanged.
///
/// With `autocommit = 0`, MySQL would leave a transaction open and refuse the next `XA` statement.
pub(super) async fn run_autocommitted<C: Connection>(
    connection: &mut C,
    statements: &str,
) -> Result<Vec<Vec<String>>, StatementError> {
    if C::DIALECT != Dialect::MySql {
        return connection.run(statements).await;
    }

    let enable = "SET @althing_autocommit = @@autocommit, autocommit = 1";
    let response = connection.run(&format!("{enable}; {statements}")).await;
    if !matches!(response, Err(StatementError { code: None, .. })) {
        let restored = connection.run("SET autocommit = @althing_autocommit").await;
        restored.map_err(|error| StatementError { code: None, ..error })?;
    }
    response
}

/// A connection with a statement in flight. Dropping it discards the connection, so that an error
/// or a cancelled call cannot return it to a pool.
pub(super) struct DiscardOnDrop<C: Connection>(Option<C>);

impl<C: Connection> DiscardOnDrop<C> {
    pub(super) const fn new(connection: C) -> Self {
        Self(Some(connection))
    }

    pub(super) const fn connection(&mut self) -> &mut C {
        self.0.as_mut().expect("only `into_inner` and `drop` take it")
    }

    /// Returns the connection after its last response has arrived.
    pub(super) fn into_inner(mut self) -> C {
        self.0.take().expect("only `into_inner` and `drop` take it")
    }
}

impl<C: Connection> Drop for DiscardOnDrop<C> {
    fn drop(&mut self) {
        if let Some(connection) = self.0.take() {
            connection.abandon();
        }
    }
}

/// Collects the last non-empty result set of a multi-statement query.
#[cfg(any(feature = "postgres", feature = "sqlx"))]
#[derive(Default)]
pub(super) struct LastResultSet {
    rows: Vec<Vec<String>>,
    has_ended: bool,
}

#[cfg(any(feature = "postgres", feature = "sqlx"))]
impl LastResultSet {
    pub(super) fn push(&mut self, row: Vec<String>) {
        if std::mem::take(&mut self.has_ended) {
            self.rows.clear();
        }
        self.rows.push(row);
    }

    /// Marks the end of one statement's rows.
    pub(super) const fn end_statement(&mut self) {
        self.has_ended = true;
    }

    pub(super) fn into_rows(self) -> Vec<Vec<String>> {
        self.rows
    }
}

/// An error from a SQL statement or its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementError {
    /// The database's error code: a SQLSTATE for PostgreSQL, a number for MySQL and SQLite. `None`
    /// if there was no definite response, so the statement may have taken effect.
    pub code: Option<String>,
    /// The error message of the database or driver.
    pub message: String,
}

impl StatementError {
    pub(super) fn out_of_sync() -> Self {
        let message = "a statement was cancelled or interrupted before its response arrived";
        Self { code: None, message: message.to_owned() }
    }

    pub(super) fn timed_out() -> Self {
        Self { code: None, message: "timed out waiting for a response".to_owned() }
    }

    /// Returns whether the error has this code.
    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.code.as_deref() == Some(code)
    }
}

impl fmt::Display for StatementError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for StatementError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.refusal()
    }
}

#[cfg(feature = "postgres")]
mod postgres {
    use std::ops::Deref;

    use futures_util::future::FutureExt as _;
    use tokio::runtime::Handle;
    use tokio_postgres::error::{DbError, Severity, SqlState};
    use tokio_postgres::{Client, SimpleQueryMessage};

    use super::{Connection, Dialect, LastResultSet, StatementError, async_trait};

    #[async_trait]
    impl Connection for Client {
        const DIALECT: Dialect = Dialect::Postgres;

        async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
            run(self, statements).await
        }

        fn send(&mut self, statements: &str) -> bool {
            // The first poll queues the request, and the driver sends it in the background.
            self.simple_query(statements).now_or_never().is_none()
        }

        fn is_closed(&self) -> bool {
            Self::is_closed(self)
        }
    }

    /// Adapts a pooled `tokio-postgres` connection: any type that dereferences to a [`Client`].
    #[derive(Debug)]
    pub struct Pooled<T>(pub T);

    #[async_trait]
    impl<T: Deref<Target = Client> + Send + Sync + 'static> Connection for Pooled<T> {
        const DIALECT: Dialect = Dialect::Postgres;

        async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
            run(&self.0, statements).await
        }

        fn is_closed(&self) -> bool {
            self.0.is_closed()
        }

        fn abandon(self) {
            // Without a runtime the program is exiting, which closes its connections.
            if let Ok(runtime) = Handle::try_current() {
                runtime.spawn(althing_spawn::boxed(async move {
                    // If the rollback fails, the connection is broken and its pool discards it.
                    let _ = run(&self.0, "ROLLBACK").await;
                }));
            }
        }
    }

    async fn run(client: &Client, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        let response = client.simple_query(statements).await.map_err(|error| {
            let reported = error.as_db_error();
            let severity = reported.and_then(DbError::parsed_severity);
            // A fatal error during a commit does not show whether the commit happened.
            let ends_session = matches!(severity, Some(Severity::Fatal | Severity::Panic));
            let code = error.code().filter(|_| !ends_session);
            StatementError {
                code: code.map(SqlState::code).map(str::to_owned),
                message: reported
                    .map_or_else(|| error.to_string(), |reported| reported.message().to_owned()),
            }
        })?;

        let mut rows = LastResultSet::default();
        for message in response {
            if let SimpleQueryMessage::Row(row) = message {
                let text = |column| row.get(column).unwrap_or_default().to_owned();
                rows.push((0..row.len()).map(text).collect());
            } else {
                rows.end_statement();
            }
        }
        Ok(rows.into_rows())
    }
}

#[cfg(feature = "postgres")]
pub use postgres::Pooled;

#[cfg(feature = "mysql")]
mod mysql {
    use futures_util::future::FutureExt as _;
    use mysql_async::prelude::Queryable as _;
    use mysql_async::{Conn, Value};

    use super::{Connection, Dialect, StatementError, async_trait};

    #[async_trait]
    impl Connection for Conn {
        const DIALECT: Dialect = Dialect::MySql;

        async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
            if self.is_disconnected() {
                return Err(StatementError::out_of_sync());
            }
            let convert = |error: mysql_async::Error| match error {
                mysql_async::Error::Server(reported) => StatementError {
                    code: Some(reported.code.to_string()),
                    message: reported.message,
                },
                _ => StatementError { code: None, message: error.to_string() },
            };

            let mut rows = Vec::new();
            let mut results = self.query_iter(statements).await.map_err(convert)?;
            loop {
                // `is_empty` is also true if an error is pending, so collect once more.
                let is_last = results.is_empty();
                let found: Vec<mysql_async::Row> = results.collect().await.map_err(convert)?;
                if !found.is_empty() {
                    let row =
                        |row: mysql_async::Row| row.unwrap().iter().map(value_to_string).collect();
                    rows = found.into_iter().map(row).collect();
                }
                if is_last {
                    return Ok(rows);
                }
            }
        }

        fn is_closed(&self) -> bool {
            // The driver also reports this from a cancelled statement until the next one.
            self.is_disconnected()
        }

        fn abandon(self) {
            // The first poll marks the connection as closed, so that its pool discards it.
            let _ = self.disconnect().now_or_never();
        }
    }

    /// Converts a value of the text protocol, in which every value except NULL is bytes.
    fn value_to_string(value: &Value) -> String {
        match value {
            Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            _ => String::new(),
        }
    }
}
