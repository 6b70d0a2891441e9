//! A cluster uses one consensus protocol. A node rejects a data folder or a peer of the other
//! protocol.

use std::process::Output;

use crate::support::{self, Cluster, Server, althing, code, wait_until};

/// Each protocol, followed by the other one.
const PAIRS: [[&str; 2]; 2] = [["raft", "paxos"], ["paxos", "raft"]];

/// Asserts that a start failed, and that the error names both protocols and a next step.
fn assert_refused(output: &Output, protocols: [&str; 2], what_to_do: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(code(output), Some(1), "{stderr}");
    for part in [protocols[0], protocols[1], what_to_do] {
        assert!(stderr.contains(part), "{part} is missing: {stderr}");
    }
}

fn start_and_stop(server: &mut Server) {
    server.start();
    server.wait_until_ready();
    server.kill();
}

#[test]
fn a_folder_of_the_other_protocol_is_not_opened() {
    for [ours, theirs] in PAIRS {
        let mut cluster = Cluster::plan(1, &["--consensus", ours]);
        let server = &mut cluster.servers[0];
        start_and_stop(server);
        server.set("--consensus", theirs.to_owned());
        let what_to_do = format!("start with --consensus {ours}");
        assert_refused(&server.run_until_exit(), [ours, theirs], &what_to_do);
        server.set("--consensus", ours.to_owned());
        start_and_stop(server);
    }
}

#[test]
fn a_node_with_another_protocol_cannot_bootstrap() {
    for [ours, theirs] in PAIRS {
        let mut cluster = Cluster::plan(3, &["--consensus", ours]);
        cluster.servers[0].start();
        cluster.servers[1].start();
        cluster.servers[0].wait_until_ready();
        cluster.servers[2].set("--consensus", theirs.to_owned());
        let refused = cluster.servers[2].run_until_exit();
        let [ours, theirs] =
            [format!("the peer uses {ours}/"), format!("this node uses {theirs}/")];
        assert_refused(&refused, [&ours, &theirs], "the cluster's --consensus");
    }
}

#[test]
fn a_node_with_another_protocol_cannot_join() {
    for [ours, theirs] in PAIRS {
        let mut cluster = Cluster::start(1, &["--consensus", ours]);
        let newcomer = cluster.plan_joining_node("n2", &["--consensus", theirs]);
        let refused = cluster.servers[newcomer].run_until_exit();
        let [ours, theirs] =
            [format!("the peer uses {ours}/"), format!("this node uses {theirs}/")];
        assert_refused(&refused, [&ours, &theirs], "the cluster's --consensus");
    }
}

#[test]
fn running_members_log_a_protocol_mismatch() {
    // Restore both nodes from a backup, so that both start and connect to each other.
    let mut cluster = Cluster::plan(2, &[]);
    let mut alone = Vec::new();
    for (server, protocol) in cluster.servers.iter_mut().zip(["raft", "paxos"]) {
        server.add_arguments(&["--consensus", protocol]);
        alone.push(format!("{}=127.0.0.1:{}", server.name, server.peer));
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let backup = folder.path().join("backup").display().to_string();
    let source = Cluster::start(1, &[]);
    let saved = support::run(&source.endpoints(), &["server", "snapshot", "save", &backup], b"");
    assert_eq!(code(&saved), Some(0), "{saved:?}");
    for server in &mut cluster.servers {
        let restored = althing()
            .args(["server", "snapshot", "restore", &backup])
            .args(&server.arguments()[1..])
            .output()
            .expect("the binary starts");
        assert_eq!(code(&restored), Some(0), "{restored:?}");
        server.start();
    }
    for (server, (ours, theirs)) in
        cluster.servers.iter().zip([("raft/", "paxos/"), ("paxos/", "raft/")])
    {
        let word = |log: &str| {
            log.lines().any(|line| {
                line.contains(&format!("this node uses {ours}"))
                    && line.contains(&format!("the peer uses {theirs}"))
            })
        };
        wait_until("the log names both protocols", || word(&server.log()));
    }
}

#[test]
fn a_backup_can_be_restored_for_either_protocol() {
    for [ours, theirs] in PAIRS {
        let source = Cluster::start(1, &["--consensus", ours]);
        let folder = tempfile::tempdir().expect("a temporary folder");
        let backup = folder.path().join("backup").display().to_string();
        let put = support::run(&source.endpoints(), &["kv", "put", "key", "value"], b"");
        assert_eq!(code(&put), Some(0), "{put:?}");
        let saved =
            support::run(&source.endpoints(), &["server", "snapshot", "save", &backup], b"");
        assert_eq!(code(&saved), Some(0), "{saved:?}");
        let mut cluster = Cluster::plan(3, &["--consensus", theirs]);
        for server in &mut cluster.servers {
            let restored = althing()
                .args(["server", "snapshot", "restore", &backup])
                .args(&server.arguments()[1..])
                .output()
                .expect("the binary starts");
            assert_eq!(code(&restored), Some(0), "{restored:?}");
            server.start();
        }
        for server in &cluster.servers {
            server.wait_until_ready();
        }
        let read = support::run(&cluster.endpoints(), &["kv", "get", "key"], b"");
        assert_eq!(read.stdout, b"value", "{read:?}");
    }
}
