//! The corruption check: a member whose data differs is named in an alarm, which stops all writes.

use std::fs;
use std::path::Path;

use crate::support::{Cluster, Server, althing, code, http_get, prints, run, wait_until};

const OFTEN: [&str; 2] = ["--corrupt-check-time", "1s"];

/// Saves a backup of a cluster that holds one key with this value.
fn backup(file: &Path, value: &str) {
    let cluster = Cluster::start(1, &[]);
    prints(&cluster.endpoints(), &["kv", "put", "key", value]);
    prints(&cluster.endpoints(), &["server", "snapshot", "save", &file.display().to_string()]);
}

fn restore(server: &Server, file: &Path) {
    let mut command = althing();
    command.args(["server", "snapshot", "restore"]).arg(file).args(&server.arguments()[1..]);
    let restored = command.output().expect("the binary starts");
    assert_eq!(code(&restored), Some(0), "{restored:?}");
}

#[test]
fn a_divergent_member_raises_an_alarm_that_stops_writes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [right, wrong] = ["right", "wrong"].map(|value| {
        let file = folder.path().join(value);
        backup(&file, value);
        file
    });
    let mut cluster = Cluster::plan(3, &OFTEN);
    for server in &cluster.servers {
        restore(server, &right);
    }
    // A member restored from another backup would get another cluster ID, so keep its identity
    // files.
    let deviant = &cluster.servers[1];
    let identity_files = ["identity", "origin"].map(|name| {
        let file = deviant.files().join(name);
        let content = fs::read(&file).expect("it was restored");
        (file, content)
    });
    fs::remove_dir_all(&deviant.data).expect("the test owns it");
    restore(deviant, &wrong);
    for (file, content) in identity_files {
        fs::write(file, content).expect("the write succeeds");
    }
    cluster.servers.iter_mut().for_each(Server::start);
    let endpoints = cluster.endpoints();
    wait_until("writes are refused", || {
        let put = run(&endpoints, &["kv", "put", "another", "value"], b"");
        String::from_utf8_lossy(&put.stderr).contains("corrupt cluster")
    });
    let members = prints(&endpoints, &["server", "member", "list", "-o", "json"]);
    let members: serde_json::Value = serde_json::from_str(&members).expect("JSON");
    let members = members["members"].as_array().expect("a list");
    let deviant = members.iter().find(|member| member["name"] == "n2").expect("it is a member");
    let alarms = prints(&endpoints, &["server", "alarm", "list"]);
    assert_eq!(alarms.lines().count(), 1, "{alarms}");
    let id = deviant["id"].as_str().expect("text");
    assert!(alarms.contains(id) && alarms.to_lowercase().contains("corrupt"), "{id}: {alarms}");
    wait_until("every member is unhealthy", || {
        let is_unwell = |port| http_get(port, "/health").is_some_and(|(status, _)| status == 503);
        cluster.servers.iter().all(|server| is_unwell(server.client))
    });
}
