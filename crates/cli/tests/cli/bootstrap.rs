//! Cluster bootstrap. It needs a majority of empty initial members, started in any order. A member
//! of a running cluster that lost its data must not bootstrap again.

use std::path::Path;

use crate::support::{self, Cluster, Server, code, prints, wait_until};

/// Returns whether the data folder has been initialized.
fn is_initialized(server: &Server) -> bool {
    server.files().join("identity").exists()
}

fn lose_data(server: &Server) {
    std::fs::remove_dir_all(&server.data).expect("its process is gone");
}

/// Replaces the contents of `to` with a copy of `from`.
fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).expect("the write succeeds");
    for file in std::fs::read_dir(from).expect("it exists") {
        let file = file.expect("it can be listed");
        std::fs::copy(file.path(), to.join(file.file_name())).expect("the write succeeds");
    }
}

/// Waits until the node's log contains `word`.
fn wait_for_log(server: &Server, word: &str) {
    wait_until(word, || server.log().contains(word));
}

/// Waits until the node exits by itself.
fn wait_for_exit(server: &mut Server) {
    wait_until("it ends", || server.process().try_wait().expect("a child").is_some());
    server.kill();
}

#[test]
fn a_majority_bootstraps_and_the_last_member_may_start_later() {
    let mut cluster = Cluster::plan(3, &[]);
    cluster.servers[0].start();
    wait_for_log(&cluster.servers[0], "waiting to bootstrap the cluster");
    assert!(!is_initialized(&cluster.servers[0]), "one of three members must not bootstrap");
    cluster.servers[1].start();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1].wait_until_ready();
    prints(&cluster.endpoints(), &["kv", "put", "early", "bird"]);
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready();
    assert!(prints(&cluster.endpoints(), &["kv", "get", "early"]).contains("bird"));
}

#[test]
fn a_member_that_lost_its_data_must_rejoin_as_a_new_member() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster.endpoints(), &["kv", "put", "key", "value"]);
    cluster.servers[2].kill();
    lose_data(&cluster.servers[2]);
    let refused = cluster.servers[2].run_until_exit();
    let stderr = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(code(&refused), Some(11), "{stderr}");
    for part in ["lost its data", "has started before", "member delete", "member add", "--join"] {
        assert!(stderr.contains(part), "{part} is missing: {stderr}");
    }
    assert!(!is_initialized(&cluster.servers[2]));

    prints(&cluster.endpoints(), &["server", "member", "remove", "n3"]);
    let removed = cluster.servers[2].run_until_exit();
    assert_eq!(code(&removed), Some(11), "{removed:?}");
    let newcomer = cluster.plan_joining_node("n3", &[]);
    let peer = format!("127.0.0.1:{}", cluster.servers[newcomer].peer);
    prints(&cluster.endpoints(), &["server", "member", "add", "n3", "--peer", &peer]);
    cluster.servers[newcomer].start();
    cluster.servers[newcomer].wait_until_ready();
    assert!(prints(&cluster.endpoints(), &["kv", "get", "key"]).contains("value"));
}

#[test]
fn a_member_that_lost_a_part_of_its_data_exits_with_11() {
    for lost in ["identity", "log-"] {
        let mut cluster = Cluster::start(1, &[]);
        prints(&cluster.endpoints(), &["kv", "put", "key", "value"]);
        let server = &mut cluster.servers[0];
        server.kill();
        for file in std::fs::read_dir(server.files()).expect("it exists").flatten() {
            if file.file_name().to_string_lossy().starts_with(lost) {
                std::fs::remove_file(file.path()).expect("the test owns it");
            }
        }
        let refused = server.run_until_exit();
        assert_eq!(code(&refused), Some(11), "{lost}: {refused:?}");
    }
}

/// The last peer has no quorum, and the empty members would have one.
#[test]
fn members_that_lost_their_data_are_recognized_under_other_settings() {
    for other in [["--cluster-token", "other"], ["--consensus", "paxos"]] {
        let mut cluster = Cluster::plan(3, &[]);
        let mut empty: Vec<_> = cluster.servers.iter().map(|it| it.arguments().to_vec()).collect();
        for server in &mut cluster.servers {
            server.add_arguments(&other);
            server.start();
        }
        cluster.servers.iter().for_each(Server::wait_until_ready);
        let has_all = || {
            prints(&cluster.endpoints(), &["server", "member", "list"]).matches("http://").count()
                == 6
        };
        wait_until("all members have published their addresses", has_all);
        cluster.servers[1..].iter_mut().for_each(Server::kill);
        let start = |(server, arguments): (&Server, Vec<String>)| {
            lose_data(server);
            let mut command = support::althing();
            command.args(arguments);
            let mut node = server.node(command);
            node.start();
            node
        };
        let nodes: Vec<_> = cluster.servers[1..].iter().zip(empty.drain(1..)).map(start).collect();
        for (mut node, server) in nodes.into_iter().zip(&cluster.servers[1..]) {
            let mut status = None;
            wait_until("it exits", || {
                assert!(!is_initialized(server), "{}", node.log());
                status = node.process_mut().try_wait().expect("a child");
                status.is_some()
            });
            assert_eq!(status.and_then(|it| it.code()), Some(11), "{}", node.log());
        }
    }
}

#[test]
fn an_empty_majority_waits_while_a_listed_peer_has_data_of_another_cluster() {
    let mut cluster = Cluster::plan(3, &[]);
    let alone = format!("n1=127.0.0.1:{}", cluster.servers[0].peer);
    cluster.servers[0].set("--initial-cluster", alone);
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1..].iter_mut().for_each(Server::start);
    for server in &cluster.servers[1..] {
        wait_for_log(server, "cluster ID mismatch");
    }
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert!(!cluster.servers[1..].iter().any(is_initialized));
    cluster.servers[0].kill();
    cluster.servers[1..].iter().for_each(Server::wait_until_ready);
}

#[test]
fn an_empty_member_waits_until_its_peers_know_whether_it_is_new() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster.endpoints(), &["kv", "put", "key", "value"]);
    for server in &mut cluster.servers {
        server.kill();
    }
    lose_data(&cluster.servers[2]);
    // With its commit mark, the other node would know the answer alone.
    std::fs::remove_file(cluster.servers[1].files().join("committed")).expect("it exists");
    // With this member's vote, the other node could lead although it may lack entries that the
    // third one has.
    cluster.servers[1].start();
    cluster.servers[2].start();
    wait_for_log(&cluster.servers[2], "cannot confirm yet that this member is new");
    assert!(!is_initialized(&cluster.servers[2]));
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1].wait_until_ready();
    wait_for_exit(&mut cluster.servers[2]);
    wait_for_log(&cluster.servers[2], "lost its data");
    assert!(prints(&cluster.endpoints(), &["kv", "get", "key"]).contains("value"));
}

#[test]
fn a_member_with_a_rolled_back_data_folder_is_rejected() {
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster.endpoints(), &["kv", "put", "key", "old"]);
    cluster.servers[2].kill();
    let folder = cluster.servers[2].files();
    let backup = cluster.servers[2].data.with_extension("backup");
    copy(&folder, &backup);
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready();
    prints(&cluster.endpoints(), &["kv", "put", "key", "new"]);

    // Peers record a member's log position only once per second. Until they have, they accept the
    // old copy, so retry.
    wait_until("it is refused", || {
        cluster.servers[2].kill();
        copy(&backup, &folder);
        cluster.servers[2].start();
        let mut status = None;
        wait_until("the node exits or becomes ready", || {
            let server = &mut cluster.servers[2];
            status = server.process().try_wait().expect("a child");
            let is_ready = |(status, _)| status == 200;
            status.is_some() || support::http_get(server.client, "/readyz").is_some_and(is_ready)
        });
        if let Some(status) = status {
            assert_eq!(
                status.code(),
                Some(11),
                "the exit code tells a supervisor not to restart it"
            );
        }
        status.is_some()
    });
    let stderr = cluster.servers[2].log();
    for part in
        ["is older than what it acknowledged", "once held the log up to", "member delete", "--join"]
    {
        assert!(stderr.contains(part), "{part} is missing: {stderr}");
    }
    cluster.servers[2].kill();

    assert!(prints(&cluster.endpoints(), &["kv", "get", "key"]).contains("new"));
}

#[test]
fn an_initial_member_cannot_use_join() {
    let mut cluster = Cluster::start(3, &[]);
    let peer = format!("127.0.0.1:{}", cluster.servers[1].peer);
    let initial_member = &mut cluster.servers[0];
    initial_member.kill();
    let as_if_joining = |argument: &String| match argument {
        argument if argument == "--initial-cluster" => "--join".to_owned(),
        argument if argument.contains('=') => peer.clone(),
        argument => argument.clone(),
    };
    let arguments: Vec<String> = initial_member.arguments().iter().map(as_if_joining).collect();
    let output = support::althing().args(arguments).output().expect("the binary starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(code(&output), Some(1), "{stderr}");
    assert!(
        stderr.contains("an initial member") && stderr.contains("--initial-cluster"),
        "{stderr}"
    );
    initial_member.start();
    initial_member.wait_until_ready();
}

/// The member would bootstrap a second cluster next to the running one.
#[test]
fn later_members_detect_that_the_sole_initial_member_lost_its_data() {
    let mut cluster = Cluster::start(1, &[]);
    for name in ["n2", "n3"] {
        let newcomer = cluster.plan_joining_node(name, &[]);
        let peer = format!("127.0.0.1:{}", cluster.servers[newcomer].peer);
        prints(&cluster.endpoints(), &["server", "member", "add", name, "--peer", &peer]);
        cluster.servers[newcomer].start();
        cluster.servers[newcomer].wait_until_ready();
        wait_until("it votes", || {
            !prints(&cluster.endpoints(), &["server", "member", "list"]).contains("learner")
        });
    }
    // The peers can detect the loss only after they have saved its log position.
    let later = &cluster.servers[1..];
    wait_until("the peers have saved its log position", || {
        later.iter().all(|server| server.files().join("holdings").exists())
    });
    let initial_member = &mut cluster.servers[0];
    initial_member.kill();
    lose_data(initial_member);
    initial_member.start();
    wait_for_exit(initial_member);
    assert!(
        initial_member.log().contains("data is older than what it acknowledged"),
        "{}",
        initial_member.log()
    );
}
