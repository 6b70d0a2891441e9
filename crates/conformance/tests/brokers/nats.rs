//! NATS with replicas, with limits, and with deleted streams.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use althing::queue::engine::Outcome;
use althing::queue::{GroupName, Message};
use althing_conformance::{Deployment, Node, TEST_TIMEOUT};
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::{assert_gone, assert_works, claim, finish, group, open, subscribe};

pub(super) async fn replicated_deliveries_arrive_on_their_first_attempt(servers: Deployment) {
    let queues = open(&servers.url()).await;
    let consumer = subscribe(&*queues, "q", 2 * TEST_TIMEOUT).await;
    // The server ends a request because it is full, and because the next message is too large.
    for (count, size) in [(1, 1), (10, 1), (6, 900 << 10)] {
        for _ in 0..count {
            queues.send("q", &[Message::new(vec![0; size])]).await.expect("it is stored");
        }
        let claimed = claim(&*consumer, count).await;
        assert!(claimed.iter().all(|it| it.attempt == 1));
        finish(&*consumer, &claimed).await;
    }
    // The second message arrives while the server replicates the first.
    let twice = [Message::new("a").id("same"), Message::new("b").id("same")];
    assert_eq!(queues.send("q", &twice).await.expect("one is stored"), 1);
}

pub(super) async fn a_rejected_message_is_no_duplicate(servers: Deployment) {
    let queues = open(&servers.url()).await;
    queues.create_group(&group("q")).await.expect("a new group");
    configure(&servers, "althing-queue+q", json!({ "max_msgs": 1 })).await;
    // Each replica applies the limit by itself.
    let start = Instant::now();
    let mut number = 0;
    let message = |number: u32| [Message::new("row").id(number.to_string())];
    while queues.send("q", &message(number)).await.is_ok() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the stream has no limit");
        number += 1;
    }
    queues.send("q", &message(number)).await.expect_err("the stream is still full");
    assert_eq!(queues.send("q", &message(0)).await.expect("it is known"), 1);
}

pub(super) async fn a_limit_that_drops_messages_stops_the_sender(servers: Deployment) {
    let drops = [
        (json!({ "max_msgs_per_subject": 3 }), "--discard-per-subject"),
        (json!({ "max_msgs": 3, "discard": "old" }), "--discard new"),
        (json!({ "max_bytes": 3000, "discard": "old" }), "--discard new"),
    ];
    let rejects = json!({
        "max_msgs_per_subject": 3, "discard": "new", "discard_new_per_subject": true,
    });
    for (index, (limit, remedy)) in drops.into_iter().enumerate() {
        let queue = format!("q{index}");
        let messages = [Message::new("a"), Message::new("a").key("k"), Message::new("b")];
        open(&servers.url()).await.send(&queue, &messages[2..]).await.expect("it is stored");
        for (kind, message) in ["queue+Q", "keyed+Q", "group+Q+default"].into_iter().zip(messages) {
            let stream = format!("althing-{}", kind.replace('Q', &queue));
            let store = async || {
                let queues = open(&servers.url()).await;
                if !kind.starts_with("group") {
                    return queues.send(&queue, std::slice::from_ref(&message)).await.map(drop);
                }
                let consumer = subscribe(&*queues, &queue, 2 * TEST_TIMEOUT).await;
                let mut claimed = claim(&*consumer, 1).await;
                while claimed[0].message.key.is_some() {
                    claimed = claim(&*consumer, 1).await;
                }
                consumer.settle(&[(claimed[0].receipt, Outcome::Release)]).await.map(drop)
            };
            configure(&servers, &stream, limit.clone()).await;
            let error = store().await.expect_err("the stream would drop a message");
            let hint = error.next_step().unwrap_or_default();
            assert!(hint.contains(&stream) && hint.contains(remedy), "{error}: {hint}");
            configure(&servers, &stream, rejects.clone()).await;
            store().await.expect("the stream rejects what it has no room for");
        }
    }
}

pub(super) async fn no_group_inherits_a_limit_on_idle_consumers(servers: Deployment) {
    let queues = open(&servers.url()).await;
    let late = GroupName::new("q", "late").expect("a name");
    queues.create_group(&group("q")).await.expect("a new group");
    let limit = json!({ "consumer_limits": { "inactive_threshold": 3_600_000_000_000_u64 } });
    configure(&servers, "althing-queue+q", limit).await;
    queues.create_group(&late).await.expect_err("the server would delete it");
    queues.send("q", &[Message::new("a")]).await.expect_err("a group may have been deleted");
    let consumer = subscribe(&*queues, "q", 2 * TEST_TIMEOUT).await;
    consumer.claim(1, Duration::ZERO).await.expect_err("a longer lease changes the consumer");
    // The server refuses this if a consumer has the limit.
    configure(&servers, "althing-queue+q", json!({ "consumer_limits": {} })).await;
    assert_works(&*queues, "q", "after").await;
}

pub(super) async fn finished_messages_do_not_fill_a_stream(servers: Deployment) {
    let consumer = subscribe(&*open(&servers.url()).await, "q", 2 * TEST_TIMEOUT).await;
    configure(&servers, "althing-keyed+q", json!({ "max_msgs": 2 })).await;
    for _ in 0..6 {
        let queues = open(&servers.url()).await;
        let message = Message::new("a").key("k");
        queues.send("q", &[message]).await.expect("the stream has room");
        finish(&*consumer, &claim(&*consumer, 1).await).await;
    }
}

pub(super) async fn senders_that_race_to_create_a_queue_lose_nothing(servers: Deployment) {
    let url = servers.url();
    let senders = join_all((0..8).map(|_| open(&url))).await;
    for queue in ["q1", "q2", "q3", "q4"] {
        let exists = async || {
            let info = request(&servers, &format!("STREAM.INFO.althing-queue+{queue}"), "").await;
            info["state"]["consumer_count"] == 1
        };
        let sends = senders.iter().enumerate().map(async |(index, sender)| {
            // The others start as soon as the server counts the consumer that the first creates.
            while index > 0 && !exists().await {}
            sender.send(queue, &[Message::new(index.to_string())]).await.expect("it is stored");
        });
        join_all(sends).await;
        let consumer = subscribe(&*senders[0], queue, 2 * TEST_TIMEOUT).await;
        let claimed = claim(&*consumer, senders.len()).await.into_iter();
        assert_eq!(claimed.map(|it| it.message.body).collect::<BTreeSet<_>>().len(), senders.len());
    }
}

pub(super) async fn a_renewal_needs_the_majority(mut servers: Deployment) {
    open(&servers.url()).await.send("q", &[Message::new("work")]).await.expect("it is stored");
    let info = api(&servers, "CONSUMER.INFO.althing-queue+q.default", "").await;
    let leader = (0..3).find(|index| info["cluster"]["leader"] == format!("n{index}"));
    let leader = leader.expect("the consumer has a leader");
    let queues = open(&servers.url_through(&servers.addresses()[leader..=leader])).await;
    let consumer = subscribe(&*queues, "q", 2 * TEST_TIMEOUT).await;
    let receipts = [claim(&*consumer, 1).await[0].receipt];
    assert_eq!(consumer.renew(&receipts).await.expect("it is renewed"), [true]);
    // To the leader, this looks like a partition, behind which the others deliver the message.
    (0..3).filter(|index| *index != leader).for_each(|index| servers.nodes()[index].pause());
    let renewal = timeout(Duration::from_secs(3), consumer.renew(&receipts)).await;
    assert!(!matches!(renewal, Ok(Ok(held)) if held[0]), "a minority has renewed the lease");
}

pub(super) async fn a_group_that_lost_a_part_is_gone_until_it_is_used_again(servers: Deployment) {
    let queues = open(&servers.url()).await;
    let deletions = [
        "STREAM.DELETE.althing-queue+QUEUE",
        "STREAM.DELETE.althing-keyed+QUEUE",
        "STREAM.DELETE.althing-state+QUEUE",
        "STREAM.DELETE.althing-group+QUEUE+default",
        "CONSUMER.DELETE.althing-queue+QUEUE.default",
        "CONSUMER.DELETE.althing-group+QUEUE+default.wait",
    ];
    let cases = deletions.iter().enumerate().map(async |(index, deletion)| {
        let queue = format!("q{index}");
        assert_works(&*queues, &queue, "before").await;
        api(&servers, &deletion.replace("QUEUE", &queue), "").await;
        assert_gone(&*queues, &queue).await;
        assert_works(&*queues, &queue, "after").await;
    });
    join_all(cases).await;
}

pub(super) async fn a_group_is_never_gone_while_servers_restart(mut servers: Deployment) {
    let queues = open(&servers.url()).await;
    let name = group("q");
    queues.create_group(&name).await.expect("a new group");
    let restart = async {
        for round in 0..6 {
            // Each server is stopped in turn, and then all are killed, three times.
            let nodes = servers.nodes();
            let nodes = if round < 3 { &mut nodes[round..=round] } else { nodes };
            if round < 3 {
                nodes[0].process().signal(Signal::TERM);
                sleep(Duration::from_secs(2)).await;
            }
            nodes.iter_mut().for_each(Node::kill);
            nodes.iter_mut().for_each(Node::start);
            sleep(Duration::from_secs(10)).await;
        }
    };
    let ask = async {
        loop {
            if let Ok(answer) = timeout(Duration::from_secs(3), queues.has_group(&name)).await {
                assert!(answer.unwrap_or(true), "the group seems gone");
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! { () = restart => {} () = ask => {} }
}

/// Changes some settings of a stream.
async fn configure(servers: &Deployment, stream: &str, settings: Value) {
    let mut config = api(servers, &format!("STREAM.INFO.{stream}"), "").await["config"].take();
    for (name, value) in settings.as_object().expect("an object") {
        config[name] = value.clone();
    }
    api(servers, &format!("STREAM.UPDATE.{stream}"), &config.to_string()).await;
}

/// Calls the JetStream API as an operator does, and expects success.
pub(super) async fn api(servers: &Deployment, call: &str, body: &str) -> Value {
    let response = request(servers, call, body).await;
    assert!(response.is_object() && response["error"].is_null(), "{call}: {response}");
    response
}

/// Returns null without a response.
async fn request(servers: &Deployment, call: &str, body: &str) -> Value {
    let client = async_nats::connect(&servers.addresses()[0]).await.expect("it connects");
    let response = client.request(format!("$JS.API.{call}"), body.to_owned().into()).await;
    response.map_or(Value::Null, |it| serde_json::from_slice(&it.payload).expect("JSON"))
}
