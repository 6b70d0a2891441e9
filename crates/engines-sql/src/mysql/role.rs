//! Asks MySQL or MariaDB which server it is, and whether it is the primary.
//!
//! The questions are `SHOW` statements, because a proxy may send a `SELECT` to a replica.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Error, Result, Row};

use crate::sql::primary::Role;

const SETTINGS_QUERY: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN (
  'hostname', 'port', 'server_id', 'server_uuid', 'version', 'log_bin_basename', 'read_only',
  'wsrep_on')";
const STATUS_QUERY: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN (
  'Slaves_running', 'wsrep_cluster_size', 'wsrep_cluster_state_uuid')";
/// The error of a function that needs the name of one of several replication channels.
const SEVERAL_CHANNELS_CODE: u16 = 3079;

/// What a server says of itself.
pub(super) struct Inspection {
    pub(super) id: String,
    pub(super) role: Role,
    pub(super) galera: Option<Galera>,
}

/// The Galera cluster of a node.
pub(super) struct Galera {
    pub(super) id: String,
    pub(super) nodes: u32,
}

/// Inspects servers with the rights that one user has.
#[derive(Default)]
pub(super) struct Inspector {
    /// Whether the user may not read a replica's status. Asking again would fill an audit log.
    is_status_denied: AtomicBool,
}

/// Settings and counters by name.
struct Variables(BTreeMap<String, Option<String>>);

impl Inspector {
    pub(super) async fn inspect(&self, connection: &mut Conn) -> Result<Inspection> {
        let mut found = Variables(connection.query(SETTINGS_QUERY).await?.into_iter().collect());
        let is_galera = found.get("wsrep_on") == "ON";
        if is_galera || found.is_mariadb() {
            found.0.extend(connection.query::<(String, _), _>(STATUS_QUERY).await?);
        }
        let role = if is_on(found.get("read_only")) {
            Role::ReadOnly { setting: "read_only" }
        } else if self.replicates(connection, &found).await? {
            Role::writable_replica()
        } else {
            Role::Primary
        };
        let [host, port, number, uuid] =
            ["hostname", "port", "server_id", "server_uuid"].map(|name| found.get(name));
        let galera = is_galera.then(|| Galera {
            id: found.get("wsrep_cluster_state_uuid").to_owned(),
            nodes: found.get("wsrep_cluster_size").parse().unwrap_or(0),
        });
        Ok(Inspection { id: format!("{host}:{port} {number} {uuid}"), role, galera })
    }

    async fn replicates(&self, connection: &mut Conn, found: &Variables) -> Result<bool> {
        if !self.is_status_denied.load(Ordering::Relaxed) {
            let query = match connection.server_version() {
                _ if found.is_mariadb() => "SHOW ALL SLAVES STATUS",
                version if version < (8, 0, 22) => "SHOW SLAVE STATUS",
                _ => "SHOW REPLICA STATUS",
            };
            match connection.query(query).await {
                Err(Error::Server(_)) => self.is_status_denied.store(true, Ordering::Relaxed),
                channels => return Ok(channels?.iter().any(is_running_channel)),
            }
        }
        if found.is_mariadb() {
            return Ok(!matches!(found.get("Slaves_running"), "" | "0"));
        }
        applies_a_known_log(connection, found.get("log_bin_basename")).await
    }
}

/// Reads `read_only`, which on MariaDB 12 is OFF, ON, NO_LOCK or NO_LOCK_NO_ADMIN.
pub(super) fn is_on(value: &str) -> bool {
    !matches!(value, "" | "0" | "OFF")
}

/// Returns whether a row of a replica's status has a thread that runs or tries to connect.
fn is_running_channel(row: &Row) -> bool {
    let column = |name: &str| row.get_opt::<String, _>(name)?.ok();
    let is_of_group =
        column("Channel_Name").is_some_and(|name| name.starts_with("group_replication"));
    let threads = ["Slave_IO", "Slave_SQL", "Replica_IO", "Replica_SQL"];
    let mut states = threads.iter().filter_map(|thread| column(&format!("{thread}_Running")));
    !is_of_group && states.any(|state| state != "No")
}

/// Detects a MySQL replica without needing a privilege: waiting for a position in the source's
/// binary log returns NULL on any other server. The query guesses the log's name, which is usually
/// the replica's own or a default.
async fn applies_a_known_log(connection: &mut Conn, own_log: &str) -> Result<bool> {
    let source = if connection.server_version() < (8, 0, 26) { "MASTER" } else { "SOURCE" };
    let wait = format!("{source}_POS_WAIT(CONCAT(?, '.000001'), 0, 0.001)");
    // `FOR UPDATE` makes a proxy send the query to the server that gets the writes.
    let query = format!("SELECT COALESCE({wait}, {wait}, {wait}) IS NOT NULL FOR UPDATE");
    let logs = (own_log.rsplit('/').next(), "binlog", "mysql-bin");
    match connection.exec_first(query, logs).await {
        Err(Error::Server(error)) => Ok(error.code == SEVERAL_CHANNELS_CODE),
        applies => Ok(applies? == Some(true)),
    }
}

impl Variables {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).and_then(Option::as_deref).unwrap_or_default()
    }

    fn is_mariadb(&self) -> bool {
        self.get("version").contains("MariaDB")
    }
}
