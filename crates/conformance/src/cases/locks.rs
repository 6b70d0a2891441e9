//! Cases for exclusive locks.

use std::future::{IntoFuture as _, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::{Duration, Instant};

use althing::engine::{Kind, Resource};
use althing::{Althing, ErrorKind};
use futures_util::future::join_all;

use crate::faulty_engine::{FaultyEngine, InjectedFault};
use crate::suite::does_not_apply;
use crate::{CaseContext, TEST_TIMEOUT};

pub(super) async fn one_holds_at_a_time_and_tokens_grow(context: CaseContext) {
    const ROUNDS: usize = 5;
    let name = context.name("lock");
    let inside = Arc::new(AtomicUsize::new(0));
    let tokens = Arc::new(Mutex::new(Vec::new()));
    let clients = join_all((0..3).map(|_| context.connect())).await;
    let tasks = clients.iter().cycle().take(9).map(|althing| {
        let lock = althing.lock(&name);
        let inside = inside.clone();
        let tokens = tokens.clone();
        tokio::spawn(async move {
            for _ in 0..ROUNDS {
                let guard = lock.acquire().await.expect("the waiter acquires");
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two clients hold one lock");
                tokens.lock().expect("no panic").push(guard.token());
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
                guard.release().await.expect("the release succeeds");
            }
        })
    });
    for task in join_all(tasks).await {
        task.expect("no panic");
    }
    let tokens = tokens.lock().expect("no panic");
    assert_eq!(tokens.len(), 9 * ROUNDS);
    assert!(tokens.is_sorted_by(|a, b| a < b), "tokens must increase: {tokens:?}");
}

pub(super) async fn a_busy_lock_fails_immediately_or_at_the_timeout(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let name = context.name("lock");
    let guard = one.lock(&name).acquire().await.expect("the lock is free");
    assert!(other.lock(&name).try_acquire().await.expect("a response").is_none());
    let mut limit = Duration::from_millis(200);
    loop {
        let refused = other.lock(&name).acquire().wait(limit).await.expect_err("the lock is held");
        if refused.kind() == ErrorKind::Busy {
            break;
        }
        // On a busy machine the timeout may pass before the server reports that the lock is held.
        assert_eq!(refused.kind(), ErrorKind::Unknown, "{refused}");
        limit *= 4;
        assert!(limit < TEST_TIMEOUT, "{refused}");
    }
    guard.release().await.expect("the release succeeds");
    let guard = other.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lock is free");
    guard.release().await.expect("the release succeeds");
}

pub(super) async fn waiters_acquire_in_fifo_order(context: CaseContext) {
    if !context.guarantees().is_fair {
        does_not_apply("the engine is not fair");
    }
    let althing = context.connect().await;
    let name = context.name("lock");
    let resource = Resource::new(Kind::Lock, &name).expect("a name");
    // A waiter that loses its lease rejoins at the end, so the leases outlast a stalled server.
    let lease = TEST_TIMEOUT;
    let guard = althing.lock(&name).acquire().lease(lease).await.expect("the lock is free");
    let served = Arc::new(Mutex::new(Vec::new()));
    let mut waiting = Vec::new();
    for number in 0..5 {
        let client = context.connect().await;
        let name = name.clone();
        let served = served.clone();
        waiting.push(tokio::spawn(async move {
            let guard =
                client.lock(&name).acquire().lease(lease).await.expect("the waiter acquires");
            served.lock().expect("no panic").push(number);
            guard.release().await.expect("the release succeeds");
        }));
        context.wait_for(&althing, &resource, number + 2).await;
    }
    guard.release().await.expect("the release succeeds");
    for waiter in waiting {
        waiter.await.expect("no panic");
    }
    assert_eq!(*served.lock().expect("no panic"), [0, 1, 2, 3, 4]);
}

/// Cancels an acquire after 1, 2, 3 ... polls, until one completes. The client keeps renewing its
/// lease, so a leaked queue member would never expire.
pub(super) async fn a_wait_that_is_cancelled_anywhere_leaves_nothing(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let name = context.name("lock");
    for is_held in [false, true] {
        for steps in 1..40 {
            let held = if is_held { other.lock(&name).acquire().await.ok() } else { None };
            let got = {
                let mut acquire = pin!(one.lock(&name).acquire().into_future());
                let mut left = steps;
                let some_steps = poll_fn(|context| {
                    left -= 1;
                    match acquire.as_mut().poll(context) {
                        Poll::Ready(got) => Poll::Ready(Some(got)),
                        Poll::Pending if left == 0 => Poll::Ready(None),
                        Poll::Pending => Poll::Pending,
                    }
                });
                // An acquire that waits for the holder is not polled again, hence the timeout.
                tokio::time::timeout(Duration::from_millis(20 * steps), some_steps).await
            };
            if let Some(held) = held {
                held.release().await.expect("the release succeeds");
            }
            let was_got = matches!(got, Ok(Some(_)));
            drop(got);
            let free = other.lock(&name).acquire().wait(TEST_TIMEOUT).await;
            free.expect("no queue member was leaked")
                .release()
                .await
                .expect("the release succeeds");
            if was_got || is_held && steps > 12 {
                break;
            }
        }
    }
}

pub(super) async fn a_release_wakes_few(context: CaseContext) {
    const WAITERS: usize = 20;
    let holder = context.connect().await;
    let watcher = context.connect().await;
    let counted = FaultyEngine::new(watcher.engine().clone());
    let waiters = Althing::with_engine(counted.clone());
    let name = context.name("lock");
    let resource = Resource::new(Kind::Lock, &name).expect("a name");
    let guard = holder.lock(&name).acquire().await.expect("the lock is free");
    let waiting = (0..WAITERS).map(|_| {
        let lock = waiters.lock(&name);
        tokio::spawn(async move { lock.acquire().await })
    });
    let waiting: Vec<_> = waiting.collect();
    // Only a client that shares the waiters' engine sees all of them.
    context.wait_for(&watcher, &resource, WAITERS + 1).await;
    // Each waiter checks its position once more before it blocks. Wait until that is over.
    let mut before = 0;
    while before < counted.queue_read_count() {
        before = counted.queue_read_count();
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    guard.release().await.expect("the release succeeds");
    let (next, _, others) = futures_util::future::select_all(waiting).await;
    let next = next.expect("no panic").expect("the waiter acquires");
    let queries = counted.queue_read_count() - before;
    assert!(queries < WAITERS / 2, "one release caused {queries} queries from {WAITERS} waiters");
    for other in others {
        other.abort();
    }
    next.release().await.expect("the release succeeds");
}

pub(super) async fn names_are_compared_byte_by_byte(context: CaseContext) {
    let althing = context.connect().await;
    let longest = "n".repeat(Resource::NAME_BYTES_MAX - context.name("").len());
    let names = [
        "a",
        "A",
        "a ",
        " a",
        "a/",
        "a/b",
        "a%2Fb",
        "ä",
        "a\u{308}",
        "报告",
        "🦀",
        "'\"\\`$;--",
        "*?[a]",
        &longest,
    ];
    let mut guards = Vec::new();
    for name in names {
        let guard = althing.lock(&context.name(name)).try_acquire().await.expect(name);
        guards.push(guard.unwrap_or_else(|| panic!("{name:?} collides with another name")));
        assert!(althing.lock(&context.name(name)).try_acquire().await.expect(name).is_none());
    }
    if context.guarantees().ends_with_connection {
        let refused = althing.list_resources().await.expect_err("advisory locks have no names");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
        return;
    }
    let lines = althing.list_resources().await.expect("they can be read");
    for name in names {
        let resource = Resource::new(Kind::Lock, &context.name(name)).expect("a name");
        assert!(lines.contains(&resource), "{resource} is not listed");
    }
}

pub(super) async fn invalid_names_are_rejected(context: CaseContext) {
    let althing = context.connect().await;
    let too_long = "n".repeat(Resource::NAME_BYTES_MAX + 1);
    for name in ["", "a\0b", "a\nb", &too_long] {
        let refused = althing.lock(name).acquire().await.expect_err("the name is invalid");
        assert_eq!(refused.kind(), ErrorKind::Input, "{name:?}");
    }
}

pub(super) async fn a_lock_is_reentrant_for_its_owner(context: CaseContext) {
    let althing = context.connect().await;
    let lock = althing.lock(&context.name("lock"));
    let first = lock.acquire().owner("ann").await.expect("the lock is free");
    let second = lock.acquire().owner("ann").await.expect("the owner re-enters");
    assert_eq!(first.token(), second.token());
    assert!(lock.acquire().owner("ben").no_wait().await.is_err_and(|error| error.is_busy()));
    first.release().await.expect("the release succeeds");
    second.check().expect("the second guard still holds the lock");
    assert!(lock.acquire().owner("ben").no_wait().await.is_err_and(|error| error.is_busy()));
    let token = second.token();
    second.release().await.expect("the release succeeds");
    let third = lock.acquire().owner("ann").wait(TEST_TIMEOUT).await.expect("the lock is free");
    assert!(third.token() > token, "a new acquisition gets a new token");
}

pub(super) async fn a_dropped_guard_frees_the_lock(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let name = context.name("lock");
    drop(one.lock(&name).acquire().await.expect("the lock is free"));
    let guard =
        other.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lock is free again");
    guard.release().await.expect("the release succeeds");
}

/// A failed release is retried until it succeeds, and no longer.
pub(super) async fn a_failed_release_is_retried(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let faulty = FaultyEngine::new(one.engine().clone());
    let althing = Althing::with_engine(faulty.clone());
    let acquire = |name| althing.lock(&context.name(name)).acquire().lease(context.lease());
    let held = acquire("held").await.expect("the lock is free");
    let guard = acquire("lock").await.expect("the lock is free");
    faulty.inject(InjectedFault::RejectLeave(2));
    assert_eq!(guard.release().await.expect_err("it is refused").kind(), ErrorKind::Server);
    let free = other.lock(&context.name("lock")).acquire().wait(TEST_TIMEOUT).await;
    free.expect("the release was retried").release().await.expect("the release succeeds");
    let start = Instant::now();
    loop {
        let leaves = faulty.leave_count();
        let renewals = faulty.renewal_count();
        while faulty.renewal_count() < renewals + 2 {
            assert!(start.elapsed() < TEST_TIMEOUT, "the lease is no longer renewed");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        if faulty.leave_count() == leaves {
            break;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "the release is retried forever");
    }
    held.release().await.expect("the lease is still live");
}

/// A delayed `enter` request arrives after its claim has left, while the lease is still live.
pub(super) async fn a_delayed_enter_does_not_hold_the_lock(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let faulty = FaultyEngine::new(one.engine().clone());
    let althing = Althing::with_engine(faulty.clone());
    let acquire = |name| althing.lock(&context.name(name)).acquire().lease(context.lease());
    let held = acquire("held").await.expect("the lock is free");
    faulty.inject(InjectedFault::DelayEnter);
    acquire("lock")
        .await
        .expect("the request is retried")
        .release()
        .await
        .expect("the release succeeds");
    let free = other.lock(&context.name("lock")).acquire().wait(TEST_TIMEOUT).await;
    free.expect("the lock is free").release().await.expect("the release succeeds");
    held.release().await.expect("the lease is still live");
}

/// A delayed `leave` request arrives while the same client's next claim holds the lock.
pub(super) async fn a_delayed_leave_does_not_release_the_next_claim(context: CaseContext) {
    let faulty = FaultyEngine::new(context.connect().await.engine().clone());
    let althing = Althing::with_engine(faulty.clone());
    let acquire = || althing.lock(&context.name("lock")).acquire().lease(context.lease());
    let first = acquire().await.expect("the lock is free");
    faulty.inject(InjectedFault::DelayLeave);
    first.release().await.expect("the release succeeds");
    let second = acquire().await.expect("the lock is free");
    second.release().await.expect("the late request did not remove this claim");
}

pub(super) async fn holders_and_waiters_are_listed(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let name = context.name("lock");
    let resource = Resource::new(Kind::Lock, &name).expect("a name");
    let guard = one.lock(&name).acquire().owner("ann").await.expect("the lock is free");
    let lock = other.lock(&name);
    let waiting = tokio::spawn(async move { lock.acquire().owner("ben").await });
    context.wait_for(&other, &resource, 2).await;
    let members = other.list_members(Kind::Lock, &name).await.expect("they can be read");
    assert_eq!([&*members[0].payload, &*members[1].payload], [b"ann", b"ben"]);
    assert_eq!(members[0].token, guard.token());
    if !context.guarantees().ends_with_connection {
        assert_eq!(other.count_members().await.expect("they can be read").get(&resource), Some(&2));
    }
    guard.release().await.expect("the release succeeds");
    let guard = waiting.await.expect("no panic").expect("the waiter acquires");
    if context.guarantees().ends_with_connection {
        assert!(guard.token() > members[0].token, "the token is assigned on acquisition");
        assert!(guard.token() < members[1].token, "waiters sort after all holders");
    } else {
        assert_eq!(guard.token(), members[1].token);
    }
}
