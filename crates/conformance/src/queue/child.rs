//! Producers and consumers in child processes that the cases kill and pause. A child is the current
//! executable, and reports by appending lines to a file.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use althing::queue::{ConsumerBuilder, Feature, Message};
use althing::work::{Attempt, Worker};
use althing::{Error, Queue};
use althing_testbed::Process;
use rustix::process::{Signal, getpid, kill_process};
use tokio::time::sleep;

use super::{Context, shared, text_of};
use crate::{TEST_TIMEOUT, connect};

/// Appends a line to the child's file.
type Reporter = &'static (dyn Fn(String) + Sync);

/// Holds the role, the queue, the lease in milliseconds, the report's path and the URL, one a line.
const VARIABLE: &str = "ALTHING_QUEUE_CHILD";

/// The number of messages in one request of a producer.
pub(super) const BATCH: u64 = 5;
/// The number of keys that a producer uses.
pub(super) const KEYS: u64 = 40;
/// The number of waiting messages above which a producer slows down.
const BACKLOG: u64 = 500;

/// The lines that children append.
#[derive(Debug)]
pub(super) struct Report {
    path: PathBuf,
    _folder: tempfile::TempDir,
}

impl Report {
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self { path: folder.path().join("report"), _folder: folder }
    }

    /// Starts a child. It exits when its standard input closes, so it cannot outlive the suite.
    pub(super) fn spawn(&self, role: &str, context: &Context) -> Process {
        let lease = context.short_lease().as_millis();
        let path = self.path.display();
        let task = format!("{role}\n{}\n{lease}\n{path}\n{}", context.name, context.url);
        let program = std::env::current_exe().expect("the path of this executable");
        Process::spawn(Command::new(program).env(VARIABLE, task).stdin(Stdio::piped()))
    }

    /// Returns the rest of each line that starts with `word`.
    pub(super) fn lines(&self, word: &str) -> Vec<String> {
        lines(&self.path, word)
    }

    /// Waits until `count` lines start with `word`, and returns the rest of the last.
    pub(super) async fn wait_for(&self, word: &str, count: usize) -> String {
        let start = Instant::now();
        loop {
            if let Some(line) = self.lines(word).get(count - 1) {
                return line.clone();
            }
            assert!(
                start.elapsed() < TEST_TIMEOUT,
                "no child reports `{word}`; failures: {:?}",
                self.lines("fails")
            );
            sleep(Duration::from_millis(10)).await;
        }
    }
}

fn lines(path: &Path, word: &str) -> Vec<String> {
    let report = fs::read_to_string(path).unwrap_or_default();
    let complete = report.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    complete.filter_map(|line| Some(line.strip_prefix(word)?.trim().to_owned())).collect()
}

/// Returns the batch that starts with message `first`. Every second message has a key.
pub(super) fn numbered(first: u64, has_keys: bool) -> impl Iterator<Item = Message> {
    (first..first + BATCH).map(move |number| {
        let message = Message::new(number.to_string()).id(number.to_string());
        match has_keys && number % 2 == 0 {
            true => message.key((number % KEYS).to_string()),
            false => message,
        }
    })
}

/// Runs the role if a case started this process, and otherwise returns `None`.
/// [`run`](super::run) calls it; a `main` that does more must call it first.
pub fn run_if_child() -> Option<ExitCode> {
    let task = std::env::var(VARIABLE).ok()?;
    let [role, name, lease, path, url] = task.lines().collect::<Vec<_>>().try_into().ok()?;
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    let file = shared(File::options().create(true).append(true).open(path).ok()?);
    let report: Reporter = shared(move |line: String| {
        (&*file).write_all((line + "\n").as_bytes()).expect("it is writable");
    });
    let lease = Duration::from_millis(lease.parse().ok()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async {
        let althing = connect(url).await;
        if role == "work" {
            super::jobs::work_in_child(&althing, name, file.try_clone().ok()?).await;
            return Some(ExitCode::SUCCESS);
        }
        let queue = althing.queue(name);
        let consumer = queue.consumer().lease(lease);
        let mut last_failure = String::new();
        loop {
            let ended = match role {
                "produce" => produce(&queue, Path::new(path), report).await,
                "apply" => apply(consumer.clone().attempts(1000), report).await,
                "crash" => crash(consumer.clone().attempts(2), report).await,
                _ => hold(consumer.clone().attempts(2), report).await,
            };
            // An error comes from a server that was killed.
            if let Some(failure) = ended.err().map(|error| error.to_string().replace('\n', " "))
                && failure != last_failure
            {
                report(format!("fails as {role}: {failure}"));
                last_failure = failure;
            }
            sleep(Duration::from_millis(50)).await;
        }
    })
}

/// Sends numbered messages, from the first one that no earlier producer has seen acknowledged.
async fn produce(queue: &Queue, path: &Path, report: Reporter) -> Result<(), Error> {
    let has_keys = queue.guarantees().await?.supports(Feature::OrderByKey);
    for batch in lines(path, "sent").len() as u64.. {
        queue.send_all(numbered(batch * BATCH, has_keys)).await?;
        report("sent".to_owned());
        sleep(Duration::from_millis(20)).await;
        // On a slow machine, a growing backlog would look like consumers that have stopped.
        if batch % 5 == 0 && batch * BATCH > lines(path, "applied").len() as u64 + BACKLOG {
            sleep(Duration::from_secs(2)).await;
        }
    }
    Ok(())
}

async fn apply(consumer: ConsumerBuilder, report: Reporter) -> Result<(), Error> {
    let handler = move |attempt: Attempt| async move {
        sleep(Duration::from_millis(2)).await;
        report(format!("applied {}", text_of(&attempt)));
        Ok(())
    };
    Worker::new(4).unlisted().consume(consumer.start().await?).run(handler).await
}

/// Kills this process at the message `killer`. Until a crash, the others are running then.
async fn crash(consumer: ConsumerBuilder, report: Reporter) -> Result<(), Error> {
    let handler = move |attempt: Attempt| async move {
        sleep(Duration::from_millis(500)).await;
        if text_of(&attempt) == "killer" {
            report("crashes".to_owned());
            let _ = kill_process(getpid(), Signal::KILL);
        }
        if attempt.number() <= 2 {
            sleep(Duration::from_secs(3)).await;
        }
        Ok(())
    };
    Worker::new(4).unlisted().consume(consumer.start().await?).run(handler).await
}

/// Holds one message until its lease is lost, and then tries to complete it.
async fn hold(consumer: ConsumerBuilder, report: Reporter) -> Result<(), Error> {
    let consumer = consumer.start().await?;
    let delivery = consumer.receive().await?;
    report(format!("holds {}", delivery.token().number()));
    delivery.lost().await;
    report(format!("completed {:?}", delivery.done().await.map_err(|error| error.kind())));
    std::future::pending().await
}
