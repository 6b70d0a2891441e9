//! The time from the start of a send to the handler of an idle consumer on another connection.

use std::future::ready;
use std::time::{Duration, Instant};

use althing::work::{Failure, Worker};
use althing_conformance::{Deployment, connect, servers};
use anyhow::{Context as _, Result, bail};
use clap::{Args, ValueEnum};
use comfy_table::Table;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Plan, Writer, etcd, nats, postgres, rabbitmq, redis};
use crate::warn_if_unoptimized;

/// The pause before each sample, after which every consumer is idle.
pub(super) const GAP: Duration = Duration::from_millis(40);
/// The samples at the start that are not counted.
pub(super) const WARM_UP: usize = 20;

/// Options of the delivery benchmark.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// Engines to measure; by default all that wake their consumers
    #[arg(long, value_enum, value_delimiter = ',')]
    engines: Vec<Engine>,
    /// Messages on each engine
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..))]
    samples: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    Postgres,
    Redis,
    Etcd,
    Althing,
    Rabbitmq,
    Nats,
}

impl Engine {
    fn start(self) -> Option<Deployment> {
        match self {
            Self::Postgres => servers::postgres(),
            Self::Redis => servers::redis(),
            Self::Etcd => servers::etcd(),
            Self::Althing => Some(servers::althing("raft")),
            Self::Rabbitmq => servers::rabbitmq(),
            Self::Nats => servers::nats_with("jetstream { sync_interval: always }"),
        }
    }

    async fn writer(self, url: &str) -> Result<Writer> {
        connect(url).await.queue("warm-up").create().await?;
        let plan = Plan { queue: "bare".to_owned(), count: 0, batch: 1, body: vec![b'x'; 100] };
        match self {
            Self::Postgres => postgres::writer(url, &plan).await,
            Self::Redis => redis::writer(url, &plan).await,
            Self::Etcd | Self::Althing => etcd::writer(url, &plan).await,
            Self::Rabbitmq => rabbitmq::writer(url, &plan).await,
            Self::Nats => nats::writer(url, &plan).await,
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    warn_if_unoptimized();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let engines =
        if options.engines.is_empty() { Engine::value_variants() } else { &options.engines };
    let mut table = Table::new();
    table.set_header(["engine", "median ms", "p99 ms", "bare write ms", "ratio"]);
    for engine in engines {
        let Some(deployment) = engine.start() else { continue };
        let url = deployment.url();
        let [mut ours, mut bare] = runtime.block_on(async {
            measure(&url, "timed", options.samples.into(), Some(engine.writer(&url).await?)).await
        })?;
        let [median, p99] = summarize(&mut ours);
        let [write, _] = summarize(&mut bare);
        let figures = [median, p99, write, median / write].map(|it| format!("{it:.2}"));
        table.add_row(std::iter::once(format!("{engine:?}")).chain(figures));
    }
    println!("{table}");
    Ok(())
}

/// Returns the milliseconds of each message, and of a bare write before each.
pub(super) async fn measure(
    url: &str,
    queue: &str,
    samples: usize,
    writer: Option<Writer>,
) -> Result<[Vec<f64>; 2]> {
    let consumer = connect(url).await.queue(queue).consumer().start().await?;
    let queue = connect(url).await.queue(queue);
    let (arrived, mut arrivals) = mpsc::channel(1);
    let sample = async {
        let mut ours = Vec::new();
        let mut bare = Vec::new();
        for _ in 0..WARM_UP + samples {
            if let Some(write) = &writer {
                sleep(GAP).await;
                let start = Instant::now();
                write().await?;
                bare.push(start.elapsed().as_secs_f64() * 1e3);
            }
            sleep(GAP).await;
            let start = Instant::now();
            queue.send(vec![b'x'; 100]).await?;
            let arrival: Instant = arrivals.recv().await.context("the consumer has ended")?;
            ours.push((arrival - start).as_secs_f64() * 1e3);
        }
        Ok([ours, bare].map(|it| it.into_iter().skip(WARM_UP).collect()))
    };
    let handler = move |_| ready(arrived.try_send(Instant::now()).map_err(Failure::retry));
    tokio::select! {
        ended = Worker::new(1).consume(consumer).run(handler) => bail!("it has ended: {ended:?}"),
        samples = sample => samples,
    }
}

/// Returns the median and the 99th percentile.
pub(super) fn summarize(values: &mut [f64]) -> [f64; 2] {
    values.sort_by(f64::total_cmp);
    [50, 99].map(|percent| values[values.len() * percent / 100])
}
