//! Backups of real clusters, and new clusters restored from them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;

use althing_etcd_api::etcdserverpb::SnapshotRequest;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_testbed::{clean_command, program};
use serde_json::{Value, json};

use crate::support::{Cluster, Server, althing, code, http, prints, run, stderr, wait_until};

fn snapshot(arguments: &[&str]) -> Output {
    althing().arg("server").arg("snapshot").args(arguments).output().expect("the binary starts")
}

fn status(file: &Path) -> Value {
    let output = snapshot(&["show", &file.display().to_string(), "-o", "json"]);
    assert_eq!(code(&output), Some(0), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// Restores a backup into the data folder of every node of an unstarted cluster.
fn restore(cluster: &Cluster, file: &Path, more: &[&str]) -> Vec<Output> {
    let servers = cluster.servers.iter();
    let restored = servers.map(|server| {
        let mut command = althing();
        command.args(["server", "snapshot", "restore"]).arg(file).args(more);
        // Pass the same flags as to `serve`.
        command.args(&server.arguments()[1..]);
        command.output().expect("the binary starts")
    });
    restored.collect()
}

#[test]
fn a_new_cluster_is_restored_from_a_backup() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    let path = file.display().to_string();
    let former = Cluster::start(3, &[]);
    let endpoints = former.endpoints();
    for value in ["one", "two", "three"] {
        prints(&endpoints, &["kv", "put", "kept", value]);
    }
    prints(&endpoints, &["server", "lease", "grant", "10m", "--id", "7"]);
    prints(&endpoints, &["kv", "put", "tied", "to it", "--lease", "7"]);
    let saved = prints(&endpoints, &["server", "snapshot", "save", &path, "-o", "json"]);
    let saved: Value = serde_json::from_str(&saved).expect("JSON");
    assert_eq!(saved, status(&file));
    let mode = fs::metadata(&file).expect("it exists").permissions().mode();
    assert_eq!(mode & 0o077, 0, "only the owner may read a backup");
    assert_eq!((&saved["keys"], &saved["leases"]), (&json!(2), &json!(1)));
    let revision = saved["revision"].as_i64().expect("a number");
    prints(&endpoints, &["kv", "put", "kept", "after the backup"]);
    drop(former);

    let mut cluster = Cluster::plan(3, &[]);
    // Simulate a dedicated mount point on which a node has already tried to start.
    let data = &cluster.servers[0].data;
    fs::create_dir_all(data.join("lost+found")).expect("the write succeeds");
    fs::write(data.join("lock"), "").expect("the write succeeds");
    for output in restore(&cluster, &file, &[]) {
        assert_eq!(code(&output), Some(0), "{output:?}");
    }
    for output in restore(&cluster, &file, &[]) {
        assert_eq!(code(&output), Some(1), "the folders are in use: {output:?}");
    }
    for server in &mut cluster.servers {
        server.start();
    }
    for server in &cluster.servers {
        server.wait_until_ready();
    }
    let endpoints = cluster.endpoints();
    let kept: Value =
        serde_json::from_str(&prints(&endpoints, &["kv", "get", "kept", "-o", "json"]))
            .expect("JSON");
    assert_eq!(kept["kvs"][0]["value"], "three");
    assert_eq!(kept["kvs"][0]["version"], json!(3));
    let put: Value =
        serde_json::from_str(&prints(&endpoints, &["kv", "put", "kept", "new", "-o", "json"]))
            .expect("JSON");
    assert_eq!(put["revision"], json!(revision + 1_000_000_001), "{put}");
    let left = prints(&endpoints, &["server", "lease", "ttl", "7", "--keys", "-o", "raw"]);
    assert!(left.contains("tied"), "{left}");
    let watched = run(
        &endpoints,
        &["kv", "watch", "kept", "--revision", &(revision + 1).to_string(), "--events", "1"],
        b"",
    );
    assert_ne!(
        code(&watched),
        Some(0),
        "a watch from a revision of the old cluster must fail: {watched:?}"
    );
    let members = prints(&endpoints, &["server", "status", "-o", "raw"]);
    assert_eq!(members.lines().count(), 3, "{members}");
}

#[test]
fn a_backup_can_be_restored_as_it_was() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    let former = Cluster::start(1, &[]);
    let endpoint = former.servers[0].endpoint();
    prints(&endpoint, &["kv", "put", "a", "1"]);
    prints(&endpoint, &["kv", "put", "a", "2"]);
    for arguments in [
        &["server", "user", "add", "root", "--new-password-file", "-"][..],
        &["server", "user", "grant-role", "root", "root"],
        &["server", "auth", "enable"],
    ] {
        let output = run(&endpoint, arguments, b"secret\n");
        assert_eq!(code(&output), Some(0), "{output:?}");
    }
    let path = file.display().to_string();
    let refused = run(&endpoint, &["server", "snapshot", "save", &path], b"");
    assert_eq!(code(&refused), Some(8), "{refused:?}");
    assert!(
        !file.exists() && fs::read_dir(folder.path()).expect("the test owns it").next().is_none()
    );
    let as_root = |endpoint: &str, arguments: &[&str]| {
        let mut command = althing();
        command.env("ALTHING_USER", "root").env("ALTHING_PASSWORD", "secret");
        command.args(["--endpoints", endpoint]).args(arguments);
        command.output().expect("the binary starts")
    };
    let saved = as_root(&endpoint, &["server", "snapshot", "save", &path]);
    assert_eq!(code(&saved), Some(0), "{saved:?}");
    assert_eq!(status(&file)["auth_enabled"], json!(true));

    let mut cluster = Cluster::plan(1, &[]);
    for output in restore(&cluster, &file, &["--bump-revision", "0"]) {
        assert_eq!(code(&output), Some(0), "{output:?}");
    }
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    let endpoint = cluster.servers[0].endpoint();
    assert_eq!(
        code(&run(&endpoint, &["kv", "get", "a"], b"")),
        Some(8),
        "authentication is still enabled"
    );
    let got = as_root(&endpoint, &["kv", "get", "a", "--revision", "2", "-o", "raw"]);
    assert_eq!(got.stdout, b"1", "{got:?}");
    // A restart recovers the restored data and the later writes.
    assert_eq!(code(&as_root(&endpoint, &["kv", "put", "a", "3"])), Some(0));
    cluster.servers[0].kill();
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    assert_eq!(as_root(&endpoint, &["kv", "get", "a", "-o", "raw"]).stdout, b"3");
}

#[test]
fn a_damaged_or_truncated_backup_is_rejected() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.servers[0].endpoint();
    prints(&endpoint, &["kv", "put", "a", "value"]);
    prints(&endpoint, &["server", "snapshot", "save", &file.display().to_string()]);
    let whole = fs::read(&file).expect("readable");
    let wrong = folder.path().join("wrong");
    for position in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[position] ^= 1;
        fs::write(&wrong, &bytes).expect("writable");
        // One process per byte would be slow. The node crate's own test covers the other positions.
        if position.is_multiple_of(100) {
            let output = snapshot(&["show", &wrong.display().to_string()]);
            assert_eq!(code(&output), Some(1), "byte {position}: {output:?}");
            assert!(stderr(&output).contains("cannot use"), "{output:?}");
            assert!(stderr(&output).contains("create a snapshot with"), "{output:?}");
        }
    }
    for length in [0, 10, 31, 32, 33, whole.len() - 1] {
        fs::write(&wrong, &whole[..length]).expect("writable");
        let output = snapshot(&["show", &wrong.display().to_string()]);
        assert_eq!(code(&output), Some(1), "{length} bytes: {output:?}");
        let plan = Cluster::plan(1, &[]);
        for output in restore(&plan, &wrong, &[]) {
            assert_eq!(code(&output), Some(1), "{length} bytes: {output:?}");
        }
        assert!(!plan.servers[0].data.exists(), "nothing is left behind");
    }
    let nowhere = snapshot(&["show", "/no/such/file"]);
    assert_eq!(code(&nowhere), Some(1), "{nowhere:?}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcdctl"]
fn etcdctl_and_the_gateway_save_the_same_backup() {
    let etcdctl = program("etcdctl");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(1, &[]);
    let server = &cluster.servers[0];
    // The snapshot spans several stream messages.
    let value = "x".repeat(400_000);
    for key in ["a", "b", "c"] {
        let output = run(&server.endpoint(), &["kv", "put", key, "-"], value.as_bytes());
        assert_eq!(code(&output), Some(0), "{output:?}");
    }
    let by_etcdctl = folder.path().join("etcdctl");
    let output = clean_command(etcdctl)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &server.endpoint(), "snapshot", "save"])
        .arg(&by_etcdctl)
        .output()
        .expect("etcdctl runs");
    assert!(output.status.success(), "{output:?}");
    let ours = folder.path().join("ours");
    prints(
        &server.endpoint(),
        &["server", "snapshot", "save", "--format=etcd", &ours.display().to_string()],
    );
    assert_eq!(fs::read(&by_etcdctl).expect("readable"), fs::read(&ours).expect("readable"));
    assert_eq!(status(&by_etcdctl)["keys"], json!(3));

    // This client has tonic's user agent, as the crate `etcd-client` has.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let first = runtime.expect("a runtime").block_on(async {
        let stream = MaintenanceClient::new(server.channel()).snapshot(SnapshotRequest {}).await;
        stream.expect("a snapshot is served").into_inner().message().await
    });
    let first = first.expect("a message").expect("a message").blob;
    assert!(!first.is_empty() && fs::read(&by_etcdctl).expect("readable").starts_with(&first));

    let (code, lines) =
        http(server.client, "POST", "/v3/maintenance/snapshot", "{}").expect("a response");
    assert_eq!(code, 200);
    assert!(lines.lines().filter(|line| line.contains("\"blob\"")).count() >= 3, "too few blobs");
}

/// After a restart, a node does not know which entries are committed until it hears from a leader.
#[test]
fn a_restarted_node_without_a_leader_serves_no_stale_state() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    let mut cluster = Cluster::start(3, &[]);
    prints(&cluster.endpoints(), &["kv", "put", "kept", "value"]);
    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.servers[0].start();
    let endpoint = cluster.servers[0].endpoint();
    wait_until("it listens", || {
        run(&endpoint, &["server", "status"], b"").status.code() != Some(5)
    });
    let save = ["server", "snapshot", "save", &file.display().to_string()];
    for asked in [&["kv", "get", "kept", "--serializable"][..], &save] {
        let output = run(&endpoint, &[asked, &["--timeout", "20s"]].concat(), b"");
        assert_eq!(code(&output), Some(7), "there is no leader: {output:?}");
    }
    assert!(!file.exists());
    let data = cluster.servers[0].data.display().to_string();
    let offline_save = ["save", save[3], "--data", &data];
    let output = snapshot(&offline_save);
    assert!(stderr(&output).contains("in use"), "the node is running: {output:?}");
    cluster.servers[0].kill();
    let output = snapshot(&offline_save);
    assert_eq!(code(&output), Some(0), "{output:?}");
    assert_eq!(status(&file)["keys"], json!(1), "the backup has every entry of the log");
    cluster.servers[0].start();
    // With a quorum restored, even the first response must not be older than the data before the
    // restart.
    cluster.servers[1].start();
    let mut first = Vec::new();
    wait_until("it answers", || {
        let got = run(&endpoint, &["kv", "get", "kept", "--serializable", "-o", "raw"], b"");
        first = got.stdout;
        // Retry while the node is unreachable, times out or has no leader.
        ![Some(5), Some(6), Some(7)].contains(&got.status.code())
    });
    assert_eq!(first, b"value");
}

/// A common mistake: restoring a backup to replace a single node.
#[test]
fn a_single_restored_node_is_rejected_by_its_peers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("backup");
    let mut cluster = Cluster::start(3, &[]);
    let endpoints = cluster.endpoints();
    for value in 0..20 {
        prints(&endpoints, &["kv", "put", "kept", &value.to_string()]);
    }
    prints(&endpoints, &["server", "snapshot", "save", &file.display().to_string()]);
    let lost = &mut cluster.servers[2];
    lost.kill();
    fs::remove_dir_all(&lost.data).expect("the test owns it");
    let mut command = althing();
    command.args(["server", "snapshot", "restore"]).arg(&file).args(&lost.arguments()[1..]);
    let output = command.output().expect("the binary starts");
    assert_eq!(code(&output), Some(0), "{output:?}");
    lost.start();
    wait_until("the peers reject the node", || lost.log().contains("the peer belongs to cluster"));
    let others = format!("{},{}", cluster.servers[0].endpoint(), cluster.servers[1].endpoint());
    prints(&others, &["kv", "put", "kept", "on"]);
    for server in &mut cluster.servers[..2] {
        assert!(
            server.process().try_wait().expect("the test owns it").is_none(),
            "{}",
            server.log()
        );
        assert_eq!(prints(&server.endpoint(), &["kv", "get", "kept", "-o", "raw"]), "on");
    }
}
