//! Cases for lease renewal and expiry, crashed holders and runtime shutdown.

use std::future::IntoFuture as _;
use std::time::{Duration, Instant};

use althing::engine::WaitQueues as _;
use althing::engine::{Kind, Resource};
use althing::{Althing, ErrorKind, Token};
use rustix::process::Signal;
use tokio::runtime::Builder;

use super::incidents::wait_for_loss;
use crate::faulty_engine::FaultyEngine;
use crate::runner::runtime;
use crate::suite::does_not_apply;
use crate::{CaseContext, TEST_TIMEOUT};

pub(super) async fn the_lock_of_a_killed_holder_expires(context: CaseContext) {
    if !context.has_processes() {
        does_not_apply("the engine serves one process");
    }
    let name = context.name("lock");
    let mut holder = context.spawn_holder(&name);
    let token = holder.wait_for_token().await;
    let althing = context.connect().await;
    assert!(althing.lock(&name).try_acquire().await.expect("a response").is_none());
    holder.signal(Signal::KILL);
    let guard = althing.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lease expires");
    assert!(guard.token() > token);
}

/// The pause outlasts the lease. On resuming, the holder must immediately report the loss.
pub(super) async fn a_paused_holder_notices_its_loss_on_resume(context: CaseContext) {
    if !context.has_processes() {
        does_not_apply("the engine serves one process");
    }
    let name = context.name("lock");
    let mut holder = context.spawn_holder(&name);
    let token = holder.wait_for_token().await;
    holder.signal(Signal::STOP);
    let althing = context.connect().await;
    let guard = althing.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lease expires");
    assert!(guard.token() > token);
    holder.signal(Signal::CONT);
    let output = holder.next_line().await;
    assert!(output.starts_with("lost"), "unexpected output `{output}`");
    guard.check().expect("the resumed holder does not affect the new one");
}

pub(super) async fn a_lease_is_renewed(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let lock = one.lock(&context.name("lock"));
    let guard = lock.acquire().lease(context.lease()).await.expect("the lock is free");
    let start = Instant::now();
    while start.elapsed() < context.lease() * 2 {
        let taken = other.lock(&context.name("lock")).try_acquire().await.expect("a response");
        assert!(taken.is_none(), "a live holder lost its lock");
        tokio::time::sleep(context.lease() / 10).await;
    }
    guard.release().await.expect("the lock was never lost");
}

/// A lease above the engine's maximum is clamped to the maximum, not the minimum.
pub(super) async fn a_long_lease_is_clamped_to_the_maximum(context: CaseContext) {
    let lock = context.connect().await.lock(&context.name("lock"));
    let guard = lock.acquire().lease(Duration::MAX).await.expect("the lock is free");
    let day = Duration::from_secs(86_400);
    let remaining = guard.remaining();
    let longest = context.guarantees().lease.1;
    assert!(remaining >= longest.min(day) / 2, "{remaining:?} of {longest:?}");
    guard.release().await.expect("the release succeeds");
}

pub(super) async fn the_lock_delay_applies_only_after_a_crash(context: CaseContext) {
    let althing = context.connect().await;
    let name = context.name("lock");
    let lease = context.lease();
    let delay = context.lease();
    let acquire = althing.lock(&name).acquire().lease(lease).delay(delay);
    if context.guarantees().ends_with_connection {
        let refused = acquire.await.expect_err("the engine does not support it");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
        does_not_apply("the engine refuses the feature");
    }
    acquire.await.expect("the lock is free").release().await.expect("the release succeeds");
    let released = althing.lock(&name).acquire().no_wait().await;
    released
        .expect("a release causes no lock delay")
        .release()
        .await
        .expect("the release succeeds");

    let acquire = |althing: &Althing| althing.lock(&name).acquire().lease(lease).delay(delay);
    hold_and_crash(&context, move |althing| acquire(&althing)).await;
    let death = Instant::now();
    let guard = althing.lock(&name).acquire().wait(TEST_TIMEOUT).await.expect("the lease expires");
    // The last renewal was at most a quarter of the lease ago, or slightly more on a busy machine.
    assert!(death.elapsed() > delay + lease / 4, "the lock was free after {:?}", death.elapsed());
    drop(guard);
}

pub(super) async fn a_crashed_waiter_does_not_block_the_queue(context: CaseContext) {
    if !context.has_processes() {
        does_not_apply("the engine serves one process");
    }
    let althing = context.connect().await;
    let name = context.name("lock");
    let resource = Resource::new(Kind::Lock, &name).expect("a name");
    let guard = althing.lock(&name).acquire().await.expect("the lock is free");
    let dead = context.spawn_holder(&name);
    context.wait_for(&althing, &resource, 2).await;
    let lock = context.connect().await.lock(&name);
    let last = tokio::spawn(async move { lock.acquire().await });
    context.wait_for(&althing, &resource, 3).await;
    dead.signal(Signal::KILL);
    guard.release().await.expect("the release succeeds");
    let last = tokio::time::timeout(TEST_TIMEOUT, last).await.expect("the waiter acquires");
    last.expect("no panic")
        .expect("it holds the lock")
        .release()
        .await
        .expect("the release succeeds");
}

pub(super) async fn two_processes_take_turns(context: CaseContext) {
    if !context.has_processes() {
        does_not_apply("the engine serves one process");
    }
    let name = context.name("lock");
    let mut last = None;
    let mut holder = context.spawn_holder(&name);
    for _ in 0..3 {
        let token = holder.wait_for_token().await;
        assert!(Some(token) > last, "{token} after {last:?}");
        last = Some(token);
        let next = context.spawn_holder(&name);
        holder.release().await;
        holder = next;
    }
}

pub(super) async fn closing_frees_everything(context: CaseContext) {
    let one = context.connect().await;
    let other = context.connect().await;
    let name = context.name("lock");
    let guard = one.lock(&name).acquire().await.expect("the lock is free");
    one.close().await;
    assert!(guard.check().is_err(), "closing the client invalidates its guards");
    let free = other.lock(&name).try_acquire().await.expect("a response");
    assert!(free.is_some(), "closing the client did not release the lock");
}

pub(super) async fn a_guard_dropped_at_the_end_of_main_is_released(context: CaseContext) {
    for (flavor, builder) in
        [Builder::new_current_thread, Builder::new_multi_thread].iter().enumerate()
    {
        let attempt = |number| {
            is_free_after_main_returns(
                &context,
                builder(),
                context.name(&format!("{flavor}/{number}")),
            )
        };
        // The shutdown gives up after a fixed time, which one stall of the machine can exceed.
        assert!(attempt(1).await || attempt(2).await, "the lock is held until its lease expires");
    }
}

/// Runs a `main` that returns with a guard in scope. Returns whether the lock is free afterwards.
async fn is_free_after_main_returns(
    context: &CaseContext,
    mut builder: Builder,
    name: String,
) -> bool {
    let lock = context.connect().await.lock(&name);
    let context = context.clone();
    let main = async move {
        let guard = context.connect().await.lock(&name).acquire().lease(TEST_TIMEOUT).await;
        guard.expect("the lock is free").remaining()
    };
    let program = move || builder.enable_all().build().expect("a runtime").block_on(main);
    let lease = tokio::task::spawn_blocking(program).await.expect("no panic");
    let Ok(next) = lock.acquire().wait(lease / 4).await else { return false };
    next.release().await.is_ok()
}

/// Covers tests that share one client while each has its own runtime.
pub(super) async fn a_client_outlives_the_runtime_that_it_was_opened_on(context: CaseContext) {
    let runtime = runtime();
    let former = context.clone();
    let name = context.name("lock");
    let opened = runtime.spawn(async move {
        let althing = former.connect().await;
        hand_over(&former, &althing, &name).await;
        althing
    });
    let althing = opened.await.expect("no panic");
    tokio::task::spawn_blocking(|| drop(runtime)).await.expect("it exits");
    // Connections close with their runtime and must not be reused afterwards.
    let absent = althing.kv().get(&context.name("key")).await.expect("a response");
    assert_eq!(absent, None);
    let name = context.name("lock");
    hand_over(&context, &althing, &name).await;
    let lock = althing.lock(&name);
    let guard = lock.acquire().lease(context.lease()).no_wait().await.expect("the lock is free");
    tokio::time::sleep(context.lease() * 2).await;
    guard.check().expect("its lease is renewed");
    drop(guard);
    let next = lock.acquire().lease(context.lease()).wait(TEST_TIMEOUT).await;
    next.expect("dropping the guard releases the lock")
        .release()
        .await
        .expect("the release succeeds");
}

/// Covers concurrent tests that share one client while each has its own runtime.
pub(super) async fn a_lock_survives_the_shutdown_of_another_runtime(context: CaseContext) {
    let althing = context.connect().await;
    let other = runtime();
    let acquire = |name: &str| {
        althing
            .lock(&context.name(name))
            .acquire()
            .lease(context.lease())
            .wait(TEST_TIMEOUT)
            .into_future()
    };
    // The first acquire opens all shared connections and sessions.
    let first = acquire("first");
    let held = other.spawn(async move { first.await.expect("the lock is free").release().await });
    held.await.expect("no panic").expect("the release succeeds");
    let guard = acquire("second").await.expect("the lock is free");
    tokio::task::spawn_blocking(|| drop(other)).await.expect("it exits");
    tokio::time::sleep(context.lease() * 2).await;
    guard.check().expect("its own runtime renews its lease");
    guard.release().await.expect("the release succeeds");
}

/// Passes the lock from a holder to a waiter.
async fn hand_over(context: &CaseContext, althing: &Althing, name: &str) {
    let acquire = || althing.lock(name).acquire().lease(context.lease()).wait(TEST_TIMEOUT);
    let holder = acquire().await.expect("the lock is free");
    let waiter = tokio::spawn(acquire().into_future());
    context.wait_for(althing, &Resource::new(Kind::Lock, name).expect("a name"), 2).await;
    holder.release().await.expect("the release succeeds");
    let next = waiter.await.expect("no panic").expect("the lock is free again");
    next.release().await.expect("the release succeeds");
}

/// Acquires, then simulates a crash: drops the runtime that would renew the lease or release it.
pub(super) async fn hold_and_crash(
    context: &CaseContext,
    acquire: impl FnOnce(Althing) -> althing::Acquire + Send,
) -> Token {
    let runtime = runtime();
    let context = context.clone();
    let althing = runtime.spawn(async move { context.connect().await }).await.expect("no panic");
    let acquire = acquire(althing);
    let guard = runtime.spawn(async move { acquire.await }).await.expect("no panic");
    let guard = guard.expect("the lock is free");
    let token = guard.token();
    tokio::task::spawn_blocking(|| drop(runtime)).await.expect("it exits");
    // Drop the guard outside any runtime, so that it is not released.
    std::thread::spawn(|| drop(guard)).join().expect("no panic");
    token
}

/// A failover behind a pooler changes the claims of a lease, and no request of the client fails.
pub(super) async fn a_renewal_finds_a_missing_and_a_returned_claim(context: CaseContext) {
    let other = context.connect().await;
    let engine = FaultyEngine::new(other.engine().clone());
    let althing = Althing::with_engine(engine.clone());
    let campaign = async |client: &Althing, name: &str| {
        let campaign = client.election(&context.name(name)).campaign("");
        campaign.lease(3 * context.lease()).wait(TEST_TIMEOUT).await.expect(name)
    };
    let kept = campaign(&althing, "kept").await;
    let missing = campaign(&althing, "missing").await;
    assert!(engine.leave(&engine.last_entered()).await.expect("a response"));
    campaign(&althing, "returned").await.release().await.expect("the release succeeds");
    let returned = engine.last_entered();
    engine.enter(&returned).await.expect("a response");

    wait_for_loss(&missing).await;
    if engine.claims_of_lease(&returned.lease).await.expect("a response").is_some() {
        drop(campaign(&other, "returned").await);
    }
    kept.release().await.expect("the other claim of the lease stays");
}
