//! Clusters with equal names and tokens tell each other apart by their identities.

use crate::support::{Cluster, Server, althing, prints, wait_until};

const MISMATCH: &str = "cluster identity mismatch";

/// Waits until the node has stored an identity, and returns the last one that it has logged.
pub(crate) fn identity(server: &Server) -> String {
    const LINE: &str = "the cluster identity is ";
    wait_until("the node stores the identity", || server.log().contains(LINE));
    server.log().rsplit(LINE).next().unwrap_or_default().chars().take(16).collect()
}

/// Returns the identity that all members have.
pub(crate) fn common_identity(cluster: &Cluster) -> String {
    let first = identity(&cluster.servers[0]);
    assert!(cluster.servers.iter().all(|server| identity(server) == first));
    first
}

fn fill(cluster: &Cluster, value: &str, writes: usize) {
    for _ in 0..writes {
        prints(&cluster.endpoints(), &["kv", "put", "key", value]);
    }
}

fn assert_serves(servers: &[Server], value: &str) {
    for server in servers {
        server.wait_until_ready();
        assert_eq!(prints(&server.endpoint(), &["kv", "get", "key"]).trim(), value);
    }
}

/// Starts the third member of `guest` on the peer address of its namesake in `host`.
fn take_address(guest: &mut Cluster, host: &mut Cluster) {
    host.servers[2].kill();
    let address = host.servers[2].peer_address();
    let stray = &mut guest.servers[2];
    stray.kill();
    stray.set("--listen-peer", address);
    stray.start();
    wait_until("it rejects both members", || {
        let log = stray.log();
        let names = |line: &str, peer: &Server| line.contains(&peer.peer_address());
        let is_rejected =
            |peer| log.lines().any(|line| line.contains(MISMATCH) && names(line, peer));
        host.servers[..2].iter().all(is_rejected)
    });
    stray.kill();
    stray.set("--listen-peer", stray.peer_address());
    stray.start();
}

#[test]
fn twin_clusters_do_not_harm_each_other() {
    let mut production = Cluster::start(3, &[]);
    let mut staging = Cluster::start(3, &[]);
    fill(&production, "production", 1);
    fill(&staging, "staging", 10);
    assert_ne!(common_identity(&production), common_identity(&staging));
    take_address(&mut staging, &mut production);
    production.servers[2].start();
    assert_serves(&production.servers, "production");
    assert_serves(&staging.servers, "staging");
}

#[test]
fn a_survivor_keeps_its_data_beside_a_new_majority() {
    let mut cluster = Cluster::start(3, &[]);
    common_identity(&cluster);
    fill(&cluster, "old", 2);
    assert_serves(&cluster.servers, "old");
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers[..2] {
        std::fs::remove_dir_all(&server.data).expect("its process is gone");
        server.start();
    }
    cluster.servers[..2].iter().for_each(Server::wait_until_ready);
    fill(&cluster, "new", 10);
    cluster.servers[2].start();
    for server in &cluster.servers {
        wait_until("it rejects the other cluster", || server.log().contains(MISMATCH));
    }
    assert_serves(&cluster.servers[..2], "new");

    cluster.servers[2].kill();
    let data = cluster.servers[2].data.display().to_string();
    let file = format!("{data}.db");
    let saved = althing().args(["server", "snapshot", "save", &file, "--data", &data]).output();
    assert!(saved.as_ref().is_ok_and(|output| output.status.success()), "{saved:?}");
    assert_serves(&restore(&["server", "snapshot", "restore", &file]).servers, "old");
}

#[test]
fn each_restore_and_import_starts_a_new_identity() {
    let original = Cluster::start(1, &[]);
    let mut seen = vec![common_identity(&original)];
    let file = original.servers[0].data.with_extension("db").display().to_string();
    prints(&original.endpoints(), &["server", "snapshot", "save", &file]);
    let restoring = ["server", "snapshot", "restore", &file];
    for command in [&restoring[..], &restoring, &["server", "import", &file]] {
        let identity = common_identity(&restore(command));
        assert!(!seen.contains(&identity), "{command:?}");
        seen.push(identity);
    }
}

fn restore(command: &[&str]) -> Cluster {
    let mut cluster = Cluster::plan(1, &[]);
    let restored = althing().args(command).args(&cluster.servers[0].arguments()[1..]).output();
    assert!(restored.as_ref().is_ok_and(|output| output.status.success()), "{restored:?}");
    cluster.start_all();
    cluster
}

#[test]
fn a_member_with_a_damaged_record_finds_the_identity_in_its_log() {
    let mut cluster = Cluster::start(3, &[]);
    common_identity(&cluster);
    fill(&cluster, "value", 3);
    cluster.servers[2].kill();
    std::fs::write(cluster.servers[2].files().join("cluster"), "damaged")
        .expect("the test owns it");
    cluster.servers[2].start();
    assert_serves(&cluster.servers, "value");
    common_identity(&cluster);
}
