//! Counts the primes below ten million as a job. Start it in several terminals to share the work:
//!
//! ```sh
//! cargo run -p althing --features jobs,sqlite --example primes -- sqlite:jobs.db
//! ```
//!
//! If a process is killed, the others run its tasks again. A later start prints the stored result.
//! A second argument replaces the number of tasks, each of which counts among 100,000 numbers.

use althing::Althing;
use futures_util::{TryStreamExt as _, stream};

const TASK_SIZE: u32 = 100_000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "mem:".to_owned());
    let tasks = std::env::args().nth(2).map_or(Ok(100), |text| text.parse())?;
    let job = Althing::connect(&url).await?.jobs::<u32, usize>("primes");
    // Submitting the same inputs again continues the job.
    job.submit(stream::iter((0..tasks).map(|task| task * TASK_SIZE))).await?;

    let worker = job.worker().slots(2).run(async |task| {
        let numbers = task.input..task.input + TASK_SIZE;
        // The runtime renews the leases, so computing must not block it.
        let count = tokio::task::spawn_blocking(|| numbers.filter(|it| is_prime(*it)).count());
        Ok(count.await.expect("counting does not panic"))
    });
    worker.await?;

    let mut results = job.results();
    let mut total = 0;
    while let Some(task) = results.try_next().await? {
        total += task.into_output()?;
    }
    println!("{total} primes");
    Ok(())
}

fn is_prime(number: u32) -> bool {
    number > 1 && (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}
