//! Checks the server's version and settings, and derives the engine's guarantees from them.

use std::sync::Arc;

use althing_engine_api::engine::{Durability, Guarantees, Reach, Wakes, Weakness};
use althing_engine_api::{Error, ErrorKind};

use super::driver::Postgres;
use crate::sql::{LEASE_RANGE, Pool};

/// Minimum supported version, as `server_version_num`.
const VERSION_MIN: i64 = 120_000;

/// Reads the settings to check. WAL archivers and logical subscribers do not count as standbys.
const SETTINGS_QUERY: &str = "
  SELECT split_part(current_setting('server_version'), ' ', 1),
         current_setting('server_version_num')::bigint,
         current_setting('fsync') = 'off',
         current_setting('default_transaction_isolation'), pg_encoding_to_char(encoding)::text,
         (SELECT source = 'client' FROM pg_settings WHERE name = 'default_transaction_isolation'),
         (SELECT count(*) FROM pg_stat_replication WHERE
            coalesce(sync_state, CASE current_setting('synchronous_standby_names')
                                 WHEN '' THEN 'async' ELSE 'sync' END) = 'async'
            AND application_name !~ '^(pg_receivewal|pg_basebackup|barman_)'
            AND pid NOT IN (SELECT pid FROM pg_stat_activity WHERE datid IS NOT NULL)),
         current_setting('full_page_writes') = 'off',
         (SELECT NOT rolsuper AND 1 IN (rolconnlimit, datconnlimit)
            FROM pg_roles WHERE rolname = session_user)
    FROM pg_database WHERE datname = current_database()";

/// Minimum version for `mode=advisory`, which needs `idle_session_timeout`.
const ADVISORY_VERSION_MIN: i64 = 140_000;

/// Returns the guarantees of the server, or an error if its configuration is unsupported.
pub(super) async fn check_server(
    pool: &Arc<Pool<Postgres>>,
    is_advisory: bool,
) -> Result<Guarantees, Error> {
    let rows = pool.run(SETTINGS_QUERY).await?;
    let [row] = &rows[..] else {
        return Err(Error::new(
            ErrorKind::Server,
            "PostgreSQL returned no settings for the current database",
        ));
    };
    let version = row.text(0)?;
    let number = row.number(1)?;
    let is_unsynced = row.flag(2)?;
    let isolation = row.text(3)?;
    let encoding = row.text(4)?;
    let is_direct = row.flag(5)?;
    let standbys = row.number(6)?;
    let address = pool.driver().address();
    let name = format!("PostgreSQL {version} at {address}");
    let version_min = if is_advisory { ADVISORY_VERSION_MIN } else { VERSION_MIN };
    if number < version_min {
        let message = format!("{name} is too old");
        let hint = format!("upgrade to PostgreSQL {} or newer", version_min / 10_000);
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    if !["UTF8", "SQL_ASCII"].contains(&&*encoding) {
        let message = format!("the database at {address} has the encoding {encoding}, not UTF8");
        let hint = "create a database with `createdb --encoding=UTF8 --template=template0`";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    if isolation != "read committed" {
        let message = format!(
            "{name} is behind a connection pooler and uses the unsupported isolation level \
             {isolation}"
        );
        let hint = "ALTER ROLE ... SET default_transaction_isolation TO 'read committed'";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    let allows_torn_pages = row.flag(7)?;
    let allows_one_connection = row.flag(8)?;
    if is_advisory && allows_one_connection {
        let message = format!("{name} allows one connection, and `mode=advisory` needs two");
        let hint = "raise the CONNECTION LIMIT of the role or the database, or omit the option";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    let can_listen = is_direct && !pool.driver().is_behind_pooler();
    if can_listen {
        pool.driver().allow_preparing();
    }
    Ok(Guarantees {
        engine: name,
        reach: Reach::Network,
        durability: Durability::Restart,
        is_fair: true,
        wakes: if can_listen {
            Wakes::Told
        } else {
            Wakes::Asks(super::listener::POLL_INTERVAL_RANGE.1)
        },
        lease: LEASE_RANGE,
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: weaknesses(is_unsynced, allows_torn_pages, standbys),
    })
}

fn weaknesses(is_unsynced: bool, allows_torn_pages: bool, standbys: i64) -> Vec<Weakness> {
    let unsynced = is_unsynced.then(|| Weakness {
        word: "fsync",
        found: "`fsync` is off, so a machine crash can lose locks and make fencing tokens go \
             backwards"
            .to_owned(),
        remedy: "set `fsync` to `on`".to_owned(),
        is_grave: true,
    });
    let torn = allows_torn_pages.then(|| Weakness {
        word: "full-page-writes",
        found: "`full_page_writes` is off, so a crash can corrupt its tables unless the file \
                system prevents partial page writes, as ZFS does"
            .to_owned(),
        remedy: "set `full_page_writes` to `on`".to_owned(),
        is_grave: true,
    });
    let asynchronous = (standbys > 0).then(|| Weakness {
        word: "async-standby",
        found: format!(
            "{standbys} of its standbys replicate asynchronously: after a failover, two clients \
             can hold the same lock and fencing tokens can go backwards"
        ),
        remedy: "list them in `synchronous_standby_names`".to_owned(),
        is_grave: false,
    });
    unsynced.into_iter().chain(torn).chain(asynchronous).collect()
}
