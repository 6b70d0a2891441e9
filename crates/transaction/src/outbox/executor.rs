//! Runs the statements of the outbox and the inbox on the application's own connection.

use std::error::Error as StdError;

use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;

use super::Dialect;

/// A reference to a connection or a transaction of a database driver. Implement it to support
/// another driver.
#[async_trait]
pub trait Executor: Send {
    /// The kind of database.
    const DIALECT: Dialect;

    /// Runs one statement, and returns the number of rows that it changed.
    ///
    /// # Errors
    /// The statement failed, or the connection broke.
    async fn execute(
        &mut self,
        statement: &'static str,
        parameters: &[Parameter<'_>],
    ) -> Result<u64, Error>;

    /// Checks that the next response belongs to the next statement. After a cancelled statement, a
    /// MySQL driver can return each response for the statement that follows it.
    ///
    /// # Errors
    /// The connection must be closed.
    async fn check_in_sync(&mut self) -> Result<(), Error> {
        Ok(())
    }
}

/// An argument of a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parameter<'a> {
    /// Text, or NULL.
    Text(Option<&'a str>),
    /// A binary string.
    Bytes(&'a [u8]),
    /// A 64-bit integer.
    Number(i64),
}

/// `reported` is the database's own message. Without one, the connection has failed.
fn statement_error(
    reported: Option<String>,
    error: impl StdError + Send + Sync + 'static,
) -> Error {
    let converted = match reported {
        Some(reported) => Error::new(ErrorKind::Server, format!("database error: {reported}"))
            .with_hint("roll back; if a table is missing, run `althing outbox init`"),
        None => Error::new(ErrorKind::Unknown, "the connection to the database failed"),
    };
    converted.with_source(error)
}

/// Fails unless a connection has echoed `nonce`.
#[cfg(any(feature = "mysql", feature = "sqlx"))]
fn check_echo(nonce: &str, echo: Option<Vec<u8>>) -> Result<(), Error> {
    if echo.is_some_and(|echo| echo == nonce.as_bytes()) {
        return Ok(());
    }
    let message = "the connection is broken, or an earlier statement on it was cancelled";
    Err(Error::new(ErrorKind::Unknown, message).with_hint("close the connection"))
}

#[cfg(feature = "sqlite")]
pub(super) fn execute_blocking(
    connection: &rusqlite::Connection,
    statement: &str,
    parameters: &[Parameter<'_>],
) -> Result<u64, Error> {
    let execute = || {
        let mut statement = connection.prepare_cached(statement)?;
        for (index, parameter) in (1_usize..).zip(parameters) {
            match parameter {
                Parameter::Text(text) => statement.raw_bind_parameter(index, text)?,
                Parameter::Bytes(bytes) => statement.raw_bind_parameter(index, bytes)?,
                Parameter::Number(number) => statement.raw_bind_parameter(index, number)?,
            }
        }
        statement.raw_execute()
    };

    let changed = execute().map_err(|error| statement_error(Some(error.to_string()), error))?;
    Ok(changed as u64)
}

#[cfg(feature = "postgres")]
mod postgres {
    use tokio_postgres::types::{ToSql, Type};
    use tokio_postgres::{Client, Transaction};

    use super::{Dialect, Error, Executor, Parameter, async_trait, statement_error};

    #[async_trait]
    impl Executor for &Client {
        const DIALECT: Dialect = Dialect::Postgres;

        async fn execute(
            &mut self,
            statement: &'static str,
            parameters: &[Parameter<'_>],
        ) -> Result<u64, Error> {
            let parameters: Vec<_> = parameters.iter().map(typed).collect();
            // This takes one round trip, and works behind a connection pooler.
            self.execute_typed(statement, &parameters).await.map_err(|error| {
                statement_error(
                    error.as_db_error().map(|reported| reported.message().to_owned()),
                    error,
                )
            })
        }
    }

    #[async_trait]
    impl Executor for &Transaction<'_> {
        const DIALECT: Dialect = Dialect::Postgres;

        async fn execute(
            &mut self,
            statement: &'static str,
            parameters: &[Parameter<'_>],
        ) -> Result<u64, Error> {
            Executor::execute(&mut self.client(), statement, parameters).await
        }
    }

    fn typed<'a>(parameter: &'a Parameter<'_>) -> (&'a (dyn ToSql + Sync), Type) {
        match parameter {
            Parameter::Text(text) => (text, Type::TEXT),
            Parameter::Bytes(bytes) => (bytes, Type::BYTEA),
            Parameter::Number(number) => (number, Type::INT8),
        }
    }
}

#[cfg(feature = "mysql")]
mod mysql {
    use mysql_async::prelude::Queryable as _;
    use mysql_async::{Conn, Row, Transaction, Value};

    use super::{Dialect, Error, Executor, Parameter, async_trait, check_echo, statement_error};

    macro_rules! executors {
        ($($connection:ty),*) => {$(
            #[async_trait]
            impl Executor for &mut $connection {
                const DIALECT: Dialect = Dialect::MySql;

                async fn execute(
                    &mut self,
                    statement: &'static str,
                    parameters: &[Parameter<'_>],
                ) -> Result<u64, Error> {
                    let parameters: Vec<_> = parameters.iter().map(to_mysql_value).collect();
                    self.exec_drop(statement, parameters).await.map_err(convert_error)?;
                    Ok(self.affected_rows())
                }

                async fn check_in_sync(&mut self) -> Result<(), Error> {
                    let nonce = format!("{:x}", rand::random::<u64>());
                    let row = self.query_first::<Row, _>(format!("SELECT '{nonce}'")).await;
                    let echo = row.map_err(convert_error)?.and_then(|row| row.get_opt(0)?.ok());
                    check_echo(&nonce, echo)
                }
            }
        )*};
    }

    executors!(Conn, Transaction<'_>);

    fn to_mysql_value(parameter: &Parameter<'_>) -> Value {
        match *parameter {
            Parameter::Text(text) => text.into(),
            Parameter::Bytes(bytes) => bytes.into(),
            Parameter::Number(number) => number.into(),
        }
    }

    fn convert_error(error: mysql_async::Error) -> Error {
        match &error {
            mysql_async::Error::Server(reported) => {
                statement_error(Some(reported.message.clone()), error)
            }
            _ => statement_error(None, error),
        }
    }
}

#[cfg(feature = "sqlx")]
mod with_sqlx {
    use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, Transaction};

    use super::{Dialect, Error, Executor, Parameter, async_trait, check_echo, statement_error};

    macro_rules! executors {
        ($($reference:ty, $connection:ty, $dialect:ident;)*) => {$(
            #[async_trait]
            impl Executor for &mut $reference {
                const DIALECT: Dialect = Dialect::$dialect;

                async fn execute(
                    &mut self,
                    statement: &'static str,
                    parameters: &[Parameter<'_>],
                ) -> Result<u64, Error> {
                    let mut query = sqlx::query(statement);
                    for parameter in parameters {
                        query = match *parameter {
                            Parameter::Text(text) => query.bind(text),
                            Parameter::Bytes(bytes) => query.bind(bytes),
                            Parameter::Number(number) => query.bind(number),
                        };
                    }
                    let connection: &mut $connection = self;
                    Ok(query.execute(connection).await.map_err(convert_error)?.rows_affected())
                }

                async fn check_in_sync(&mut self) -> Result<(), Error> {
                    if Self::DIALECT != Dialect::MySql {
                        return Ok(());
                    }

                    let nonce = format!("{:x}", rand::random::<u64>());
                    let query = sqlx::raw_sql(AssertSqlSafe(format!("SELECT '{nonce}'")));
                    let connection: &mut $connection = self;
                    let rows = query.fetch_all(connection).await.map_err(convert_error)?;
                    check_echo(&nonce, rows.first().and_then(|row| row.try_get_unchecked(0).ok()))
                }
            }
        )*};
    }

    executors! {
        PgConnection, PgConnection, Postgres;
        Transaction<'_, Postgres>, PgConnection, Postgres;
    }
    #[cfg(feature = "sqlx-mysql")]
    executors! {
        sqlx::MySqlConnection, sqlx::MySqlConnection, MySql;
        Transaction<'_, sqlx::MySql>, sqlx::MySqlConnection, MySql;
    }

    fn convert_error(error: sqlx::Error) -> Error {
        statement_error(
            error.as_database_error().map(|reported| reported.message().to_owned()),
            error,
        )
    }
}
