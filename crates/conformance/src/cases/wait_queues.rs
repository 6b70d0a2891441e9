//! Cases for the `WaitQueues` trait, called directly on the engine.

use std::time::Duration;

use althing::ErrorKind;
use althing::engine::{Access, Claim, ClaimId, Engine, Kind, Lease, Resource, Token};
use tokio::time::timeout;

use crate::suite::does_not_apply;
use crate::{CaseContext, TEST_TIMEOUT};

/// Outlasts a case, because nothing renews it.
const LONG_LEASE: Duration = Duration::from_secs(30);

fn claim(resource: &Resource, lease: &Lease, access: Access) -> Claim {
    let id = ClaimId::new(rand::random());
    let resource = resource.clone();
    let lease = lease.clone();
    Claim { line: resource, id, lease, access, waits: true, payload: b"payload"[..].into() }
}

/// Enters the queue. Returns the claim's token and the tokens that block it.
async fn enter(engine: &dyn Engine, claim: &Claim) -> (Token, Vec<Token>) {
    let position = engine.enter(claim).await.expect("a response").expect("the claim is queued");
    assert_eq!(engine.position(claim).await.expect("a response").as_ref(), Some(&position));
    (position.token, position.ahead)
}

/// Returns the expected blockers of a waiting claim: `them`, or its own token if only the server
/// knows the queue order.
fn expected_blockers(context: &CaseContext, own: Token, them: Token) -> Vec<Token> {
    vec![if context.guarantees().ends_with_connection { own } else { them }]
}

pub(super) async fn entering_twice_creates_one_member(context: CaseContext) {
    let engine = context.connect().await.engine().clone();
    let resource = Resource::new(Kind::Lock, &context.name("lock")).expect("a name");
    let lease = engine.grant(LONG_LEASE).await.expect("a lease");
    for waits in [true, false] {
        let claim = Claim { waits, ..claim(&resource, &lease, Access::Exclusive) };
        let first = enter(&*engine, &claim).await;
        assert_eq!(enter(&*engine, &claim).await, first);
        assert_eq!(engine.members(&resource).await.expect("a response").len(), 1);
        assert!(engine.leave(&claim).await.expect("a response"));
        assert!(!engine.leave(&claim).await.expect("a response"), "the claim has already left");
        assert!(engine.members(&resource).await.expect("a response").is_empty());
    }
    engine.revoke(&lease).await.expect("a response");
}

pub(super) async fn a_no_wait_claim_does_not_join_the_queue(context: CaseContext) {
    let engine = context.connect().await.engine().clone();
    let resource = Resource::new(Kind::Lock, &context.name("lock")).expect("a name");
    let lease = engine.grant(LONG_LEASE).await.expect("a lease");
    enter(&*engine, &claim(&resource, &lease, Access::Exclusive)).await;
    let refused = Claim { waits: false, ..claim(&resource, &lease, Access::Exclusive) };
    assert_eq!(engine.enter(&refused).await.expect("a response"), None);
    assert_eq!(engine.position(&refused).await.expect("a response"), None);
    assert_eq!(engine.members(&resource).await.expect("a response").len(), 1);
    engine.revoke(&lease).await.expect("a response");
}

/// An expired waiter must not get the lock, even if no member is ahead of it.
pub(super) async fn a_waiter_with_an_expired_lease_is_not_admitted(context: CaseContext) {
    let engine = context.connect().await.engine().clone();
    let resource = Resource::new(Kind::Lock, &context.name("lock")).expect("a name");
    let holder_lease = engine.grant(LONG_LEASE).await.expect("a lease");
    let waiter_lease = engine.grant(LONG_LEASE).await.expect("a lease");
    let holder = claim(&resource, &holder_lease, Access::Exclusive);
    let waiter = claim(&resource, &waiter_lease, Access::Exclusive);
    let (token, _) = enter(&*engine, &holder).await;
    let (own, ahead) = enter(&*engine, &waiter).await;
    assert_eq!(ahead, expected_blockers(&context, own, token));
    engine.revoke(&waiter_lease).await.expect("a response");
    assert!(engine.leave(&holder).await.expect("a response"));
    timeout(TEST_TIMEOUT, engine.wait_removed(&resource, &[token]))
        .await
        .expect("a notification")
        .expect("a response");
    assert_eq!(engine.position(&waiter).await.expect("a response"), None);
    assert!(!engine.renew(&waiter_lease).await.expect("a response"));
    let late = engine.enter(&waiter).await.expect_err("the lease was revoked");
    assert_eq!(late.kind(), ErrorKind::Lost, "{late}");
    engine.revoke(&waiter_lease).await.expect("revoking twice succeeds");
    engine.revoke(&holder_lease).await.expect("a response");
}

/// The lease must expire even if it is backed by a connection that stays open.
pub(super) async fn an_unrenewed_lease_expires(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let resource = Resource::new(Kind::Lock, &context.name("lock")).expect("a name");
    let lease = one.engine().grant(context.lease()).await.expect("a lease");
    let claim = claim(&resource, &lease, Access::Exclusive);
    enter(&**one.engine(), &claim).await;
    context.wait_for(&other, &resource, 0).await;
    assert_eq!(one.engine().position(&claim).await.expect("a response"), None);
    assert!(!one.engine().renew(&lease).await.expect("a response"));
}

pub(super) async fn blockers_are_correct_in_a_long_queue(context: CaseContext) {
    const READERS: usize = 40;
    if context.refuses(Kind::ReadWriteLock).await {
        does_not_apply("the engine refuses the feature");
    }
    let engine = context.connect().await.engine().clone();
    let resource = Resource::new(Kind::ReadWriteLock, &context.name("lock")).expect("a name");
    let lease = engine.grant(LONG_LEASE).await.expect("a lease");
    let (writer, _) = enter(&*engine, &claim(&resource, &lease, Access::Exclusive)).await;
    let mut last = writer;
    for _ in 0..READERS {
        let (token, ahead) = enter(&*engine, &claim(&resource, &lease, Access::Shared)).await;
        assert!(token > last, "{token} after {last}");
        assert_eq!(
            ahead,
            expected_blockers(&context, token, writer),
            "a reader waits only for the writer"
        );
        last = token;
    }
    let (token, ahead) = enter(&*engine, &claim(&resource, &lease, Access::Exclusive)).await;
    assert_eq!(
        ahead,
        expected_blockers(&context, token, last),
        "a writer waits for the nearest reader"
    );
    let refused = Claim { waits: false, ..claim(&resource, &lease, Access::Shared) };
    assert_eq!(engine.enter(&refused).await.expect("a response"), None);
    assert_eq!(engine.members(&resource).await.expect("a response").len(), READERS + 2);
    engine.revoke(&lease).await.expect("a response");
    assert!(engine.members(&resource).await.expect("a response").is_empty());
}
