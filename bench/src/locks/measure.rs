//! The lock workload: several clients contend for one lock in a loop.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use tokio::runtime::{Builder, Runtime};

use super::contestant::Client;
use crate::times::Figures;

/// Contention and duration of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Number of clients that wait while one holds the lock. 0 measures an uncontended lock.
    pub(crate) waiters: u32,
    pub(crate) seconds: u64,
}

/// Returns the runtimes that the clients are spread over. Each has its own thread, so the previous
/// holder does not delay the next one by occupying its thread.
pub(crate) fn machines() -> Result<Vec<Runtime>> {
    const COUNT: usize = 4;
    let machine = || Builder::new_multi_thread().worker_threads(1).enable_all().build();
    Ok((0..COUNT).map(|_| machine()).collect::<Result<_, _>>()?)
}

/// Unmeasured time at the start of a run. Some clients connect only on first use.
const WARMING: Duration = Duration::from_millis(500);

/// Runs the load on connected clients, each on its own runtime.
///
/// Without waiters, it measures acquire plus release. With waiters, it measures the handover: from
/// the start of a release until the next client holds the lock.
pub(crate) fn run(
    load: Load,
    machines: &[Runtime],
    clients: Vec<Box<dyn Client>>,
) -> Result<Option<Figures>> {
    let start = Instant::now() + WARMING;
    let end = start + Duration::from_secs(load.seconds);
    let is_alone = load.waiters == 0;
    let given_back = Arc::new(Mutex::new(None::<Instant>));
    let begin = |(mut client, machine): (Box<dyn Client>, &Runtime)| {
        let given_back = given_back.clone();
        let task = machine.spawn(async move {
            let mut times = Vec::new();
            while Instant::now() < end {
                let asked = Instant::now();
                client.acquire().await?;
                let before = given_back.lock().expect("no panic").take();
                let before = before.filter(|before| *before >= start);
                if !is_alone {
                    times.extend(before.map(|before| before.elapsed()));
                    *given_back.lock().expect("no panic") = Some(Instant::now());
                }
                client.release().await?;
                if is_alone && asked >= start {
                    times.push(asked.elapsed());
                }
            }
            anyhow::Ok(times)
        });
        async { task.await.context("a client panicked")? }
    };
    let tasks: Vec<_> = clients.into_iter().zip(machines.iter().cycle()).map(begin).collect();
    let times = machines[0].block_on(try_join_all(tasks))?;
    Ok(Figures::new(times.concat(), start.elapsed()))
}
