//! Cases that cut the network or kill servers.

use std::future::IntoFuture as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::engine::{Access, Claim, ClaimId, Durability, Kind, Resource};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::context::connect;
use crate::suite::does_not_apply;
use crate::{CaseContext, Deployment, Proxy, TEST_TIMEOUT};

/// Opens a proxy for each server. Returns the proxies and the engine URL through them.
async fn open_proxies(deployment: &Deployment) -> (Vec<Proxy>, String) {
    let addresses = deployment.addresses();
    let proxies = join_all(addresses.iter().map(|address| Proxy::open(address))).await;
    if deployment.names_ports() {
        Proxy::hide_redis_ports(&proxies);
    }
    let through: Vec<String> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
    (proxies, deployment.url_through(&through))
}

pub(super) async fn a_cut_connection_is_survived(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await;
    let near = context.connect().await;
    let lock = far.lock(&context.name("lock"));
    let guard = lock.acquire().lease(Duration::from_secs(20)).await.expect("the lock is free");
    for _ in 0..2 {
        proxies.iter().for_each(Proxy::cut);
        tokio::time::sleep(Duration::from_millis(200)).await;
        proxies.iter().for_each(Proxy::heal);
        if context.guarantees().ends_with_connection {
            break;
        }
        guard.check().expect("the lease outlasts the cut");
        assert!(
            near.lock(&context.name("lock")).try_acquire().await.expect("a response").is_none()
        );
    }
    let released = timeout(TEST_TIMEOUT, guard.release()).await.expect("the release completes");
    match released {
        Err(error) if context.guarantees().ends_with_connection => {
            assert!(error.is_lost(), "{error}")
        }
        released => released.expect("the release succeeds"),
    }
    let guard = lock.acquire().wait(TEST_TIMEOUT).await.expect("the lock is free");
    guard.release().await.expect("the release succeeds");
}

/// The `enter` request arrives, its response is lost, and the connection closes.
pub(super) async fn a_retried_enter_finds_its_queue_member(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await.engine().clone();
    let near = context.connect().await.engine().clone();
    let resource = Resource::new(Kind::Lock, &context.name("lock")).expect("a name");
    let lease = far.grant(Duration::from_secs(20)).await.expect("a lease");
    let id = ClaimId::new(rand::random());
    let access = Access::Exclusive;
    let claim =
        Claim { line: resource.clone(), id, lease, access, waits: true, payload: Arc::default() };
    // Use the queue once beforehand, so that entering takes a single request.
    let before = Claim { id: ClaimId::new(rand::random()), ..claim.clone() };
    far.enter(&before).await.expect("a response");
    assert!(far.leave(&before).await.expect("a response"));
    proxies.iter().for_each(Proxy::mute);
    let start = Instant::now();
    let unheard = tokio::spawn({
        let far = far.clone();
        let claim = claim.clone();
        async move { far.enter(&claim).await }
    });
    while near.members(&resource).await.expect("a response").is_empty() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the request never arrived");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    unheard.abort();
    proxies.iter().for_each(Proxy::cut);
    tokio::time::sleep(Duration::from_millis(100)).await;
    proxies.iter().for_each(Proxy::heal);
    let position = loop {
        match far.enter(&claim).await {
            Err(error) if error.is_transient() && start.elapsed() < TEST_TIMEOUT => {}
            position => break position.expect("a response").expect("the claim is queued"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let members = near.members(&resource).await.expect("a response");
    assert_eq!(members.len(), 1, "the claim entered twice");
    assert_eq!((members[0].token, &*position.ahead), (position.token, &[][..]));
    assert!(far.leave(&claim).await.expect("a response"));
    assert!(
        near.members(&resource).await.expect("a response").is_empty(),
        "a queue member was left behind"
    );
    far.revoke(&claim.lease).await.expect("a response");
}

/// An unreachable server must not be reported as a lock held by another client.
pub(super) async fn a_silent_server_is_not_a_busy_lock(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await;
    let lock = far.lock(&context.name("lock"));
    lock.acquire().await.expect("the lock is free").release().await.expect("the release succeeds");
    proxies.iter().for_each(Proxy::cut);
    let refused =
        timeout(TEST_TIMEOUT, lock.try_acquire()).await.expect("the attempt fails in time");
    let refused = refused.expect_err("the server is unreachable");
    assert!(refused.is_transient() || refused.is_lost(), "{refused}");
    let refused =
        lock.acquire().wait(Duration::from_secs(2)).await.expect_err("the server is unreachable");
    assert!(!refused.is_busy(), "{refused}");
    proxies.iter().for_each(Proxy::heal);
    let guard = lock.acquire().wait(TEST_TIMEOUT).await.expect("the engine recovers");
    guard.release().await.expect("the release succeeds");
}

/// Covers a service that starts before its server, or during a server upgrade.
pub(super) async fn a_waiter_waits_for_an_unreachable_server(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    let (proxies, url) = open_proxies(deployment).await;
    let lock = connect(&url).await.lock(&context.name("lock"));
    proxies.iter().for_each(Proxy::cut);
    let acquire = tokio::spawn(lock.acquire().wait(TEST_TIMEOUT).into_future());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!acquire.is_finished(), "the acquire failed early: {:?}", acquire.await);
    proxies.iter().for_each(Proxy::heal);
    let guard = acquire.await.expect("no panic").expect("the lock is free");
    guard.release().await.expect("the release succeeds");
}

/// Checks that a lock survives when a router silently drops all open connections and new ones work.
/// An engine with a connection pool must not try its dead connections one by one. The check takes
/// one lease duration.
///
/// # Panics
/// Panics if the lock is lost.
pub async fn outlast_connections_that_hang(deployment: &Deployment) {
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await;
    let lease = Duration::from_secs(10);
    let guard = far.lock("held").acquire().lease(lease).await.expect("the lock is free");
    let kv = far.kv();
    for response in join_all((0..64).map(|_| kv.get("key"))).await {
        response.expect("a response");
    }
    proxies.iter().for_each(Proxy::hang_connections);
    tokio::time::sleep(lease).await;
    guard.check().expect("the lease was renewed on a new connection");
    guard.release().await.expect("the release succeeds");
}

/// The network stalls and no connection closes, so the holder must detect the loss by its own
/// clock.
pub(super) async fn a_loss_is_noticed_before_another_holds(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await;
    let near = context.connect().await;
    let name = context.name("lock");
    let guard = far.lock(&name).acquire().lease(context.lease()).await.expect("the lock is free");
    let token = guard.token();
    let noticed = tokio::spawn(async move {
        let stopped = guard.run(std::future::pending::<()>()).await;
        assert!(stopped.expect_err("the work never finishes").is_lost());
        Instant::now()
    });
    proxies.iter().for_each(Proxy::stall);
    let next = near.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lease expires");
    let taken = Instant::now();
    let noticed = timeout(TEST_TIMEOUT, noticed)
        .await
        .expect("the holder notices the loss")
        .expect("no panic");
    assert!(noticed < taken, "two clients held the lock for {:?}", noticed - taken);
    assert!(next.token() > token);
    proxies.iter().for_each(Proxy::heal);
    next.release().await.expect("the release succeeds");
    let again = far.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the engine recovers");
    again.release().await.expect("the release succeeds");
}

/// Requests sent during a partition arrive when it heals. A late release must not cancel the lock
/// delay.
pub(super) async fn the_lock_delay_outlasts_a_healed_partition(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    if context.guarantees().ends_with_connection {
        does_not_apply("a lock ends with its connection");
    }
    let (proxies, url) = open_proxies(deployment).await;
    let far = connect(&url).await;
    let near = context.connect().await;
    let name = context.name("lock");
    let lease = context.lease();
    let delay = context.lease();
    let guard =
        far.lock(&name).acquire().lease(lease).delay(delay).await.expect("the lock is free");
    let began = Instant::now();
    proxies.iter().for_each(Proxy::stall);
    let stopped = guard.run(std::future::pending::<()>()).await;
    assert!(stopped.expect_err("the work never finishes").is_lost());
    drop(guard);
    proxies.iter().for_each(Proxy::heal);
    tokio::time::sleep(lease / 4).await;
    let taken = near.lock(&name).try_acquire().await.expect("a response");
    assert!(taken.is_none() || began.elapsed() > lease + delay, "the lock delay was ignored");
    drop(taken);
    let next = near.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the delay is over");
    next.release().await.expect("the release succeeds");
}

pub(super) async fn tokens_grow_over_a_restart(context: CaseContext, deployment: &mut Deployment) {
    let althing = context.connect().await;
    let name = context.name("lock");
    let mut last = None;
    for _ in 0..2 {
        let guard =
            althing.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lock is free");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        guard.release().await.expect("the release succeeds");
        let held =
            althing.lock(&context.name("held")).acquire().lease(Duration::from_secs(30)).await;
        let held = held.expect("the lock is free");
        deployment.nodes().iter_mut().for_each(crate::Node::kill);
        deployment.nodes().iter_mut().for_each(crate::Node::start);
        let other = context.connect().await;
        if context.guarantees().durability >= Durability::Restart {
            let taken = other.lock(&context.name("held")).try_acquire().await.expect("a response");
            assert!(taken.is_none() || held.check().is_err(), "a restart lost a held lock");
        }
        drop(held);
    }
}

pub(super) async fn the_loss_of_one_server_is_survived(
    context: CaseContext,
    deployment: &mut Deployment,
) {
    if context.guarantees().durability < Durability::Minority {
        does_not_apply("the engine has no quorum");
    }
    let althing = context.connect().await;
    let held = althing.lock(&context.name("held")).acquire().lease(Duration::from_secs(30)).await;
    let held = held.expect("the lock is free");
    let mut last = None;
    for position in 0..deployment.nodes().len() {
        deployment.nodes()[position].kill();
        let acquire = althing.lock(&context.name("lock")).acquire().wait(TEST_TIMEOUT);
        let guard = acquire.await.expect("a majority is running");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        timeout(TEST_TIMEOUT, guard.release())
            .await
            .expect("a majority is running")
            .expect("the release succeeds");
        held.check().expect("the lock stays held");
        deployment.nodes()[position].start();
        // A deployment's URL can need as many addresses as it has servers.
        let addresses = deployment.addresses();
        let url = deployment.url_through(&vec![addresses[position].clone(); addresses.len()]);
        wait_until_rejoined(&context, &url).await;
    }
    held.release().await.expect("the lock was never lost");
}

/// Takes a lock through one server. Until that works, a second loss would leave no majority.
async fn wait_until_rejoined(context: &CaseContext, url: &str) {
    let althing = connect(url).await;
    let acquire = althing.lock(&context.name("rejoined")).acquire().wait(TEST_TIMEOUT);
    let guard = acquire.await.expect("the restarted server serves clients");
    guard.release().await.expect("the release succeeds");
}
