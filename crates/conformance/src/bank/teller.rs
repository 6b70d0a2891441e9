//! A coordinator in a process of its own, which can be killed and paused: this very program,
//! started once more with a word in its environment.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use althing::transaction::{MySql, Postgres};
use althing_testbed::Process;
use rustix::process::{Signal, WaitOptions, getpid, kill_process, waitpid};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::{Bank, Decider, insist, opening, transfer};
use crate::TEST_TIMEOUT;

/// The databases, the log, who decides, how many clients, and where to halt, with lines between.
const ORDERS: &str = "ALTHING_TELLER";

/// Another process that moves money.
#[derive(Debug)]
pub struct Teller {
    process: Process,
    lines: UnboundedReceiver<String>,
}

impl Teller {
    /// Starts it, with so many clients. It stops itself, as if by SIGSTOP from outside, when a
    /// transaction has come to a stage for the first time, if one is given.
    pub fn start(
        bank: &Bank,
        log: &str,
        decider: Decider,
        clients: u32,
        halts_at: Option<&str>,
    ) -> Self {
        let orders = [
            bank.postgres_url.clone(),
            bank.mysql_url.clone(),
            log.to_owned(),
            format!("{decider:?}"),
            clients.to_string(),
            halts_at.unwrap_or_default().to_owned(),
        ];
        let mut process = Process::spawn(
            Command::new(std::env::current_exe().expect("it runs"))
                .env(ORDERS, orders.join("\n"))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let output = BufReader::new(process.stdout.take().expect("it was asked for"));
        let (sender, lines) = unbounded_channel();
        std::thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.all(|line| sender.send(line).is_ok())
        });
        Self { process, lines }
    }

    /// Waits until it has halted; in which transaction.
    pub async fn halts(&mut self) -> String {
        let line = self.says("halted ").await;
        // It says so a moment before it stops.
        let id = self.process.pid();
        let stopped = move || waitpid(Some(id), WaitOptions::UNTRACED);
        let stopped = tokio::task::spawn_blocking(stopped).await.expect("no panic");
        assert!(stopped.expect("a child of ours").is_some_and(|(_, status)| status.stopped()));
        line.trim_start_matches("halted ").to_owned()
    }

    /// Waits until it says something that begins with this.
    pub async fn says(&mut self, beginning: &str) -> String {
        let said = async {
            loop {
                let line = self.lines.recv().await.expect("it lives");
                if line.starts_with(beginning) {
                    return line;
                }
            }
        };
        timeout(TEST_TIMEOUT, said).await.unwrap_or_else(|_| panic!("it never says `{beginning}`"))
    }

    /// Kills it, as the end of its machine would.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Lets it go on after it has stopped.
    pub fn resume(&self) {
        self.process.signal(Signal::CONT);
    }

    /// Stops it where it stands.
    pub fn pause(&self) {
        self.process.signal(Signal::STOP);
    }

    /// Lets it finish what it has begun, and waits until it has ended; what it said last.
    pub async fn finish(mut self) -> String {
        drop(self.process.stdin.take());
        self.says("ended").await
    }
}

/// Does what [`Teller::start`] wants, if this process was started by it.
pub fn serve_if_asked() -> Option<ExitCode> {
    let orders = std::env::var(ORDERS).ok()?;
    let orders: Vec<&str> = orders.split('\n').collect();
    let [postgres, mysql, log, decider, clients, halts_at] = orders[..] else {
        panic!("these are no orders: {orders:?}");
    };
    if !halts_at.is_empty() {
        let halt = Halt { stage: halts_at.to_owned(), has_halted: AtomicBool::new(false) };
        tracing::subscriber::set_global_default(halt).expect("there is no other");
    }
    let all = [Decider::Log, Decider::Postgres, Decider::MariaDb];
    let decider = all.into_iter().find(|one| format!("{one:?}") == decider).expect("one of them");
    let clients = clients.parse().expect("a number");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(serve(postgres, mysql, log, decider, clients));
    Some(ExitCode::SUCCESS)
}

async fn serve(postgres: &str, mysql: &str, log: &str, decider: Decider, clients: u32) {
    let postgres = insist(async || Postgres::connect("east", postgres).await).await;
    let mysql = insist(async || MySql::connect("west", mysql).await).await;
    let transactions = insist(async || opening(log, &postgres, &mysql).open().await).await;
    say("open");
    let is_over = Arc::new(AtomicBool::new(false));
    let counts = Arc::new([const { AtomicU64::new(0) }; 3]);
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..clients {
        let (transactions, is_over, counts) =
            (transactions.clone(), is_over.clone(), counts.clone());
        let databases = (postgres.clone(), mysql.clone());
        tasks.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let databases = (&databases.0, &databases.1);
                let work = transfer(&transactions, databases, decider);
                let place = match timeout(Duration::from_secs(15), work).await {
                    Ok(Ok(())) => 0,
                    Ok(Err(error)) if error.kind() == althing::ErrorKind::Unknown => 2,
                    Ok(Err(_)) | Err(_) => 1,
                };
                counts[place].fetch_add(1, Ordering::Relaxed);
                if place > 0 {
                    // A server that is down answers quickly.
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        });
    }
    // The end of the input is the end of the work.
    let input = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    input.await.expect("no panic").expect("it can be read");
    is_over.store(true, Ordering::Relaxed);
    while tasks.join_next().await.is_some() {}
    transactions.settle(TEST_TIMEOUT).await;
    let [committed, aborted, unknown] =
        [0, 1, 2].map(|place| counts[place].load(Ordering::Relaxed));
    say(&format!("ended {committed} committed, {aborted} aborted, {unknown} unknown"));
}

fn say(line: &str) {
    let mut output = std::io::stdout().lock();
    // Nobody may listen any more.
    let _ = writeln!(output, "{line}").and_then(|()| output.flush());
}

/// Listens to what the library tells of its transactions, and stops the process at a stage: what
/// happens to it then happens in just that moment.
struct Halt {
    stage: String,
    has_halted: AtomicBool,
}

impl Subscriber for Halt {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "althing::transaction"
    }

    fn event(&self, event: &Event<'_>) {
        let mut told = Told::default();
        event.record(&mut told);
        if told.stage == self.stage && !self.has_halted.swap(true, Ordering::Relaxed) {
            say(&format!("halted {}", told.transaction));
            kill_process(getpid(), Signal::STOP).expect("it is this process");
            // It takes the system a moment to stop all threads, in which this one must do nothing.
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

/// What an event says.
#[derive(Default)]
struct Told {
    stage: String,
    transaction: String,
}

impl Visit for Told {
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
