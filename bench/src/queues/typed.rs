//! Althing's typed tasks, with the same work as the programs in `bench/queue-peers`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use althing::tasks::Task;
use althing::work::Worker;
use althing_conformance::connect;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::delivery::GAP;

const SEND_BATCH: usize = 500;
/// As many as River has in its own benchmark.
const SLOTS: u32 = 2000;

#[derive(Serialize, Deserialize)]
struct Message {
    body: String,
}

impl Task for Message {
    const NAME: &str = "message";
}

fn message() -> Message {
    Message { body: "x".repeat(100) }
}

/// Returns the milliseconds from each send to its handler.
pub(super) async fn latency(url: &str, count: usize) -> Result<Vec<f64>> {
    let (arrived, mut arrivals) = mpsc::channel(1);
    let handlers = connect(url).await.tasks("timed").handlers(arrived);
    let handlers = handlers.handle(async |_: Message, arrived: mpsc::Sender<Instant>, _| {
        Ok(arrived.try_send(Instant::now())?)
    });
    let worker = Worker::new(1);
    let running = tokio::spawn(handlers.run(worker.clone()));
    let tasks = connect(url).await.tasks("timed");
    let mut samples = Vec::new();
    for _ in 0..count {
        tokio::time::sleep(GAP).await;
        let start = Instant::now();
        tasks.send(&message()).await?;
        let arrival = arrivals.recv().await.context("the worker has ended")?;
        samples.push((arrival - start).as_secs_f64() * 1e3);
    }
    worker.stop();
    running.await??;
    Ok(samples)
}

/// Returns the seconds for sending, and for consuming until all outcomes are stored.
pub(super) async fn throughput(url: &str, count: usize) -> Result<Vec<f64>> {
    let tasks = connect(url).await.tasks("full");
    let start = Instant::now();
    for first in (0..count).step_by(SEND_BATCH) {
        let batch = (first..count).take(SEND_BATCH).map(|_| message().to_message());
        tasks.queue().send_all(batch.collect::<Result<Vec<_>, _>>()?).await?;
    }
    let sending = start.elapsed();
    let worker = Worker::new(SLOTS);
    let state = Arc::new((AtomicUsize::new(0), worker.clone()));
    let handlers = tasks.handlers(state).handle(move |_: Message, state, _| async move {
        let (handled, worker) = &*state;
        if handled.fetch_add(1, Ordering::Relaxed) + 1 == count {
            worker.stop();
        }
        Ok(())
    });
    let start = Instant::now();
    tokio::spawn(handlers.run(worker)).await??;
    let consuming = start.elapsed();
    ensure!(tasks.queue().counts().await?.done == count as u64, "outcomes are missing");
    Ok(vec![sending.as_secs_f64(), consuming.as_secs_f64()])
}
