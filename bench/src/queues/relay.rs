//! The time that one relay takes to empty a full outbox in PostgreSQL.

use std::time::{Duration, Instant};

use althing::outbox::Outbox;
use althing_conformance::{TEST_TIMEOUT, connect};
use anyhow::{Result, ensure};

use super::{Plan, postgres};

/// Fills the outbox with `plan.count` rows, each with an ID, and relays them to `to_url`.
pub(super) async fn measure(
    from_postgres_url: &str,
    to_url: &str,
    plan: &Plan,
) -> Result<Duration> {
    connect(from_postgres_url).await;
    let (outbox, destination) = (Outbox::open(from_postgres_url).await?, connect(to_url).await);
    outbox.create_tables().await?;
    destination.queue(&plan.queue).create().await?;
    let client = postgres::connect(from_postgres_url).await?;
    let fill = "INSERT INTO althing_outbox (queue, body)
                SELECT $1, $2 FROM generate_series(1, $3::bigint)";
    client.execute(fill, &[&plan.queue, &plan.body, &i64::try_from(plan.count)?]).await?;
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
