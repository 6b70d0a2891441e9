//! Runs etcd's Go client with its recipes while nodes fail. Porcupine judges the history.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;

use althing_testbed::{clean_command, program};
use rustix::process::Signal;

use crate::support::{Cluster, Process, TEST_TIMEOUT, althing, retry, stderr};

#[tokio::test]
#[ignore = "needs go"]
async fn recipes_hold_and_the_history_is_linearizable_on_raft() {
    holds("raft").await;
}

#[tokio::test]
#[ignore = "needs go"]
async fn recipes_hold_and_the_history_is_linearizable_on_paxos() {
    holds("paxos").await;
}

async fn holds(protocol: &str) {
    let client = build_client();
    let report = run_under_faults(&client, &[], protocol, &althing).await;
    println!("{}", report.expect("every guarantee holds"));
}

#[tokio::test]
#[ignore = "needs go"]
async fn porcupine_rejects_serializable_reads() {
    let client = build_client();
    let flags = ["-only-history", "-serializable"];
    assert_is_rejected(async || run_under_faults(&client, &flags, "raft", &althing).await).await;
}

#[tokio::test]
#[ignore = "needs althing-planted, go, soak"]
async fn porcupine_rejects_a_build_with_a_planted_stale_read() {
    let planted = program("althing-planted");
    let client = build_client();
    let server = || {
        let mut command = clean_command(&planted);
        command.env("ALTHING_PLANTED_BUG", "stale-reads");
        command
    };
    let flags = ["-only-history"];
    assert_is_rejected(async || run_under_faults(&client, &flags, "raft", &server).await).await;
}

/// A read that may be stale need not be, so one history can lack a stale read.
async fn assert_is_rejected(run: impl AsyncFn() -> Result<String, String>) {
    for _ in 0..5 {
        if let Err(report) = run().await {
            assert!(report.contains("Porcupine says Illegal"), "{report}");
            return;
        }
    }
    panic!("Porcupine has accepted every history");
}

fn build_client() -> PathBuf {
    let client = Path::new(env!("CARGO_TARGET_TMPDIR")).join("go-client");
    // Other tests may be building it. Go leaves a current program alone.
    let lock = std::fs::File::create(client.with_extension("lock")).expect("a file");
    lock.lock().expect("the file is locked");
    let mut go = clean_command(program("go"));
    go.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/go"));
    go.env("CGO_ENABLED", "0").args(["build", "-buildvcs=false", "-o"]).arg(&client);
    let output = go.output().expect("go starts");
    assert!(output.status.success(), "{}", stderr(&output));
    client
}

/// Kills and pauses leaders, a follower and the whole cluster. Returns the client's log, as an
/// error if the client fails or stalls.
async fn run_under_faults(
    client: &Path,
    flags: &[&str],
    protocol: &str,
    server: &dyn Fn() -> Command,
) -> Result<String, String> {
    let mut cluster = Cluster::plan(3, &["--consensus", protocol, "--snapshot-entries", "500"]);
    cluster.servers.iter_mut().for_each(|it| it.start_with(server()));
    cluster.servers.iter().for_each(|it| it.wait_until_ready());
    let mut command = clean_command(client);
    command.args(["-endpoints", &cluster.endpoints()]).args(flags);
    let mut client =
        Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut input = client.stdin.take().expect("it is piped");
    let output = BufReader::new(client.stdout.take().expect("it is piped"));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        output.lines().map_while(Result::ok).try_for_each(|it| sender.send(it))
    });
    let mut is_well = true;
    let mut await_progress = || {
        is_well = is_well && writeln!(input).is_ok() && lines.recv_timeout(TEST_TIMEOUT).is_ok();
    };
    await_progress();
    for after_leader in [0, 1, 0] {
        let victim = (cluster.wait_for_leader().await + after_leader) % 3;
        cluster.servers[victim].kill();
        await_progress();
        cluster.servers[victim].start_with(server());
        cluster.servers[victim].wait_until_ready();
        await_progress();
    }
    // A paused leader wakes up with an old state, and with newer reads in its sockets.
    let paused = cluster.wait_for_leader().await;
    let other = &cluster.servers[(paused + 1) % 3];
    let term = other.status().await.expect("it runs").raft_term;
    cluster.servers[paused].signal(Signal::STOP);
    retry(async || other.status().await.filter(|it| it.raft_term > term).ok_or("no election"))
        .await;
    other.wait_until_ready();
    cluster.servers[paused].signal(Signal::CONT);
    await_progress();
    cluster.servers.iter_mut().for_each(|it| it.kill());
    cluster.servers.iter_mut().for_each(|it| it.start_with(server()));
    await_progress();

    drop(input);
    let is_well = is_well && lines.recv_timeout(2 * TEST_TIMEOUT).is_ok_and(|line| line == "ok");
    let mut errors = client.stderr.take().expect("it is piped");
    let mut log = String::new();
    drop(client);
    errors.read_to_string(&mut log).expect("the log is text");
    if is_well { Ok(log) } else { Err(log) }
}
