//! Built-in connection factories for PostgreSQL and MySQL. Other drivers and pools use
//! [`Database::open`].

use std::sync::Arc;

use super::database::Database;
use crate::Error;
use crate::url::EngineUrl;

/// Maximum idle connections per database.
const IDLE_MAX: usize = 128;

/// A PostgreSQL database.
#[cfg(feature = "postgres")]
pub type Postgres = Database<tokio_postgres::Client>;

#[cfg(feature = "postgres")]
impl Postgres {
    /// Connects to a URL such as `postgres://user@host/bank`. See [`Database::open`] for the rules
    /// on `name`.
    ///
    /// # Errors
    /// The URL is invalid, or [`Database::open`] fails.
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let mut url: EngineUrl = url.parse()?;
        let (server, _) = crate::engines::postgres::server(&mut url)?;
        let server = Arc::new(server);
        let dial = move || {
            let server = server.clone();
            Box::pin(async move { server.connect_for_transactions().await }) as _
        };
        Self::open(name, IDLE_MAX, dial).await
    }
}

/// A MySQL or MariaDB database.
#[cfg(feature = "mysql")]
pub type MySql = Database<mysql_async::Conn>;

#[cfg(feature = "mysql")]
impl MySql {
    /// Connects to a URL such as `mysql://user@host/shop`. See [`Database::open`] for the rules on
    /// `name`.
    ///
    /// # Errors
    /// The URL is invalid, or [`Database::open`] fails.
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        use crate::engines::sql::Driver as _;

        let server = Arc::new(crate::engines::mysql::MySql::new(&mut url.parse()?)?.plain());
        let dial = move || {
            let server = server.clone();
            Box::pin(async move { server.connect().await }) as _
        };
        Self::open(name, IDLE_MAX, dial).await
    }
}
