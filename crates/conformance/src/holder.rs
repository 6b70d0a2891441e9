//! A lock holder in a child process that tests can kill and pause. The child is the current
//! executable, started with special environment variables.

use std::io::Write as _;
use std::process::{ChildStdin, Command, ExitCode, Stdio};
use std::time::Duration;

use althing::{Althing, Token};
use althing_testbed::Process;
use rustix::process::Signal;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::TEST_TIMEOUT;

const URL_VARIABLE: &str = "ALTHING_HOLDER_URL";
const NAME_VARIABLE: &str = "ALTHING_HOLDER_NAME";
const LEASE_VARIABLE: &str = "ALTHING_HOLDER_LEASE_MS";

/// A child process that acquires a lock. It is killed on drop.
#[derive(Debug)]
pub(crate) struct Holder {
    process: Process,
    /// The child exits when this closes, so that it does not outlive a crashed suite.
    stdin: Option<ChildStdin>,
    lines: UnboundedReceiver<String>,
}

impl Holder {
    pub(crate) fn start(url: &str, lock: &str, lease: Duration) -> Self {
        let program = std::env::current_exe().expect("the path of this executable");
        let mut process = Process::spawn(
            Command::new(program)
                .envs([
                    (URL_VARIABLE, url),
                    (NAME_VARIABLE, lock),
                    (LEASE_VARIABLE, &lease.as_millis().to_string()),
                ])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        );
        let stdin = process.stdin.take();
        let lines = crate::output_lines(&mut process);
        Self { process, stdin, lines }
    }

    /// Waits until the child holds the lock, and returns its token.
    pub(crate) async fn wait_for_token(&mut self) -> Token {
        let line = self.next_line().await;
        let token = line.strip_prefix("holds ").and_then(|token| token.parse().ok());
        token.and_then(Token::new).unwrap_or_else(|| panic!("unexpected output `{line}`"))
    }

    /// Returns the child's next output line.
    pub(crate) async fn next_line(&mut self) -> String {
        let line = timeout(TEST_TIMEOUT, self.lines.recv())
            .await
            .expect("the holder prints a line in time");
        line.unwrap_or_else(|| panic!("the holder has ended with {:?}", self.process.wait()))
    }

    /// Makes the child release the lock, and waits until it has.
    pub(crate) async fn release(&mut self) {
        let mut stdin = self.stdin.take().expect("the lock is released only once");
        stdin.write_all(b"release\n").expect("it reads");
        assert_eq!(self.next_line().await, "released");
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }
}

/// Runs the holder if [`Holder::start`] started this process, and otherwise returns `None`.
pub(crate) fn run_if_child() -> Option<ExitCode> {
    let url = std::env::var(URL_VARIABLE).ok()?;
    let name = std::env::var(NAME_VARIABLE).ok()?;
    let lease = std::env::var(LEASE_VARIABLE).ok()?.parse().map(Duration::from_millis).ok()?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(hold(&url, &name, lease));
    Some(ExitCode::SUCCESS)
}

async fn hold(url: &str, name: &str, lease: Duration) {
    let althing = Althing::connect(url).await.expect("the engine is reachable");
    let guard = althing.lock(name).acquire().lease(lease).await.expect("the lock is acquired");
    println!("holds {}", guard.token());
    let release_requested =
        tokio::task::spawn_blocking(|| std::io::stdin().lines().next().is_some());
    tokio::select! {
        release_requested = release_requested => if release_requested.expect("no panic") {
            guard.release().await.expect("the lock is still held");
            println!("released");
        } else {
            std::process::exit(1);
        },
        loss = guard.lost() => {
            println!("lost: {loss}");
            // The blocking read of stdin cannot be cancelled.
            std::process::exit(0);
        }
    }
    althing.close().await;
}
