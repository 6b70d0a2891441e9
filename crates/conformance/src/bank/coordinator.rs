//! A transaction coordinator in a child process that tests can kill and pause. The child is the
//! current executable, started with a special environment variable.

use std::io::{Read as _, Write as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use althing::transaction::{MySql, Postgres};
use althing_testbed::Process;
use rustix::process::{Signal, WaitOptions, getpid, kill_process, waitpid};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::{Bank, Decider, retry, transactions_builder, transfer};
use crate::TEST_TIMEOUT;

/// Holds the child's parameters, one per line: both database URLs, the decision log, the decider,
/// the client count and the stage to halt at.
const PARAMETERS_VARIABLE: &str = "ALTHING_TELLER";

/// A child process that makes transfers in a loop. It is killed on drop.
#[derive(Debug)]
pub struct CoordinatorProcess {
    process: Process,
    lines: UnboundedReceiver<String>,
}

impl CoordinatorProcess {
    /// Starts the process with `clients` concurrent clients. If `halts_at` names a stage, the
    /// process sends itself SIGSTOP when a transaction first reaches that stage.
    pub fn start(
        bank: &Bank,
        log: &str,
        decider: Decider,
        clients: u32,
        halts_at: Option<&str>,
    ) -> Self {
        let parameters = [
            bank.postgres_url.clone(),
            bank.mysql_url.clone(),
            log.to_owned(),
            format!("{decider:?}"),
            clients.to_string(),
            halts_at.unwrap_or_default().to_owned(),
        ];
        let mut process = Process::spawn(
            Command::new(std::env::current_exe().expect("the path of this executable"))
                .env(PARAMETERS_VARIABLE, parameters.join("\n"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let lines = crate::output_lines(&mut process);
        Self { process, lines }
    }

    /// Waits until the process has halted. Returns the ID of the halted transaction.
    pub async fn wait_until_halted(&mut self) -> String {
        let line = self.wait_for_line("halted ").await;
        // The process prints the line just before it stops.
        let id = self.process.pid();
        let stopped = move || waitpid(Some(id), WaitOptions::UNTRACED);
        let stopped = tokio::task::spawn_blocking(stopped).await.expect("no panic");
        assert!(stopped.expect("a child of ours").is_some_and(|(_, status)| status.stopped()));
        line.trim_start_matches("halted ").to_owned()
    }

    /// Waits for an output line that starts with `beginning`, and returns it.
    pub async fn wait_for_line(&mut self, beginning: &str) -> String {
        let line = async {
            loop {
                let line = self.lines.recv().await.expect("the coordinator is running");
                if line.starts_with(beginning) {
                    return line;
                }
            }
        };
        timeout(TEST_TIMEOUT, line)
            .await
            .unwrap_or_else(|_| panic!("timed out waiting for the line `{beginning}`"))
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Resumes the process with SIGCONT.
    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Suspends the process with SIGSTOP.
    pub fn pause(&self) {
        self.process.signal(Signal::STOP);
    }

    /// Lets the process finish its transactions. Returns its last line, which counts the outcomes.
    pub async fn finish(mut self) -> String {
        drop(self.process.stdin.take());
        self.wait_for_line("ended").await
    }
}

/// Runs the coordinator if [`CoordinatorProcess::start`] started this process, and otherwise
/// returns `None`. Call it first in `main`.
pub fn run_coordinator_if_child() -> Option<ExitCode> {
    let parameters = std::env::var(PARAMETERS_VARIABLE).ok()?;
    let parameters: Vec<&str> = parameters.split('\n').collect();
    let [postgres, mysql, log, decider, clients, halts_at] = parameters[..] else {
        panic!("malformed coordinator parameters: {parameters:?}");
    };
    if !halts_at.is_empty() {
        let halt = HaltAtStage { stage: halts_at.to_owned(), has_halted: AtomicBool::new(false) };
        tracing::subscriber::set_global_default(halt).expect("no subscriber is installed yet");
    }
    let all = [Decider::Log, Decider::Postgres, Decider::MariaDb];
    let decider =
        all.into_iter().find(|one| format!("{one:?}") == decider).expect("a known decider");
    let clients = clients.parse().expect("a number");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(run_transfers(postgres, mysql, log, decider, clients));
    Some(ExitCode::SUCCESS)
}

async fn run_transfers(postgres: &str, mysql: &str, log: &str, decider: Decider, clients: u32) {
    let postgres = retry(async || Postgres::connect("east", postgres).await).await;
    let mysql = retry(async || MySql::connect("west", mysql).await).await;
    let transactions =
        retry(async || transactions_builder(log, &postgres, &mysql).open().await).await;
    print_line("open");
    let is_over = Arc::new(AtomicBool::new(false));
    let counts = Arc::new([const { AtomicU64::new(0) }; 3]);
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..clients {
        let transactions = transactions.clone();
        let is_over = is_over.clone();
        let counts = counts.clone();
        let databases = (postgres.clone(), mysql.clone());
        tasks.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let databases = (&databases.0, &databases.1);
                let work = transfer(&transactions, databases, decider);
                let outcome = match timeout(Duration::from_secs(15), work).await {
                    Ok(Ok(())) => 0,
                    Ok(Err(error)) if error.kind() == althing::ErrorKind::Unknown => 2,
                    Ok(Err(_)) | Err(_) => 1,
                };
                counts[outcome].fetch_add(1, Ordering::Relaxed);
                if outcome > 0 {
                    // Avoid a busy loop: requests to a stopped server fail immediately.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }
    // The parent closes stdin to stop the clients.
    let input = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    input.await.expect("no panic").expect("it can be read");
    is_over.store(true, Ordering::Relaxed);
    while tasks.join_next().await.is_some() {}
    transactions.wait_idle(TEST_TIMEOUT).await;
    let [committed, aborted, unknown] =
        [0, 1, 2].map(|outcome| counts[outcome].load(Ordering::Relaxed));
    print_line(&format!("ended {committed} committed, {aborted} aborted, {unknown} unknown"));
}

fn print_line(line: &str) {
    let mut output = std::io::stdout().lock();
    // The parent may have closed the pipe.
    let _ = writeln!(output, "{line}").and_then(|()| output.flush());
}

/// A tracing subscriber that stops the process when a transaction reaches a given stage. A test can
/// then inject a fault at exactly that point.
struct HaltAtStage {
    stage: String,
    has_halted: AtomicBool,
}

impl Subscriber for HaltAtStage {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "althing::transaction"
    }

    fn event(&self, event: &Event<'_>) {
        let mut fields = EventFields::default();
        event.record(&mut fields);
        if fields.stage == self.stage && !self.has_halted.swap(true, Ordering::Relaxed) {
            print_line(&format!("halted {}", fields.transaction));
            kill_process(getpid(), Signal::STOP).expect("a process can signal itself");
            // The kernel takes a moment to stop all threads. This thread must not proceed
            // meanwhile.
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Id::from_u64(NEXT.fetch_add(1, Ordering::Relaxed).into())
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// The fields of a transaction's trace event.
#[derive(Default)]
struct EventFields {
    stage: String,
    transaction: String,
}

impl Visit for EventFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "stage" {
            value.clone_into(&mut self.stage);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "transaction" {
            self.transaction = format!("{value:?}");
        }
    }
}
