//! How a consumer runs its handlers: limits, priorities, policies and wake-ups.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing::ErrorKind;
use althing::engine::Wakes;
use althing::queue::{Counts, Feature, Message, Policy, Stage};
use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::{
    BRIEFLY, Context, kind, receive, receives_nothing, send, shared, start, text, work_until,
};
use crate::suite::does_not_apply;

pub(super) async fn a_time_limit_frees_the_key_of_a_hung_handler(context: Context) {
    let queue = context.queue().await;
    send(&queue, ["hangs", "blocks", "next"].map(|it| Message::new(it).key("k"))).await;
    let builder = queue.consumer().attempts(1).time_limit(BRIEFLY / 2);
    let started = shared(Notify::new());
    let handler = move |_| {
        started.notify_one();
        pending()
    };
    work_until(started.notified(), start(builder.clone()).await, 1, handler).await;

    // This holder does not react at all.
    let consumer = start(builder).await;
    let blocked = receive(&consumer).await;
    assert_eq!(text(&blocked), "blocks");
    let mut next = receive(&consumer).await;
    next.set_time_limit(None);
    assert!(text(&next) == "next" && !blocked.is_held());
    assert_eq!(kind(blocked.done().await), Some(ErrorKind::Lost));
    sleep(BRIEFLY).await;
    assert!(next.is_held());
    next.done().await.expect("it has no time limit");
    let dead = queue.peek_page(Stage::Dead, None, 9).await.expect("listed");
    let is_overdue =
        |reason: &Option<String>| reason.as_ref().is_some_and(|it| it.contains("time limit"));
    assert!(dead.len() == 2 && dead.iter().all(|it| is_overdue(&it.reason)), "{dead:?}");
}

pub(super) async fn a_graceful_stop_finishes_what_runs_and_costs_no_attempt(context: Context) {
    let queue = context.queue().await;
    send(&queue, ["a", "b", "c", "d"]).await;
    let consumer = start(queue.consumer()).await;
    let started = shared(watch::Sender::new(0));
    let handler = move |_| async move {
        started.send_modify(|count| *count += 1);
        drop(started.subscribe().wait_for(|count| *count >= 2).await);
        sleep(BRIEFLY).await;
        Ok(())
    };
    let stop = async { drop(started.subscribe().wait_for(|count| *count == 2).await) };
    work_until(stop, consumer, 2, handler).await;
    context.expect_counts(&queue, Counts { done: 2, ready: 2, ..Counts::default() }).await;
    assert_eq!(receive(&start(queue.consumer()).await).await.attempt(), 1);
}

pub(super) async fn a_queue_of_lower_priority_waits_for_the_higher_one(context: Context) {
    let althing = context.connect().await;
    let [high, low] = ["high", "low"].map(|it| althing.queue(&format!("{}.{it}", context.name)));
    send(&low, vec!["low"; 40]).await;
    send(&high, vec!["high"; 5]).await;
    let consumer = start(high.consumer()).await.then(start(low.consumer()).await);
    let mut order = String::new();
    for index in 0..46 {
        if index == 15 {
            send(&high, ["high"]).await;
            sleep(BRIEFLY).await;
        }
        let delivery = receive(&consumer).await;
        assert!(delivery.source().queue().ends_with(text(&delivery)));
        order.push_str(&text(&delivery)[..1]);
        delivery.done().await.expect("the lease is held");
    }
    // A slow broker can look empty for a moment.
    if context.supports(Feature::Control) {
        assert_eq!(order, format!("hhhhh{}h{}", "l".repeat(10), "l".repeat(30)));
    }
    assert_eq!(order.matches('h').count(), 6);
}

pub(super) async fn an_expired_message_frees_its_key(context: Context) {
    let queue = context.queue().await;
    let lives =
        [("old", Duration::ZERO), ("failing", Message::DELAY_MAX / 2), ("new", Message::DELAY_MAX)];
    send(&queue, lives.map(|(body, time)| Message::new(body).key("k").expires_in(time))).await;
    let consumer = start(queue.consumer()).await;
    receive(&consumer).await.retry_after(Message::DELAY_MAX, "busy").await.expect("it is held");
    let held = receive(&consumer).await;
    assert_eq!(text(&held), "new");
    if let Some(totals) = queue.status().await.expect("the engine works").totals {
        let counts = Counts { leased: 1, dead: 1, purged: 1, ..Counts::default() };
        assert_eq!(totals.expired, 1);
        return context.expect_counts(&queue, counts).await;
    }
    crate::eventually("a broker lists it as dead", async || {
        let dead = queue.peek_page(Stage::Dead, None, 2).await.expect("the engine works");
        dead.iter().any(|it| it.reason.as_deref() == Some("the message has expired"))
    })
    .await;
}

pub(super) async fn a_rate_holds_across_consumers(context: Context) {
    const INTERVAL: Duration = Duration::from_millis(150);
    let queue = context.queue().await;
    if !context.supports(Feature::Control) {
        let refused = queue.consumer().rate(1, INTERVAL).start().await;
        assert_eq!(kind(refused), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    send(&queue, [""; 12]).await;
    queue.set_policy(Policy::default().rate(1, INTERVAL)).await.expect("it is stored");
    let began = Instant::now();
    let work = async |_| {
        let consumer = start(context.queue().await.consumer()).await;
        for _ in 0..3 {
            let delivery = receive(&consumer).await;
            assert_eq!(delivery.attempt(), 1, "waiting costs no attempt");
            delivery.done().await.expect("it is stored");
        }
    };
    join_all((0..4).map(work)).await;
    assert!(began.elapsed() > 10 * INTERVAL, "{:?}", began.elapsed());
}

pub(super) async fn a_limit_of_running_messages_holds_across_consumers(context: Context) {
    const COUNT: usize = 30;
    let queue = context.queue().await;
    if !context.supports(Feature::Control) {
        let refused = queue.consumer().max_running(3).start().await;
        assert_eq!(kind(refused), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    send(&queue, vec![""; COUNT]).await;
    let running = shared(AtomicUsize::new(0));
    let most = shared(watch::Sender::new(0));
    let done = shared(watch::Sender::new(0));
    let handler = move |_| async move {
        let count = running.fetch_add(1, Ordering::SeqCst) + 1;
        most.send_modify(|most| *most = count.max(*most));
        drop(most.subscribe().wait_for(|most| *most >= 3).await);
        sleep(Duration::from_millis(50)).await;
        running.fetch_sub(1, Ordering::SeqCst);
        done.send_modify(|done| *done += 1);
        Ok(())
    };
    let work = async |_| {
        let consumer = start(context.queue().await.consumer().max_running(3)).await;
        let stop = async { drop(done.subscribe().wait_for(|done| *done == COUNT).await) };
        work_until(stop, consumer, 4, handler).await;
    };
    join_all((0..3).map(work)).await;
    assert_eq!(*most.borrow(), 3);
}

pub(super) async fn a_stored_policy_replaces_the_settings_of_consumers(context: Context) {
    let queue = context.queue().await;
    let earlier = start(context.queue().await.consumer().attempts(u32::MAX).prefetch(1)).await;
    let policy = Policy::default().attempts(2).backoff(Duration::ZERO, BRIEFLY);
    let policy = policy.time_limit(Duration::from_secs(90)).max_running(1);
    if !context.supports(Feature::Control) {
        assert_eq!(kind(queue.set_policy(policy).await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    assert_eq!(kind(queue.set_policy(policy.attempts(0)).await), Some(ErrorKind::Input));
    queue.set_policy(policy).await.expect("stored");
    assert_eq!(queue.control().await.expect("answered").policy, policy);

    send(&queue, ["a", "b"].map(|it| Message::new(it).key(it))).await;
    let consumer = start(queue.consumer().attempts(9).backoff(Duration::MAX, Duration::MAX)).await;
    for _ in 0..4 {
        let delivery = receive(&consumer).await;
        assert_eq!(delivery.time_limit(), policy.time_limit);
        receives_nothing(&consumer, BRIEFLY / 4).await;
        delivery.retry("bad").await.expect("the lease is held");
    }
    context.expect_counts(&queue, Counts { dead: 2, ..Counts::default() }).await;
    consumer.close().await;

    // A running consumer follows too.
    send(&queue, ["c"]).await;
    loop {
        let delivery = receive(&earlier).await;
        if delivery.time_limit().is_some() {
            break;
        }
        sleep(BRIEFLY / 2).await;
        delivery.release().await.expect("the lease is held");
    }
    queue.set_policy(Policy::default()).await.expect("stored");
    assert_eq!(queue.control().await.expect("answered").policy, Policy::default());
}

pub(super) async fn an_idle_consumer_is_woken_without_polling(context: Context) {
    if context.guarantees.wakes != Wakes::Told || !context.supports(Feature::Control) {
        does_not_apply("the engine polls, or is a broker");
    }
    let queue = context.queue().await;
    let idle =
        start(context.queue().await.consumer().poll(Duration::from_secs(3600)).prefetch(1)).await;
    let busy = start(queue.consumer().prefetch(1)).await;
    let settle = || receives_nothing(&idle, BRIEFLY / 2);
    let expect = async |body: &str| {
        let delivery = receive(&idle).await;
        assert_eq!(text(&delivery), body);
        delivery.reject("").await.expect("the lease is held");
        settle().await;
    };
    settle().await;
    send(&queue, [Message::new("sent").id("sent")]).await;
    expect("sent").await;
    queue.replay_one("sent").await.expect("answered");
    expect("sent").await;
    send(&queue, [Message::new("delayed").delay(BRIEFLY)]).await;
    expect("delayed").await;

    queue.pause().await.expect("the group exists");
    send(&queue, ["resumed"]).await;
    settle().await;
    queue.resume().await.expect("the group exists");
    expect("resumed").await;

    send(
        &queue,
        [("given back", "a"), ("first", "b"), ("second", "b")]
            .map(|it| Message::new(it.0).key(it.1)),
    )
    .await;
    let given_back = receive(&busy).await;
    let first = receive(&busy).await;
    settle().await;
    given_back.release().await.expect("the lease is held");
    expect("given back").await;
    first.done().await.expect("the lease is held");
    expect("second").await;
}
