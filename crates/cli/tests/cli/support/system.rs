//! Runs commands against a single Althing or etcd node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use althing_testbed::{Member, Node, Process, clean_command, program};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use super::{Cluster, TEST_TIMEOUT, althing};

/// Makes two tests of each function that takes a [`System`]: on Althing, and on etcd.
macro_rules! on_althing_and_etcd {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[test]
            fn on_althing() {
                super::$test($crate::support::System::althing());
            }

            #[test]
            #[cfg(feature = "servers")]
            #[ignore = "needs etcd"]
            fn on_etcd() {
                super::$test($crate::support::System::etcd());
            }
        }
    )*};
}
pub(crate) use on_althing_and_etcd;

/// One running node. On drop it is killed and its data is deleted.
#[derive(Debug)]
pub struct System {
    pub endpoint: String,
    backend: Backend,
}

#[derive(Debug)]
enum Backend {
    Althing(Cluster),
    Etcd { node: Box<Node>, _data: TempDir },
}

impl System {
    pub fn althing() -> Self {
        let cluster = Cluster::start(1, &[]);
        Self { endpoint: cluster.servers[0].endpoint(), backend: Backend::Althing(cluster) }
    }

    pub fn etcd() -> Self {
        Self::of_etcd(&program("etcd"))
    }

    /// Starts this program of etcd.
    pub fn of_etcd(etcd: &Path) -> Self {
        let data = tempfile::tempdir().expect("a temporary folder");
        let members = Member::numbered(1, data.path());
        let node = Box::new(members[0].node(members[0].etcd_command(etcd, &members, "http")));
        let mut system =
            Self { endpoint: members[0].endpoint(), backend: Backend::Etcd { node, _data: data } };
        system.restart();
        system
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        match &mut self.backend {
            Backend::Althing(cluster) => cluster.servers[0].kill(),
            Backend::Etcd { node, .. } => node.kill(),
        }
    }

    /// Starts the server on its existing data, and waits until it is ready.
    pub fn restart(&mut self) {
        match &mut self.backend {
            Backend::Althing(cluster) => {
                cluster.servers[0].start();
                cluster.servers[0].wait_until_ready();
            }
            Backend::Etcd { node, .. } => node.start(),
        }
        wait_until("it becomes ready", || code(&self.run(&["server", "status"])) == Some(0));
    }

    /// Runs a command against this server and waits for its exit.
    pub fn run(&self, arguments: &[&str]) -> Output {
        run(&self.endpoint, arguments, b"")
    }

    /// Runs a command, asserts success, and returns stdout.
    pub fn prints(&self, arguments: &[&str]) -> String {
        prints(&self.endpoint, arguments)
    }

    /// Runs a command with JSON output and asserts its exit code. Returns the result or the error.
    pub fn json(&self, expected: i32, arguments: &[&str], input: &[u8]) -> Value {
        let output = run(&self.endpoint, &with_json(arguments), input);
        assert_eq!(code(&output), Some(expected), "{arguments:?}: {output:?}");
        let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
        serde_json::from_slice(&text).expect("one document of JSON")
    }

    /// Starts a command in the background.
    pub fn start(&self, arguments: &[&str]) -> Background {
        Background::start(&self.endpoint, arguments)
    }

    /// Like [`Self::start`], through `env` with this option.
    pub fn start_with_env(&self, option: &str, arguments: &[&str]) -> Background {
        let command = with_endpoints(&self.endpoint, arguments);
        let mut by_env = clean_command("env");
        by_env.arg(option).arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => by_env.env(name, value),
                None => by_env.env_remove(name),
            };
        }
        Background::of(by_env)
    }

    /// Returns a direct gRPC channel to the server.
    pub fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.endpoint))
            .expect("an address")
            .connect_lazy()
    }
}

/// Maximum wait for each further stderr line after a command has exited.
const STDERR_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A background command whose output is read line by line. It is killed on drop.
#[derive(Debug)]
pub struct Background {
    process: Process,
    lines: Receiver<String>,
    errors: Receiver<String>,
}

impl Background {
    /// Starts `althing` with these endpoints and arguments.
    pub fn start(endpoints: &str, arguments: &[&str]) -> Self {
        Self::of(with_endpoints(endpoints, arguments))
    }

    /// Starts any command.
    pub fn of(mut command: Command) -> Self {
        command
            // A separate process group keeps the command out of the terminal's foreground.
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut process = Process::spawn(&mut command);
        let lines = lines_of(process.stdout.take().expect("the stream is piped"));
        let errors = lines_of(process.stderr.take().expect("the stream is piped"));
        Self { process, lines, errors }
    }

    /// Waits for the next stdout line.
    pub fn line(&self) -> String {
        self.lines.recv_timeout(TEST_TIMEOUT).expect("the command prints another line")
    }

    /// Waits for the next stdout line and parses it as JSON.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.line()).expect("a line of JSON")
    }

    /// Returns the next stdout line if it arrives within `time`.
    pub fn line_within(&self, time: Duration) -> Option<String> {
        self.lines.recv_timeout(time).ok()
    }

    /// Waits for a stderr line that contains `part`.
    pub fn wait_for_error(&self, part: &str) -> String {
        loop {
            let line = self
                .errors
                .recv_timeout(TEST_TIMEOUT)
                .expect("the command prints the expected error");
            if line.contains(part) {
                return line;
            }
        }
    }

    /// Waits until the command has installed a handler for this signal.
    pub fn wait_for_handler(&self, signal: Signal) {
        let path = format!("/proc/{}/status", self.process.id());
        wait_until("it handles the signal", || {
            let status = std::fs::read_to_string(&path).expect("the process runs");
            let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
            let mask = u64::from_str_radix(mask.expect("Linux reports SigCgt").trim(), 16);
            mask.expect("a mask") & 1 << (signal.as_raw() - 1) != 0
        });
    }

    /// Sends a signal to the command, but not to its children.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits for the exit. Returns the exit code and the unread part of stderr.
    pub fn ended(&mut self) -> (Option<i32>, String) {
        wait_until("it ends", || self.process.try_wait().expect("a child").is_some());
        let code = self.process.wait().expect("a child").code();
        // The last lines may still be in the pipe. Do not wait for end of file, because a surviving
        // child may have inherited stderr.
        let mut rest = Vec::new();
        while let Ok(line) = self.errors.recv_timeout(STDERR_DRAIN_TIMEOUT) {
            rest.push(line);
        }
        (code, rest.join("\n"))
    }
}

/// Reads lines on a thread and sends them to the returned channel.
fn lines_of(stream: impl std::io::Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Polls `is_so` until it returns `true`. Panics with `what` after [`TEST_TIMEOUT`].
pub fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < TEST_TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Runs `althing` with `input` on stdin, and waits for its exit.
pub fn run(endpoints: &str, arguments: &[&str], input: &[u8]) -> Output {
    feed(&mut with_endpoints(endpoints, arguments), input)
}

/// Runs `althing`, asserts success, and returns stdout.
pub fn prints(endpoints: &str, arguments: &[&str]) -> String {
    let output = run(endpoints, arguments, b"");
    assert_eq!(code(&output), Some(0), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs any command with `input` on stdin, and waits for its exit.
pub fn feed(command: &mut Command, input: &[u8]) -> Output {
    let mut process = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let mut stdin = process.stdin.take().expect("the stream is piped");
    // A command may close stdin without reading it.
    let _ = stdin.write_all(input);
    drop(stdin);
    process.wait_with_output().expect("it exits")
}

/// Returns the exit code, or `None` if a signal killed the process.
pub fn code(output: &Output) -> Option<i32> {
    output.status.code()
}

/// The endpoints go first, because arguments after `--` belong to the child command.
pub fn with_endpoints(endpoints: &str, arguments: &[&str]) -> Command {
    let mut command = althing();
    command.args(["--endpoints", endpoints]).args(arguments);
    command
}

fn with_json<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [&["-o", "json"], arguments].concat()
}
