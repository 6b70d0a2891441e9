//! Raised limits of requests, on a cluster.

use althing_etcd_api::etcdserverpb as pb;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request;

use crate::support::{Cluster, Server, http};

const WRITE_BYTES: usize = 15 << 20;

/// Returns a transaction with `count` puts of different keys.
pub(crate) fn puts(count: usize) -> pb::TxnRequest {
    let put = |number| pb::PutRequest { key: format!("txn/{number}").into(), ..Default::default() };
    let operation = |number| pb::RequestOp { request: Some(Request::RequestPut(put(number))) };
    pb::TxnRequest { success: (0..count).map(operation).collect(), ..Default::default() }
}

/// Returns the number of keys and their hash, once the node has every acknowledged write.
pub(crate) async fn contents(server: &Server) -> (i64, u32) {
    let key = vec![0].into();
    let range_end = vec![0].into();
    let all = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    server.wait_until_ready();
    let count = server.kv().range(all).await.expect("the node reads").into_inner().count;
    let hash = MaintenanceClient::new(server.channel()).hash_kv(pb::HashKvRequest::default()).await;
    (count, hash.expect("the node hashes").into_inner().hash)
}

#[tokio::test]
async fn large_writes_reach_every_member_whatever_its_own_limits_are() {
    let mut cluster = Cluster::plan(3, &["--election-timeout", "3s"]);
    for server in &mut cluster.servers[..2] {
        server.add_arguments(&["--max-request-bytes", "15MiB", "--max-txn-ops", "20000"]);
    }
    cluster.start_all();
    let put = |bytes: usize| pb::PutRequest {
        key: "large".into(),
        value: vec![7; bytes].into(),
        ..Default::default()
    };
    // At least one of the two is a follower, which forwards the write.
    for server in &cluster.servers[..2] {
        server.kv().put(put(WRITE_BYTES - 100)).await.expect("it is within the limit");
        server.kv().txn(puts(20_000)).await.expect("it is within the limit");
    }
    for (at, bytes, operations) in [(0, WRITE_BYTES, 20_001), (2, 3 << 19, 129)] {
        let mut kv = cluster.servers[at].kv();
        let refusal = kv.put(put(bytes)).await.expect_err("too large");
        assert_eq!(refusal.message(), "etcdserver: request is too large");
        let refusal = kv.txn(puts(operations)).await.expect_err("too long");
        assert_eq!(refusal.message(), "etcdserver: too many operations in txn request");
    }
    let get = pb::RangeRequest { key: "txn/1".into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(Request::RequestRange(get)) }; 500];
    let reads = cluster.servers[0].kv().txn(pb::TxnRequest { success, ..Default::default() }).await;
    assert_eq!(reads.expect("it is within the limit").into_inner().responses.len(), 500);
    let json =
        format!(r#"{{"key":"anNvbg==","value":"{}"}}"#, BASE64_STANDARD.encode(vec![7; 4 << 20]));
    let response = http(cluster.servers[0].client, "POST", "/v3/kv/put", &json);
    assert_eq!(response.expect("a response").0, 200);

    let before = contents(&cluster.servers[0]).await;
    assert_eq!(before.0, 20_002);
    cluster.servers.iter_mut().for_each(Server::kill);
    cluster.start_all();
    for server in &cluster.servers {
        assert_eq!(contents(server).await, before, "{}", server.name);
    }
}
