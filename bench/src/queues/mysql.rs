//! A bare queue on MySQL: a table with a lease column, claimed with `SKIP LOCKED`.

use anyhow::{Result, ensure};
use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;

use super::Plan;

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let mut connection = Conn::from_url(url).await?;
    let table = &plan.queue;
    let create = format!(
        "CREATE TABLE {table} (
           id BIGINT AUTO_INCREMENT PRIMARY KEY, due DATETIME(6) NOT NULL DEFAULT NOW(6),
           attempts INT NOT NULL DEFAULT 0, body MEDIUMBLOB NOT NULL, KEY by_due (due))"
    );
    connection.query_drop(create).await?;
    for first in (0..plan.count).step_by(plan.batch) {
        let count = plan.batch.min(plan.count - first);
        let insert = format!("INSERT INTO {table} (body) VALUES {}", vec!["(?)"; count].join(","));
        connection.exec_drop(insert, vec![&plan.body[..]; count]).await?;
    }
    Ok(connection.disconnect().await?)
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let mut connection = Conn::from_url(url).await?;
    let table = &plan.queue;
    let mut left = plan.count;
    connection.query_drop("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").await?;
    let select = format!(
        "SELECT id, body FROM {table} FORCE INDEX (by_due) WHERE due <= NOW(6)
          ORDER BY due, id LIMIT {} FOR UPDATE SKIP LOCKED",
        plan.batch
    );
    while left > 0 {
        connection.query_drop("BEGIN").await?;
        let messages: Vec<(i64, Vec<u8>)> = connection.exec(&select, ()).await?;
        ensure!(!messages.is_empty(), "{left} messages are missing");
        let ids = messages.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>().join(",");
        let lease = "due = NOW(6) + INTERVAL 30 SECOND, attempts = attempts + 1";
        connection.query_drop(format!("UPDATE {table} SET {lease} WHERE id IN ({ids})")).await?;
        connection.query_drop("COMMIT").await?;
        connection.query_drop(format!("DELETE FROM {table} WHERE id IN ({ids})")).await?;
        left -= messages.len();
    }
    Ok(connection.disconnect().await?)
}
