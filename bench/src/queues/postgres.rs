//! A bare queue on PostgreSQL: a table with a lease column, claimed with `SKIP LOCKED`.

use std::rc::Rc;

use anyhow::{Result, ensure};
use tokio_postgres::{Client, NoTls};

use super::{Plan, Writer};

pub(super) async fn connect(url: &str) -> Result<Client> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let client = connect(url).await?;
    let table = &plan.queue;
    let create = format!(
        "CREATE TABLE {table} (id bigserial PRIMARY KEY, due timestamptz NOT NULL DEFAULT now(),
                               attempts int NOT NULL DEFAULT 0, body bytea NOT NULL);
         CREATE INDEX ON {table} (due, id)"
    );
    client.batch_execute(&create).await?;
    let insert = format!("INSERT INTO {table} (body) SELECT unnest($1::bytea[])");
    let insert = client.prepare(&insert).await?;
    for first in (0..plan.count).step_by(plan.batch) {
        let bodies = vec![&plan.body[..]; plan.batch.min(plan.count - first)];
        client.execute(&insert, &[&bodies]).await?;
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let client = connect(url).await?;
    let table = &plan.queue;
    let mut left = plan.count;
    // The table has no statistics yet.
    client.batch_execute("SET enable_seqscan = off; SET enable_bitmapscan = off").await?;
    let claim = format!(
        "UPDATE {table} SET due = now() + interval '30 s', attempts = attempts + 1
          WHERE id = ANY (ARRAY(SELECT id FROM {table} WHERE due <= now()
                                 ORDER BY due, id LIMIT {} FOR UPDATE SKIP LOCKED))
         RETURNING id, body",
        plan.batch
    );
    let claim = client.prepare(&claim).await?;
    let delete = client.prepare(&format!("DELETE FROM {table} WHERE id = ANY ($1)")).await?;
    while left > 0 {
        let ids: Vec<i64> = client.query(&claim, &[]).await?.iter().map(|it| it.get(0)).collect();
        ensure!(!ids.is_empty(), "{left} messages are missing");
        client.execute(&delete, &[&ids]).await?;
        left -= ids.len();
    }
    Ok(())
}

pub(super) async fn writer(url: &str, plan: &Plan) -> Result<Writer> {
    send(url, plan).await?;
    let client = Rc::new(connect(url).await?);
    let insert = client.prepare(&format!("INSERT INTO {} (body) VALUES ($1)", plan.queue)).await?;
    let body = plan.body.clone();
    Ok(Box::new(move || {
        let client = client.clone();
        let insert = insert.clone();
        let body = body.clone();
        Box::pin(async move { Ok(client.execute(&insert, &[&body]).await.map(drop)?) })
    }))
}
