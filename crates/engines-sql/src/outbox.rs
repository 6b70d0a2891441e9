//! The outbox table in an application's database. This module chooses the driver.

use std::sync::Arc;

use althing_engine_api::support::schemes::scheme_with_driver;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::compile_once;

#[doc(hidden)]
pub use crate::sql::inbox::{FORGOTTEN_MAX, age_in_seconds};
use crate::sql::outbox::Statements;
pub use crate::sql::outbox::{
    Backlog, CHANNEL, Dialect, Notifications, Pending, Selection, Share, Table,
};
pub use crate::sql::outbox_row::{bytes_max, encode_headers, store_header};

impl Table {
    /// Prepares connections to the database of an engine URL.
    ///
    /// # Errors
    /// The URL is invalid, or names no SQL database.
    #[compile_once]
    pub async fn open(mut url: EngineUrl) -> Result<Self, Error> {
        url.take_accepted();
        // These options concern the engine's own tables.
        for option in ["mode", "prefix"] {
            url.take(option);
        }
        let (database, dialect): (Arc<dyn Statements>, _) = match url.scheme() {
            #[cfg(feature = "postgres")]
            "postgres" | "postgresql" => {
                (crate::postgres::statements(&mut url)?, Dialect::Postgres)
            }
            #[cfg(feature = "mysql")]
            "mysql" => (crate::mysql::statements(&mut url)?, Dialect::MySql),
            #[cfg(feature = "sqlite")]
            "sqlite" => (crate::sqlite::statements::open(&url).await?, Dialect::Sqlite),
            other => {
                let message = format!("`{other}:` cannot hold an outbox in this build");
                let hint = "name the application's database: postgres://, mysql:// or sqlite:";
                let unsupported = || Error::new(ErrorKind::Unsupported, message).with_hint(hint);
                return Err(scheme_with_driver(other).unwrap_or_else(unsupported));
            }
        };
        Ok(Self { database, dialect, store_header: None })
    }

    /// Reads only the rows that have the [`store_header`] of `engine`.
    #[doc(hidden)]
    pub fn for_store(self, engine: &EngineUrl) -> Self {
        Self { store_header: store_header(engine), ..self }
    }
}
