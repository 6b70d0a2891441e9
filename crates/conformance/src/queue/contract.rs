//! The queue contract without faults.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use althing::ErrorKind;
use althing::queue::engine::Listing;
use althing::queue::{Consumer, Counts, Feature, GroupName, Message, Record, State};
use futures_util::future::join_all;
use futures_util::{FutureExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::sync::Barrier;
use tokio::time::sleep;

use super::{
    BRIEFLY, Context, is_soak, kind, receive, receives_nothing, send, shared, start, text, text_of,
    work_until,
};
use crate::suite::does_not_apply;
use althing::work::{Attempt, Failure, Worker};

const NO_BACKOFF: Duration = Duration::ZERO;

/// Returns whether the engine lacks `feature`. If so, asserts that it rejects `message`.
async fn refuses(context: &Context, feature: Feature, message: Message) -> bool {
    if !context.supports(feature) {
        assert_eq!(kind(context.queue().await.send(message).await), Some(ErrorKind::Unsupported));
    }
    !context.supports(feature)
}

/// Runs `handler` on all consumers until `is_over`, and stores the outcomes.
async fn consume<F: Future<Output = Result<(), Failure>> + Send + 'static>(
    consumers: Vec<Consumer>,
    handler: impl Fn(Attempt) -> F + Copy + Send + Sync + 'static,
    is_over: impl Fn() -> bool,
) {
    let end = async || {
        while !is_over() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    join_all(consumers.into_iter().map(|consumer| work_until(end(), consumer, 8, handler))).await;
}

pub(super) async fn a_message_arrives_unchanged(context: Context) {
    let queue = context.queue().await;
    let mut full = Message::new((0..=255).collect::<Vec<u8>>()).id("'; -- \\ 报告 \"7\" *");
    full =
        full.header("traceparent", "00-a-b-01").header("X-Note", "a: 'b' 🦀").header("empty", "");
    if context.supports(Feature::OrderByKey) {
        full = full.key("k ü/%*>.");
    }
    let largest = Message::new(vec![7; context.guarantees.message_bytes_max]);
    let mut sent = vec![full, Message::new("")];
    // These exceed the size of one request.
    sent.extend(std::iter::repeat_n(largest, 5));
    send(&queue, sent.clone()).await;
    let consumer = start(context.queue().await.consumer()).await;
    while !sent.is_empty() {
        let delivery = receive(&consumer).await;
        let mut head = delivery.message().clone();
        assert!(head.id.is_some());
        head.id.take_if(|id| Message::is_generated_id(id));
        let found = sent.iter().position(|message| *message == head);
        let headers = &head.headers;
        let size = head.size();
        sent.remove(
            found.unwrap_or_else(|| panic!("{:?} {:?} {headers:?} {size}", head.id, head.key)),
        );
        assert!(delivery.attempt() == 1 && delivery.is_held());
        delivery.done().await.expect("the lease is held");
    }
    context.expect_counts(&queue, Counts { done: 7, ..Counts::default() }).await;
}

pub(super) async fn invalid_messages_and_names_are_rejected(context: Context) {
    let althing = context.connect().await;
    let queue = context.queue().await;
    for message in [
        Message::new(vec![0; context.guarantees.message_bytes_max + 1]),
        Message::new("").id(""),
        Message::new("").key("a\0b"),
        Message::new("").header("a b", ""),
        Message::new("").header("a", "b\r\nc: d"),
    ] {
        assert_eq!(kind(queue.send(message).await), Some(ErrorKind::Input));
    }
    assert_eq!(kind(althing.queue("a b").send("").await), Some(ErrorKind::Input));
    assert_eq!(kind(queue.group("").counts().await), Some(ErrorKind::Input));
    assert_eq!(queue.counts().await.expect("an unknown queue is empty"), Counts::default());
    assert_eq!(queue.purge().await.expect("empty") + queue.replay().await.expect("empty"), 0);

    // Names that differ only in case or punctuation are different queues.
    let longest = "n".repeat(GroupName::BYTES_MAX);
    let names = [("a.b", "c"), ("a", "b.c"), ("a_b", "c"), ("A.b", "c"), (&longest, &longest)];
    let kept = GroupName::BYTES_MAX - context.suffix.len();
    let names = names.map(|(name, group)| (format!("{name:.kept$}{}", context.suffix), group));
    for (name, group) in &names {
        althing.queue(name).group(group).create().await.expect("the name is valid");
        send(&althing.queue(name), [name.as_str()]).await;
    }
    for (name, group) in &names {
        let queue = althing.queue(name).group(group);
        context.expect_counts(&queue, Counts { ready: 1, ..Counts::default() }).await;
    }
}

pub(super) async fn competing_consumers_get_each_message_once(context: Context) {
    const COUNT: usize = 1500;
    let queue = context.queue().await;
    let mut consumers = Vec::new();
    for _ in 0..3 {
        consumers.push(start(context.queue().await.consumer()).await);
    }
    let seen = shared(Mutex::new(BTreeSet::new()));
    let handler = move |attempt: Attempt| async move {
        sleep(Duration::from_millis(2)).await;
        let text = text_of(&attempt);
        assert!(seen.lock().insert(text.to_owned()), "{text} arrived twice");
        Ok(())
    };
    let consuming = consume(consumers, handler, || seen.lock().len() == COUNT);
    tokio::join!(consuming, send(&queue, (0..COUNT).map(|number| number.to_string())));
    context.expect_counts(&queue, Counts { done: COUNT as u64, ..Counts::default() }).await;
}

pub(super) async fn every_group_gets_every_message(context: Context) {
    let queue = context.queue().await;
    let [audit, billing, late] = ["audit", "billing", "late"].map(|name| queue.group(name));
    audit.create().await.expect("a new group");
    let billing_consumer = start(billing.consumer()).await;
    send(&queue, ["first"]).await;
    let late_consumer = start(late.consumer()).await;
    send(&queue, ["second"]).await;
    let mut bodies = BTreeSet::new();
    for _ in 0..2 {
        let delivery = receive(&billing_consumer).await;
        bodies.insert(text(&delivery).to_owned());
        delivery.done().await.expect("the lease is held");
    }
    assert_eq!(Vec::from_iter(bodies), ["first", "second"]);
    assert_eq!(text(&receive(&late_consumer).await), "second");
    context.expect_counts(&audit, Counts { ready: 2, ..Counts::default() }).await;
    context.expect_counts(&billing, Counts { done: 2, ..Counts::default() }).await;

    audit.delete().await.expect("the group is deleted");
    audit.delete().await.expect("deleting twice succeeds");
    context.expect_counts(&audit, Counts::default()).await;
    let listed = context.connect().await.list_queues().await;
    if !context.supports(Feature::ListGroups) {
        return assert_eq!(kind(listed), Some(ErrorKind::Unsupported));
    }
    let listed = listed.expect("the groups are listed");
    let ours = listed.iter().filter(|name| name.queue() == context.name).map(GroupName::group);
    assert_eq!(ours.collect::<Vec<_>>(), ["billing", "late"], "there is no default group");
}

pub(super) async fn a_known_id_is_dropped_until_its_retention_ends(context: Context) {
    let queue = context.queue().await;
    let message = |id: &str| Message::new(id).id(id);
    let sent = queue.send_all(["a", "b", "a"].map(message)).await.expect("stored");
    if !context.supports(Feature::Deduplication) {
        return assert_eq!((sent.stored, sent.duplicates), (3, 0));
    }
    assert_eq!((sent.stored, sent.duplicates), (2, 1));
    let consumer = start(queue.consumer()).await;
    for _ in 0..2 {
        receive(&consumer).await.done().await.expect("the lease is held");
    }
    consumer.close().await;
    assert_eq!(queue.send(message("a")).await.expect("answered").duplicates, 1);
    context.expect_counts(&queue, Counts { done: 2, duplicates: 2, ..Counts::default() }).await;
    // Only an engine that stores finished messages follows the consumer's retention.
    if context.supports(Feature::Results) {
        let consumer = start(queue.consumer().retention(Duration::from_millis(1))).await;
        for _ in 0..2 {
            while queue.send(message("c")).await.expect("answered").stored == 0 {
                receives_nothing(&consumer, Duration::from_millis(100)).await;
            }
            receive(&consumer).await.done().await.expect("the lease is held");
        }
    }
}

pub(super) async fn messages_with_one_key_arrive_one_at_a_time_in_order(context: Context) {
    const KEYS: usize = 10;
    const COUNT: usize = 20 * KEYS;
    if refuses(&context, Feature::OrderByKey, Message::new("").key("k")).await {
        does_not_apply("the engine refuses the feature");
    }
    let queue = context.queue().await;
    let message = |number: usize| Message::new(number.to_string()).key((number % KEYS).to_string());
    send(&queue, (0..COUNT / 2).map(message)).await;
    let mut consumers = Vec::new();
    for _ in 0..2 {
        let builder = context.queue().await.consumer();
        consumers.push(start(builder.backoff(Duration::from_millis(20), Duration::MAX)).await);
    }
    let next = shared(Mutex::new(Vec::from_iter(0..KEYS)));
    let busy_keys = shared(Mutex::new(BTreeSet::new()));
    let handler = move |attempt: Attempt| async move {
        let number: usize = text_of(&attempt).parse().expect("a number");
        let key = number % KEYS;
        assert_eq!(number, next.lock()[key], "out of order");
        assert!(busy_keys.lock().insert(key), "two messages of key {key} are held");
        sleep(Duration::from_millis(2)).await;
        busy_keys.lock().remove(&key);
        match (number % 23, attempt.number()) {
            (0, 1) => return Err(Failure::retry("a retry keeps its place")),
            _ => next.lock()[key] = number + KEYS,
        }
        Ok(())
    };
    let consuming = consume(consumers, handler, || next.lock().iter().all(|next| *next >= COUNT));
    tokio::join!(consuming, send(&queue, (COUNT / 2..COUNT).map(message)));

    // A dead message stops blocking its key.
    send(&queue, ["poison", "next"].map(|body| Message::new(body).key("k"))).await;
    let consumer = start(queue.consumer()).await;
    let poison = receive(&consumer).await;
    receives_nothing(&consumer, BRIEFLY).await;
    poison.reject("bad").await.expect("the lease is held");
    assert_eq!(text(&receive(&consumer).await), "next");
}

pub(super) async fn delayed_messages_arrive_after_their_time(context: Context) {
    if refuses(&context, Feature::Delay, Message::new("").delay(BRIEFLY)).await {
        does_not_apply("the engine refuses the feature");
    }
    let queue = context.queue().await;
    send(&queue, [Message::new("next year").delay(Duration::from_secs(300 * 86_400))]).await;
    let consumer = start(queue.consumer()).await;
    // The times span one second per 2,000 messages, after the time that sending takes.
    let (count, first_ms) = if is_soak() { (10_000, 8000) } else { (300, 1000) };
    let due = move |number: u64| Duration::from_millis(first_ms + number * 7919 % count / 2);
    let begin = Instant::now();
    let delays = shared(Mutex::new(Vec::new()));
    let handler = move |attempt: Attempt| async move {
        let due = due(text_of(&attempt).parse().expect("a number"));
        // The engine's clock can have a coarser resolution.
        assert!(begin.elapsed() + Duration::from_millis(5) >= due, "too early");
        delays.lock().push(begin.elapsed().saturating_sub(due));
        Ok(())
    };
    let message =
        |it: u64| Message::new(it.to_string()).delay(due(it).saturating_sub(begin.elapsed()));

    // On NATS, a long delay counts as leased until its consumer has had an idle moment.
    let is_counted = Cell::new(false);
    let consuming = consume(vec![consumer], handler, || is_counted.get());
    let counting = async {
        send(&queue, (0..count).map(message)).await;
        while (delays.lock().len() as u64) < count {
            sleep(Duration::from_millis(10)).await;
        }
        let expected = Counts { done: count, delayed: 1, ..Counts::default() };
        context.expect_counts(&queue, expected).await;
        is_counted.set(true);
    };
    tokio::join!(consuming, counting);

    assert_eq!(delays.lock().len() as u64, count);
    if is_soak() {
        println!(
            "{count} delayed messages arrived at most {:?} late",
            delays.lock().iter().copied().max().unwrap_or_default()
        );
    }
}

pub(super) async fn a_lease_renews_itself(context: Context) {
    let queue = context.queue().await;
    let lease = context.renewed_lease();
    send(&queue, ["long"]).await;
    let consumer = start(queue.consumer().lease(lease)).await;
    let delivery = receive(&consumer).await;
    let other = start(context.queue().await.consumer().lease(lease)).await;
    receives_nothing(&other, lease * 5 / 2).await;
    assert!(delivery.is_held());
    context.expect_counts(&queue, Counts { leased: 1, ..Counts::default() }).await;
    delivery.done().await.expect("the lease was renewed");
}

pub(super) async fn a_message_that_is_given_back_arrives_again(context: Context) {
    let queue = context.queue().await;
    send(&queue, ["again"]).await;
    // The lease is longer than the test, so only giving back frees the message.
    let builder = queue.consumer().lease(Duration::from_secs(600));
    let consumer = start(builder.clone()).await;
    let first = receive(&consumer).await;
    let mut tokens = vec![first.token()];
    first.release().await.expect("the lease is held");
    let second = receive(&consumer).await;
    assert_eq!(second.attempt(), 1, "a release does not count");
    tokens.push(second.token());
    drop(second);
    consumer.close().await;

    let consumer = start(builder).await;
    let third = receive(&consumer).await;
    assert_eq!(third.attempt(), 2, "a drop counts");
    tokens.push(third.token());
    let begin = Instant::now();
    third.retry_after(BRIEFLY, "later").await.expect("the lease is held");
    let fourth = receive(&consumer).await;
    assert!(begin.elapsed() + Duration::from_millis(5) >= BRIEFLY && fourth.attempt() == 3);
    tokens.push(fourth.token());
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

pub(super) async fn a_poison_message_ends_among_the_dead_and_is_replayed(context: Context) {
    let queue = context.queue().await;
    let poison = Message::new("poison").id("p").header("kind", "mail");
    send(&queue, [poison.clone()]).await;
    let consumer = start(queue.consumer().attempts(25).backoff(NO_BACKOFF, NO_BACKOFF)).await;
    // RabbitMQ drops a message after 20 redeliveries unless it is told otherwise.
    for attempt in 1..=25 {
        let delivery = receive(&consumer).await;
        assert_eq!((delivery.attempt(), delivery.is_last_attempt()), (attempt, attempt == 25));
        delivery.retry(format!("error 'é'\n{attempt}\0")).await.expect("the lease is held");
    }
    send(&queue, [Message::new("other").id("o")]).await;
    receive(&consumer).await.reject("no use").await.expect("the lease is held");
    context.expect_counts(&queue, Counts { dead: 2, ..Counts::default() }).await;
    for _ in 0..2 {
        let dead: Vec<Record> = queue.dead().try_collect().await.expect("the dead are listed");
        let found = dead.iter().find(|record| record.message == poison).expect("it is listed");
        let state = State::Dead { reason: "error 'é'\n25".to_owned() };
        assert_eq!((dead.len(), found.attempts, &found.state), (2, 25, &state));
    }

    assert_eq!(kind(queue.replay_one("").await), Some(ErrorKind::Input));
    assert!(!queue.replay_one("unknown").await.expect("answered"));
    assert!(queue.replay_one("p").await.expect("answered"));
    let again = receive(&consumer).await;
    assert_eq!((again.message(), again.attempt()), (&poison, 1));
    again.done().await.expect("the lease is held");
    assert_eq!(queue.replay().await.expect("answered"), 1);
    receive(&consumer).await.done().await.expect("the lease is held");
    context.expect_counts(&queue, Counts { done: 2, ..Counts::default() }).await;
}

pub(super) async fn a_stop_costs_no_attempt_and_a_panic_only_its_own(context: Context) {
    let queue = context.queue().await;
    send(&queue, ["healthy", "panics"]).await;
    for panics in [false, true] {
        let consumer = start(queue.consumer().attempts(1)).await;
        let started = shared(Barrier::new(3));
        let handler = move |attempt: Attempt| async move {
            started.wait().await;
            if panics && text_of(&attempt) == "panics" {
                std::panic::resume_unwind(Box::new(()));
            }
            std::future::pending().await
        };
        let stop = async {
            started.wait().await;
            if panics {
                context
                    .expect_counts(&queue, Counts { leased: 1, dead: 1, ..Counts::default() })
                    .await;
            }
        };
        let worker = Worker::new(2).unlisted().grace(Duration::ZERO);
        let work = worker.consume(consumer).run(handler);
        tokio::join!(work, stop.map(|()| worker.stop())).0.expect("the engine works");
        let dead = u64::from(panics);
        context.expect_counts(&queue, Counts { ready: 2 - dead, dead, ..Counts::default() }).await;
    }
    let healthy = receive(&start(queue.consumer()).await).await;
    assert_eq!((text(&healthy), healthy.attempt()), ("healthy", 1));
}

pub(super) async fn a_consumer_outlives_the_deletion_of_its_group(context: Context) {
    let consumer = start(context.queue().await.group("billing").consumer()).await;
    let althing = context.connect().await;
    let name = GroupName::new(context.name, "billing");
    let queue = althing.queue(context.name).group("billing");
    let name = name.expect("valid");
    let engine = althing.engine().queues().await.expect("the queues open");
    // Another client can create the group again before the consumer notices.
    for (round, is_created_by_another) in [false, false, true].into_iter().enumerate() {
        let directing = async {
            if round > 0 {
                queue.delete().await.expect("the group is deleted");
            }
            if is_created_by_another {
                queue.create().await.expect("a new group");
            }
            while !engine.has_group(&name).await.expect("the engine works") {
                sleep(Duration::from_millis(100)).await;
            }
            let key = context.supports(Feature::OrderByKey).then(|| Message::new("b").key("k"));
            send(&queue, [Message::new("a"), key.unwrap_or_else(|| "b".into())]).await;
        };
        let receiving = async {
            for _ in 0..2 {
                receive(&consumer).await.done().await.expect("the lease is held");
            }
        };
        tokio::join!(directing, receiving);
    }
}

pub(super) async fn the_counts_add_up_after_a_purge(context: Context) {
    let queue = context.queue().await;
    let consumer = start(queue.consumer().prefetch(1).lease(context.renewed_lease())).await;
    let next = async |body| {
        send(&queue, [body]).await;
        receive(&consumer).await
    };
    next("done").await.done().await.expect("the lease is held");
    next("dead").await.reject("bad").await.expect("the lease is held");
    let waits = u64::from(context.supports(Feature::Delay));
    if waits == 1 {
        next("delayed").await.retry_after(Duration::from_secs(600), "").await.expect("held");
    }
    let leased = next("leased").await;
    // More than one batch.
    send(&queue, (0..1100).map(|number| Message::new("ready").id(number.to_string()))).await;
    let counts =
        Counts { done: 1, dead: 1, delayed: waits, leased: 1, ready: 1100, ..Counts::default() };
    context.expect_counts(&queue, counts).await;

    let recalled = u64::from(context.supports(Feature::PurgeLeased));
    assert_eq!(queue.purge().await.expect("purged"), 1100 + waits + recalled);
    assert_eq!(queue.purge_dead().await.expect("purged"), 1);
    if recalled == 1 {
        leased.lost().await;
    }
    assert_eq!(kind(leased.done().await), (recalled == 1).then_some(ErrorKind::Lost));
    let done = 2 - recalled;
    let purged = 1101 + waits + recalled;
    context.expect_counts(&queue, Counts { done, purged, ..Counts::default() }).await;
    receives_nothing(&consumer, BRIEFLY).await;
}

pub(super) async fn results_are_listed_by_position_and_by_completion(context: Context) {
    if !context.supports(Feature::Results) {
        does_not_apply("the engine lacks the feature");
    }
    let althing = context.connect().await;
    let queue = context.queue().await;
    // A duplicate takes no position.
    send(&queue, ["a", "b", "a", "c", "d"].map(|it| Message::new(it).id(it))).await;
    let consumer = start(queue.consumer()).await;
    let mut held = BTreeMap::new();
    for _ in 0..4 {
        let delivery = receive(&consumer).await;
        held.insert(text(&delivery).to_owned(), delivery);
    }
    let mut take = |body| held.remove(body).expect("it was delivered");
    take("d").finish(None, b"D".to_vec()).await.expect("the lease is held");
    take("b").done().await.expect("the lease is held");
    take("c").finish(Some(&"failed"), vec![0, 255]).await.expect("the lease is held");
    take("a").finish(None, Vec::new()).await.expect("the lease is held");

    let engine = althing.engine().queues().await.expect("the queues open");
    let name = GroupName::new(context.name, GroupName::DEFAULT).expect("a valid name");
    let list = async |listing, after, limit| {
        let records = engine.list(&name, listing, after, limit).await.expect("listed");
        let bodies: Vec<u8> = records.iter().flat_map(|it| it.message.body.clone()).collect();
        (String::from_utf8(bodies).expect("text"), records)
    };
    let (bodies, records) = list(Listing::ResultsByPosition, 0, 10).await;
    let found: Vec<_> = records.into_iter().map(|it| (it.cursor, it.state, it.result)).collect();
    let failed = State::Dead { reason: "failed".to_owned() };
    let expected =
        [(1, State::Done, vec![]), (3, failed, vec![0, 255]), (4, State::Done, b"D".to_vec())];
    assert_eq!(
        (&*bodies, found),
        ("acd", expected.map(|(at, state, it)| (at, state, Some(it))).to_vec())
    );
    assert_eq!(list(Listing::ResultsByPosition, 1, 1).await.0, "c");
    let (bodies, records) = list(Listing::ResultsByCompletion, 0, 10).await;
    assert_eq!(bodies, "dca");

    // A replayed message keeps its position, and finishes after all others.
    queue.replay().await.expect("replayed");
    assert_eq!(list(Listing::ResultsByPosition, 0, 10).await.0, "ad");
    receive(&consumer).await.finish(None, b"C".to_vec()).await.expect("the lease is held");
    assert_eq!(list(Listing::ResultsByCompletion, records[2].cursor, 10).await.0, "c");
    assert_eq!(list(Listing::ResultsByPosition, 0, 10).await.0, "acd");
}
