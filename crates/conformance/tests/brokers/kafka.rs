//! Kafka with topics that an operator has made or deleted, and with users of few rights.

use std::time::{Duration, Instant};

use althing::queue::Message;
use althing::{Althing, ErrorKind};
use althing_conformance::servers::SecuredKafka;
use althing_conformance::{TEST_TIMEOUT, connect, eventually};
use rdkafka::ClientConfig;
use rdkafka::admin::{
    AdminClient, AdminOptions, AlterConfig, NewPartitions, NewTopic, ResourceSpecifier,
    TopicReplication,
};
use rdkafka::client::DefaultClientContext;
use tokio::time::sleep;

use super::{assert_gone, assert_works, claim, finish, group, open, subscribe};

pub(super) async fn one_broker(broker: SecuredKafka) {
    let servers = &broker.deployment;
    connect(&servers.url()).await;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers.addresses().join(","));
    let kafka = Kafka { url: servers.url(), admin: config.create().expect("a client") };
    tokio::join!(
        a_limit_that_drops_messages_stops_the_sender_and_no_consumer(&kafka),
        finished_messages_are_deleted_except_the_last(&kafka),
        super::existing::options_of_a_topic(&kafka.url, &kafka.admin),
        a_group_that_lost_a_topic_is_gone_until_it_is_used_again(&kafka),
        a_group_that_starts_at_the_end_skips_nothing_later(&kafka),
    );
    a_user_needs_one_right_and_is_told_of_a_missing_one(&kafka, &broker).await;
}

async fn a_group_that_starts_at_the_end_skips_nothing_later(kafka: &Kafka) {
    kafka.create("latest", 2).await;
    let queues = open(&format!("{}?topic={{queue}}&start=latest", kafka.url)).await;
    let send = async |body: &str| {
        let message = |key: u8| Message::new(body).key(key.to_string());
        let messages: Vec<_> = (0..20).map(message).collect();
        queues.send("latest", &messages).await.expect("they are stored");
    };
    send("before").await;
    let consumer = subscribe(&*queues, "latest", TEST_TIMEOUT).await;
    eventually("the group does not start at the end", async || {
        consumer.claim(1, Duration::from_millis(100)).await.is_ok_and(|it| it.is_empty())
    })
    .await;
    consumer.close().await;

    let more = [NewPartitions::new("latest", 4)];
    kafka.admin.create_partitions(&more, &AdminOptions::new()).await.expect("they are added");
    kafka.wait_for("latest", 3).await;
    // It reads the topic's metadata, so the sender uses the new partitions.
    queues.counts(&group("latest")).await.expect("the counts");
    send("after").await;
    let added = kafka.admin.inner().fetch_watermarks("latest", 3, TEST_TIMEOUT);
    assert!(added.is_ok_and(|it| it.1 > 0));
    let counts = queues.counts(&group("latest")).await.expect("the counts");
    assert_eq!(counts.map(|it| it.ready), Some(20));
    let consumer = subscribe(&*queues, "latest", TEST_TIMEOUT).await;
    assert!(claim(&*consumer, 20).await.iter().all(|it| it.message.body == b"after"));
}

async fn a_user_needs_one_right_and_is_told_of_a_missing_one(kafka: &Kafka, broker: &SecuredKafka) {
    tokio::join!(kafka.create("open", 3), kafka.create("visible", 1));
    for (user, operation, topic) in
        [("reader", "Read", "open"), ("writer", "Describe", "visible"), ("writer", "Write", "open")]
    {
        broker.allow(user, operation, topic);
    }
    let url = |login| format!("{}&topic={{queue}}", broker.url(login));
    let writer = open(&url("writer:secret")).await;
    let reader = open(&url("reader:secret")).await;
    let batch = [Message::new("a").key("k"), Message::new("b").key("k")];
    let start = Instant::now();
    while let Err(error) = writer.send("open", &batch).await {
        assert!(start.elapsed() < TEST_TIMEOUT, "{error}");
    }
    for (queues, topic) in [(&writer, "visible"), (&writer, "hidden"), (&reader, "open")] {
        let error = queues.send(topic, &batch).await.expect_err("it lacks the right");
        assert_eq!(error.kind(), ErrorKind::Denied, "{topic}: {error}");
    }
    writer.send("open", &batch).await.expect("the sender goes on");
    let error = reader.counts(&group("open")).await.expect_err("it has no right on the group");
    assert!(error.next_step().is_some_and(|it| it.contains("consumer group")), "{error}");

    let error = Althing::connect(&url("writer:wrong")).await.expect_err("it is refused");
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    let without_tls = url("writer:secret");
    let without_tls = without_tls.split('?').next().expect("a start");
    let error = Althing::connect(without_tls).await.expect_err("the broker needs TLS");
    assert!(error.next_step().is_some_and(|it| it.contains("security.protocol")), "{error}");
    assert!(format!("{error:?}").contains("Disconnected"), "{error:?}");
}

async fn a_limit_that_drops_messages_stops_the_sender_and_no_consumer(kafka: &Kafka) {
    for (queue, kind, key, value, remedy) in [
        ("time", "queue", "retention.ms", "604800000", "retention.ms=-1"),
        ("size", "queue", "retention.bytes", "1000000", "retention.bytes=-1"),
        ("compact", "queue", "cleanup.policy", "compact", "cleanup.policy=delete"),
        ("list", "groups", "retention.ms", "604800000", "retention.ms=-1"),
    ] {
        let send = async || open(&kafka.url).await.send(queue, &[Message::new("a")]).await;
        send().await.expect("it is stored");
        let topic = format!("althing.{kind}.{queue}");
        let change = AlterConfig::new(ResourceSpecifier::Topic(&topic));
        let change = change.set("retention.ms", "-1").set(key, value);
        kafka.admin.alter_configs([&change], &AdminOptions::new()).await.expect("it is changed");
        let start = Instant::now();
        let error = loop {
            match send().await {
                Ok(_) => assert!(start.elapsed() < TEST_TIMEOUT / 2, "{key} stops no sender"),
                Err(error) => break error,
            }
        };
        let hint = error.next_step().unwrap_or_default();
        assert!(hint.ends_with(&format!("{topic} --add-config {remedy}`")), "{error}: {hint}");
        let consumer = subscribe(&*open(&kafka.url).await, queue, TEST_TIMEOUT).await;
        finish(&*consumer, &claim(&*consumer, 1).await).await;
    }
}

/// If all brokers crash, an empty partition can start again at an offset that a group has passed.
async fn finished_messages_are_deleted_except_the_last(kafka: &Kafka) {
    let queues = open(&kafka.url).await;
    for (queue, finished, first) in [("finished-some", 2, 2), ("finished-all", 4, 3)] {
        queues.send(queue, &vec![Message::new("a"); 4]).await.expect("they are stored");
        let consumer = subscribe(&*queues, queue, TEST_TIMEOUT).await;
        finish(&*consumer, &claim(&*consumer, 4).await[..finished]).await;
        let topic = format!("althing.queue.{queue}");
        let start = Instant::now();
        let range = || kafka.admin.inner().fetch_watermarks(&topic, 0, TEST_TIMEOUT);
        while !range().is_ok_and(|it| it.0 > 0) {
            assert!(start.elapsed() < TEST_TIMEOUT, "{topic} keeps all messages");
            sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(range(), Ok((first, 4)));
    }
}

async fn a_group_that_lost_a_topic_is_gone_until_it_is_used_again(kafka: &Kafka) {
    let queues = open(&kafka.url).await;
    for (queue, suffix) in
        [("queue", ""), ("groups", ""), ("state", ".default"), ("dead", ".default")]
    {
        assert_works(&*queues, queue, "before").await;
        let topic = format!("althing.{queue}.{queue}{suffix}");
        kafka.admin.delete_topics(&[&topic], &AdminOptions::new()).await.expect("it is deleted");
        let start = Instant::now();
        while !matches!(queues.has_group(&group(queue)).await, Ok(false)) {
            assert!(start.elapsed() < TEST_TIMEOUT, "the group outlives {topic}");
        }
        assert_gone(&*queues, queue).await;
        assert_works(&*queues, queue, "after").await;
    }
}

struct Kafka {
    url: String,
    admin: AdminClient<DefaultClientContext>,
}

impl Kafka {
    async fn create(&self, topic: &str, partitions: i32) {
        let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        self.admin.create_topics([&new], &AdminOptions::new()).await.expect("it is created");
        self.wait_for(topic, partitions - 1).await;
    }

    async fn wait_for(&self, topic: &str, partition: i32) {
        let client = self.admin.inner();
        eventually("the partition does not start", async || {
            client.fetch_metadata(Some(topic), TEST_TIMEOUT).is_ok()
                && client.fetch_watermarks(topic, partition, TEST_TIMEOUT).is_ok()
        })
        .await;
    }
}
