//! The migrations of the tables and routines in a user's database. This module chooses the driver.

use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::compile_once;

pub use crate::sql::migrations::{Migration, Part, Series};
use crate::sql::outbox::Dialect;
use crate::sql::prefix::{DEFAULT_PREFIX, check_prefix};

/// Returns the script that brings `part` from the version `after` to the one that this build needs.
/// Version 0 is a database without it. `prefix` is the URL option of that name.
///
/// # Errors
/// The prefix is invalid, or the dialect needs no script or is not part of this build.
pub fn script(
    dialect: Dialect,
    part: Part,
    prefix: Option<&str>,
    after: u32,
) -> Result<String, Error> {
    let prefix = prefix.unwrap_or(DEFAULT_PREFIX);
    check_prefix(prefix)?;
    match dialect {
        #[cfg(feature = "postgres")]
        Dialect::Postgres => {
            use crate::postgres::migrations::{script, series};
            Ok(script(&series(part), prefix, after))
        }
        #[cfg(feature = "mysql")]
        Dialect::MySql => {
            use crate::mysql::migrations::{script, series};
            Ok(script(&series(part), prefix, after))
        }
        _ => Err(no_migrations(dialect, part, after)),
    }
}

impl Series {
    /// Runs the missing migrations in the database of `url`, as connecting runs the built-in ones.
    ///
    /// # Errors
    /// The URL is invalid, or the database fails or denies a statement.
    #[compile_once]
    pub async fn run(&self, url: &mut EngineUrl) -> Result<(), Error> {
        match self.dialect {
            #[cfg(feature = "postgres")]
            Dialect::Postgres => crate::postgres::migrate(url, self).await,
            #[cfg(feature = "mysql")]
            Dialect::MySql => crate::mysql::migrate(url, self).await,
            _ => url.finish().and(Err(no_migrations(self.dialect, self.part, 0))),
        }
    }
}

fn no_migrations(dialect: Dialect, part: Part, after: u32) -> Error {
    let message = format!("this build has no {dialect:?} migrations of {part:?} after {after}");
    Error::new(ErrorKind::Unsupported, message)
}
