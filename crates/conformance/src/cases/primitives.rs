//! Cases for read-write locks, semaphores, elections, groups, shares and barriers.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use althing::engine::{Kind, Member, Resource};
use althing::{ErrorKind, Observer};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::leases::hold_and_crash;
use crate::suite::does_not_apply;
use crate::{CaseContext, TEST_TIMEOUT};

pub(super) async fn readers_share_and_a_writer_is_alone(context: CaseContext) {
    if context.refuses(Kind::ReadWriteLock).await {
        does_not_apply("the engine refuses the feature");
    }
    let one = context.connect().await;
    let other = context.connect().await;
    let one = one.rw_lock(&context.name("lock"));
    let other = other.rw_lock(&context.name("lock"));
    let first = one.read().await.expect("the lock is free");
    let second = other.read().no_wait().await.expect("readers share");
    assert!(other.write().no_wait().await.is_err_and(|error| error.is_busy()));
    first.release().await.expect("the release succeeds");
    assert!(one.write().no_wait().await.is_err_and(|error| error.is_busy()));
    second.release().await.expect("the release succeeds");
    let writer = one.write().no_wait().await.expect("all readers have released");
    assert!(other.read().no_wait().await.is_err_and(|error| error.is_busy()));
    assert!(other.write().no_wait().await.is_err_and(|error| error.is_busy()));
    writer.release().await.expect("the release succeeds");
}

pub(super) async fn a_read_lock_cannot_be_upgraded(context: CaseContext) {
    if context.refuses(Kind::ReadWriteLock).await {
        does_not_apply("the engine refuses the feature");
    }
    let lock = context.connect().await.rw_lock(&context.name("lock"));
    let reader = lock.read().owner("ann").await.expect("the lock is free");
    let refused = lock.write().owner("ann").await.expect_err("a read lock cannot be upgraded");
    assert_eq!(refused.kind(), ErrorKind::Input, "{refused}");
    reader.release().await.expect("the release succeeds");
    let writer = lock.write().owner("ann").wait(TEST_TIMEOUT).await.expect("the lock is free");
    let reader = lock.read().owner("ann").await.expect("the writer may also read");
    assert_eq!(reader.token(), writer.token());
}

pub(super) async fn readers_do_not_starve_a_writer(context: CaseContext) {
    if context.refuses(Kind::ReadWriteLock).await {
        does_not_apply("the engine refuses the feature");
    }
    let althing = context.connect().await;
    let lock = althing.rw_lock(&context.name("lock"));
    let resource = Resource::new(Kind::ReadWriteLock, &context.name("lock")).expect("a name");
    let reader = lock.read().await.expect("the lock is free");
    let writer = tokio::spawn({
        let lock = lock.clone();
        async move { lock.write().await }
    });
    context.wait_for(&althing, &resource, 2).await;
    assert!(lock.read().no_wait().await.is_err(), "a reader overtook a waiting writer");
    let late = tokio::spawn({
        let lock = lock.clone();
        async move { lock.read().await }
    });
    context.wait_for(&althing, &resource, 3).await;
    reader.release().await.expect("the release succeeds");
    let writer = timeout(TEST_TIMEOUT, writer).await.expect("the waiter acquires");
    let writer = writer.expect("no panic").expect("it writes");
    assert!(!late.is_finished(), "a reader holds the lock with a writer");
    writer.release().await.expect("the release succeeds");
    let late = timeout(TEST_TIMEOUT, late).await.expect("the waiter acquires").expect("no panic");
    late.expect("it reads").release().await.expect("the release succeeds");
}

pub(super) async fn a_semaphore_limits_concurrent_holders(context: CaseContext) {
    const PERMITS: usize = 3;
    if context.refuses(Kind::Semaphore).await {
        does_not_apply("the engine refuses the feature");
    }
    let clients = join_all((0..2).map(|_| context.connect())).await;
    let inside = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let tasks = clients.iter().cycle().take(8).map(|althing| {
        let permits = NonZeroU32::new(PERMITS as u32).expect("not zero");
        let semaphore = althing.semaphore(&context.name("semaphore"), permits);
        let inside = inside.clone();
        let most = most.clone();
        tokio::spawn(async move {
            for _ in 0..4 {
                let permit = semaphore.acquire().await.expect("the waiter acquires");
                let now = inside.fetch_add(1, Ordering::SeqCst) + 1;
                most.fetch_max(now, Ordering::SeqCst);
                // Hold until all permits are in use, and slightly longer, so that an extra holder
                // would show.
                let start = Instant::now();
                while most.load(Ordering::SeqCst) < PERMITS && start.elapsed() < TEST_TIMEOUT {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                permit.release().await.expect("the release succeeds");
            }
        })
    });
    for task in join_all(tasks).await {
        task.expect("no panic");
    }
    assert_eq!(most.load(Ordering::SeqCst), PERMITS, "the maximum number of concurrent holders");
}

pub(super) async fn permits_of_a_dead_holder_come_back(context: CaseContext) {
    if context.refuses(Kind::Semaphore).await {
        does_not_apply("the engine refuses the feature");
    }
    let name = context.name("semaphore");
    let permits = NonZeroU32::new(2).expect("two");
    let lease = context.lease();
    for _ in 0..2 {
        hold_and_crash(&context, |althing| {
            althing.semaphore(&name, permits).acquire().lease(lease)
        })
        .await;
    }
    let semaphore = context.connect().await.semaphore(&name, permits);
    let first = semaphore.acquire().wait(TEST_TIMEOUT).await.expect("the first lease expires");
    let second = semaphore.acquire().wait(TEST_TIMEOUT).await.expect("the second lease expires");
    assert!(semaphore.try_acquire().await.expect("a response").is_none());
    drop((first, second));
}

async fn next_leader(observer: &mut Observer) -> Option<&Member> {
    timeout(TEST_TIMEOUT, observer.changed()).await.expect("a notification").expect("a response");
    observer.leader()
}

pub(super) async fn observers_see_each_leader(context: CaseContext) {
    if context.refuses(Kind::Election).await {
        does_not_apply("the engine refuses the feature");
    }
    let one = context.connect().await;
    let other = context.connect().await;
    let one = one.election(&context.name("seat"));
    let other = other.election(&context.name("seat"));
    let mut observer = other.observe().expect("a name");
    assert_eq!(next_leader(&mut observer).await, None);
    let leadership = one.campaign("ann").await.expect("there is no leader");
    let seen = next_leader(&mut observer).await;
    let seen = seen.expect("there is a leader");
    assert_eq!((&*seen.payload, seen.token), (&b"ann"[..], leadership.token()));
    let next = tokio::spawn({
        let other = other.clone();
        async move { other.campaign("ben").await }
    });
    leadership.set_payload("ann, still").await.expect("ann leads");
    let seen = next_leader(&mut observer).await;
    assert_eq!(seen.expect("there is a leader").payload, b"ann, still");
    leadership.release().await.expect("ann was the leader");
    let next = timeout(TEST_TIMEOUT, next).await.expect("the waiter acquires").expect("no panic");
    let next = next.expect("ben leads");
    loop {
        let seen = next_leader(&mut observer).await;
        if seen.is_some_and(|leader| leader.payload == b"ben" && leader.token == next.token()) {
            break;
        }
    }
    assert_eq!(one.leader().await.expect("a response").expect("ben leads").payload, b"ben");
}

pub(super) async fn a_share_outlives_its_source(context: CaseContext) {
    if context.refuses(Kind::Group).await {
        does_not_apply("the engine refuses the feature");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let name = context.name("file");
    let path = |name| folder.path().join(name);
    std::fs::write(path("file"), "content").expect("writable");
    let mut last = context.connect().await.share(&name).serve(path("file"));
    for place in ["first", "second"] {
        let receiver = context.connect().await.share(&name).fetch(path(place));
        let copy = receiver.complete().await.expect("it arrives");
        assert_eq!(std::fs::read(copy.path).expect("readable"), b"content");
        drop(std::mem::replace(&mut last, receiver));
    }
}

pub(super) async fn a_group_tracks_its_members(context: CaseContext) {
    if context.refuses(Kind::Group).await {
        does_not_apply("the engine refuses the feature");
    }
    let one = context.connect().await;
    let other = context.connect().await;
    let group = one.group(&context.name("workers"));
    let mut watch = other.group(&context.name("workers")).watch().expect("a name");
    watch.changed().await.expect("a response");
    assert!(watch.members().is_empty());
    let ann = group.join("ann").await.expect("no permission is needed");
    let ben = group.join("ben").await.expect("no permission is needed");
    loop {
        timeout(TEST_TIMEOUT, watch.changed()).await.expect("a notification").expect("a response");
        let members = watch.members();
        let output: Vec<&[u8]> = members.iter().map(|member| &*member.payload).collect();
        match output[..] {
            [b"ann", b"ben"] => break,
            [b"ann"] => {}
            _ => panic!("{output:?}"),
        }
    }
    ann.release().await.expect("ann was a member");
    timeout(TEST_TIMEOUT, watch.changed()).await.expect("a notification").expect("a response");
    let members = watch.members();
    assert_eq!(members[0].token, ben.token());
    assert_eq!(group.members().await.expect("a response").len(), 1);
}

pub(super) async fn a_barrier_opens_when_all_parties_arrive(context: CaseContext) {
    const PARTIES: usize = 3;
    if context.refuses(Kind::Barrier).await {
        does_not_apply("the engine refuses the feature");
    }
    let parties = NonZeroU32::new(PARTIES as u32).expect("not zero");
    let althing = context.connect().await;
    let come = Arc::new(AtomicUsize::new(0));
    for round in 1..3 {
        let tasks: Vec<_> = (0..PARTIES)
            .map(|_| {
                let barrier = althing.barrier(&context.name("gate"), parties);
                let come = come.clone();
                tokio::spawn(async move {
                    come.fetch_add(1, Ordering::SeqCst);
                    barrier.wait().await.expect("all parties arrive");
                    assert!(
                        come.load(Ordering::SeqCst) >= round * PARTIES,
                        "the barrier opened too early"
                    );
                })
            })
            .collect();
        for task in tasks {
            timeout(TEST_TIMEOUT, task).await.expect("it opens").expect("no panic");
        }
    }
    let alone = althing.barrier(&context.name("gate"), parties);
    assert!(
        timeout(context.lease() / 4, alone.wait()).await.is_err(),
        "the barrier opened for one of three parties"
    );
}
