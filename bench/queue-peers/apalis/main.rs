//! The side of apalis in `althing-bench queue-peers`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use apalis::prelude::*;
use apalis_postgres::{Config, PgPool, PostgresStorage};
use tokio::sync::mpsc;

const SEND_BATCH: usize = 500;
/// The fastest of 100, 500, 2,000 and 5,000.
const FETCH_BATCH: usize = 5000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

type Figures = Result<Vec<f64>, BoxDynError>;

#[derive(Clone, serde::Serialize, serde::Deserialize)]
struct Message {
    body: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxDynError> {
    let [_, mode, url, count, gap] = &Vec::from_iter(std::env::args())[..] else {
        return Err("expected MODE URL COUNT GAP".into());
    };
    let pool = PgPool::connect(url).await?;
    PostgresStorage::setup(&pool).await?;
    let message = Message { body: "x".repeat(100) };
    let figures = match &**mode {
        "latency" => latency(&pool, message, count.parse()?, gap.parse()?).await?,
        _ => throughput(&pool, message, count.parse()?).await?,
    };
    println!("{figures:?}");
    Ok(())
}

fn storage(pool: &PgPool, queue: &str) -> PostgresStorage<Message> {
    let config = Config::default().queue(queue).batch_size(FETCH_BATCH).lock_tasks(false);
    PostgresStorage::new(pool).with_config(config)
}

/// Returns the milliseconds from each send to its handler.
async fn latency(pool: &PgPool, message: Message, count: usize, gap_ms: u64) -> Figures {
    let (arrived, mut arrivals) = mpsc::channel(1);
    let handler = move |_: Message| std::future::ready(arrived.try_send(Instant::now()));
    let backend = storage(pool, "timed").with_pubsub();
    tokio::spawn(WorkerBuilder::new("timed").backend(backend).build(handler).run());
    let mut sender = storage(pool, "timed");
    let mut samples = Vec::new();
    for _ in 0..count {
        tokio::time::sleep(Duration::from_millis(gap_ms)).await;
        let start = Instant::now();
        sender.push(message.clone()).await?;
        let arrival = arrivals.recv().await.ok_or("the worker has ended")?;
        samples.push((arrival - start).as_secs_f64() * 1e3);
    }
    Ok(samples)
}

/// Returns the seconds for sending, and for consuming until all outcomes are stored.
async fn throughput(pool: &PgPool, message: Message, count: usize) -> Figures {
    let mut sender = storage(pool, "full");
    let start = Instant::now();
    for first in (0..count).step_by(SEND_BATCH) {
        sender.push_bulk(vec![message.clone(); SEND_BATCH.min(count - first)]).await?;
    }
    let sending = start.elapsed();
    sqlx::raw_sql("VACUUM ANALYZE").execute(pool).await?;
    let handled = Arc::new(AtomicUsize::new(0));
    let handler = move |_: Message, worker: WorkerContext| {
        let is_last = handled.fetch_add(1, Ordering::Relaxed) + 1 == count;
        std::future::ready(if is_last { worker.stop() } else { Ok(()) })
    };
    let backend = storage(pool, "full").poll_with_interval(POLL_INTERVAL);
    let start = Instant::now();
    WorkerBuilder::new("full").backend(backend).build(handler).run().await?;
    let consuming = start.elapsed();
    let query = "SELECT count(*) FROM apalis.jobs WHERE job_type = 'full' AND status <> 'Done'";
    match sqlx::query_scalar(query).fetch_one(pool).await? {
        0_i64 => Ok(vec![sending.as_secs_f64(), consuming.as_secs_f64()]),
        left => Err(format!("{left} outcomes are not stored").into()),
    }
}
