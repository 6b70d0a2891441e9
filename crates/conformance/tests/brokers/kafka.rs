//! Kafka with topics that an operator has made, and with deleted ones.

use std::time::{Duration, Instant};

use althing::queue::Message;
use althing_conformance::{Deployment, TEST_TIMEOUT, connect};
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use tokio::time::sleep;

use super::{assert_gone, assert_works, claim, finish, group, open, subscribe};

pub(super) async fn one_broker(servers: Deployment) {
    connect(&servers.url()).await;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers.addresses().join(","));
    let kafka = Kafka { url: servers.url(), admin: config.create().expect("a client") };
    tokio::join!(
        a_limit_that_drops_messages_stops_the_sender_and_no_consumer(&kafka),
        finished_messages_are_deleted_except_the_last(&kafka),
        super::existing::options_of_a_topic(&kafka.url, &kafka.admin),
        a_group_that_lost_a_topic_is_gone_until_it_is_used_again(&kafka),
    );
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
        let (topic, start) = (format!("althing.queue.{queue}"), Instant::now());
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
