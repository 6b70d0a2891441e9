//! The time that one relay takes to empty a full outbox in PostgreSQL.

use std::time::{Duration, Instant};

use althing::outbox::Outbox;
use althing_conformance::{TEST_TIMEOUT, connect};
use anyhow::{Result, ensure};

use super::{Plan, postgres};

/// Fills the outbox, and relays its rows to `to_url`.
pub(super) async fn measure(
    from_postgres_url: &str,
    to_url: &str,
    plan: &Plan,
    keys: Option<i64>,
) -> Result<Duration> {
    let destination = connect(to_url).await;
    destination.queue(&plan.queue).create().await?;
    let outbox = fill(from_postgres_url, plan, keys).await?;
    let client = postgres::connect(from_postgres_url).await?;
    let relay = outbox.relay(&destination).await?;
    let start = Instant::now();
    let emptied = async {
        // The last row goes last.
        let any = "SELECT seq FROM althing_outbox ORDER BY seq DESC LIMIT 1";
        while client.query_opt(any, &[]).await?.is_some() {
            let limit = TEST_TIMEOUT + Duration::from_millis(plan.count as u64);
            ensure!(start.elapsed() < limit, "the relay is stuck");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(start.elapsed())
    };
    let time = tokio::select! {
        never = relay.run() => match never {},
        time = emptied => time,
    };
    relay.close().await;
    time
}

/// Replaces the outbox's rows with `plan.count` new ones, each with an ID and one of the `keys`.
pub(super) async fn fill(postgres_url: &str, plan: &Plan, keys: Option<i64>) -> Result<Outbox> {
    connect(postgres_url).await;
    let outbox = Outbox::open(postgres_url).await?;
    outbox.create_tables().await?;
    let client = postgres::connect(postgres_url).await?;
    client.batch_execute("TRUNCATE althing_outbox").await?;
    let fill = "INSERT INTO althing_outbox (queue, body, order_key)
                SELECT $1, $2, (n % $4)::text FROM generate_series(1, $3::bigint) n";
    client.execute(fill, &[&plan.queue, &plan.body, &i64::try_from(plan.count)?, &keys]).await?;
    Ok(outbox)
}
