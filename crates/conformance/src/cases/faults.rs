use std::future::IntoFuture as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::engine::{Access, Claim, ClaimId, Durability, Kind, Resource};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::site::connect;
use crate::{Deployment, Proxy, Site, TEST_TIMEOUT};

/// Proxies before every server, and the URL through them.
async fn proxies(deployment: &Deployment) -> (Vec<Proxy>, String) {
    let addresses = deployment.addresses();
    let proxies = join_all(addresses.iter().map(|address| Proxy::open(address))).await;
    let through: Vec<String> = proxies.iter().map(|proxy| proxy.address().to_string()).collect();
    (proxies, deployment.url_through(&through))
}

pub(super) async fn a_cut_connection_is_survived(site: Site, deployment: &mut Deployment) {
    let (proxies, url) = proxies(deployment).await;
    let (far, near) = (connect(&url).await, site.connect().await);
    let lock = far.lock(&site.name("lock"));
    let guard = lock.acquire().lease(Duration::from_secs(20)).await.expect("it is free");
    for _ in 0..2 {
        proxies.iter().for_each(Proxy::cut);
        tokio::time::sleep(Duration::from_millis(200)).await;
        proxies.iter().for_each(Proxy::mend);
        if site.guarantees().ends_with_connection {
            break;
        }
        guard.check().expect("its lease is longer than that");
        assert!(near.lock(&site.name("lock")).try_acquire().await.expect("an answer").is_none());
    }
    let released = timeout(TEST_TIMEOUT, guard.release()).await.expect("it gets through");
    match released {
        Err(error) if site.guarantees().ends_with_connection => assert!(error.is_lost(), "{error}"),
        released => released.expect("it was held"),
    }
    let wish = lock.acquire().within(TEST_TIMEOUT).await.expect("it is free");
    wish.release().await.expect("it was held");
}

/// The request for a place gets through, its answer does not, and the connection ends.
pub(super) async fn a_place_whose_answer_was_lost_is_found_again(
    site: Site,
    deployment: &mut Deployment,
) {
    let (proxies, url) = proxies(deployment).await;
    let (far, near) = (connect(&url).await.engine().clone(), site.connect().await.engine().clone());
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = far.grant(Duration::from_secs(20)).await.expect("a lease");
    let id = ClaimId::new(rand::random());
    let access = Access::Exclusive;
    let claim =
        Claim { line: line.clone(), id, lease, access, waits: true, payload: Arc::default() };
    // Somebody was in the line before, so that one request is enough.
    let before = Claim { id: ClaimId::new(rand::random()), ..claim.clone() };
    far.enter(&before).await.expect("an answer");
    assert!(far.leave(&before).await.expect("an answer"));
    proxies.iter().for_each(Proxy::mute);
    let start = Instant::now();
    let unheard = tokio::spawn({
        let (far, claim) = (far.clone(), claim.clone());
        async move { far.enter(&claim).await }
    });
    while near.places(&line).await.expect("an answer").is_empty() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the request does not get through");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    unheard.abort();
    proxies.iter().for_each(Proxy::cut);
    tokio::time::sleep(Duration::from_millis(100)).await;
    proxies.iter().for_each(Proxy::mend);
    let standing = loop {
        match far.enter(&claim).await {
            Err(error) if error.is_transient() && start.elapsed() < TEST_TIMEOUT => {}
            standing => break standing.expect("an answer").expect("it waits"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let places = near.places(&line).await.expect("an answer");
    assert_eq!(places.len(), 1, "it has two places");
    assert_eq!((places[0].token, &*standing.ahead), (standing.token, &[][..]));
    assert!(far.leave(&claim).await.expect("an answer"));
    assert!(near.places(&line).await.expect("an answer").is_empty(), "it left one behind");
    far.revoke(&claim.lease).await.expect("an answer");
}

/// Nobody answers: that is another thing than a lock which another holds.
pub(super) async fn a_silent_server_is_not_a_busy_lock(site: Site, deployment: &mut Deployment) {
    let (proxies, url) = proxies(deployment).await;
    let far = connect(&url).await;
    let lock = far.lock(&site.name("lock"));
    lock.acquire().await.expect("it is free").release().await.expect("it was held");
    proxies.iter().for_each(Proxy::cut);
    let refused = timeout(TEST_TIMEOUT, lock.try_acquire()).await.expect("it gives up");
    let refused = refused.expect_err("nobody answers");
    assert!(refused.is_transient() || refused.is_lost(), "{refused}");
    let refused = lock.acquire().within(Duration::from_secs(2)).await.expect_err("nobody answers");
    assert!(!refused.is_busy(), "{refused}");
    proxies.iter().for_each(Proxy::mend);
    let guard = lock.acquire().within(TEST_TIMEOUT).await.expect("it works again");
    guard.release().await.expect("it was held");
}

/// A service that is started before its server, or while that is being updated.
pub(super) async fn whoever_waits_does_so_for_the_server_too(
    site: Site,
    deployment: &mut Deployment,
) {
    let (proxies, url) = proxies(deployment).await;
    let lock = connect(&url).await.lock(&site.name("lock"));
    proxies.iter().for_each(Proxy::cut);
    let wish = tokio::spawn(lock.acquire().within(TEST_TIMEOUT).into_future());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!wish.is_finished(), "it was given up: {:?}", wish.await);
    proxies.iter().for_each(Proxy::mend);
    let guard = wish.await.expect("no panic").expect("it is free");
    guard.release().await.expect("it was held");
}

/// A router has forgotten all connections that were open, and new ones work: for engines that keep
/// several, of which one after the other would be tried. It takes as long as a lease.
///
/// # Panics
/// A lock is lost by it.
pub async fn outlast_connections_that_hang(deployment: &Deployment) {
    let (proxies, url) = proxies(deployment).await;
    let far = connect(&url).await;
    let lease = Duration::from_secs(10);
    let guard = far.lock("held").acquire().lease(lease).await.expect("it is free");
    let kv = far.kv();
    for answer in join_all((0..64).map(|_| kv.get("key"))).await {
        answer.expect("an answer");
    }
    proxies.iter().for_each(Proxy::strand);
    tokio::time::sleep(lease).await;
    guard.check().expect("it was renewed by another way");
    guard.release().await.expect("it was held");
}

/// The network stands still, and nobody closes a connection: the holder must find out by its clock.
pub(super) async fn a_loss_is_noticed_before_another_holds(
    site: Site,
    deployment: &mut Deployment,
) {
    let (proxies, url) = proxies(deployment).await;
    let (far, near) = (connect(&url).await, site.connect().await);
    let name = site.name("lock");
    let guard = far.lock(&name).acquire().lease(site.lease()).await.expect("it is free");
    let token = guard.token();
    let noticed = tokio::spawn(async move {
        let stopped = guard.run(std::future::pending::<()>()).await;
        assert!(stopped.expect_err("it never ends").is_lost());
        Instant::now()
    });
    proxies.iter().for_each(Proxy::stall);
    let next = near.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("its lease ends");
    let taken = Instant::now();
    let noticed = timeout(TEST_TIMEOUT, noticed).await.expect("it is noticed").expect("no panic");
    assert!(noticed < taken, "two held it for {:?}", noticed - taken);
    assert!(next.token() > token);
    proxies.iter().for_each(Proxy::mend);
    next.release().await.expect("it was held");
    let again = far.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("it works again");
    again.release().await.expect("it was held");
}

/// What the holder had on its way when it was cut off arrives as soon as the network is back, and
/// so would the word that it gives the lock back.
pub(super) async fn a_delay_outlasts_the_return_of_who_was_cut_off(
    site: Site,
    deployment: &mut Deployment,
) {
    if site.guarantees().ends_with_connection {
        return;
    }
    let (proxies, url) = proxies(deployment).await;
    let (far, near) = (connect(&url).await, site.connect().await);
    let name = site.name("lock");
    let (lease, delay) = (site.lease(), site.lease());
    let guard = far.lock(&name).acquire().lease(lease).delay(delay).await.expect("it is free");
    let began = Instant::now();
    proxies.iter().for_each(Proxy::stall);
    let stopped = guard.run(std::future::pending::<()>()).await;
    assert!(stopped.expect_err("it never ends").is_lost());
    drop(guard);
    proxies.iter().for_each(Proxy::mend);
    tokio::time::sleep(lease / 4).await;
    let taken = near.lock(&name).try_acquire().await.expect("an answer");
    assert!(taken.is_none() || began.elapsed() > lease + delay, "nobody was kept away");
    drop(taken);
    let next = near.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("the delay is over");
    next.release().await.expect("it was held");
}

pub(super) async fn tokens_grow_over_a_restart(site: Site, deployment: &mut Deployment) {
    let althing = site.connect().await;
    let name = site.name("lock");
    let mut last = None;
    for _ in 0..2 {
        let guard = althing.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("it is free");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        guard.release().await.expect("it was held");
        let held = althing.lock(&site.name("held")).acquire().lease(Duration::from_secs(30)).await;
        let held = held.expect("it is free");
        deployment.nodes().iter_mut().for_each(crate::Node::kill);
        deployment.nodes().iter_mut().for_each(crate::Node::start);
        let other = site.connect().await;
        if site.guarantees().durability >= Durability::Restart {
            let taken = other.lock(&site.name("held")).try_acquire().await.expect("an answer");
            assert!(taken.is_none() || held.check().is_err(), "a restart forgot who holds");
        }
        drop(held);
    }
}

pub(super) async fn the_loss_of_one_server_is_survived(site: Site, deployment: &mut Deployment) {
    if site.guarantees().durability < Durability::Minority {
        return;
    }
    let althing = site.connect().await;
    let held = althing.lock(&site.name("held")).acquire().lease(Duration::from_secs(30)).await;
    let held = held.expect("it is free");
    let mut last = None;
    for position in 0..deployment.nodes().len() {
        deployment.nodes()[position].kill();
        let wish = althing.lock(&site.name("lock")).acquire().within(TEST_TIMEOUT);
        let guard = wish.await.expect("the others are enough");
        assert!(Some(guard.token()) > last, "{} after {last:?}", guard.token());
        last = Some(guard.token());
        timeout(TEST_TIMEOUT, guard.release())
            .await
            .expect("the others are enough")
            .expect("it was held");
        held.check().expect("what is held stays held");
        deployment.nodes()[position].start();
        // A majority must have what is lost next.
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    held.release().await.expect("it was held all the time");
}
