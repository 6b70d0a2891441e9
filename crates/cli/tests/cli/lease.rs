//! `althing server lease` against real servers.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use althing_etcd_api::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::support::{self, System, code, on_althing_and_etcd, wait_until};

on_althing_and_etcd!(
    a_lease_is_granted_shown_and_revoked_and_takes_its_keys_along,
    a_missing_lease_is_exit_code_3,
    a_lease_expires_when_keep_alive_stops,
    keep_alive_fails_when_the_lease_is_revoked,
    keep_alive_survives_a_server_restart,
    keep_alive_survives_a_closed_stdout
);

fn grant(system: &System, ttl: &str) -> String {
    system.prints(&["server", "lease", "grant", ttl, "-o", "raw"]).trim().to_owned()
}

fn a_lease_is_granted_shown_and_revoked_and_takes_its_keys_along(system: System) {
    let granted = system.json(0, &["server", "lease", "grant", "5m", "--id", "0x1F"], b"");
    assert_eq!(granted["id"], json!("000000000000001f"));
    assert_eq!(granted["ttl"], json!(300));
    let other = grant(&system, "100");

    let leases = system.json(0, &["server", "lease", "list"], b"");
    let mut expected = ["000000000000001f", &other];
    expected.sort_unstable();
    assert_eq!(leases["leases"], json!(expected));

    system.prints(&["kv", "put", "--lease", "1f", "held", "value"]);
    system.prints(&["kv", "put", "free", "value"]);
    let pair = &system.json(0, &["kv", "get", "held"], b"")["kvs"][0];
    assert_eq!(pair["lease"], json!("000000000000001f"));
    let free = &system.json(0, &["kv", "get", "free"], b"")["kvs"][0];
    assert_eq!(free["lease"], Value::Null);

    let shown = system.json(0, &["server", "lease", "ttl", "1f", "--keys"], b"");
    assert_eq!((&shown["granted_ttl"], &shown["keys"]), (&json!(300), &json!(["held"])));
    let left = shown["ttl"].as_i64().expect("a number");
    assert!((1..=300).contains(&left), "{left}");
    assert!(system.prints(&["server", "lease", "ttl", "1f", "--keys"]).ends_with("\nheld\n"));

    system.prints(&["server", "lease", "revoke", "1f"]);
    assert_eq!(code(&system.run(&["kv", "get", "held"])), Some(3));
    assert_eq!(system.prints(&["kv", "get", "free"]), "value");
    assert_eq!(system.prints(&["server", "lease", "list"]), format!("{other}\n"));
}

fn a_missing_lease_is_exit_code_3(system: System) {
    for arguments in [
        &["server", "lease", "revoke", "abc"][..],
        &["server", "lease", "ttl", "abc"],
        &["server", "lease", "keep-alive", "abc"],
        &["server", "lease", "keep-alive", "--once", "abc"],
    ] {
        let printed = system.json(3, arguments, b"");
        assert_eq!(printed["message"], json!("there is no lease 0000000000000abc"));
    }
    let printed = system.json(3, &["kv", "put", "--lease", "abc", "a", "b"], b"");
    assert_eq!(printed["message"], json!("there is no such lease"));

    system.prints(&["server", "lease", "grant", "60s", "--id", "abc"]);
    let printed = system.json(1, &["server", "lease", "grant", "60s", "--id", "abc"], b"");
    assert!(printed["message"].as_str().is_some_and(|m| m.contains("already exists")), "{printed}");
    for arguments in [
        &["server", "lease", "grant", "soon"][..],
        &["server", "lease", "grant", "60s", "--id", "0"],
        &["server", "lease", "revoke", "xyz"],
    ] {
        system.json(2, arguments, b"");
    }
}

fn a_lease_expires_when_keep_alive_stops(system: System) {
    let lease = grant(&system, "3s");
    let keeper = system.start(&["server", "lease", "keep-alive", &lease, "-o", "json"]);
    // There are four renewals per TTL, so eight take twice the TTL.
    for _ in 0..8 {
        assert_eq!(keeper.json(), json!({ "id": lease, "ttl": 3 }));
    }
    system.prints(&["server", "lease", "ttl", &lease]);
    drop(keeper);
    wait_until("the lease ends", || {
        code(&system.run(&["server", "lease", "ttl", &lease])) == Some(3)
    });
}

fn keep_alive_fails_when_the_lease_is_revoked(system: System) {
    let lease = grant(&system, "4s");
    let mut keeper = system.start(&["server", "lease", "keep-alive", &lease]);
    keeper.line();
    system.prints(&["server", "lease", "revoke", &lease]);
    assert_eq!(keeper.ended().0, Some(3));
}

fn keep_alive_survives_a_server_restart(mut system: System) {
    let lease = grant(&system, "20s");
    let once = ["server", "lease", "keep-alive", "--once", &lease];
    system.prints(&once);
    let keeper = system.start(&["server", "lease", "keep-alive", &lease]);
    keeper.line();
    system.kill();
    system.restart();
    // A lease survives a server restart.
    system.prints(&once);
    keeper.line();
}

/// Covers a closed stdout, as with `head -n 1` or a crashed log collector.
fn keep_alive_survives_a_closed_stdout(system: System) {
    let lease = grant(&system, "4s");
    let mut command = support::althing();
    command.args(["--endpoints", &system.endpoint, "server", "lease", "keep-alive", &lease]);
    let mut keeper = command.stdout(Stdio::piped()).spawn().expect("the binary starts");
    let mut line = String::new();
    let mut lines = BufReader::new(keeper.stdout.take().expect("the stream is piped"));
    lines.read_line(&mut line).expect("it is kept alive");
    drop(lines);
    // Wait longer than the TTL.
    std::thread::sleep(Duration::from_secs(6));
    system.prints(&["server", "lease", "ttl", &lease]);
    keeper.kill().expect("it still runs");
    keeper.wait().expect("the child's status");
}

#[tokio::test]
async fn an_abandoned_lease_ends_while_the_leader_keeps_changing() {
    let cluster = support::Cluster::start(3, &[]);
    let mut leases = pb::lease_client::LeaseClient::new(cluster.servers[0].channel());
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 3, id: 7 }).await.expect("it is granted");
    let rotate = async {
        while !leases
            .lease_leases(pb::LeaseLeasesRequest {})
            .await
            .is_ok_and(|list| list.get_ref().leases.is_empty())
        {
            let leader = cluster.wait_for_leader().await;
            let next = cluster.servers[(leader + 1) % 3].status().await;
            let target_id = next.and_then(|next| next.header).map_or(0, |header| header.member_id);
            let mut leader =
                pb::maintenance_client::MaintenanceClient::new(cluster.servers[leader].channel());
            // The next round repeats a failed transfer.
            let _ = leader.move_leader(pb::MoveLeaderRequest { target_id }).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(support::TEST_TIMEOUT, rotate).await.expect("the lease ends");
}
