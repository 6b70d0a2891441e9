//! Existing queues and consumers whose broker counts deliveries.

use std::time::Duration;

use althing::ErrorKind;
use althing::queue::Message;
use althing::queue::engine::{ConsumerSettings, MessageQueues, Outcome};
use althing_conformance::{Deployment, TEST_TIMEOUT, connect};
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::nats::api;
use super::rabbitmq::operate;
use super::{claim, finish, group, open, settle, subscribe};

const LEASE: Duration = Duration::from_secs(30);
const HOUR_MS: i64 = 3_600_000;

pub(super) async fn max_deliver_drops_no_message(server: Deployment) {
    let url = format!("{}&subject=old.{{queue}}&order=none", server.url());
    let keeping = open(&url).await;
    api(&server, "STREAM.CREATE.old", r#"{"name": "old", "subjects": ["old.>"]}"#).await;
    let config = json!({
        "durable_name": "althing-mail", "filter_subject": "old.mail", "ack_policy": "explicit",
        "ack_wait": 60_000_000_000_u64, "max_deliver": 3,
    });
    let request = json!({ "stream_name": "old", "config": config });
    api(&server, "CONSUMER.DURABLE.CREATE.old.althing-mail", &request.to_string()).await;
    let queues = open(&format!("{url}&dead-to=old.failed")).await;
    ends_in(&*queues, "mail", "failed").await;

    let settings =
        ConsumerSettings { lease: LEASE, attempts_max: 5, prefetch_max: 9, retention: LEASE };
    let error =
        keeping.subscribe(&group("mail"), &settings).await.expect_err("it cannot keep them");
    assert!(error.next_step().is_some_and(|hint| hint.contains("dead-to")), "{error}");
}

pub(super) async fn the_delivery_limit_drops_no_message(server: &Deployment) {
    let url = format!("{}?queue={{queue}}&order=none&delivery-limit=2", server.url());
    for name in ["counted", "counted-dead", "kept", "misled"] {
        declare(server, name, 2, HOUR_MS).await;
    }
    ends_in(&*open(&format!("{url}&dead-to=counted-dead")).await, "counted", "counted-dead").await;
    for (name, option) in [("kept", ""), ("misled", "&dead-to=missing")] {
        fail_and_restart(&*open(&format!("{url}{option}")).await, name, 6).await;
    }
}

pub(super) async fn retries_outlast_the_consumer_timeout(server: &Deployment) {
    declare(server, "impatient", -1, 2000).await;
    let queues = open(&format!("{}?queue={{queue}}&delivery-limit=-1", server.url())).await;
    queues.send("impatient", &[Message::new("a")]).await.expect("it is stored");
    let consumer = subscribe(&*queues, "impatient", LEASE).await;
    let retry = Outcome::Retry { delay: Duration::from_secs(4) };
    // On a slow machine, the broker can take the message back before its failure is recorded.
    for _ in 0..5 {
        let claimed = claim(&*consumer, 1).await;
        if claimed[0].attempt > 1 && claimed[0].message.headers.contains_key("x-delivery-count") {
            return consumer.close().await;
        }
        let _ = consumer.settle(&[(claimed[0].receipt, retry.clone())]).await;
    }
    panic!("the attempts start again after each timeout");
}

/// A proxy changes the version in the broker's greeting.
pub(super) async fn own_queues_are_refused_on_version_3(server: &Deployment) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = server.url_through(&[listener.local_addr().expect("it is bound").to_string()]);
    let broker = server.addresses().remove(0);
    let proxy = tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward_as_version_3(client, broker.clone()));
        }
    });
    let send = async |options| connect(&format!("{url}{options}")).await.queue("v3").send("").await;
    let refused = send("").await.expect_err("a crash would drop the message");
    assert_eq!(refused.kind(), ErrorKind::Unsafe, "{refused}");
    send("?accept=rabbitmq-3").await.expect("it is stored");
    proxy.abort();
}

async fn forward_as_version_3(mut client: TcpStream, broker: String) -> std::io::Result<()> {
    let mut broker = TcpStream::connect(broker).await?;
    broker.write_u64(client.read_u64().await?).await?;
    let mut greeting = Vec::new();
    while !greeting.ends_with(b"en_US") {
        greeting.push(broker.read_u8().await?);
    }
    // The field has its name, its type, and four bytes for the length of its text.
    let field = greeting.windows(8).position(|bytes| bytes == b"versionS").expect("a version");
    greeting[field + 12] = b'3';
    client.write_all(&greeting).await?;
    tokio::io::copy_bidirectional(&mut client, &mut broker).await.map(drop)
}

async fn declare(server: &Deployment, name: &str, limit: i64, timeout_ms: i64) {
    let (_connection, operator) = operate(server).await;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(limit));
    arguments.insert("x-consumer-timeout".into(), AMQPValue::LongLongInt(timeout_ms));
    let declared = operator.queue_declare(name.into(), QueueDeclareOptions::durable(), arguments);
    declared.await.expect("a queue");
}

/// Sends three messages. Each of `rounds` consumers gets all, and ends during their back-off.
async fn fail_and_restart(queues: &dyn MessageQueues, name: &str, rounds: usize) {
    queues.send(name, &["a", "b", "c"].map(Message::new)).await.expect("they are stored");
    for _ in 0..rounds {
        let consumer = subscribe(queues, name, LEASE).await;
        let claimed = claim(&*consumer, 3).await;
        settle(&*consumer, &claimed, Outcome::Retry { delay: TEST_TIMEOUT }).await;
        consumer.close().await;
    }
}

/// The broker allows three deliveries.
async fn ends_in(queues: &dyn MessageQueues, name: &str, dead: &str) {
    fail_and_restart(queues, name, 2).await;
    let last = subscribe(queues, name, LEASE).await;
    let reader = subscribe(queues, dead, LEASE).await;
    let moved = tokio::select! {
        claimed = claim(&*last, 1) => panic!("a crash would drop {claimed:?}"),
        moved = claim(&*reader, 3) => moved,
    };
    let mut bodies: Vec<_> = moved.iter().flat_map(|copy| copy.message.body.clone()).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, b"abc");
    assert!(moved[0].message.headers["althing-reason"].contains("delivery limit"));
    finish(&*reader, &moved).await;
}
