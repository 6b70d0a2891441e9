//! Some engines cache the names of recently seen queue members. Waiting for a member that is not in
//! the cache must block, not spin.

use std::sync::Arc;
use std::time::Duration;

use althing::engine::{Access, Claim, ClaimId, Engine, Kind, Lease, Resource};
use althing_conformance::{Deployment, connect, servers};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout_at};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs zookeeper"]
async fn waiting_for_an_uncached_member_blocks_on_zookeeper() {
    let deployment = servers::zookeeper().expect("it is installed");
    // More members than the cache holds.
    waits(deployment, 4200).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn waiting_for_an_uncached_member_blocks_on_etcd() {
    let deployment = servers::etcd().expect("it is installed");
    // No client has waited for the member before, so it was never cached.
    waits(deployment, 0).await;
}

async fn waits(deployment: Deployment, count: usize) {
    let engine = connect(&deployment.url()).await.engine().clone();
    let lease = engine.grant(Duration::from_secs(40)).await.expect("a lease");
    let claim = |kind, name: String, access| Claim {
        line: Resource::new(kind, &name).expect("a name"),
        id: ClaimId::new(rand::random()),
        lease: lease.clone(),
        access,
        waits: true,
        payload: Arc::default(),
    };
    let holder = claim(Kind::Lock, "lock".to_owned(), Access::Exclusive);
    let held = engine.enter(&holder).await.expect("a response").expect("the claim is queued").token;
    let others =
        (0..count).map(|number| claim(Kind::Group, (number / 100).to_string(), Access::Open));
    let entered = stream::iter(others)
        .map(|claim| enter(&*engine, &lease, claim))
        .buffer_unordered(64)
        .count();
    assert_eq!(entered.await, count);
    let end = Instant::now() + Duration::from_secs(1);
    let mut count = 0;
    while timeout_at(end, engine.wait_removed(&holder.line, &[held])).await.is_ok() {
        count += 1;
    }
    assert!(count < 10, "the wait returned {count} times without a change");
    engine.revoke(&lease).await.expect("a response");
}

/// Enters the queue, and occasionally renews the lease.
async fn enter(engine: &dyn Engine, lease: &Lease, claim: Claim) {
    engine.enter(&claim).await.expect("a response").expect("the claim is queued");
    if rand::random_ratio(1, 500) {
        engine.renew(lease).await.expect("a response");
    }
}
