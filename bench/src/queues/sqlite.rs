//! A bare queue on SQLite: a table with a lease column. As in the library, a send and a completion
//! wait for the disk, and a claim does not.

use anyhow::{Result, ensure};
use rusqlite::Connection;

use super::Plan;

fn open(url: &str) -> Result<Connection> {
    let connection = Connection::open(url.trim_start_matches("sqlite:"))?;
    connection.pragma_update(None, "synchronous", "full")?;
    Ok(connection)
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let mut connection = open(url)?;
    let table = &plan.queue;
    connection.execute_batch(&format!(
        "CREATE TABLE {table} (id INTEGER PRIMARY KEY, due REAL NOT NULL,
                               attempts INTEGER NOT NULL DEFAULT 0, body BLOB NOT NULL);
         CREATE INDEX {table}_due ON {table} (due)"
    ))?;
    let insert = format!("INSERT INTO {table} (due, body) VALUES (unixepoch('subsec'), ?)");
    for first in (0..plan.count).step_by(plan.batch) {
        let transaction = connection.transaction()?;
        let mut statement = transaction.prepare_cached(&insert)?;
        for _ in 0..plan.batch.min(plan.count - first) {
            statement.execute([&plan.body])?;
        }
        drop(statement);
        transaction.commit()?;
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let connection = open(url)?;
    let table = &plan.queue;
    let mut left = plan.count;
    let claim = format!(
        "UPDATE {table} SET due = unixepoch('subsec') + 30, attempts = attempts + 1
          WHERE id IN (SELECT id FROM {table} WHERE due <= unixepoch('subsec')
                        ORDER BY due LIMIT {}) RETURNING id, body",
        plan.batch
    );
    while left > 0 {
        connection.pragma_update(None, "synchronous", "normal")?;
        let mut statement = connection.prepare_cached(&claim)?;
        let messages = statement.query_map([], |row| <(i64, Vec<u8>)>::try_from(row))?;
        let ids = messages.map(|it| Ok(it?.0.to_string())).collect::<Result<Vec<_>>>()?;
        ensure!(!ids.is_empty(), "{left} messages are missing");
        connection.pragma_update(None, "synchronous", "full")?;
        connection.execute(&format!("DELETE FROM {table} WHERE id IN ({})", ids.join(",")), [])?;
        left -= ids.len();
    }
    Ok(())
}
