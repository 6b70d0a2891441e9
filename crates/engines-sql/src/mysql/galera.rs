//! Elects the one node of a Galera cluster on which all clients use their queues.
//!
//! Every message changes the row of its group. If several nodes do that, an applier can wait for
//! the row until its timeout, and no node commits anything meanwhile. The election does not guard
//! the messages, so two writers may overlap for a moment.
//!
//! The writer is stored in an entry whose key is invalid UTF-8, so that no listing includes it. The
//! entry's `revision` holds the cluster size. The term ends when no client renews it, or when the
//! cluster shrinks below that size.

use althing_engine_api::Error;
use althing_engine_api::engine::Weakness;
use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;

use super::driver::MySql;
use super::failure;
use crate::sql::Driver as _;
use crate::sql::primary::Role;

const KEY: &str = "CONCAT(X'FF', _binary'queue writer')";
const TERM_SECONDS: u64 = 4 * MySql::INSPECTION_INTERVAL.as_secs();
const RENEW_BELOW_SECONDS: u64 = TERM_SECONDS - MySql::INSPECTION_INTERVAL.as_secs();

/// Makes `node` the writer if there is none, and returns its role.
pub(super) async fn elect(
    connection: &mut Conn,
    prefix: &str,
    node: &str,
    nodes: u32,
) -> Result<Role, Error> {
    let mut writer = read_writer(connection, prefix, nodes).await?;
    if writer.as_ref().is_none_or(|(writer, left)| writer == node && *left < RENEW_BELOW_SECONDS) {
        match stand(connection, prefix, node, nodes).await.map_err(failure::from_query) {
            // Another node has won the election, or the user has no write permission.
            Err(error) if matches!(failure::code(&error), Some(failure::DEADLOCK | 1142)) => {}
            written => written?,
        }
        writer = read_writer(connection, prefix, nodes).await?;
    }
    let Some((other, _)) = writer.filter(|(writer, _)| writer != node) else {
        return Ok(Role::Primary);
    };
    let address = other.split(' ').next().unwrap_or_default();
    Ok(Role::SecondWriter(Weakness {
        word: "several-writers",
        found: format!(
            "other clients use queues on the Galera node {address}, and queues on several nodes \
             can stall the whole cluster"
        ),
        remedy: "list all nodes in the URL, as in `mysql://a,b,c/app`".to_owned(),
        is_grave: true,
    }))
}

/// Returns the writer, and the seconds that its term still lasts.
async fn read_writer(
    connection: &mut Conn,
    prefix: &str,
    nodes: u32,
) -> Result<Option<(String, u64)>, Error> {
    let query = format!(
        "SELECT value, TIMESTAMPDIFF(SECOND, UTC_TIMESTAMP(6), ends) FROM {prefix}_entries
          WHERE name = {KEY} AND ends > UTC_TIMESTAMP(6) AND revision <= ?"
    );
    connection.exec_first(query, (nodes,)).await.map_err(failure::from_query)
}

/// Starts or renews the term of `node`, unless another node has one.
async fn stand(
    connection: &mut Conn,
    prefix: &str,
    node: &str,
    nodes: u32,
) -> mysql_async::Result<()> {
    let ends = format!("UTC_TIMESTAMP(6) + INTERVAL {TERM_SECONDS} SECOND");
    let update = format!(
        "UPDATE {prefix}_entries SET value = ?, revision = ?, ends = {ends}
          WHERE name = {KEY} AND (value = ? OR revision > ? OR ends <= UTC_TIMESTAMP(6))"
    );
    connection.exec_drop(update, (node, nodes, node, nodes)).await?;
    if connection.affected_rows() > 0 {
        return Ok(());
    }
    let insert = format!("INSERT IGNORE INTO {prefix}_entries VALUES ({KEY}, ?, ?, {ends})");
    connection.exec_drop(insert, (node, nodes)).await
}
