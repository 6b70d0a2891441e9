//! Snapshots in a cluster: a lagging follower catches up from one, and the nodes save in turn.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use pb::auth_client::AuthClient;

use crate::support::{Cluster, Server, TEST_TIMEOUT, eventually};

const LARGE: usize = 120;
const SMALL: usize = 400;

fn put(key: String, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into_bytes().into(),
        value: vec![b'x'; bytes].into(),
        ..pb::PutRequest::default()
    }
}

/// Returns the node's local keys, using a serializable read.
async fn held(server: &Server) -> Vec<(Vec<u8>, i64, usize)> {
    let request = pb::RangeRequest {
        key: b"k/".to_vec().into(),
        range_end: b"k0".to_vec().into(),
        serializable: true,
        ..pb::RangeRequest::default()
    };
    let response = server.kv().range(request).await;
    let kvs = response.map(|response| response.into_inner().kvs).unwrap_or_default();
    kvs.into_iter().map(|kv| (kv.key.to_vec(), kv.mod_revision, kv.value.len())).collect()
}

#[tokio::test]
async fn a_lagging_follower_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "100"]);
    let leader = cluster.wait_for_leader().await;
    let away = (leader + 1) % 3;
    cluster.servers[away].kill();
    let mut auth = AuthClient::new(cluster.servers[leader].channel());
    let user = pb::AuthUserAddRequest { name: "ann".into(), ..Default::default() };
    auth.user_add(user).await.expect("a quorum is running");

    // Write more than the leader retains behind a snapshot for slow followers.
    let mut kv = cluster.servers[leader].kv();
    for number in 0..LARGE {
        kv.put(put(format!("k/large/{number}"), 256 << 10)).await.expect("a quorum is running");
    }
    for number in 0..SMALL {
        kv.put(put(format!("k/small/{number}"), 16)).await.expect("a quorum is running");
    }

    cluster.servers[away].start();
    cluster.servers[away].wait_until_ready();
    let expected = held(&cluster.servers[leader]).await;
    assert_eq!(expected.len(), LARGE + SMALL);
    eventually("the follower did not catch up", async || {
        held(&cluster.servers[away]).await == expected
    })
    .await;
    let log = cluster.servers[away].log();
    assert!(log.contains("installed snapshot"), "no snapshot was installed:\n{log}");

    // The follower counts towards the quorum again: with another node down, every write needs it.
    let third = (leader + 2) % 3;
    cluster.servers[third].kill();
    kv.put(put("k/after".to_owned(), 16)).await.expect("a quorum is running");

    // The received snapshot is durable, so the node restarts from it.
    cluster.servers[away].kill();
    cluster.servers[third].start();
    cluster.servers[away].start();
    cluster.servers[away].wait_until_ready();
    assert_eq!(held(&cluster.servers[away]).await.len(), LARGE + SMALL + 1);
    let mut auth = AuthClient::new(cluster.servers[away].channel());
    let users =
        auth.user_list(pb::AuthUserListRequest {}).await.expect("authentication is disabled");
    assert_eq!(users.into_inner().users, ["ann"], "the snapshot includes users");
}

/// Returns the name of the node's newest snapshot file.
fn newest_snapshot(server: &Server) -> Option<String> {
    let files = server.files().read_dir().expect("the data folder exists").flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("snapshot-")).max()
}

#[tokio::test]
async fn nodes_with_client_threads_take_turns_at_a_large_snapshot() {
    let entries = (LARGE + 50).to_string();
    let cluster = Cluster::start(3, &["--snapshot-entries", &entries, "--client-threads", "2"]);
    let mut kv = cluster.servers[cluster.wait_for_leader().await].kv();
    for number in 0..LARGE + 50 {
        let bytes = if number < LARGE { 256 << 10 } else { 16 };
        kv.put(put(format!("k/{number}"), bytes)).await.expect("a quorum is running");
    }
    // Without turns, all nodes would save at the same index. Each turn adds entries to the log.
    let start = Instant::now();
    let snapshots = loop {
        let snapshots = cluster.servers.iter().map(newest_snapshot);
        if let Some(snapshots) = snapshots.collect::<Option<BTreeSet<_>>>() {
            break snapshots;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "a node got no turn");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(snapshots.len(), 3, "{snapshots:?}");
}
