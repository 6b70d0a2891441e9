//! Some engines remember what the places are called that were seen last. One that is forgotten is
//! still there, and whoever waits for it to go must not ask again and again.

use std::sync::Arc;
use std::time::Duration;

use althing::engine::{Access, Claim, ClaimId, Engine, Kind, Lease, Resource};
use althing_conformance::{Deployment, connect, servers};
use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, timeout_at};

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_on_zookeeper_for_a_forgotten_place_waits() {
    let Some(deployment) = servers::zookeeper() else { return };
    // More than are remembered.
    waits(deployment, 4200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_on_etcd_for_a_forgotten_place_waits() {
    let Some(deployment) = servers::etcd() else { return };
    // Nobody has waited for it before, and so it was never remembered.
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
    let held = engine.enter(&holder).await.expect("an answer").expect("it waits").token;
    let others =
        (0..count).map(|number| claim(Kind::Group, (number / 100).to_string(), Access::Open));
    let entered = stream::iter(others)
        .map(|claim| enter(&*engine, &lease, claim))
        .buffer_unordered(64)
        .count();
    assert_eq!(entered.await, count);
    let end = Instant::now() + Duration::from_secs(1);
    let mut count = 0;
    while timeout_at(end, engine.gone(&holder.line, &[held])).await.is_ok() {
        count += 1;
    }
    assert!(count < 10, "it came back {count} times for nothing");
    engine.revoke(&lease).await.expect("an answer");
}

/// Enters, and keeps the lease alive by the way.
async fn enter(engine: &dyn Engine, lease: &Lease, claim: Claim) {
    engine.enter(&claim).await.expect("an answer").expect("it waits");
    if rand::random_ratio(1, 500) {
        engine.renew(lease).await.expect("an answer");
    }
}
