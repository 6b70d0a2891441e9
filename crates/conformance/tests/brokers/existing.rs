//! The options for existing topics, queues and streams.

use std::time::Duration;

use althing::ErrorKind;
use althing::queue::engine::{ConsumerSettings, MessageQueues, Outcome};
use althing::queue::{GroupName, Message};
use althing_conformance::{Deployment, TEST_TIMEOUT};
use lapin::options::{BasicGetOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
#[cfg(feature = "kafka")]
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
#[cfg(feature = "kafka")]
use rdkafka::client::DefaultClientContext;
use serde_json::json;
use tokio::time::sleep;

use super::nats::api;
use super::rabbitmq::operate;
use super::{claim, finish, group, open, settle, subscribe};

const LEASE: Duration = Duration::from_secs(30);

pub(super) async fn options_of_a_queue(server: &Deployment) {
    let (_connection, operator) = operate(server).await;
    let mut arguments = FieldTable::default();
    for (name, value) in [("x-dead-letter-exchange", ""), ("x-dead-letter-routing-key", "old-dead")]
    {
        arguments.insert(name.into(), AMQPValue::LongString(value.into()));
    }
    // The test's broker would take a message back after a second.
    arguments.insert("x-consumer-timeout".into(), AMQPValue::LongLongInt(3_600_000));
    for (name, arguments) in [("old", arguments), ("old-dead", FieldTable::default())] {
        let durable = QueueDeclareOptions::durable();
        operator.queue_declare(name.into(), durable, arguments).await.expect("a queue");
    }
    let options = "queue={queue}&order=none&dead=reject&id-header=event&key-header=tenant";
    let queues = open(&format!("{}?{options}", server.url())).await;
    one_key_runs_in_parallel_and_a_dead_message_leaves(&*queues, "old").await;
    let get = || operator.basic_get("old-dead".into(), BasicGetOptions { no_ack: true });
    let dead = loop {
        match get().await.expect("an answer") {
            Some(dead) => break dead.delivery.properties,
            None => sleep(Duration::from_millis(50)).await,
        }
    };
    assert_eq!(dead.content_type().as_ref().map(|it| it.as_str()), Some("text/plain"));
    for (name, value) in [("event", "m0"), ("tenant", "k")] {
        let found = dead.headers().as_ref().and_then(|it| it.inner().get(name));
        assert_eq!(found, Some(&AMQPValue::LongString(value.into())));
    }

    for (option, kind) in [("", Some(ErrorKind::NotFound)), ("&mandatory=false", None)] {
        let queues = open(&format!("{}?exchange=amq.direct{option}", server.url())).await;
        let sent = queues.send("unbound", &[Message::new("a")]).await;
        assert_eq!(sent.err().map(|error| error.kind()), kind);
    }
}

/// Each consumer that ends counts against the delivery limit of all messages that it has.
pub(super) async fn a_dead_message_takes_no_other_to_the_delivery_limit(server: &Deployment) {
    let (_connection, operator) = operate(server).await;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(6));
    arguments.insert("x-consumer-timeout".into(), AMQPValue::LongLongInt(3_600_000));
    let declared =
        operator.queue_declare("limited".into(), QueueDeclareOptions::durable(), arguments);
    declared.await.expect("a queue");
    let queues = open(&format!("{}?queue={{queue}}&delivery-limit=6", server.url())).await;
    let messages: Vec<_> = (0..60).map(|number| Message::new([number]).key("k")).collect();
    queues.send("limited", &messages).await.expect("they are stored");
    // Two consumers end after ten messages, and each later one at the dead message.
    let mut next = 0;
    let dead = Outcome::Dead { reason: "bad".into(), result: None };
    for round in 0..20 {
        let consumer = subscribe(&*queues, "limited", LEASE).await;
        while next < if round < 2 { 10 * (round + 1) } else { 60 } {
            let claimed = claim(&*consumer, 1).await;
            if claimed[0].message.body == [20] {
                next = next.max(21);
                settle(&*consumer, &claimed, dead.clone()).await;
                break;
            }
            assert_eq!(claimed[0].message.body, [next]);
            finish(&*consumer, &claimed).await;
            next += 1;
        }
        consumer.close().await;
        if next == 60 {
            return;
        }
    }
    panic!("{next} does not arrive");
}

pub(super) async fn options_of_a_stream(server: Deployment) {
    let url = format!("{}&subject=old.{{queue}}", server.url());
    let queues = open(&format!("{url}&order=none&dead=reject&key-header=tenant")).await;
    let config = json!({ "name": "old", "subjects": ["old.>"], "max_msg_size": 10_000 });
    api(&server, "STREAM.CREATE.old", &config.to_string()).await;
    one_key_runs_in_parallel_and_a_dead_message_leaves(&*queues, "a").await;
    a_new_group_can_start_at_the_end(&url, "b").await;
    a_large_message_is_refused_after_the_earlier_ones(&*queues, "c").await;

    let config = json!({
        "durable_name": "theirs", "filter_subject": "old.a", "ack_policy": "explicit",
        "ack_wait": 7_000_000_000_u64,
    });
    let request = json!({ "stream_name": "old", "config": config });
    api(&server, "CONSUMER.DURABLE.CREATE.old.theirs", &request.to_string()).await;
    let join = async |queues: &dyn MessageQueues, seconds| {
        let lease = Duration::from_secs(seconds);
        let retention = Duration::ZERO;
        let settings = ConsumerSettings { lease, attempts_max: 5, prefetch_max: 9, retention };
        queues.subscribe(&GroupName::new("a", "theirs").expect("a valid name"), &settings).await
    };
    for (queues, lease, hint) in [(&open(&url).await, 6, "order=none"), (&queues, 30, "at most 6s")]
    {
        let error = join(&**queues, lease).await.expect_err("the operator's consumer differs");
        assert!(error.next_step().is_some_and(|it| it.contains(hint)), "{error}");
    }
    let consumer = join(&*queues, 6).await.expect("it fits");
    assert_eq!(claim(&*consumer, 1).await[0].message, messages()[0]);
}

#[cfg(feature = "kafka")]
pub(super) async fn options_of_a_topic(url: &str, admin: &AdminClient<DefaultClientContext>) {
    let topics = ["gzip", "zstd", "late", "small"].map(|name| {
        NewTopic::new(name, 1, TopicReplication::Fixed(1)).set("max.message.bytes", "10000")
    });
    admin.create_topics(&topics, &AdminOptions::new()).await.expect("they are created");
    let url = format!("{url}?topic={{queue}}");
    let compressed = async |codec: &str| {
        let options = "order=none&dead=reject&id-header=event";
        let queues = open(&format!("{url}&{options}&compression.type={codec}")).await;
        one_key_runs_in_parallel_and_a_dead_message_leaves(&*queues, codec).await;
        // It fits the topic only if it is compressed.
        let large = Message::new(vec![7; 100_000]).id("large");
        queues.send(codec, std::slice::from_ref(&large)).await.expect("it is stored");
        assert_eq!(claim(&*subscribe(&*queues, codec, LEASE).await, 1).await[0].message, large);
    };
    tokio::join!(compressed("gzip"), compressed("zstd"), async {
        a_new_group_can_start_at_the_end(&url, "late").await;
        a_large_message_is_refused_after_the_earlier_ones(&*open(&url).await, "small").await;
    });
}

fn messages() -> [Message; 2] {
    ["m0", "m1"].map(|id| Message::new(id).id(id).key("k").header("content-type", "text/plain"))
}

async fn one_key_runs_in_parallel_and_a_dead_message_leaves(
    queues: &dyn MessageQueues,
    name: &str,
) {
    queues.send(name, &messages()).await.expect("they are stored");
    let consumer = subscribe(queues, name, LEASE).await;
    let claimed = claim(&*consumer, 2).await;
    assert!(claimed.iter().map(|it| &it.message).eq(&messages()), "{claimed:?}");
    settle(&*consumer, &claimed[..1], Outcome::Dead { reason: "bad".into(), result: None }).await;
    finish(&*consumer, &claimed[1..]).await;
    consumer.close().await;
    let counts = queues.counts(&group(name)).await.expect("the counts");
    assert_eq!(counts.map(|it| it.unfinished()), Some(0));
}

async fn a_new_group_can_start_at_the_end(url: &str, name: &str) {
    let queues = open(&format!("{url}&start=latest")).await;
    queues.send(name, &[Message::new("before")]).await.expect("it is stored");
    let consumer = subscribe(&*queues, name, TEST_TIMEOUT).await;
    // An empty claim without an error shows that the group has its position.
    while consumer
        .claim(1, Duration::from_millis(100))
        .await
        .map(|it| assert!(it.is_empty()))
        .is_err()
    {}
    queues.send(name, &[Message::new("after")]).await.expect("it is stored");
    assert_eq!(claim(&*consumer, 1).await[0].message.body, b"after");
    consumer.close().await;
}

async fn a_large_message_is_refused_after_the_earlier_ones(queues: &dyn MessageQueues, name: &str) {
    let batch = [1, 20_000, 1].map(|size| Message::new(vec![0; size]).key("k"));
    let error = queues.send(name, &batch[1..2]).await.expect_err("it is too large");
    assert_eq!((error.kind(), error.stored()), (ErrorKind::Input, &[][..]), "{error}");
    let error = queues.send(name, &batch).await.expect_err("one is too large");
    assert!(error.stored().iter().all(|position| *position == 0), "{:?}", error.stored());
    queues.send(name, &batch[..1]).await.expect("the sender goes on");
}
