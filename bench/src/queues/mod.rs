//! Queue benchmark: the library's throughput on each engine, beside the engine's bare client.
//!
//! Each side sends all messages to a new queue and then consumes them, with the same durability.

pub(crate) mod delivery;
mod etcd;
mod kafka;
mod mysql;
mod nats;
pub(crate) mod peers;
mod postgres;
mod rabbitmq;
mod redis;
mod relay;
mod sqlite;
pub(crate) mod topic;
mod typed;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use althing::Queue;
use althing::work::Worker;
use althing_conformance::{Deployment, TEST_TIMEOUT, connect, servers};
use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use comfy_table::Table;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};

use crate::{Output, warn_if_unoptimized};

/// Options of the queue benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Engines to measure; by default all
    #[arg(long, value_enum, value_delimiter = ',')]
    engines: Vec<Engine>,
    /// Messages per round
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(1..))]
    messages: u32,
    /// Messages per request
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1000))]
    batch: u32,
    /// Number of rounds; each round runs both sides once
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Output,
}

/// The work of one side in one round.
#[derive(Clone, Debug)]
struct Plan {
    /// A name that no other round uses.
    queue: String,
    count: usize,
    batch: usize,
    body: Vec<u8>,
}

/// Starts one durable write of an engine's bare client.
type Writer = Box<dyn Fn() -> LocalBoxFuture<'static, Result<()>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Sqlite,
    Postgres,
    Mysql,
    Redis,
    Etcd,
    Rabbitmq,
    Nats,
    Kafka,
}

impl Engine {
    fn start(self) -> Option<Deployment> {
        match self {
            Self::Sqlite => servers::sqlite(),
            Self::Postgres => servers::postgres(),
            Self::Mysql => servers::mysql(),
            Self::Redis => servers::redis(),
            Self::Etcd => servers::etcd(),
            Self::Rabbitmq => servers::rabbitmq(),
            Self::Nats => servers::nats(),
            Self::Kafka => servers::kafka(),
        }
    }

    async fn bare(self, url: &str, plan: &Plan) -> Result<[f64; 2]> {
        macro_rules! both {
            ($module:ident) => {
                [
                    seconds($module::send(url, plan)).await?,
                    seconds($module::consume(url, plan)).await?,
                ]
            };
        }
        Ok(match self {
            Self::Sqlite => both!(sqlite),
            Self::Postgres => both!(postgres),
            Self::Mysql => both!(mysql),
            Self::Redis => both!(redis),
            Self::Etcd => both!(etcd),
            Self::Rabbitmq => both!(rabbitmq),
            Self::Nats => both!(nats),
            Self::Kafka => both!(kafka),
        })
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    warn_if_unoptimized();
    // One thread leaves the other cores to the server.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let engines =
        if options.engines.is_empty() { Engine::value_variants() } else { &options.engines };
    let mut rows = Vec::new();
    let outbox = servers::postgres();
    for engine in engines {
        let Some(deployment) = engine.start() else { continue };
        let mut row = runtime.block_on(compare(*engine, &deployment.url(), options))?;
        if let Some(outbox) = &outbox {
            let plan = options.plan("relayed".to_owned());
            let from = outbox.url();
            let to = deployment.url();
            let time = runtime.block_on(relay::measure(&from, &to, &plan, None))?;
            row["relay"] = json!((f64::from(options.messages) / time.as_secs_f64()) as u64);
        }
        eprintln!("{row}");
        rows.push(row);
    }
    if options.output == Output::Json {
        println!("{}", json!(rows));
        return Ok(());
    }
    let mut table = Table::new();
    let columns = ["engine", "send", "bare_send", "consume", "bare_consume", "ratio", "relay"];
    table.set_header(columns);
    table.add_rows(rows.iter().map(|row| columns.map(|column| row[column].to_string())));
    println!("{table}");
    Ok(())
}

/// Returns the median messages per second, and the median ratio for sending plus consuming.
async fn compare(engine: Engine, url: &str, options: &Options) -> Result<Value> {
    let althing = connect(url).await;
    althing.queue("warm-up").create().await?;
    let mut rounds = Vec::new();
    for round in 0..options.rounds {
        let plan = |side: &str| options.plan(format!("{side}{round}"));
        let ours = async || library(&althing.queue(&plan("library").queue), &plan("library")).await;
        // Background work that one side leaves behind slows down the next, so the order alternates.
        let (ours, bare) = match round % 2 {
            0 => (ours().await?, engine.bare(url, &plan("bare")).await?),
            _ => {
                let bare = engine.bare(url, &plan("bare")).await?;
                (ours().await?, bare)
            }
        };
        rounds.push((ours, bare));
    }
    let median = |figure: &dyn Fn([f64; 2], [f64; 2]) -> f64| {
        median(rounds.iter().map(|(ours, bare)| figure(*ours, *bare)))
    };
    let rate = |seconds: f64| (f64::from(options.messages) / seconds) as u64;
    let ratio = median(&|ours, bare| (bare[0] + bare[1]) / (ours[0] + ours[1]));
    Ok(json!({
        "engine": format!("{engine:?}"),
        "send": rate(median(&|ours, _| ours[0])),
        "bare_send": rate(median(&|_, bare| bare[0])),
        "consume": rate(median(&|ours, _| ours[1])),
        "bare_consume": rate(median(&|_, bare| bare[1])),
        "ratio": (ratio * 100.0).round() / 100.0,
    }))
}

impl Options {
    fn plan(&self, queue: String) -> Plan {
        Plan {
            queue,
            count: self.messages as usize,
            batch: self.batch as usize,
            body: vec![b'x'; 100],
        }
    }
}

/// Returns the seconds for sending and for consuming.
async fn library(queue: &Queue, plan: &Plan) -> Result<[f64; 2]> {
    let send = async {
        for first in (0..plan.count).step_by(plan.batch) {
            let batch = std::iter::repeat_n(&plan.body[..], plan.batch.min(plan.count - first));
            queue.send_all(batch).await?;
        }
        Ok(())
    };
    let consume = async { consume(queue, plan).await.map(drop) };
    let times = [seconds(send).await?, seconds(consume).await?];
    wait_until_finished(queue).await.map(|()| times)
}

/// Consumes until every outcome is stored. Returns when the first message came.
async fn consume(queue: &Queue, plan: &Plan) -> Result<Instant> {
    let consumer = queue.consumer().prefetch(plan.batch).start().await?;
    let worker = Worker::new(1);
    let first = Arc::new(OnceLock::new());
    let handler = {
        let (worker, first, left) = (worker.clone(), first.clone(), AtomicUsize::new(plan.count));
        move |_| {
            first.get_or_init(Instant::now);
            if left.fetch_sub(1, Ordering::Relaxed) == 1 {
                worker.stop();
            }
            async { Ok(()) }
        }
    };
    worker.consume(consumer).run(handler).await?;
    first.get().copied().context("no message")
}

/// Some brokers update their counts every few seconds.
async fn wait_until_finished(queue: &Queue) -> Result<()> {
    let start = Instant::now();
    while queue.counts().await?.unfinished() > 0 {
        ensure!(start.elapsed() < TEST_TIMEOUT, "the consumer left messages unfinished");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

async fn seconds(work: impl Future<Output = Result<()>>) -> Result<f64> {
    let start = Instant::now();
    work.await.map(|()| start.elapsed().as_secs_f64())
}
