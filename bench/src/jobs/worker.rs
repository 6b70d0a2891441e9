//! A worker process of the job benchmark, with one slot.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use althing::Althing;
use althing::jobs::Task;
use anyhow::Result;
use clap::Args;
use serde::{Deserialize, Serialize};

use super::words;

/// Options of a worker. The engine is in `ALTHING_ENGINE`.
#[derive(Args, Clone, Debug)]
pub(crate) struct WorkerOptions {
    job: String,
}

/// One task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Input {
    /// Wait for this many milliseconds.
    Wait(u64),
    /// Count the words that start in these bytes of a file.
    Count(PathBuf, Range<u64>),
}

/// The number of occurrences of each word.
pub(super) type Output = BTreeMap<String, u64>;

pub(crate) fn work(options: &WorkerOptions) -> Result<()> {
    // The worker must not outlive the benchmark, which holds its standard input.
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(0);
    });
    let handler = async |task: Task<Input>| match task.input {
        Input::Wait(0) => Ok(Output::new()),
        Input::Wait(milliseconds) => {
            tokio::time::sleep(Duration::from_millis(milliseconds)).await;
            Ok(Output::new())
        }
        Input::Count(path, bytes) => {
            Ok(tokio::task::spawn_blocking(move || words::count_part(&path, bytes)).await??)
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let althing = Althing::connect(&std::env::var("ALTHING_ENGINE")?).await?;
        althing.jobs(&options.job).worker().run(handler).await?;
        // The benchmark still reads this process's CPU time.
        std::future::pending().await
    })
}
