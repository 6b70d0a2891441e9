//! What the crate relies on when it talks to an engine.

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

/// The token of a place that a claim takes, and those that it has to wait for.
async fn enter(engine: &dyn Engine, claim: &Claim) -> (Token, Vec<Token>) {
    let standing = engine.enter(claim).await.expect("an answer").expect("it waits");
    assert_eq!(engine.look(claim).await.expect("an answer").as_ref(), Some(&standing));
    (standing.token, standing.ahead)
}

/// Whom a claim waits for that somebody before it keeps waiting: them, or its own place, where the
/// server alone knows who is before whom.
fn before(site: &Site, own: Token, them: Token) -> Vec<Token> {
    vec![if site.guarantees().ends_with_connection { own } else { them }]
}

pub(super) async fn a_claim_that_is_made_twice_has_one_place(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = engine.grant(site.lease()).await.expect("a lease");
    for waits in [true, false] {
        let claim = Claim { waits, ..claim(&line, &lease, Access::Exclusive) };
        let first = enter(&*engine, &claim).await;
        assert_eq!(enter(&*engine, &claim).await, first);
        assert_eq!(engine.places(&line).await.expect("an answer").len(), 1);
        assert!(engine.leave(&claim).await.expect("an answer"));
        assert!(!engine.leave(&claim).await.expect("an answer"), "it had left");
        assert!(engine.places(&line).await.expect("an answer").is_empty());
    }
    engine.revoke(&lease).await.expect("an answer");
}

pub(super) async fn who_does_not_want_to_wait_takes_no_place(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = engine.grant(site.lease()).await.expect("a lease");
    enter(&*engine, &claim(&line, &lease, Access::Exclusive)).await;
    let refused = Claim { waits: false, ..claim(&line, &lease, Access::Exclusive) };
    assert_eq!(engine.enter(&refused).await.expect("an answer"), None);
    assert_eq!(engine.look(&refused).await.expect("an answer"), None);
    assert_eq!(engine.places(&line).await.expect("an answer").len(), 1);
    engine.revoke(&lease).await.expect("an answer");
}

/// Whoever waits may find nobody before them, and still have nothing.
pub(super) async fn a_waiter_whose_lease_has_ended_is_not_admitted(site: Site) {
    let engine = site.connect().await.engine().clone();
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let holder_lease = engine.grant(Duration::from_secs(30)).await.expect("a lease");
    let waiter_lease = engine.grant(Duration::from_secs(30)).await.expect("a lease");
    let holder = claim(&line, &holder_lease, Access::Exclusive);
    let waiter = claim(&line, &waiter_lease, Access::Exclusive);
    let (token, _) = enter(&*engine, &holder).await;
    let (own, ahead) = enter(&*engine, &waiter).await;
    assert_eq!(ahead, before(&site, own, token));
    engine.revoke(&waiter_lease).await.expect("an answer");
    assert!(engine.leave(&holder).await.expect("an answer"));
    timeout(TEST_TIMEOUT, engine.gone(&line, &[token])).await.expect("told").expect("an answer");
    assert_eq!(engine.look(&waiter).await.expect("an answer"), None);
    assert!(!engine.renew(&waiter_lease).await.expect("an answer"));
    let late = engine.enter(&waiter).await.expect_err("its lease has ended");
    assert_eq!(late.kind(), ErrorKind::Lost, "{late}");
    engine.revoke(&waiter_lease).await.expect("that it has ended is no error");
    engine.revoke(&holder_lease).await.expect("an answer");
}

/// Also where what keeps it alive is a connection that still stands.
pub(super) async fn a_lease_that_nobody_renews_ends(site: Site) {
    let (one, other) = (site.connect().await, site.connect().await);
    let line = Resource::new(Kind::Lock, &site.name("lock")).expect("a name");
    let lease = one.engine().grant(site.lease()).await.expect("a lease");
    let claim = claim(&line, &lease, Access::Exclusive);
    enter(&**one.engine(), &claim).await;
    site.wait_for(&other, &line, 0).await;
    assert_eq!(one.engine().look(&claim).await.expect("an answer"), None);
    assert!(!one.engine().renew(&lease).await.expect("an answer"));
}

pub(super) async fn a_long_line_is_seen_right(site: Site) {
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
        assert_eq!(
            ahead,
            before(&site, token, writer),
            "a reader waits for the writer, however many wait too"
        );
        last = token;
    }
    let (token, ahead) = enter(&*engine, &claim(&line, &lease, Access::Exclusive)).await;
    assert_eq!(ahead, before(&site, token, last), "a writer waits for the nearest reader");
    let refused = Claim { waits: false, ..claim(&line, &lease, Access::Shared) };
    assert_eq!(engine.enter(&refused).await.expect("an answer"), None);
    assert_eq!(engine.places(&line).await.expect("an answer").len(), READERS + 2);
    engine.revoke(&lease).await.expect("an answer");
    assert!(engine.places(&line).await.expect("an answer").is_empty());
}
