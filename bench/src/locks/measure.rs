//! The lock workload: several clients contend for one lock in a loop.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use tokio::runtime::{Builder, Runtime};

use super::contestant::Client;
use crate::latency::LatencyStats;

/// Contention and duration of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Number of clients that wait while one holds the lock. 0 measures an uncontended lock.
    pub(crate) waiters: u32,
    pub(crate) seconds: u64,
}

/// Returns the runtimes that the clients are spread over. Each has its own thread, so the previous
/// holder does not delay the next one by occupying its thread.
pub(crate) fn runtimes() -> Result<Vec<Runtime>> {
    const RUNTIME_COUNT: usize = 4;
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build();
    Ok((0..RUNTIME_COUNT).map(|_| runtime()).collect::<Result<_, _>>()?)
}

/// Unmeasured time at the start of a run. Some clients connect only on first use.
const WARM_UP: Duration = Duration::from_millis(500);

/// Runs the load on connected clients, each on its own runtime.
///
/// Without waiters, it measures acquire plus release. With waiters, it measures the handover: from
/// the start of a release until the next client holds the lock.
pub(crate) fn run(
    load: Load,
    runtimes: &[Runtime],
    clients: Vec<Box<dyn Client>>,
) -> Result<Option<LatencyStats>> {
    let start = Instant::now() + WARM_UP;
    let end = start + Duration::from_secs(load.seconds);
    let is_alone = load.waiters == 0;
    let released_at = Arc::new(Mutex::new(None::<Instant>));
    let begin = |(mut client, runtime): (Box<dyn Client>, &Runtime)| {
        let released_at = released_at.clone();
        let task = runtime.spawn(async move {
            let mut times = Vec::new();
            while Instant::now() < end {
                let began = Instant::now();
                client.acquire().await?;
                let before = released_at.lock().expect("no panic").take();
                let before = before.filter(|before| *before >= start);
                if !is_alone {
                    times.extend(before.map(|before| before.elapsed()));
                    *released_at.lock().expect("no panic") = Some(Instant::now());
                }
                client.release().await?;
                if is_alone && began >= start {
                    times.push(began.elapsed());
                }
            }
            anyhow::Ok(times)
        });
        async { task.await.context("a client panicked")? }
    };
    let tasks: Vec<_> = clients.into_iter().zip(runtimes.iter().cycle()).map(begin).collect();
    let times = runtimes[0].block_on(try_join_all(tasks))?;
    Ok(LatencyStats::new(times.concat(), start.elapsed()))
}
