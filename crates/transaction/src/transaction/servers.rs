//! Built-in connection factories for PostgreSQL and MySQL. Other drivers and pools use
//! [`Database::open`].

use althing_engine_api::Error;
use althing_macros::compile_once;

use super::database::Database;

/// Maximum idle connections per database.
const IDLE_CONNECTIONS_MAX: usize = 128;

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
    #[compile_once]
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let dial = althing_engines_sql::postgres::connector(&mut url.parse()?)?;
        Self::open(name, IDLE_CONNECTIONS_MAX, dial).await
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
    #[compile_once]
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let dial = althing_engines_sql::mysql::connector(&mut url.parse()?)?;
        Self::open(name, IDLE_CONNECTIONS_MAX, dial).await
    }
}

/// A database whose kind only its URL says, for tools that look for prepared transactions.
#[cfg(all(feature = "mysql", feature = "postgres"))]
#[derive(Clone, Debug)]
pub enum AnyDatabase {
    /// From a `postgres://` URL.
    Postgres(Postgres),
    /// From a `mysql://` URL.
    MySql(MySql),
}

#[cfg(all(feature = "mysql", feature = "postgres"))]
impl AnyDatabase {
    /// Connects like [`Postgres::connect`] or [`MySql::connect`].
    ///
    /// # Errors
    /// See these. It also fails if the URL names another kind of server.
    #[compile_once]
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let scheme = url.split_once(':').map(|(scheme, _)| scheme.trim().to_ascii_lowercase());
        match scheme.as_deref() {
            Some("postgres" | "postgresql") => {
                Postgres::connect(name, url).await.map(Self::Postgres)
            }
            Some("mysql") => MySql::connect(name, url).await.map(Self::MySql),
            _ => {
                let message = format!("unsupported URL for the database {name}");
                Err(Error::new(althing_engine_api::ErrorKind::Input, message)
                    .with_hint("use a URL that begins with postgres:// or mysql://"))
            }
        }
    }

    /// See [`Database::name`].
    pub fn name(&self) -> &str {
        match self {
            Self::Postgres(database) => database.name(),
            Self::MySql(database) => database.name(),
        }
    }

    /// Lists the prepared transactions.
    ///
    /// # Errors
    /// See [`Database::prepared`].
    #[compile_once]
    pub async fn prepared(&self) -> Result<Vec<super::Prepared>, super::StatementError> {
        match self {
            Self::Postgres(database) => database.prepared().await,
            Self::MySql(database) => database.prepared().await,
        }
    }

    /// Commits or rolls back one of them.
    ///
    /// # Errors
    /// See [`Database::resolve`].
    #[compile_once]
    pub async fn resolve(&self, name: &str, is_commit: bool) -> Result<(), super::StatementError> {
        match self {
            Self::Postgres(database) => database.resolve(name, is_commit).await,
            Self::MySql(database) => database.resolve(name, is_commit).await,
        }
    }
}
