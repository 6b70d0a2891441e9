//! Asks PostgreSQL which server it is, and whether it is the primary.

use althing_engine_api::Error;
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use super::errors;
use super::pgpool::TO_PRIMARY;
use crate::sql::primary::Role;

/// The start time identifies the server, because a copy shares the system identifier. A logical
/// subscriber is a replica only for the tables that it subscribes to.
const QUERY: &str = "
  SELECT extract(epoch FROM pg_postmaster_start_time())::text,
         pg_is_in_recovery() OR current_setting('default_transaction_read_only') = 'on',
         EXISTS (SELECT FROM pg_subscription_rel
                  WHERE srrelid IN (SELECT oid FROM pg_class WHERE relname = ANY ($1::name[])))";

/// Returns a row if the server is read-only for other users too.
pub(super) const READ_ONLY_QUERY: &str = "
  SELECT CASE WHEN pg_is_in_recovery() THEN 'it is a read-only standby'
              ELSE 'it is read-only, because `default_transaction_read_only` is on' END
    FROM pg_settings WHERE name = 'default_transaction_read_only' AND (pg_is_in_recovery()
      OR setting = 'on' AND source NOT IN ('user', 'database user', 'client', 'session'))";

/// Older servers let only a superuser read the `oid` of a subscription, so this joins by name.
const ENABLED_SUBSCRIPTIONS_QUERY: &str = "
  SELECT FROM pg_subscription_rel
    JOIN pg_stat_subscription ON subid = srsubid JOIN pg_subscription USING (subname)
   WHERE subenabled AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())
     AND srrelid IN (SELECT oid FROM pg_class WHERE relname = ANY ($1::name[]))";

/// Returns the identity of the server, and its role for a client that writes to `tables`.
pub(super) async fn inspect(client: &Client, tables: &[String]) -> Result<(String, Role), Error> {
    let run = async |query| {
        let query = format!("{TO_PRIMARY}{query}");
        client
            .query_typed(&query, &[(&tables, Type::TEXT_ARRAY)])
            .await
            .map_err(errors::query_error)
    };
    let row = run(QUERY).await?.pop().expect("a SELECT without FROM returns a row");
    let is_read_only: bool = row.try_get(1).map_err(errors::decode_error)?;
    let has_subscription: bool = row.try_get(2).map_err(errors::decode_error)?;
    let role = if is_read_only {
        let setting = "default_transaction_read_only";
        let of_server = client.query_typed(&format!("{TO_PRIMARY}{READ_ONLY_QUERY}"), &[]).await;
        match of_server.map_err(errors::query_error)?.is_empty() {
            true => Role::ReadOnlySession { setting },
            false => Role::ReadOnly { setting },
        }
    } else if has_subscription && !run(ENABLED_SUBSCRIPTIONS_QUERY).await?.is_empty() {
        Role::writable_replica()
    } else {
        Role::Primary
    };
    Ok((row.try_get(0).map_err(errors::decode_error)?, role))
}
