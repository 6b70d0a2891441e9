use std::future::IntoFuture as _;
use std::time::{Duration, Instant};

use althing::engine::{Kind, Resource};
use althing::{Althing, ErrorKind, Token};
use rustix::process::Signal;
use tokio::runtime::Builder;

use crate::runner::runtime;
use crate::{Site, TEST_TIMEOUT};

pub(super) async fn a_holder_that_is_killed_is_followed(site: Site) {
    if !site.has_processes() {
        return;
    }
    let name = site.name("lock");
    let mut holder = site.holder(&name);
    let token = holder.holds().await;
    let althing = site.connect().await;
    assert!(althing.lock(&name).try_acquire().await.expect("an answer").is_none());
    holder.signal(Signal::KILL);
    let guard = althing.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("its lease ends");
    assert!(guard.token() > token);
}

/// Longer than its lease: another holds the lock when it goes on, and it must know at once.
pub(super) async fn a_holder_that_is_paused_is_lost_before_it_goes_on(site: Site) {
    if !site.has_processes() {
        return;
    }
    let name = site.name("lock");
    let mut holder = site.holder(&name);
    let token = holder.holds().await;
    holder.signal(Signal::STOP);
    let althing = site.connect().await;
    let guard = althing.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("its lease ends");
    assert!(guard.token() > token);
    holder.signal(Signal::CONT);
    let said = holder.says().await;
    assert!(said.starts_with("lost"), "it says `{said}`");
    guard.check().expect("the one that was paused took nothing away");
}

pub(super) async fn a_lease_is_renewed(site: Site) {
    let (one, other) = (site.connect().await, site.connect().await);
    let lock = one.lock(&site.name("lock"));
    let guard = lock.acquire().lease(site.lease()).await.expect("it is free");
    let start = Instant::now();
    while start.elapsed() < site.lease() * 2 {
        let taken = other.lock(&site.name("lock")).try_acquire().await.expect("an answer");
        assert!(taken.is_none(), "a lock was taken away from a holder that lives");
        tokio::time::sleep(site.lease() / 10).await;
    }
    guard.release().await.expect("it was held all the time");
}

/// Whoever asks for more than there is gets the longest, and not the shortest.
pub(super) async fn the_longest_lease_is_as_long_as_the_engine_says(site: Site) {
    let lock = site.connect().await.lock(&site.name("lock"));
    let guard = lock.acquire().lease(Duration::MAX).await.expect("it is free");
    let day = Duration::from_secs(86_400);
    let (remaining, longest) = (guard.remaining(), site.guarantees().lease.1);
    assert!(remaining >= longest.min(day) / 2, "{remaining:?} of {longest:?}");
    guard.release().await.expect("it was held");
}

pub(super) async fn a_delay_keeps_others_away_after_a_death_only(site: Site) {
    let althing = site.connect().await;
    let name = site.name("lock");
    let (lease, delay) = (site.lease(), site.lease());
    let wish = althing.lock(&name).acquire().lease(lease).delay(delay);
    if site.guarantees().ends_with_connection {
        let refused = wish.await.expect_err("it cannot");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
        return;
    }
    wish.await.expect("it is free").release().await.expect("it was held");
    let released = althing.lock(&name).acquire().at_once().await;
    released.expect("who gives it back keeps nobody away").release().await.expect("it was held");

    let wish = |althing: &Althing| althing.lock(&name).acquire().lease(lease).delay(delay);
    hold_and_die(&site, move |althing| wish(&althing)).await;
    let death = Instant::now();
    let guard = althing.lock(&name).acquire().within(TEST_TIMEOUT).await.expect("its lease ends");
    // The last renewal was a quarter of the lease ago at most, or a little more on a busy machine.
    assert!(death.elapsed() > delay + lease / 4, "the next one came after {:?}", death.elapsed());
    drop(guard);
}

pub(super) async fn a_dead_waiter_holds_nobody_up(site: Site) {
    if !site.has_processes() {
        return;
    }
    let althing = site.connect().await;
    let name = site.name("lock");
    let line = Resource::new(Kind::Lock, &name).expect("a name");
    let guard = althing.lock(&name).acquire().await.expect("it is free");
    let dead = site.holder(&name);
    site.wait_for(&althing, &line, 2).await;
    let lock = site.connect().await.lock(&name);
    let last = tokio::spawn(async move { lock.acquire().await });
    site.wait_for(&althing, &line, 3).await;
    dead.signal(Signal::KILL);
    guard.release().await.expect("it was held");
    let last = tokio::time::timeout(TEST_TIMEOUT, last).await.expect("its turn comes");
    last.expect("no panic").expect("it holds the lock").release().await.expect("it was held");
}

pub(super) async fn two_processes_take_turns(site: Site) {
    if !site.has_processes() {
        return;
    }
    let name = site.name("lock");
    let mut last = None;
    let mut holder = site.holder(&name);
    for _ in 0..3 {
        let token = holder.holds().await;
        assert!(Some(token) > last, "{token} after {last:?}");
        last = Some(token);
        let next = site.holder(&name);
        holder.release().await;
        holder = next;
    }
}

pub(super) async fn closing_frees_everything(site: Site) {
    let (one, other) = (site.connect().await, site.connect().await);
    let name = site.name("lock");
    let guard = one.lock(&name).acquire().await.expect("it is free");
    one.close().await;
    assert!(guard.check().is_err(), "what was closed is held no longer");
    let free = other.lock(&name).try_acquire().await.expect("an answer");
    assert!(free.is_some(), "others had to wait for a lease");
}

pub(super) async fn a_guard_dropped_at_the_end_of_main_is_released(site: Site) {
    for (flavor, builder) in
        [Builder::new_current_thread, Builder::new_multi_thread].iter().enumerate()
    {
        let attempt =
            |number| ends_free(&site, builder(), site.name(&format!("{flavor}/{number}")));
        // The shutdown gives up after a fixed time, which one stall of the machine can exceed.
        assert!(attempt(1).await || attempt(2).await, "the lock is held until its lease expires");
    }
}

/// Runs a `main` that returns with a guard in scope. Returns whether the lock is free afterwards.
async fn ends_free(site: &Site, mut builder: Builder, name: String) -> bool {
    let (lock, site) = (site.connect().await.lock(&name), site.clone());
    let main = async move {
        let guard = site.connect().await.lock(&name).acquire().lease(TEST_TIMEOUT).await;
        guard.expect("it is free").remaining()
    };
    let program = move || builder.enable_all().build().expect("a runtime").block_on(main);
    let lease = tokio::task::spawn_blocking(program).await.expect("no panic");
    let Ok(next) = lock.acquire().within(lease / 4).await else { return false };
    next.release().await.is_ok()
}

/// As a test has it that shares a client with others, each of which has a runtime of its own.
pub(super) async fn a_client_outlives_the_runtime_that_it_was_opened_on(site: Site) {
    let runtime = runtime();
    let (former, name) = (site.clone(), site.name("lock"));
    let opened = runtime.spawn(async move {
        let althing = former.connect().await;
        hand_over(&former, &althing, &name).await;
        althing
    });
    let althing = opened.await.expect("no panic");
    tokio::task::spawn_blocking(|| drop(runtime)).await.expect("it ends");
    // Connections end with their runtime, and nothing may be asked on one of them then.
    let absent = althing.kv().get(&site.name("key")).await.expect("an answer");
    assert_eq!(absent, None);
    let name = site.name("lock");
    hand_over(&site, &althing, &name).await;
    let lock = althing.lock(&name);
    let guard = lock.acquire().lease(site.lease()).at_once().await.expect("it is free");
    tokio::time::sleep(site.lease() * 2).await;
    guard.check().expect("its lease is renewed");
    drop(guard);
    let next = lock.acquire().lease(site.lease()).within(TEST_TIMEOUT).await;
    next.expect("what was dropped is given back").release().await.expect("it was held");
}

/// As tests have it that run at once, each with a runtime of its own, and share a client.
pub(super) async fn the_end_of_another_runtime_takes_nothing_away(site: Site) {
    let (althing, other) = (site.connect().await, runtime());
    let wish = |name: &str| {
        althing
            .lock(&site.name(name))
            .acquire()
            .lease(site.lease())
            .within(TEST_TIMEOUT)
            .into_future()
    };
    // The first one opens whatever can be shared.
    let first = wish("first");
    let held = other.spawn(async move { first.await.expect("it is free").release().await });
    held.await.expect("no panic").expect("it was held");
    let guard = wish("second").await.expect("it is free");
    tokio::task::spawn_blocking(|| drop(other)).await.expect("it ends");
    tokio::time::sleep(site.lease() * 2).await;
    guard.check().expect("its own runtime renews its lease");
    guard.release().await.expect("it was held");
}

/// One holds the lock while another waits for it.
async fn hand_over(site: &Site, althing: &Althing, name: &str) {
    let wish = || althing.lock(name).acquire().lease(site.lease()).within(TEST_TIMEOUT);
    let holder = wish().await.expect("it is free");
    let waiter = tokio::spawn(wish().into_future());
    site.wait_for(althing, &Resource::new(Kind::Lock, name).expect("a name"), 2).await;
    holder.release().await.expect("it was held");
    let next = waiter.await.expect("no panic").expect("it is free again");
    next.release().await.expect("it was held");
}

/// Holds something and dies with it: all that would renew its lease, or give it back, is gone.
pub(super) async fn hold_and_die(
    site: &Site,
    wish: impl FnOnce(Althing) -> althing::Acquire + Send,
) -> Token {
    let runtime = runtime();
    let site = site.clone();
    let althing = runtime.spawn(async move { site.connect().await }).await.expect("no panic");
    let wish = wish(althing);
    let guard = runtime.spawn(async move { wish.await }).await.expect("no panic");
    let guard = guard.expect("it is free");
    let token = guard.token();
    tokio::task::spawn_blocking(|| drop(runtime)).await.expect("it ends");
    // A guard that is dropped now is not released, unless another runtime is around.
    std::thread::spawn(|| drop(guard)).join().expect("no panic");
    token
}
