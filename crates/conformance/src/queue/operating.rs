//! What an operator does with the messages of a group.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use althing::queue::{Counts, Feature, Found, Message, Peeked, Stage};
use althing::{ErrorKind, Queue};
use futures_util::TryStreamExt as _;
use tokio::time::sleep;

use super::{BRIEFLY, Context, kind, receive, receives_nothing, send, start, text};
use crate::suite::does_not_apply;

const HOUR: Duration = Duration::from_secs(3600);

fn named(id: &str) -> Message {
    Message::new(id).id(id)
}

async fn peek(queue: &Queue, stage: Stage) -> Vec<Peeked> {
    queue.peek(stage).try_collect().await.expect("the messages are listed")
}

fn bodies(listed: &[Peeked]) -> Vec<&str> {
    listed.iter().map(|it| str::from_utf8(&it.message.body).expect("text")).collect()
}

pub(super) async fn a_generated_id_names_a_message_and_drops_none(context: Context) {
    let queue = context.queue().await;
    let id = queue.send("again").await.expect("stored").generated_id();
    let consumer = start(queue.consumer()).await;
    let first = receive(&consumer).await;
    assert!(id.is_some() && first.message().id == id);
    // A handler can put its message at the end of the queue.
    let sent = queue.send(first.message().clone()).await.expect("stored");
    assert!(sent.stored == 1 && sent.generated_id() != id);
    first.done().await.expect("the lease is held");

    let before = SystemTime::now() - Duration::from_millis(2);
    receive(&consumer).await.reject("bad").await.expect("the lease is held");
    context.expect_counts(&queue, Counts { done: 1, dead: 1, ..Counts::default() }).await;
    let [dead] = &peek(&queue, Stage::Dead).await[..] else { panic!("one is dead") };
    assert_eq!((&dead.message.id, dead.reason.as_deref()), (&sent.generated_id(), Some("bad")));
    assert!((before..=SystemTime::now()).contains(&dead.time.expect("a time of death")));
    assert!(queue.replay_one(&sent.generated_id().expect("an ID")).await.expect("answered"));
    assert_eq!(receive(&consumer).await.message(), &dead.message);
}

pub(super) async fn peeking_lists_each_message_in_its_state(context: Context) {
    let queue = context.queue().await;
    if !context.supports(Feature::Peek) {
        let refused = queue.peek_page(Stage::Ready, None, 1).await;
        assert_eq!(kind(refused), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    send(&queue, ["held", "behind"].map(|it| named(it).key("k/ü"))).await;
    let consumer = start(queue.consumer().prefetch(1)).await;
    let held = receive(&consumer).await;
    sleep(BRIEFLY).await;
    let oldest = queue.counts().await.expect("the counts").oldest;
    assert!(oldest >= Some(BRIEFLY / 2), "the age grows behind a stuck key: {oldest:?}");
    let later = named("later").header("a", "b");
    send(&queue, [named("latest").delay(2 * HOUR), later.clone().delay(HOUR)]).await;
    // More than a page, in number and in size.
    let large = Message::new(vec![b'x'; 250_000]);
    send(&queue, (0..1100).map(|it| Message::new(it.to_string())).chain(vec![large; 20])).await;

    let leased = peek(&queue, Stage::Leased).await;
    assert_eq!((bodies(&leased), leased[0].attempts), (vec!["held"], 1));
    let delayed = peek(&queue, Stage::Delayed).await;
    assert_eq!((bodies(&delayed), &delayed[0].message), (vec!["later", "latest"], &later));
    let due_in = delayed[0].time.and_then(|it| it.duration_since(SystemTime::now()).ok());
    assert!(due_in.is_some_and(|it| it > HOUR / 2 && it < 2 * HOUR), "{due_in:?}");
    let (blocked, ready): (Vec<_>, Vec<_>) =
        peek(&queue, Stage::Ready).await.into_iter().partition(|it| it.is_blocked);
    assert_eq!((bodies(&blocked), ready.len()), (vec!["behind"], 1120));
    assert!(bodies(&ready[..1100]).into_iter().eq((0..1100).map(|it| it.to_string())));
    let ids: BTreeSet<_> = ready.iter().flat_map(|it| &it.message.id).collect();
    assert_eq!(ids.len(), ready.len());
    let page = queue.peek_page(Stage::Ready, Some(&ready[6].cursor), 2).await.expect("a page");
    assert_eq!(bodies(&page), ["7", "8"]);
    assert_eq!(kind(queue.peek_page(Stage::Ready, Some("x"), 2).await), Some(ErrorKind::Input));

    held.done().await.expect("peeking takes no message");
    assert_eq!(receive(&consumer).await.attempt(), 1);
}

pub(super) async fn an_id_is_found_in_any_state_and_a_wait_can_be_ended(context: Context) {
    let queue = context.queue().await;
    assert_eq!(queue.find("a").await.expect("answered"), None);
    if !context.supports(Feature::Peek) {
        send(&queue, [named("a")]).await;
        assert_eq!(kind(queue.find("a").await), Some(ErrorKind::Unsupported));
        assert_eq!(kind(queue.hasten_retries().await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    let find = async |id: &str| queue.find(id).await.expect("answered");
    let consumer = start(queue.consumer().prefetch(1)).await;
    send(&queue, [named("dead"), named("done"), named("retry").key("k"), named("held")]).await;
    receive(&consumer).await.reject("bad").await.expect("the lease is held");
    receive(&consumer).await.done().await.expect("the lease is held");
    receive(&consumer).await.retry_after(HOUR, "later").await.expect("the lease is held");
    let held = receive(&consumer).await;
    send(&queue, [named("blocked").key("k"), named("planned").delay(HOUR / 2), "plain".into()])
        .await;
    for stage in Stage::ALL {
        let listed = peek(&queue, stage).await;
        assert!(!listed.is_empty(), "{stage:?}");
        for listed in listed {
            let found = find(listed.message.id.as_ref().expect("an ID")).await;
            let Some(Found::Stored(found, it)) = found else { panic!("{listed:?}: {found:?}") };
            assert_eq!((found, it.message, it.attempts), (stage, listed.message, listed.attempts));
            assert_eq!((it.reason, it.attempt), (listed.reason, listed.attempt));
        }
    }
    assert_eq!((find("done").await, find("other").await), (Some(Found::Done), None));
    assert_eq!(bodies(&queue.sample_retries(1).await.expect("answered")), ["retry"]);
    assert!(!queue.hasten("held").await.expect("answered"));
    held.done().await.expect("the lease is held");
    receive(&consumer).await.done().await.expect("the lease is held");

    assert_eq!(queue.hasten_retries().await.expect("answered"), 1);
    for expected in [("retry", 2), ("blocked", 1)] {
        let delivery = receive(&consumer).await;
        assert_eq!((text(&delivery), delivery.attempt()), expected);
        delivery.done().await.expect("the lease is held");
    }
    receives_nothing(&consumer, BRIEFLY).await;
    assert!(queue.hasten("planned").await.expect("answered"));
    assert_eq!(text(&receive(&consumer).await), "planned");
}

pub(super) async fn a_cancelled_message_is_gone_and_frees_its_key(context: Context) {
    let queue = context.queue().await;
    if !context.supports(Feature::Cancel) {
        assert_eq!(kind(queue.cancel("a").await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    let cancel = async |id: &str| queue.cancel(id).await.expect("answered");
    let consumer = start(queue.consumer().prefetch(1).lease(context.renewed_lease())).await;
    send(&queue, ["dead", "done"].map(named)).await;
    receive(&consumer).await.reject("bad").await.expect("the lease is held");
    receive(&consumer).await.done().await.expect("the lease is held");
    send(&queue, ["ready", "leased", "blocked", "next", "last"].map(|it| named(it).key("k"))).await;
    let delayed = queue.send(Message::new("delayed").delay(HOUR)).await.expect("stored");
    let plain = queue.send("plain").await.expect("stored").generated_id().expect("an ID");
    assert!(cancel("ready").await && cancel(&plain).await);
    let leased = receive(&consumer).await;
    assert_eq!(text(&leased), "leased");
    for id in ["dead", "blocked", &delayed.generated_id().expect("an ID")] {
        assert!(cancel(id).await && !cancel(id).await, "{id}");
    }
    assert!(!cancel("done").await);
    receives_nothing(&consumer, BRIEFLY).await;

    assert!(cancel("leased").await);
    leased.lost().await;
    assert_eq!(kind(leased.done().await), Some(ErrorKind::Lost));
    send(&queue, [named("blocked").key("k")]).await;
    for expected in ["next", "last", "blocked"] {
        let delivery = receive(&consumer).await;
        assert_eq!(text(&delivery), expected);
        delivery.done().await.expect("the lease is held");
    }
    context.expect_counts(&queue, Counts { done: 4, purged: 6, ..Counts::default() }).await;
}

pub(super) async fn a_paused_group_delivers_nothing(context: Context) {
    let queue = context.queue().await;
    let consumer = start(context.queue().await.consumer().prefetch(1)).await;
    if !context.supports(Feature::Control) {
        assert_eq!(kind(queue.pause().await), Some(ErrorKind::Unsupported));
        does_not_apply("the engine refuses the feature");
    }
    let other = start(queue.group("other").consumer()).await;
    send(&queue, ["running"]).await;
    let running = receive(&consumer).await;
    queue.pause().await.expect("the group exists");
    send(&queue, ["waiting"]).await;
    running.done().await.expect("a running message can finish");
    receives_nothing(&consumer, BRIEFLY).await;
    assert!(queue.control().await.expect("answered").is_paused);
    assert_eq!(text(&receive(&other).await), "running");

    queue.resume().await.expect("the group exists");
    assert_eq!(text(&receive(&consumer).await), "waiting");
    consumer.close().await;
    queue.pause().await.expect("the group exists");
    queue.delete().await.expect("deleted");
    queue.create().await.expect("a new group");
    assert!(!queue.control().await.expect("answered").is_paused);
}

pub(super) async fn a_missing_name_is_an_error_with_the_nearest(context: Context) {
    let althing = context.connect().await;
    let queue = context.queue().await;
    queue.group("billing").create().await.expect("a new group");
    let mistyped = althing.queue(&context.name.replace("name", "nmae")).group("billing");
    for (missing, nearest) in [(mistyped, context.name), (queue.group("biling"), "billing")] {
        let mut errors = vec![missing.peek_page(Stage::Dead, None, 1).await.err()];
        if context.supports(Feature::Control) {
            errors.extend([missing.pause().await.err(), missing.cancel("a").await.err()]);
        }
        for error in errors {
            let error = error.expect("the group does not exist");
            let suggests = error.next_step().is_some_and(|it| it.contains(nearest));
            assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
            assert_eq!(suggests, context.supports(Feature::ListGroups), "{error}");
        }
    }
}

pub(super) async fn a_postponed_message_keeps_its_attempts(context: Context) {
    let queue = context.queue().await;
    let consumer = start(queue.consumer().attempts(1)).await;
    let keyed = context.supports(Feature::OrderByKey).then(|| Message::new("keyed").key("key"));
    for message in keyed.into_iter().chain([Message::new("plain")]) {
        send(&queue, [message]).await;
        let mut delivery = receive(&consumer).await;
        for _ in 0..2 {
            let token = delivery.token();
            let postponed_at = std::time::Instant::now();
            delivery.postpone(BRIEFLY, "not yet").await.expect("it is held");
            delivery = receive(&consumer).await;
            assert!(postponed_at.elapsed() > BRIEFLY / 2 && delivery.token() > token);
            assert_eq!(delivery.attempt(), 1);
        }
        delivery.done().await.expect("it is held");
    }
}

pub(super) async fn a_failed_attempt_leaves_a_record(context: Context) {
    let queue = context.queue().await;
    let message = Message::new("body").id("one").header("name", "é");
    let consumer = start(queue.consumer().attempts(2)).await;
    send(&queue, [message.clone()]).await;
    for error in ["first: 1", "second: é\n  at line 2"] {
        let delivery = receive(&consumer).await;
        assert_eq!(*delivery.message(), message);
        delivery.retry_after(Duration::ZERO, error).await.expect("it is held");
    }
    context.expect_counts(&queue, Counts { dead: 1, ..Counts::default() }).await;
    let dead = queue.peek_page(Stage::Dead, None, 9).await.expect("listed").remove(0);
    assert_eq!(dead.message, message);
    let record = dead.attempt.map(|record| (record.number, record.error));
    let expected = (2, Some("second: é\n  at line 2".to_owned()));
    assert_eq!(record, context.supports(Feature::Peek).then_some(expected));
}
