//! `althing lock` against real servers: mutual exclusion, lock loss, and the child command.

use std::path::Path;
use std::time::Duration;

use althing_etcd_api::etcdserverpb::LeaseGrantRequest;
use althing_etcd_api::etcdserverpb::lease_client::LeaseClient;
use althing_etcd_api::v3lockpb::lock_client::LockClient;
use althing_etcd_api::v3lockpb::{LockRequest, UnlockRequest};
use rustix::process::{Pid, Signal};
use serde_json::json;

use crate::support::{Background, System, code, on_althing_and_etcd, wait_until};

on_althing_and_etcd!(
    no_update_is_lost_and_the_token_grows,
    the_exit_code_is_the_commands,
    an_abandoned_wait_leaves_nothing_behind,
    a_holder_that_is_killed_takes_its_command_along_and_frees_the_lock,
    a_holder_that_was_paused_too_long_kills_its_command,
    a_lost_lock_kills_a_command_that_ignores_sigterm,
    a_holder_without_servers_gives_up_by_its_own_clock,
    a_command_that_has_ended_without_servers_keeps_its_exit_code,
    a_lock_outlives_a_server_that_comes_back,
    a_loss_is_noticed_also_after_the_server_came_back,
    signals_are_forwarded_and_the_lock_is_released_immediately,
    sighup_is_forwarded_unless_it_is_ignored,
    a_command_that_has_stopped_can_be_ended,
    without_a_command_the_lock_is_held_until_ctrl_c,
    clients_of_the_lock_service_share_the_queue
);

/// A script that prints its process ID, token and lease, then sleeps longer than any test waits. It
/// exits eventually, so that a failed test leaks no process.
const STAY: &str = "echo $$; echo $ALTHING_LOCK_TOKEN; echo $ALTHING_LOCK_LEASE; \
                    i=0; while [ $i -lt 6000 ]; do sleep 0.02; i=$((i + 1)); done";

/// An `althing lock` process with a long-running child command.
struct Holder {
    lock: Background,
    command: Pid,
    token: i64,
    lease: String,
}

impl Holder {
    fn start(system: &System, ttl: &str, script: &str) -> Self {
        let lock = system.start(&["lock", "job", "--lease", ttl, "--", "sh", "-c", script]);
        let command = lock.line().parse().ok().and_then(Pid::from_raw).expect("a number");
        let token = lock.line().parse().expect("a number");
        let lease = lock.line();
        Self { lock, command, token, lease }
    }

    fn command_is_gone(&self) -> bool {
        is_gone(self.command)
    }
}

fn is_gone(process: Pid) -> bool {
    !althing_os::process::is_running(process)
}

/// Returns the length of the lock's wait queue, including the holder.
fn queue(system: &System) -> usize {
    let keys = system.prints(&["kv", "get", "--prefix", "job/", "--keys-only"]);
    keys.lines().count()
}

/// Acquires and releases the lock from another process. Returns that process's token.
fn take_and_give_back(system: &System) -> i64 {
    let token = system.prints(&["lock", "job", "--", "sh", "-c", "echo $ALTHING_LOCK_TOKEN"]);
    token.trim().parse().expect("a number")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn no_update_is_lost_and_the_token_grows(system: System) {
    const PROCESSES: usize = 4;
    const ROUNDS: usize = 6;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let counter = folder.path().join("counter");
    let tokens = folder.path().join("tokens");
    std::fs::write(&counter, "0").expect("writable");
    // Without the lock, another process would interleave between the read and the write.
    let script = format!(
        "n=$(cat {0}); sleep 0.02; echo $((n + 1)) > {0}; echo $ALTHING_LOCK_TOKEN >> {1}",
        counter.display(),
        tokens.display()
    );
    std::thread::scope(|scope| {
        for _ in 0..PROCESSES {
            scope.spawn(|| {
                for _ in 0..ROUNDS {
                    system.prints(&["lock", "job", "--", "sh", "-c", &script]);
                }
            });
        }
    });
    assert_eq!(read(&counter).trim(), (PROCESSES * ROUNDS).to_string());
    let tokens: Vec<i64> = read(&tokens).lines().filter_map(|line| line.parse().ok()).collect();
    assert_eq!(tokens.len(), PROCESSES * ROUNDS);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(queue(&system), 0);
    assert_eq!(system.prints(&["server", "lease", "list"]), "");
}

fn the_exit_code_is_the_commands(system: System) {
    for (script, expected) in [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137)] {
        let output = system.run(&["lock", "job", "--", "sh", "-c", script]);
        assert_eq!(code(&output), Some(expected), "{script}: {output:?}");
    }
    let output = system.run(&["lock", "job", "--", "/nowhere/nothing"]);
    assert_eq!(code(&output), Some(127), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("cannot run `/nowhere/nothing`"), "{printed}");
    assert_eq!(queue(&system), 0);
}

fn an_abandoned_wait_leaves_nothing_behind(system: System) {
    let free = ["lock", "job", "--no-wait", "--", "true"];
    system.prints(&free);
    let holder = Holder::start(&system, "10s", STAY);
    let printed = system.json(10, &free, b"");
    assert_eq!(printed["message"], json!("the lock `job` is held by another client"));
    let printed = system.json(10, &["lock", "job", "--wait", "3s", "--", "true"], b"");
    assert_eq!(printed["message"], json!("timed out waiting for the lock `job` after 3s"));

    // Interrupt a waiter.
    let mut waiter = system.start(&["lock", "job", "--", "true"]);
    wait_until("it waits", || queue(&system) == 2);
    waiter.signal(Signal::INT);
    assert_eq!(waiter.ended().0, Some(130));
    assert_eq!(queue(&system), 1);
    let leases = system.prints(&["server", "lease", "list"]);
    assert_eq!(leases, format!("{}\n", holder.lease));
    assert!(!holder.command_is_gone());
}

fn a_holder_that_is_killed_takes_its_command_along_and_frees_the_lock(system: System) {
    let holder = Holder::start(&system, "3s", STAY);
    holder.lock.signal(Signal::KILL);
    let token = take_and_give_back(&system);
    assert!(token > holder.token, "{token}");
    // The command was killed with its parent, long before the lease expired.
    assert!(holder.command_is_gone());
}

fn a_holder_that_was_paused_too_long_kills_its_command(system: System) {
    let mut holder = Holder::start(&system, "3s", STAY);
    holder.lock.signal(Signal::STOP);
    // Another process acquires the lock meanwhile, which proves that it was lost.
    let token = take_and_give_back(&system);
    assert!(token > holder.token, "{token}");
    assert!(!holder.command_is_gone(), "a paused holder cannot kill its command");
    holder.lock.signal(Signal::CONT);
    let (code, printed) = holder.lock.ended();
    assert_eq!(code, Some(9), "{printed}");
    assert!(printed.contains("the lock `job` was lost"), "{printed}");
    assert!(holder.command_is_gone());
}

fn a_lost_lock_kills_a_command_that_ignores_sigterm(system: System) {
    let stubborn = format!("trap '' TERM; {STAY}");
    for (script, is_by_key) in [(STAY, true), (&*stubborn, true), (&*stubborn, false)] {
        let mut holder = Holder::start(&system, "10s", script);
        if is_by_key {
            assert_eq!(system.prints(&["kv", "del", "--prefix", "job/"]), "1\n");
        } else {
            system.prints(&["server", "lease", "revoke", &holder.lease]);
        }
        let (code, printed) = holder.lock.ended();
        assert_eq!(code, Some(9), "{printed}");
        assert!(holder.command_is_gone());
        wait_until("its lease is gone", || system.prints(&["server", "lease", "list"]).is_empty());
    }
}

fn a_holder_without_servers_gives_up_by_its_own_clock(mut system: System) {
    let stubborn = format!("trap '' TERM; {STAY}");
    let mut holder = Holder::start(&system, "3s", &stubborn);
    system.kill();
    let (code, printed) = holder.lock.ended();
    assert_eq!(code, Some(9), "{printed}");
    assert!(printed.contains("its lease could not be renewed"), "{printed}");
    assert!(holder.command_is_gone());
}

/// The command's exit code stands even if the release cannot reach a server.
fn a_command_that_has_ended_without_servers_keeps_its_exit_code(mut system: System) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let flag = folder.path().join("flag");
    let says = "echo $$; echo $ALTHING_LOCK_TOKEN; echo $ALTHING_LOCK_LEASE";
    let wait = format!("{says}; until [ -e {} ]; do sleep 0.01; done; exit 7", flag.display());
    let mut holder = Holder::start(&system, "5s", &wait);
    system.kill();
    std::fs::write(&flag, "").expect("writable");
    let (code, printed) = holder.lock.ended();
    assert_eq!(code, Some(7), "{printed}");
}

fn a_lock_outlives_a_server_that_comes_back(mut system: System) {
    let holder = Holder::start(&system, "60s", STAY);
    let mut waiter = system.start(&["lock", "job", "--", "echo", "mine"]);
    wait_until("it waits", || queue(&system) == 2);
    system.kill();
    system.restart();
    assert_eq!(waiter.line_within(Duration::from_millis(300)), None);
    assert!(!holder.command_is_gone());
    holder.lock.signal(Signal::TERM);
    assert_eq!(waiter.line(), "mine");
    assert_eq!(waiter.ended().0, Some(0));
}

fn a_loss_is_noticed_also_after_the_server_came_back(mut system: System) {
    let mut holder = Holder::start(&system, "60s", STAY);
    system.kill();
    system.restart();
    assert!(!holder.command_is_gone());
    assert_eq!(system.prints(&["kv", "del", "--prefix", "job/"]), "1\n");
    let (code, printed) = holder.lock.ended();
    assert_eq!(code, Some(9), "{printed}");
    assert!(printed.contains("its claim was removed"), "{printed}");
}

fn signals_are_forwarded_and_the_lock_is_released_immediately(system: System) {
    let polite = format!("trap 'exit 5' TERM; trap 'exit 6' INT; {STAY}");
    for (signal, expected) in [(Signal::TERM, 5), (Signal::INT, 6)] {
        let mut holder = Holder::start(&system, "10m", &polite);
        holder.lock.signal(signal);
        assert_eq!(holder.lock.ended().0, Some(expected));
        system.prints(&["lock", "job", "--no-wait", "--", "true"]);
    }
}

/// Covers a closed terminal, with and without `nohup`.
fn sighup_is_forwarded_unless_it_is_ignored(system: System) {
    let polite = format!("trap 'exit 4' HUP; trap 'exit 5' TERM; {STAY}");
    let command = ["lock", "job", "--", "sh", "-c", &polite];
    for (option, expected) in [("--default-signal=HUP", 4), ("--ignore-signal=HUP", 5)] {
        let mut lock = system.start_with_env(option, &command);
        // After these three lines the script's traps are installed.
        (0..3).for_each(|_| drop(lock.line()));
        lock.signal(Signal::HUP);
        if expected == 5 {
            lock.signal(Signal::TERM);
        }
        assert_eq!(lock.ended().0, Some(expected));
    }
}

/// Simulates a background command that is stopped because it reads a password from the terminal.
fn a_command_that_has_stopped_can_be_ended(system: System) {
    let says = "echo $$; echo $ALTHING_LOCK_TOKEN; echo $ALTHING_LOCK_LEASE";
    let mut holder = Holder::start(&system, "10m", &format!("{says}; kill -STOP $$"));
    wait_until("it has stopped", || is_stopped(holder.command));
    holder.lock.signal(Signal::TERM);
    assert_eq!(holder.lock.ended().0, Some(143));
    system.prints(&["lock", "job", "--no-wait", "--", "true"]);
}

/// macOS has no `/proc`, and a small Linux has no `ps`.
fn is_stopped(process: Pid) -> bool {
    let id = process.as_raw_nonzero().to_string();
    if cfg!(target_os = "linux") {
        return read(Path::new(&format!("/proc/{id}/stat"))).contains(") T ");
    }
    let listed = althing_testbed::clean_command("ps").args(["-o", "stat=", "-p", &id]).output();
    listed.expect("ps runs").stdout.trim_ascii().starts_with(b"T")
}

fn without_a_command_the_lock_is_held_until_ctrl_c(system: System) {
    let mut lock = system.start(&["lock", "job", "--ttl", "10m", "-o", "json"]);
    let held = lock.json();
    assert_eq!(held["name"], json!("job"));
    let key = held["key"].as_str().expect("text");
    let pair = &system.json(0, &["kv", "get", key], b"")["kvs"][0];
    assert_eq!((&pair["create_revision"], &pair["lease"]), (&held["token"], &held["lease"]));
    lock.signal(Signal::INT);
    assert_eq!(lock.ended().0, Some(0));
    assert_eq!(queue(&system), 0);

    let mut lock = system.start(&["lock", "job", "--ttl", "10m"]);
    let line = lock.line();
    let (key, token) = line.split_once('\t').expect("a tab");
    assert!(key.starts_with("job/") && token.parse::<i64>().is_ok(), "{line}");
    system.prints(&["kv", "del", key]);
    assert_eq!(lock.ended().0, Some(9));
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_lock_service_share_the_queue(system: System) {
    let holder = Holder::start(&system, "10m", STAY);
    let mut leases = LeaseClient::new(system.channel());
    let lease = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await;
    let lease = lease.expect("it grants").into_inner().id;
    let mut service = LockClient::new(system.channel());
    let request = LockRequest { name: b"job".as_slice().into(), lease };
    let waiting = tokio::spawn(async move {
        let response = service.lock(request).await.expect("it locks");
        (service, response.into_inner().key)
    });
    wait_until("it waits", || queue(&system) == 2);
    assert!(!waiting.is_finished(), "two holders");
    holder.lock.signal(Signal::TERM);
    let (mut service, key) = waiting.await.expect("it locks");
    assert_eq!(code(&system.run(&["lock", "job", "--no-wait", "--", "true"])), Some(10));
    let waiter = system.start(&["lock", "job", "--", "echo", "mine"]);
    wait_until("it waits", || queue(&system) == 2);
    service.unlock(UnlockRequest { key }).await.expect("it unlocks");
    assert_eq!(waiter.line(), "mine");
}

#[test]
fn a_wait_covers_a_server_that_is_not_running_yet() {
    let mut system = System::althing();
    system.kill();
    let failure = system.json(5, &["lock", "job", "--wait", "1s", "--", "true"], b"");
    assert!(failure.to_string().contains("refused"), "{failure}");
    let engine = format!("etcd://{}", system.endpoint);
    let waiters = [&["lock", "job"][..], &["elect", "boss", "me", "--engine", &engine]]
        .map(|command| system.start(&[command, &["--wait", "5m", "--", "echo", "ran"]].concat()));
    waiters.iter().for_each(|waiter| drop(waiter.wait_for_error("retrying")));
    system.restart();
    waiters.iter().for_each(|waiter| assert_eq!(waiter.line(), "ran"));
}

#[test]
fn the_conflict_exit_code_applies_only_to_a_conflict() {
    let mut system = System::althing();
    let _holder = Holder::start(&system, "10m", STAY);
    let attempt = |system: &System, name, exit| {
        code(&system.run(&["lock", name, "--no-wait", "-E", exit, "--", "sh", "-c", "exit 10"]))
    };
    assert_eq!(attempt(&system, "job", "75"), Some(75));
    assert_eq!(attempt(&system, "job", "0"), Some(0));
    assert_eq!(attempt(&system, "free", "0"), Some(10));
    system.kill();
    assert_eq!(attempt(&system, "job", "0"), Some(5));
}

/// Starts a holder with default signal handling, whatever this test has inherited. Its script has
/// a child, which is returned.
fn holder_with_a_child(system: &System, command: &[&str], traps: &str) -> (Background, Pid) {
    let script =
        format!("ulimit -c 0; {traps} sleep 120 & echo $!; while kill -0 $!; do sleep 0.02; done");
    let arguments = [command, &["--ttl", "10m", "--", "sh", "-c", &script]].concat();
    let holder = system.start_with_env("--default-signal", &arguments);
    let child = holder.line().parse().ok().and_then(Pid::from_raw).expect("a number");
    (holder, child)
}

#[test]
fn other_signals_reach_the_command_and_spare_its_children() {
    let system = System::althing();
    let signals = [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::ABORT];
    let traps = signals.map(|signal| format!("trap 'echo {0}' {0};", signal.as_raw())).concat();
    for command in [&["lock", "job"][..], &["elect", "boss", "me"]] {
        let (mut holder, child) = holder_with_a_child(&system, command, &traps);
        for signal in signals {
            holder.signal(signal);
            assert_eq!(holder.line(), signal.as_raw().to_string());
        }
        assert!(!is_gone(child));
        holder.signal(Signal::TERM);
        assert_eq!(holder.ended().0, Some(143));
        assert!(is_gone(child));
    }
}

#[test]
fn the_lock_is_held_until_the_children_of_a_signalled_command_end() {
    let system = System::althing();
    let (mut holder, child) = holder_with_a_child(&system, &["lock", "job"], "");
    holder.signal(Signal::USR1);
    holder.wait_for_error("waiting for its process group");
    assert_eq!(queue(&system), 1);
    holder.signal(Signal::TERM);
    assert_eq!(holder.ended().0, Some(128 + Signal::USR1.as_raw()));
    assert!(is_gone(child));
    assert_eq!(queue(&system), 0);
}

#[test]
fn the_children_of_a_command_end_with_a_killed_holder() {
    let system = System::althing();
    let (holder, child) = holder_with_a_child(&system, &["lock", "job"], "trap 'echo up' USR1;");
    // A forwarded signal shows that the holder has finished starting the command.
    holder.signal(Signal::USR1);
    assert_eq!(holder.line(), "up");
    holder.signal(Signal::KILL);
    wait_until("the child has ended", || is_gone(child));
}
