//! A bare queue on Redis: a stream with a consumer group.

use anyhow::{Result, ensure};
use redis::aio::MultiplexedConnection;
use redis::{Client, Value, cmd, pipe};

use super::{Plan, Writer};

/// The reply of `XREADGROUP`: streams, each with the IDs and fields of its entries.
type Streams = Vec<(String, Vec<(String, Value)>)>;

async fn connect(url: &str) -> Result<MultiplexedConnection> {
    Ok(Client::open(url)?.get_multiplexed_async_connection().await?)
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let mut connection = connect(url).await?;
    let create = ["CREATE", &plan.queue, "workers", "0", "MKSTREAM"];
    cmd("XGROUP").arg(&create).exec_async(&mut connection).await?;
    for first in (0..plan.count).step_by(plan.batch) {
        let mut batch = pipe();
        for _ in 0..plan.batch.min(plan.count - first) {
            batch.cmd("XADD").arg(&plan.queue).arg("*").arg("body").arg(&plan.body).ignore();
        }
        // One transaction needs one sync, however many packets it spans.
        batch.atomic().exec_async(&mut connection).await?;
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let mut connection = connect(url).await?;
    let mut left = plan.count;
    while left > 0 {
        let mut read = cmd("XREADGROUP");
        read.arg(&["GROUP", "workers", "one", "COUNT"]).arg(plan.batch);
        let streams: Streams =
            read.arg(&["STREAMS", &plan.queue, ">"]).query_async(&mut connection).await?;
        let ids: Vec<_> = streams.into_iter().flat_map(|it| it.1).map(|(id, _)| id).collect();
        ensure!(!ids.is_empty(), "{left} messages are missing");
        left -= ids.len();
        let mut done = pipe();
        done.cmd("XACK")
            .arg(&plan.queue)
            .arg("workers")
            .arg(&ids)
            .cmd("XDEL")
            .arg(&plan.queue)
            .arg(&ids);
        done.exec_async(&mut connection).await?;
    }
    Ok(())
}

pub(super) async fn writer(url: &str, plan: &Plan) -> Result<Writer> {
    let connection = connect(url).await?;
    let mut add = cmd("XADD");
    add.arg(&plan.queue).arg("*").arg("body").arg(&plan.body);
    Ok(Box::new(move || {
        let mut connection = connection.clone();
        let add = add.clone();
        Box::pin(async move { Ok(add.exec_async(&mut connection).await?) })
    }))
}
