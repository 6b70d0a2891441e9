//! Cases for the `WaitQueues` trait, called directly on the engine.

use std::time::Duration;

use althing::ErrorKind;
use althing::engine::{Access, Claim, ClaimId, Engine, Kind, Lease, Resource, Token};
use tokio::time::timeout;

use crate::{Site, TEST_TIMEOUT};

fn claim(line: &Resource, lease: &Lease, access: Access) -> Claim {
    let id = ClaimId::new(rand::random());
    let (line, lease) = (line.clone(), lease.clone());
    Claim { line, id, lease, access, waits: true, payload: b"payload"[..].into() }
}

/// Enters the queue. Returns the claim's token and the tokens that block it.
async fn enter(engine: &dyn Engine, claim: &Claim) -> (Token, Vec<Token>) {
    let standing = engine.enter(claim).await.expect("a response").expect("the claim is queued");
    assert_eq!(engine.look(claim).await.expect("a response").as_ref(), Some(&standing));
    (standing.token, standing.ahead)
}

/// Returns the expected blockers of a waiting claim: `them`, or its own token if only the server
/// knows the queue order.
fn before(site: &Site, own: Token, them: Token) -> Vec<Token> {
    vec![if site.guarantees().ends_with_connection { own } else { them }]
}

pub(super) async fn entering_twice_creates_one_member(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = engine.grant(site.lease()).await.expect("a lease");
    for waits in [true, false] {
        let claim = Claim { waits, ..claim(&line, &lease, Access::Exclusive) };
        let first = enter(&*engine, &claim).await;
        assert_eq!(enter(&*engine, &claim).await, first);
        assert_eq!(engine.places(&line).await.expect("a response").len(), 1);
        assert!(engine.leave(&claim).await.expect("a response"));
        assert!(!engine.leave(&claim).await.expect("a response"), "the claim has already left");
        assert!(engine.places(&line).await.expect("a response").is_empty());
    }
    engine.revoke(&lease).await.expect("a response");
}

pub(super) async fn a_no_wait_claim_does_not_join_the_queue(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = engine.grant(site.lease()).await.expect("a lease");
    enter(&*engine, &claim(&line, &lease, Access::Exclusive)).await;
    let refused = Claim { waits: false, ..claim(&line, &lease, Access::Exclusive) };
    assert_eq!(engine.enter(&refused).await.expect("a response"), None);
    assert_eq!(engine.look(&refused).await.expect("a response"), None);
    assert_eq!(engine.places(&line).await.expect("a response").len(), 1);
    engine.revoke(&lease).await.expect("a response");
}

/// An expired waiter must not get the lock, even if no member is ahead of it.
pub(super) async fn a_waiter_with_an_expired_lease_is_not_admitted(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let holder_lease = engine.grant(Duration::from_secs(30)).await.expect("a lease");
    let waiter_lease = engine.grant(Duration::from_secs(30)).await.expect("a lease");
    let holder = claim(&line, &holder_lease, Access::Exclusive);
    let waiter = claim(&line, &waiter_lease, Access::Exclusive);
    let (token, _) = enter(&*engine, &holder).await;
    let (own, ahead) = enter(&*engine, &waiter).await;
    assert_eq!(ahead, before(&site, own, token));
    engine.revoke(&waiter_lease).await.expect("a response");
    assert!(engine.leave(&holder).await.expect("a response"));
    timeout(TEST_TIMEOUT, engine.gone(&line, &[token]))
        .await
        .expect("a notification")
        .expect("a response");
    assert_eq!(engine.look(&waiter).await.expect("a response"), None);
    assert!(!engine.renew(&waiter_lease).await.expect("a response"));
    let late = engine.enter(&waiter).await.expect_err("the lease was revoked");
    assert_eq!(late.kind(), ErrorKind::Lost, "{late}");
    engine.revoke(&waiter_lease).await.expect("revoking twice succeeds");
    engine.revoke(&holder_lease).await.expect("a response");
}

/// The lease must expire even if it is backed by a connection that stays open.
pub(super) async fn an_unrenewed_lease_expires(site: Site) {
    let (one, other) = (site.connect().await, site.connect().await);
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = one.engine().grant(site.lease()).await.expect("a lease");
    let claim = claim(&line, &lease, Access::Exclusive);
    enter(&**one.engine(), &claim).await;
    site.wait_for(&other, &line, 0).await;
    assert_eq!(one.engine().look(&claim).await.expect("a response"), None);
    assert!(!one.engine().renew(&lease).await.expect("a response"));
}

pub(super) async fn blockers_are_correct_in_a_long_queue(site: Site) {
    const READERS: usize = 40;
    if site.refuses(Kind::ReadWriteLock).await {
        return;
    }
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::ReadWriteLock, &site.name("lock")).expect("a name");
    let lease = engine.grant(Duration::from_secs(30)).await.expect("a lease");
    let (writer, _) = enter(&*engine, &claim(&line, &lease, Access::Exclusive)).await;
    let mut last = writer;
    for _ in 0..READERS {
        let (token, ahead) = enter(&*engine, &claim(&line, &lease, Access::Shared)).await;
        assert!(token > last, "{token} after {last}");
        assert_eq!(ahead, before(&site, token, writer), "a reader waits only for the writer");
        last = token;
    }
    let (token, ahead) = enter(&*engine, &claim(&line, &lease, Access::Exclusive)).await;
    assert_eq!(ahead, before(&site, token, last), "a writer waits for the nearest reader");
    let refused = Claim { waits: false, ..claim(&line, &lease, Access::Shared) };
    assert_eq!(engine.enter(&refused).await.expect("a response"), None);
    assert_eq!(engine.places(&line).await.expect("a response").len(), READERS + 2);
    engine.revoke(&lease).await.expect("a response");
    assert!(engine.places(&line).await.expect("a response").is_empty());
}
