//! Checks the server's version and settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_engine_api::engine::{Durability, Guarantees, Reach, Wakes, Weakness};
use althing_engine_api::{Error, ErrorKind};

use super::driver::MySql;
use crate::sql::{LEASE_RANGE, Pool, Row};

const SETTINGS_QUERY: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN (
  'version', 'innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog',
  'binlog_format', 'wsrep_on', 'group_replication_single_primary_mode')";

/// Semi-synchronous replication falls back to asynchronous after a timeout. Only the status shows
/// that; the setting stays on.
const SEMI_SYNC_STATUS_QUERY: &str = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%'";

/// Reads the server's settings and derives its guarantees. Fails on an unusable server.
pub(super) async fn check_server(pool: &Arc<Pool<MySql>>) -> Result<Guarantees, Error> {
    let settings = query_variables(pool, SETTINGS_QUERY).await?;
    let is = |name: &str, value: &str| settings.get(name).is_some_and(|found| found == value);
    let version = settings.get("version").map_or("", String::as_str);
    let is_mariadb = version.contains("MariaDB");
    let product = if is_mariadb { "MariaDB" } else { "MySQL" };
    let number = version.split('-').next().unwrap_or_default();
    let name = format!("{product} {number} at {}", pool.driver().address());
    let mut parts = number.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    let found = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
    if found < if is_mariadb { (10, 5) } else { (8, 0) } {
        let message = format!("{name} is too old");
        let hint = "upgrade to MySQL 8.0, MariaDB 10.5 or newer";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    if is("log_bin", "ON") && is("binlog_format", "STATEMENT") {
        let message =
            format!("{name} uses statement-based binary logging, which replicas cannot replay");
        let hint = "set `binlog_format` to `ROW` or `MIXED`";
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    let is_synchronous = is("wsrep_on", "ON") || is_semi_synchronous(pool).await?;
    let replicas = if is_synchronous { 0 } else { count_replicas(pool).await? };
    // MariaDB's value 3 syncs at prepare and at commit.
    let flushes = ["1", "3"].iter().any(|value| is("innodb_flush_log_at_trx_commit", value));
    let is_unsynced = !flushes || is("log_bin", "ON") && !is("sync_binlog", "1");
    let mut weaknesses = weaknesses(is_unsynced, replicas);
    weaknesses.extend(is("group_replication_single_primary_mode", "OFF").then(multi_primary));
    Ok(Guarantees {
        engine: name,
        reach: Reach::Network,
        durability: Durability::Restart,
        is_fair: true,
        wakes: Wakes::Asks(super::POLL_INTERVAL_RANGE.1),
        lease: LEASE_RANGE,
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses,
    })
}

async fn query_variables(
    pool: &Arc<Pool<MySql>>,
    show: &str,
) -> Result<BTreeMap<String, String>, Error> {
    pool.run(show).await?.iter().map(|row| Ok((row.text(0)?, row.text(1)?))).collect()
}

async fn is_semi_synchronous(pool: &Arc<Pool<MySql>>) -> Result<bool, Error> {
    let status = query_variables(pool, SEMI_SYNC_STATUS_QUERY).await?;
    Ok(["master", "source"].iter().any(|role| {
        let value = |name| status.get(&format!("Rpl_semi_sync_{role}_{name}")).map(String::as_str);
        value("status") == Some("ON") && value("clients") != Some("0")
    }))
}

/// Counts the readers of the binary log. A user without the PROCESS privilege sees none.
async fn count_replicas(pool: &Arc<Pool<MySql>>) -> Result<usize, Error> {
    const COMMAND_COLUMN: usize = 4;
    let is_replica =
        |row: &&Row| row.text(COMMAND_COLUMN).is_ok_and(|it| it.starts_with("Binlog Dump"));
    Ok(pool.run("SHOW PROCESSLIST").await?.iter().filter(is_replica).count())
}

fn multi_primary() -> Weakness {
    Weakness {
        word: "multi-primary",
        found:
            "its Group Replication is in multi-primary mode, which has stale reads and does not \
                support the cascading foreign key of Althing's locks"
                .to_owned(),
        remedy: "run `SELECT group_replication_switch_to_single_primary_mode()`".to_owned(),
        is_grave: true,
    }
}

fn weaknesses(is_unsynced: bool, replicas: usize) -> Vec<Weakness> {
    let unsynced = is_unsynced.then(|| Weakness {
        word: "fsync",
        found: "commits are not synced to disk, so a machine crash can lose locks and reissue \
             fencing tokens"
            .to_owned(),
        remedy: "set `innodb_flush_log_at_trx_commit` and, with a binary log, `sync_binlog` to 1"
            .to_owned(),
        is_grave: true,
    });
    let asynchronous = (replicas > 0).then(|| Weakness {
        word: "async-replica",
        found: format!(
            "{replicas} replicas are asynchronous: after a failover, two clients can hold one \
             lock and fencing tokens can be reissued"
        ),
        remedy: "enable semi-synchronous replication on the primary and the replicas".to_owned(),
        is_grave: false,
    });
    unsynced.into_iter().chain(asynchronous).collect()
}
