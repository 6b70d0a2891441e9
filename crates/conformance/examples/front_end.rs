//! The library's front ends, for the suite of workers in `crates/python/tests/test_workers.py`.
//!
//! Its work is that of `work.py` there, and its settings come from the same variables.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use althing::Althing;
use althing::jobs::Options;
use althing::schedule::{Cron, Schedule};
use althing::tasks::Task;
use althing::work::{Failure, Worker};
use althing_process::Stops;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Work {
    word: String,
    times: usize,
}

impl Task for Work {
    const NAME: &str = "work";
    const ATTEMPTS: Option<u32> = Some(2);
}

/// A step in the flows of `test_task_flows.py`.
#[derive(Serialize, Deserialize)]
struct Square {
    number: u64,
}

impl Task for Square {
    const NAME: &str = "square";
}

async fn square(Square { number }: Square) -> Result<u64, Failure> {
    tokio::time::sleep(Duration::from_millis(20)).await;
    Ok(number * number)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let stops = Stops::listen().map_err(|error| error.0)?;
    let worker = Worker::new(1).grace(seconds("GRACE"));
    let signalled = worker.clone();
    tokio::spawn(async move {
        stops.reach(1).await;
        signalled.stop();
        stops.reach(2).await;
        signalled.interrupt();
    });
    let althing = Althing::connect(&std::env::var("ALTHING_ENGINE")?).await?;
    let lease = seconds("LEASE");
    let limit = seconds("LIMIT");
    match std::env::args().nth(1).as_deref() {
        Some("send") => {
            _ = althing.tasks("work").send(&Work { word: "a".into(), times: 2 }).await?
        }
        Some("task") => {
            let handlers = althing.tasks("work").handlers(());
            let handlers = handlers.consumer(|it| it.lease(lease).time_limit(limit));
            let handler = async |task: Work, (), _| Ok(work(task.word.repeat(task.times)).await?);
            handlers.handle(handler).run(worker).await?;
        }
        Some("step") => {
            let handlers = althing.tasks("flows.rust").handlers(());
            let handlers = handlers.consumer(|consumer| consumer.lease(lease).attempts(100));
            handlers.on(square).run(worker).await?;
        }
        Some("job") => {
            let job = althing.jobs::<u8, ()>("work");
            let inputs = futures_util::stream::iter([1, 2].map(Ok::<_, althing::Error>));
            job.submit_with(&Options::default().lease(lease), inputs).await?;
            job.worker().on(worker).run(async |_| Ok(work("aa".into()).await?)).await?;
        }
        _ => {
            let schedule: Schedule = althing.schedule("work", Cron::new(&std::env::var("CRON")?)?);
            let schedule = schedule.lease(lease).time_limit(limit);
            schedule.run_on(worker, async |_, _| Ok(work("aa".into()).await?)).await?;
        }
    }
    Ok(())
}

async fn work(text: String) -> std::io::Result<()> {
    /// Notes the end of the work, also if it is cancelled.
    struct Ending(&'static str);

    impl Drop for Ending {
        fn drop(&mut self) {
            note(self.0);
        }
    }

    let busy = File::open("busy")?;
    busy.lock_shared()?;
    note(&format!("start {text}"));
    assert!(std::fs::remove_file("panic").is_err(), "no luck");
    if Path::new("fail").exists() {
        return Err(std::io::Error::other("no luck"));
    }
    let mut ending = Ending("interrupted");
    while !Path::new("finish").exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    ending.0 = "done";
    drop(ending);
    Ok(())
}

fn note(line: &str) {
    let mut log = File::options().append(true).open("log").expect("the suite creates it");
    log.write_all(format!("{line}\n").as_bytes()).expect("a write");
}

fn seconds(variable: &str) -> Duration {
    let value = std::env::var(variable).expect("the suite sets it");
    Duration::from_secs(value.parse().expect("a number"))
}
