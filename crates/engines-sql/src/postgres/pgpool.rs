//! Pgpool-II passes for the server, and sends what looks like a read to a standby.

use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};

use super::driver::Postgres;
use crate::sql::Pool;

/// The start of a query that must reach the primary.
pub(super) const TO_PRIMARY: &str = "/*NO LOAD BALANCE*/";

/// An advisory lock needs a session of its own, which lasts exactly as long as its connection.
pub(super) async fn refuse_advisory_locks(pool: &Arc<Pool<Postgres>>) -> Result<(), Error> {
    let own_address = "SELECT host(inet_server_addr()), current_setting('port')::bigint";
    for row in pool.run(own_address).await? {
        if pool.driver().dials(row.optional_text(0)?, row.number(1)?).await {
            return Ok(());
        }
    }
    // PostgreSQL logs an error for it, so only a client behind some proxy asks.
    match pool.run("SHOW pool_version; /* only Pgpool-II knows it */").await {
        Err(error) if error.is_transient() => Err(error),
        Err(_) => Ok(()),
        Ok(_) => {
            let message = "`mode=advisory` does not work behind Pgpool-II";
            let hint = "connect directly to PostgreSQL, or remove `mode=advisory` from the URL";
            Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint))
        }
    }
}
