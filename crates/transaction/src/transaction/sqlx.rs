//! Transaction support for sqlx connections.

use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use futures_util::stream::StreamExt as _;
use sqlx::error::DatabaseError;
use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgDatabaseError, PgSeverity};
use sqlx::{
    AssertSqlSafe, ConnectOptions as _, Decode, Either, Executor, PgConnection, Pool, Postgres,
    Row as _,
};

use super::connection::{Connection, LastResultSet, StatementError};
use super::database::Database;
use super::dialect::Dialect;

impl<C: Connection> Database<C> {
    /// Opens a database with the connection options of a sqlx pool. See [`Database::open`] for the
    /// rules on `name`. The connections do not come from the pool, because one that is abandoned
    /// during a transaction must be closed.
    ///
    /// # Errors
    /// [`Database::open`] fails.
    pub async fn from_pool<D>(name: &str, pool: &Pool<D>) -> Result<Self, Error>
    where
        D: sqlx::Database<Connection = C>,
        C: sqlx::Connection<Database = D>,
    {
        /// Maximum idle connections.
        const IDLE_MAX: usize = 16;
        let options = pool.connect_options();
        let dial = move || {
            let options = options.clone();
            Box::pin(async move {
                options.connect().await.map_err(|error| {
                    let message = format!("the database cannot be reached: {error}");
                    Error::new(ErrorKind::Unreachable, message).with_source(error)
                })
            }) as _
        };
        Self::open(name, IDLE_MAX, dial).await
    }
}

#[async_trait]
impl Connection for PgConnection {
    const DIALECT: Dialect = Dialect::Postgres;

    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        let code = |error: &dyn DatabaseError| {
            let error = error.try_downcast_ref::<PgDatabaseError>()?;
            // A fatal error during a commit does not show whether the commit happened.
            let ends_session = matches!(error.severity(), PgSeverity::Fatal | PgSeverity::Panic);
            (!ends_session).then(|| error.code().to_owned())
        };
        run_statements::<Postgres, String>(self, statements, code).await
    }

    fn is_closed(&self) -> bool {
        false
    }
}

#[cfg(feature = "sqlx-mysql")]
#[async_trait]
impl Connection for sqlx::MySqlConnection {
    const DIALECT: Dialect = Dialect::MySql;

    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        let code = |error: &dyn DatabaseError| {
            let error = error.try_downcast_ref::<sqlx::mysql::MySqlDatabaseError>()?;
            Some(error.number().to_string())
        };
        run_statements::<sqlx::MySql, Vec<u8>>(self, statements, code).await
    }

    fn is_closed(&self) -> bool {
        false
    }
}

#[async_trait]
impl<D> Connection for PoolConnection<D>
where
    D: sqlx::Database<Connection: Connection>,
{
    const DIALECT: Dialect = <D::Connection as Connection>::DIALECT;

    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        (**self).run(statements).await
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn abandon(mut self) {
        self.close_on_drop();
    }
}

/// Runs statements and decodes each column as text, through the type `T`.
async fn run_statements<D, T>(
    connection: &mut D::Connection,
    statements: &str,
    code: impl Fn(&dyn DatabaseError) -> Option<String>,
) -> Result<Vec<Vec<String>>, StatementError>
where
    D: sqlx::Database,
    T: for<'r> Decode<'r, D> + Into<Vec<u8>>,
    usize: sqlx::ColumnIndex<D::Row>,
    for<'c> &'c mut D::Connection: Executor<'c, Database = D>,
{
    let convert = |error: sqlx::Error| {
        let code = error.as_database_error().and_then(&code);
        StatementError { code, message: error.to_string() }
    };
    let mut rows = LastResultSet::default();
    let mut responses = sqlx::raw_sql(AssertSqlSafe(statements)).fetch_many(connection);
    while let Some(response) = responses.next().await {
        match response.map_err(convert)? {
            Either::Left(_) => rows.end_statement(),
            Either::Right(row) => {
                let text = |column| {
                    let value: Option<T> = row.try_get_unchecked(column).map_err(convert)?;
                    let bytes = value.map_or_else(Vec::new, Into::into);
                    Ok(String::from_utf8_lossy(&bytes).into_owned())
                };
                rows.push((0..row.len()).map(text).collect::<Result<_, _>>()?);
            }
        }
    }
    Ok(rows.into_rows())
}
