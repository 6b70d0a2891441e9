//! Built-in connection factories for PostgreSQL and MySQL. Other drivers and pools use
//! [`Database::open`].

use super::database::Database;
use crate::Error;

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
        let dial = althing_engines::postgres::connector(&mut url.parse()?)?;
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
        let dial = althing_engines::mysql::connector(&mut url.parse()?)?;
        Self::open(name, IDLE_MAX, dial).await
    }
}
