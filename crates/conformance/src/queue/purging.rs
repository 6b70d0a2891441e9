//! Messages that a rule deletes: the replaced ones, and the dead beyond their limits.

use std::time::{Duration, Instant};

use althing::queue::{Counts, Feature, Message, Policy, Stage};
use althing::{ErrorKind, Queue};
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::{BRIEFLY, Context, kind, receive, receives_nothing, send, start, text};
use crate::suite::does_not_apply;

const HOUR: Duration = Duration::from_secs(3600);

fn update(body: &str) -> Message {
    Message::new(body).key("k/ü").replacing()
}

async fn queue_that_replaces(context: &Context) -> Queue {
    let queue = context.queue().await;
    if !context.supports(Feature::Replace) {
        assert_eq!(kind(queue.send(update("a")).await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    queue
}

pub(super) async fn a_message_replaces_those_of_its_key_that_wait(context: Context) {
    let queue = queue_that_replaces(&context).await;
    let replaced = async |message| queue.send(message).await.expect("it is stored").replaced;
    assert_eq!(kind(queue.send(Message::new("").replacing()).await), Some(ErrorKind::Input));
    let consumer = start(queue.consumer().prefetch(1)).await;
    send(&queue, ["k/ü", "k/ü2"].map(|key| Message::new("delayed").key(key).delay(HOUR))).await;
    assert_eq!(replaced(update("running")).await, 1);
    let running = receive(&consumer).await;
    assert_eq!(text(&running), "running");
    assert_eq!([replaced(update("blocked")).await, replaced(update("failing")).await], [0, 1]);
    receives_nothing(&consumer, BRIEFLY).await;
    running.done().await.expect("a running message stays");
    receive(&consumer).await.retry_after(HOUR, "busy").await.expect("it is held");

    // More than one request deletes.
    send(&queue, vec![Message::new("many").key("k/ü"); 1010]).await;
    let other = queue.group("other");
    other.create().await.expect("a new group");
    send(&queue, [update("early"), update("last"), Message::new("later").key("k/ü")]).await;
    for expected in ["last", "later"] {
        let delivery = receive(&consumer).await;
        assert_eq!((text(&delivery), delivery.attempt()), (expected, 1));
        delivery.done().await.expect("it is held");
    }
    let counts = Counts { done: 3, delayed: 1, purged: 1014, ..Counts::default() };
    context.expect_counts(&queue, counts).await;
    context.expect_counts(&other, Counts { ready: 2, purged: 1, ..Counts::default() }).await;
}

pub(super) async fn a_replaced_message_that_is_sent_again_stays_replaced(context: Context) {
    let queue = queue_that_replaces(&context).await;
    for _ in 0..2 {
        send(&queue, ["oldest", "old", "new"].map(|it| update(it).id(it))).await;
    }
    let counts = Counts { ready: 1, purged: 2, duplicates: 3, ..Counts::default() };
    context.expect_counts(&queue, counts).await;
    assert_eq!(text(&receive(&start(queue.consumer()).await).await), "new");
}

pub(super) async fn a_longest_delay_counts_from_the_first_message_of_a_burst(context: Context) {
    let queue = queue_that_replaces(&context).await;
    let due_after = async |message: Message| {
        send(&queue, [message.delay(HOUR)]).await;
        let delayed = queue.peek_page(Stage::Delayed, None, 2).await.expect("they are listed");
        assert_eq!(delayed.len(), 1);
        sleep(BRIEFLY).await;
        delayed[0].time.expect("it has a time")
    };

    let first = due_after(update("first").max_delay(HOUR)).await;
    for _ in 0..2 {
        assert!(due_after(update("later").max_delay(HOUR)).await < first + BRIEFLY / 2);
    }
    assert!(due_after(update("roomy").max_delay(2 * HOUR)).await > first + 2 * BRIEFLY);
    assert!(due_after(update("unlimited")).await > first + 3 * BRIEFLY);

    let too_short = update("").delay(HOUR).max_delay(HOUR / 2);
    assert_eq!(kind(queue.send(too_short).await), Some(ErrorKind::Input));
}

pub(super) async fn the_last_of_racing_replacements_runs(context: Context) {
    let queue = queue_that_replaces(&context).await;
    let consumer = start(queue.consumer()).await;
    let sender = async |_| {
        let queue = context.queue().await;
        for _ in 0..15 {
            send(&queue, [update("some")]).await;
        }
    };
    let senders = async {
        join_all((0..3).map(sender)).await;
        send(&queue, [update("last")]).await;
    };
    let mut done = 0;
    let worker = async {
        let mut is_last = false;
        while !is_last {
            let delivery = receive(&consumer).await;
            is_last = text(&delivery) == "last";
            delivery.done().await.expect("a running message stays");
            done += 1;
        }
    };
    tokio::join!(senders, worker);
    context.expect_counts(&queue, Counts { done, purged: 46 - done, ..Counts::default() }).await;
}

pub(super) async fn the_dead_are_limited_in_number_and_age(context: Context) {
    let queue = context.queue().await;
    let limited = |policy| queue.consumer().policy(policy);
    let few = Policy::default().max_dead(3).dead_retention(HOUR);
    if !context.supports(Feature::Control) {
        assert_eq!(kind(limited(few).start().await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    let doomed = |id: u32| Message::new("").id(id.to_string());
    let consumer = start(queue.consumer()).await;
    // A slow consumer gives back what it has claimed ahead, which changes the order in a batch.
    for ids in [0..228, 228..229, 229..230] {
        send(&queue, ids.clone().map(doomed)).await;
        for _ in ids {
            receive(&consumer).await.reject("bad").detach();
        }
    }
    send(&queue, ["alive"]).await;
    receive(&consumer).await.retry_after(HOUR, "later").await.expect("it is held");
    let counts = |dead, purged| Counts { dead, purged, delayed: 1, ..Counts::default() };
    context.expect_counts(&queue, counts(230, 0)).await;
    consumer.close().await;

    let rivals = join_all([few; 3].map(|policy| start(limited(policy)))).await;
    context.expect_counts(&queue, counts(3, 227)).await;
    send(&queue, [Message::new("its ID is free").id("0")]).await;
    let before_death = Instant::now();
    receive(&rivals[0]).await.reject("bad").await.expect("it is held");
    context.expect_counts(&queue, counts(3, 228)).await;
    let ids = queue.dead().map_ok(|it| it.message.id.unwrap_or_default()).try_collect::<Vec<_>>();
    assert_eq!(ids.await.expect("they are listed"), ["228", "229", "0"]);

    let age = before_death.elapsed() + BRIEFLY;
    let _pruner = start(limited(Policy::default().dead_retention(age))).await;
    context.expect_counts(&queue, counts(0, 231)).await;
    assert!(before_death.elapsed() >= age);
}
