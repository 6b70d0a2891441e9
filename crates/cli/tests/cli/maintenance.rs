//! Maintenance commands against real servers: compaction, health and alarms.

use althing_etcd_api::{etcdserverpb as pb, v3electionpb};
use althing_testbed::{clean_command, program};
use serde_json::json;

use crate::support::{self, Cluster, System, code, on_althing_and_etcd, run};

on_althing_and_etcd!(
    compaction_deletes_history_and_keeps_current_values,
    health_reports_every_endpoint,
    an_alarm_stops_writes_until_it_is_cleared
);

fn compaction_deletes_history_and_keeps_current_values(system: System) {
    for value in ["one", "two", "three"] {
        system.prints(&["kv", "put", "a", value]);
    }
    let compacted = system.json(0, &["server", "compact", "3"], b"");
    assert_eq!(compacted, json!({ "compacted_revision": 3 }));
    assert_eq!(code(&system.run(&["kv", "get", "a", "--revision", "2"])), Some(1));
    assert_eq!(system.prints(&["kv", "get", "a", "--revision", "3"]), "two");
    assert_eq!(code(&system.run(&["server", "compact", "3"])), Some(1), "it was compacted already");

    for _ in 0..2 {
        assert_eq!(
            system.prints(&["server", "compact", "--keep", "0"]),
            "4\n",
            "compacting again is harmless"
        );
    }
    assert_eq!(system.prints(&["kv", "get", "a"]), "three");
    assert_eq!(
        system.prints(&["server", "compact", "--keep", "1000"]),
        "0\n",
        "there are fewer revisions than that"
    );
    for wrong in [
        &["server", "compact"][..],
        &["server", "compact", "0"],
        &["server", "compact", "5", "--keep", "1"],
    ] {
        assert_eq!(code(&system.run(wrong)), Some(2), "{wrong:?}");
    }
}

fn health_reports_every_endpoint(mut system: System) {
    let health = system.json(0, &["server", "health"], b"");
    assert_eq!(health["endpoints"][0]["healthy"], json!(true), "{health}");
    let with_dead = format!("{},127.0.0.1:1", system.endpoint);
    let output = run(&with_dead, &["server", "health", "-o", "raw"], b"");
    assert_eq!(code(&output), Some(1), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains("\thealthy\t") && text.contains("127.0.0.1:1\tunhealthy\t"), "{text}");
    system.kill();
    assert_eq!(code(&system.run(&["server", "health"])), Some(5));
}

fn an_alarm_stops_writes_until_it_is_cleared(system: System) {
    assert_eq!(system.prints(&["server", "alarm", "list"]), "");
    for (kind, name) in [("nospace", "NOSPACE"), ("corrupt", "CORRUPT")] {
        let raised = system.json(0, &["server", "alarm", "raise", kind, "--member", "2a"], b"");
        let again = system.json(0, &["server", "alarm", "raise", kind, "--member", "2a"], b"");
        assert_eq!(again, raised);
        assert_eq!(raised, json!({ "alarms": [{ "kind": kind, "member": "2a" }] }));
        assert_eq!(system.json(0, &["server", "alarm", "list"], b""), raised);
        assert_eq!(code(&system.run(&["kv", "put", "a", "b"])), Some(1));
        let health = system.run(&["server", "health"]);
        assert_eq!(code(&health), Some(1), "{health:?}");
        assert!(String::from_utf8_lossy(&health.stdout).contains(name), "{health:?}");
        assert_eq!(
            system.json(0, &["server", "alarm", "clear", kind, "--member", "2a"], b""),
            raised
        );
        system.prints(&["kv", "put", "a", "b"]);
        assert_eq!(system.prints(&["server", "alarm", "list"]), "");
    }
    let member = system.json(0, &["server", "member", "list"], b"")["members"][0].clone();
    let number = member["id"].as_str().expect("a number in hex");
    let raised = system.json(0, &["server", "alarm", "raise", "corrupt", "--member", number], b"");
    assert_eq!(raised["alarms"][0]["name"], member["name"]);
    system.prints(&["server", "alarm", "clear"]);
    for (kind, member) in [("corrupt", "2a"), ("corrupt", "2b"), ("nospace", "2a")] {
        system.prints(&["server", "alarm", "raise", kind, "--member", member]);
    }
    assert_eq!(system.prints(&["server", "alarm", "clear", "corrupt"]).lines().count(), 2);
    assert_eq!(system.prints(&["server", "alarm", "clear"]), "nospace\t2a\n");
    assert_eq!(system.prints(&["server", "alarm", "clear"]), "", "no alarm is left");
    assert_eq!(code(&system.run(&["server", "health"])), Some(0));
    assert_eq!(code(&system.run(&["server", "alarm", "raise", "smoke"])), Some(2));
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcdctl"]
fn an_alarm_is_seen_by_probes_and_disarmed_by_etcdctl() {
    let etcdctl = program("etcdctl");
    let cluster = Cluster::start(3, &[]);
    let endpoints = cluster.endpoints();
    assert_eq!(code(&run(&endpoints, &["server", "alarm", "raise", "corrupt"], b"")), Some(0));
    for server in &cluster.servers {
        support::wait_until("every node reports the alarm", || {
            let (status, page) = support::http_get(server.client, "/health").expect("a response");
            status == 503 && page.contains("ALARM CORRUPT")
        });
        let (status, page) =
            support::http_get(server.client, "/readyz?verbose").expect("a response");
        assert!(status == 503 && page.contains("[-]data_corruption"), "{page}");
        let (status, _) = support::http_get(server.client, "/livez").expect("a response");
        assert_eq!(status, 200, "a restart would not help");
    }
    let output = clean_command(etcdctl)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", &endpoints, "alarm", "disarm"])
        .output()
        .expect("etcdctl runs");
    assert!(output.status.success(), "{output:?}");
    for server in &cluster.servers {
        server.wait_until_ready();
    }
}

#[test]
fn a_node_without_a_leader_is_not_healthy() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.servers[1].kill();
    cluster.servers[2].kill();
    let endpoint = cluster.servers[0].endpoint();
    support::wait_until("the node is unhealthy", || {
        code(&run(&endpoint, &["server", "health", "--timeout", "500ms"], b"")) == Some(1)
    });
}

fn requiring_leader<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("ASCII"));
    request
}

#[tokio::test]
async fn a_node_without_a_leader_rejects_every_request_that_requires_one() {
    let mut cluster = Cluster::start(2, &[]);
    let channel = cluster.servers[0].channel();
    let mut kv = cluster.servers[0].kv();
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    let renewals = leases.lease_keep_alive(requiring_leader(tokio_stream::pending())).await;
    let mut renewals = renewals.expect("the node has a leader").into_inner();
    let mut elections = v3electionpb::election_client::ElectionClient::new(channel.clone());
    let election = requiring_leader(v3electionpb::LeaderRequest { name: "e".into() });
    let mut leaders =
        elections.observe(election).await.expect("the node has a leader").into_inner();
    cluster.servers[0].wait_until_ready();
    cluster.servers[1].kill();

    let streams = async { [renewals.message().await.err(), leaders.message().await.err()] };
    let streams =
        tokio::time::timeout(support::TEST_TIMEOUT, streams).await.expect("both streams end");
    let read = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    kv.range(read.clone()).await.expect("a serializable read needs no leader");
    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel);
    let calls = [
        kv.range(requiring_leader(read)).await.err(),
        maintenance.status(requiring_leader(pb::StatusRequest {})).await.err(),
        leases.lease_keep_alive(requiring_leader(tokio_stream::pending())).await.err(),
    ];
    for error in streams.into_iter().chain(calls) {
        assert_eq!(error.expect("an error").message(), "etcdserver: no leader");
    }
}

/// Writes `count` keys below `k/`. The count must be a multiple of 1,000.
async fn fill(server: &support::Server, count: usize) {
    let kv = server.kv();
    let put = |number| {
        let put = pb::PutRequest { key: format!("k/{number:08}").into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    for start in (0..count).step_by(1000) {
        let batches = (start..start + 1000).step_by(125).map(async |first| {
            let success = (first..first + 125).map(put).collect();
            kv.clone().txn(pb::TxnRequest { success, ..Default::default() }).await
        });
        futures_util::future::try_join_all(batches).await.expect("the keys are written");
    }
}

#[tokio::test]
async fn a_large_delete_is_atomic_for_readers_and_watchers() {
    delete_atomically(12_000).await;
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs soak"]
async fn a_delete_of_millions_causes_no_election() {
    assert_eq!(delete_atomically(2_000_000).await, 0);
}

/// Returns the number of terms that begin meanwhile.
async fn delete_atomically(count: usize) -> u64 {
    let cluster = Cluster::start(3, &[]);
    let leader = &cluster.servers[cluster.wait_for_leader().await];
    fill(leader, count).await;
    let term = leader.status().await.expect("a status").raft_term;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", leader.endpoint()));
    let channel = endpoint.expect("an address").timeout(support::TEST_TIMEOUT).connect_lazy();
    let create =
        pb::WatchCreateRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let mut watches =
        pb::watch_client::WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let watch = watches.watch(tokio_stream::once(pb::WatchRequest { request_union })).await;
    let mut watch = watch.expect("a stream").into_inner();
    let mut next_events = async || {
        let message = tokio::time::timeout(support::TEST_TIMEOUT, watch.message()).await;
        message.expect("in time").expect("no error").expect("a response").events.len()
    };
    assert_eq!(next_events().await, 0, "the watch is created");

    let mut kv = pb::kv_client::KvClient::new(channel).max_decoding_message_size(usize::MAX);
    let delete = pb::DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv: true };
    let range = pb::RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    let read = tokio::time::timeout(support::TEST_TIMEOUT, async {
        for server in &cluster.servers {
            while let left @ 1.. =
                server.kv().range(range.clone()).await.expect("a count").get_ref().count
            {
                assert_eq!(left as usize, count, "a reader sees all keys or none");
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        }
    });
    // A linearizable read brings every follower up to date with the keys.
    cluster.servers.iter().for_each(support::Server::wait_until_ready);
    let (deleted, read) = tokio::join!(kv.delete_range(delete), read);
    assert_eq!(deleted.expect("the delete succeeds").get_ref().prev_kvs.len(), count);
    read.expect("every node applies the delete");
    assert_eq!(next_events().await, count);
    kv.put(pb::PutRequest { key: "k/".into(), ..Default::default() }).await.expect("a later put");
    assert_eq!(next_events().await, 1);
    leader.status().await.expect("a status").raft_term - term
}
