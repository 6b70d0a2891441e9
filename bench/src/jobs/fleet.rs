//! The workers and the sender of `growth.py`. They share a process, but each has its own client.

use std::time::{Duration, Instant};

use althing::Althing;
use althing::tasks::{Task, Tasks};
use althing::work::{Failure, Worker};
use anyhow::{Context as _, Result};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, sleep_until};

const QUEUE: &str = "growth";
/// The most finished tasks that are not counted yet.
const REPORTS_MAX: usize = 1024;
/// The time over which the workers start, so that their timers do not all end together.
const START_TIME: Duration = Duration::from_secs(10);

/// Options of a fleet. The engine is in `ALTHING_ENGINE`.
#[derive(Args, Clone, Debug)]
pub(crate) struct FleetOptions {
    workers: u32,
    slots: u32,
}

#[derive(Serialize, Deserialize)]
struct Wait {
    /// The time since the start of the process.
    sent: Duration,
    length: Duration,
}

impl Task for Wait {
    const NAME: &str = "wait";
}

/// One line of the standard input.
#[derive(Deserialize)]
struct Load {
    tasks: u32,
    /// Without it, all are sent at once.
    per_second: Option<u32>,
    mean_seconds: f64,
}

/// Prints `ready`. Then it runs each load, and prints the median seconds from send to start.
#[tokio::main]
pub(crate) async fn run_fleet(options: &FleetOptions) -> Result<()> {
    let url = std::env::var("ALTHING_ENGINE")?;
    let start = Instant::now();
    let (report, mut delays) = mpsc::channel(REPORTS_MAX);
    let handler = move |task: Wait, report: mpsc::Sender<Duration>| async move {
        let delay = start.elapsed() - task.sent;
        sleep(task.length).await;
        let _ = report.send(delay).await;
        Ok::<_, Failure>(())
    };

    let sender = Althing::connect(&url).await?.tasks(QUEUE);
    let mut workers = JoinSet::new();
    for _ in 0..options.workers {
        let tasks = Althing::connect(&url).await?.tasks(QUEUE);
        workers.spawn(tasks.handlers(report.clone()).on(handler).run(Worker::new(options.slots)));
        sleep(START_TIME / options.workers).await;
    }
    println!("ready");

    while let Some(line) = spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let load: Load = serde_json::from_str(&line?)?;
        let collect = stream::poll_fn(|context| delays.poll_recv(context));
        let collect = collect.take(load.tasks as usize).map(Ok).try_collect::<Vec<_>>();
        let ((), mut delays) = tokio::select! {
            result = async { tokio::try_join!(send(&sender, &load, start), collect) } => result?,
            ended = workers.join_next() => anyhow::bail!("a worker has ended: {ended:?}"),
        };

        delays.sort();
        println!("{}", delays.get(delays.len() / 2).context("no task")?.as_secs_f64());
    }
    Ok(())
}

async fn send(tasks: &Tasks, load: &Load, start: Instant) -> Result<()> {
    // Unequal lengths keep the tasks of a worker from ending together and sharing requests.
    let task = || Wait {
        sent: start.elapsed(),
        length: Duration::from_secs_f64(load.mean_seconds * rand::random_range(0.5..1.5)),
    };
    let Some(per_second) = load.per_second else {
        let messages =
            (0..load.tasks).map(|_| task().to_message()).collect::<Result<Vec<_>, _>>()?;
        return Ok(tasks.queue().send_all(messages).await.map(drop)?);
    };

    let first = tokio::time::Instant::now();
    for number in 0..load.tasks {
        sleep_until(first + Duration::from_secs(number.into()) / per_second).await;
        tasks.send(&task()).await?;
    }
    Ok(())
}
