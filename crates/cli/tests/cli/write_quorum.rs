//! Flexible quorums: in a cluster of five, two nodes commit a write and four elect a leader.

use crate::support::{Cluster, code, run, wait_until};

/// Runs a command against one node, asserts success, and returns stdout.
fn stdout_of(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let output = run(&cluster.servers[node].endpoint(), arguments, b"");
    assert_eq!(code(&output), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_five_write_and_four_elect() {
    let mut cluster = Cluster::start(5, &["--write-quorum", "2"]);
    let leader = cluster.wait_for_leader().await;
    let table = stdout_of(&cluster, leader, &["server", "status", "-o", "table"]);
    let expected = "write quorum 2, election quorum 4";
    assert!(table.contains(expected), "{table}");

    // Kill three nodes, which a majority quorum would not survive.
    let others: Vec<usize> = (0..5).filter(|node| *node != leader).collect();
    let keeper = others[0];
    let down = &others[1..];
    down.iter().for_each(|node| cluster.servers[*node].kill());
    stdout_of(&cluster, leader, &["kv", "put", "k", "v"]);
    assert_eq!(stdout_of(&cluster, leader, &["kv", "get", "k"]).trim(), "v");

    // Without the old leader, every election quorum includes the follower that has the write.
    cluster.servers[leader].kill();
    for node in down {
        cluster.servers[*node].start();
    }
    cluster.wait_for_leader().await;
    assert_eq!(stdout_of(&cluster, keeper, &["kv", "get", "k"]).trim(), "v");

    // A node with another write quorum is rejected.
    cluster.servers[leader].set("--write-quorum", "3".to_owned());
    let refused = cluster.servers[leader].run_until_exit();
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(code(&refused), Some(1), "{why}");
    assert!(why.contains("write quorum that the folder was bootstrapped with"), "{why}");
    cluster.servers[leader].set("--write-quorum", "2".to_owned());
    cluster.servers[leader].start();
    wait_until("all five nodes are healthy", || {
        let output =
            run(&cluster.servers[keeper].endpoint(), &["server", "status", "-o", "json"], b"");
        String::from_utf8_lossy(&output.stdout).matches("\"errors\":[]").count() == 5
    });
}
