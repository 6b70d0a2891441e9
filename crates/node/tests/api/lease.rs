//! Tests of lease expiry, renewal and revocation.

use std::time::{Duration, Instant};

use althing_etcd_api::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::{Server, wait_until, within_timeout};

async fn time_to_live(server: &Server, id: i64) -> pb::LeaseTimeToLiveResponse {
    let request = pb::LeaseTimeToLiveRequest { id, keys: true };
    server.lease().await.lease_time_to_live(request).await.expect("the call succeeds").into_inner()
}

/// Renews the leases over one stream and returns each ID with its reported TTL.
async fn keep_alive(server: &Server, ids: &[i64]) -> Vec<(i64, i64)> {
    let (requests, stream) = mpsc::channel(ids.len().max(1));
    for id in ids {
        requests.send(pb::LeaseKeepAliveRequest { id: *id }).await.expect("there is room");
    }
    drop(requests);
    let mut client = server.lease().await;
    let responses = client.lease_keep_alive(ReceiverStream::new(stream)).await;
    let mut responses = responses.expect("the call succeeds").into_inner();
    let mut times = Vec::new();
    while let Some(response) =
        within_timeout("a response", responses.message()).await.expect("no error")
    {
        times.push((response.id, response.ttl));
    }
    times.sort_unstable();
    times
}

#[tokio::test]
async fn keys_expire_with_their_lease() {
    let server = Server::start().await;
    let id = server.grant(3).await;
    server.put_with_lease("a", "1", id).await;
    server.put_with_lease("b", "1", id).await;
    assert!(server.exists("a").await);
    wait_until("the end of the lease", async || !server.exists("a").await).await;
    assert!(!server.exists("b").await, "both at one revision");
    assert_eq!(keep_alive(&server, &[id]).await, [(id, 0)], "the lease has expired");
    assert_eq!(time_to_live(&server, id).await.ttl, -1);
}

#[tokio::test]
async fn a_renewed_lease_does_not_expire() {
    let server = Server::start().await;
    let kept = server.grant(3).await;
    let left = server.grant(3).await;
    server.put_with_lease("kept", "", kept).await;
    server.put_with_lease("left", "", left).await;
    // The expiry of the other lease shows that enough time has passed.
    wait_until("the end of the other lease", async || {
        // A delayed response reports a shorter TTL.
        let responses = keep_alive(&server, &[kept]).await;
        assert!(matches!(responses[..], [(id, 1..=3)] if id == kept), "{responses:?}");
        !server.exists("left").await
    })
    .await;
    assert!(server.exists("kept").await);
}

#[tokio::test]
async fn revoking_ends_a_lease_immediately() {
    let server = Server::start().await;
    let id = server.grant(1000).await;
    server.put_with_lease("a", "", id).await;
    let received = time_to_live(&server, id).await;
    assert_eq!((received.granted_ttl, received.keys), (1000, vec!["a".into()]));
    assert!((990..=1000).contains(&received.ttl), "{}", received.ttl);
    server.revoke(id).await;
    assert!(!server.exists("a").await);
    let mut client = server.lease().await;
    let again = client.lease_revoke(pb::LeaseRevokeRequest { id }).await;
    assert_eq!(again.expect_err("it is gone").code(), Code::NotFound);
}

#[tokio::test]
async fn a_lease_has_the_requested_id_and_ttl_within_limits() {
    let server = Server::start().await;
    let mut client = server.lease().await;
    let mut grant = async |ttl, id| client.lease_grant(pb::LeaseGrantRequest { ttl, id }).await;
    let granted = grant(60, 77).await.expect("it is free").into_inner();
    assert_eq!((granted.id, granted.ttl), (77, 60));
    let taken = grant(60, 77).await.expect_err("it is taken");
    let updates = "etcdserver: lease already exists";
    assert_eq!((taken.code(), taken.message()), (Code::FailedPrecondition, updates));
    let long = grant(9_000_000_001, 0).await.expect_err("too long");
    let updates = "etcdserver: too large lease TTL";
    assert_eq!((long.code(), long.message()), (Code::OutOfRange, updates));
    let short = grant(-5, 0).await.expect("it is made longer").into_inner();
    assert_eq!(short.ttl, 1, "it outlives an election");
    assert!(short.id > 0);
    let response = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("the call succeeds");
    let ids: Vec<i64> = response.into_inner().leases.into_iter().map(|lease| lease.id).collect();
    assert!(ids.contains(&77) && ids.len() <= 2, "{ids:?}");
}

#[tokio::test]
async fn many_leases_are_kept_alive_over_one_stream() {
    let server = Server::start().await;
    let mut ids = Vec::new();
    for _ in 0..200 {
        ids.push(server.grant(300).await);
    }
    ids.sort_unstable();
    let (kept, times): (Vec<_>, Vec<_>) = keep_alive(&server, &ids).await.into_iter().unzip();
    assert_eq!(kept, ids);
    assert!(times.iter().all(|time| (200..=300).contains(time)), "{times:?}");
    assert_eq!(server.metric("althing_lease_count").await, 200.0);
}

#[tokio::test]
async fn a_put_with_an_unknown_lease_is_rejected() {
    let server = Server::start().await;
    let request = pb::PutRequest { key: "a".into(), lease: 5, ..Default::default() };
    let refused = server.kv().await.put(request).await.expect_err("there is no such lease");
    let updates = "etcdserver: requested lease not found";
    assert_eq!((refused.code(), refused.message()), (Code::NotFound, updates));
}

#[tokio::test]
async fn a_restart_ends_no_lease_early() {
    let server = Server::start().await;
    let asked = Instant::now();
    let id = server.grant(4).await;
    server.put_with_lease("a", "", id).await;
    // After half of the TTL, the leader has checkpointed the remaining time for its successor.
    tokio::time::sleep_until((asked + Duration::from_millis(2_050)).into()).await;
    let server = server.restart().await;
    wait_until("the end of the lease", async || !server.exists("a").await).await;
    let lived = asked.elapsed();
    assert!(lived >= Duration::from_secs(4), "a lease of 4 s has ended after {lived:?}");
}
