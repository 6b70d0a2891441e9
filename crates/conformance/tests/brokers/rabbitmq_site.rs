//! RabbitMQ under a site's policies and alarms.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use althing::ErrorKind;
use althing::queue::Message;
use althing::queue::engine::{MessageQueues, Outcome};
use althing_conformance::servers::RabbitMqCluster;
use althing_conformance::{Deployment, TEST_TIMEOUT};
use lapin::options::QueueDeclareOptions;
use tokio::time::sleep;

use super::rabbitmq::operate;
use super::{claim, finish, group, open, settle, subscribe};

const LEASE: Duration = Duration::from_secs(8);
const POLICIES: &str = r#"
    Set = fun(Name, Definition) ->
        ok = rabbit_policy:set(<<"/">>, Name, <<"^althing:", Name/binary>>, Definition, 0,
                               <<"queues">>, <<"test">>)
    end,
    Set(<<"rejects">>, [{<<"overflow">>, <<"reject-publish">>}, {<<"max-length">>, 100}]),
    Set(<<"letters">>, [{<<"dead-letter-exchange">>, <<>>},
                        {<<"dead-letter-routing-key">>, <<"site-letters">>}])."#;

pub(super) async fn under_policies_and_alarms(node: &RabbitMqCluster) {
    let server = &node.deployment;
    let queues = open(&node.deployment.url()).await;
    node.control(0, &["eval", POLICIES]);
    tokio::join!(
        a_policy_neither_stops_keys_nor_gets_records(server),
        a_full_queue_tells_what_it_has_stored(&*queues),
        a_long_delay_with_a_key_obeys_the_url(server),
    );
    a_silent_queue_gets_a_hint(node).await;
    a_backlog_drains_during_an_alarm(node).await;
}

pub(super) async fn all_consumers_count_and_an_idle_one_gets_the_keys(server: &Deployment) {
    let queues = open(&server.url()).await;
    let mut busy = Vec::new();
    queues.send("busy", &vec![Message::new("long"); 3]).await.expect("they are stored");
    for _ in 0..3 {
        let consumer = subscribe(&*queues, "busy", 2 * TEST_TIMEOUT).await;
        claim(&*consumer, 1).await;
        busy.push(consumer);
    }
    let counts = queues.counts(&group("busy")).await.expect("the counts");
    assert_eq!(counts.map(|it| it.leased), Some(3));
    queues.send("busy", &[Message::new("a").key("k")]).await.expect("it is stored");
    let idle = subscribe(&*queues, "busy", 2 * TEST_TIMEOUT).await;
    assert_eq!(claim(&*idle, 1).await[0].attempt, 1);
}

async fn a_policy_neither_stops_keys_nor_gets_records(server: &Deployment) {
    let queues = open(&server.url()).await;
    let (_connection, operator) = operate(server).await;
    let durable = QueueDeclareOptions::durable();
    let letters = || operator.queue_declare("site-letters".into(), durable, Default::default());
    letters().await.expect("a queue");
    for queue in ["rejects", "letters"] {
        queues.send(queue, &numbered(8, Some("k"))).await.expect("they are stored");
        for first in [0, 4] {
            let consumer = subscribe(&*queues, queue, LEASE).await;
            for number in first..first + 4 {
                let claimed = claim(&*consumer, 1).await;
                assert_eq!((&claimed[0].message.body[..], claimed[0].attempt), (&[number][..], 1));
                finish(&*consumer, &claimed).await;
            }
            consumer.close().await;
        }
    }
    assert_eq!(letters().await.expect("a queue").message_count(), 0);
}

async fn a_full_queue_tells_what_it_has_stored(queues: &dyn MessageQueues) {
    let messages = numbered(250, None);
    let mut stored = BTreeSet::new();
    // RabbitMQ notices the limit only after some more messages.
    for (index, batch) in messages.chunks(50).enumerate() {
        let positions = match queues.send("rejects-some", batch).await {
            Ok(_) => (0..50).collect(),
            Err(error) => error.stored().to_vec(),
        };
        stored.extend(positions.into_iter().map(|it| vec![(50 * index + it) as u8]));
    }
    let keyed = queues.send("rejects-some", &numbered(250, Some("k"))).await;
    let keyed = keyed.expect_err("the queue is full").stored().to_vec();
    assert!(keyed.len() >= 100 && keyed.iter().copied().eq(0..keyed.len()), "{keyed:?}");
    assert!((100..250).contains(&stored.len()));
    let counts = queues.counts(&group("rejects-some")).await.expect("the counts");
    assert_eq!(counts.map(|it| it.ready as usize), Some(stored.len() + keyed.len()));
}

async fn a_long_delay_with_a_key_obeys_the_url(server: &Deployment) {
    let batch = [Message::new("now"), Message::new("a").key("k").delay(Duration::from_secs(3600))];
    open(&server.url()).await.send("warned", &batch).await.expect("a warning is enough");
    let limited = open(&format!("{}?keyed-delay-max=1m", server.url())).await;
    let error = limited.send("later", &batch).await.expect_err("it is refused");
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert!(error.next_step().is_some_and(|hint| hint.contains("keyed-delay-max=1day")));
    let queues = open(&format!("{}?keyed-delay-max=1day", server.url())).await;
    queues.send("later", &batch).await.expect("they are stored");
    let counts = queues.counts(&group("later")).await.expect("the counts");
    assert_eq!(counts.map(|it| it.unfinished()), Some(2));
}

async fn a_silent_queue_gets_a_hint(node: &RabbitMqCluster) {
    let queues = open(&node.deployment.url()).await;
    let consumer = subscribe(&*queues, "silent", LEASE).await;
    let process = "'%2F_althing:silent:default:keyed'";

    node.control(0, &["eval", &format!("sys:suspend({process}).")]);
    let error = consumer.claim(1, Duration::ZERO).await.expect_err("the queue does not answer");
    node.control(0, &["eval", &format!("sys:resume({process}).")]);
    assert!(error.next_step().is_some_and(|hint| hint.contains("without a leader")), "{error:?}");
}

async fn a_backlog_drains_during_an_alarm(node: &RabbitMqCluster) {
    let queues = open(&node.deployment.url()).await;
    let retry = Duration::from_millis(1);
    let dead = || Outcome::Dead { reason: "bad".to_owned(), result: None };
    let keyed = numbered(10, Some("k"));
    let plain = numbered(10, None);
    queues.send("alarm-keyed", &keyed).await.expect("they are stored");
    queues.send("alarm-plain", &plain).await.expect("they are stored");
    let mut consumer = subscribe(&*queues, "alarm-keyed", LEASE).await;
    finish(&*consumer, &claim(&*consumer, 1).await).await;

    node.control(0, &["set_vm_memory_high_watermark", "absolute", "1MB"]);
    sleep(Duration::from_secs(2)).await;
    for number in 1..9 {
        let mut claimed = claim(&*consumer, 1).await;
        if number == 3 {
            settle(&*consumer, &claimed, Outcome::Retry { delay: retry }).await;
            claimed = claim(&*consumer, 1).await;
            assert_eq!(claimed[0].attempt, 2);
        } else if number == 5 {
            // The record does not show this lease, so the successor must not rely on it.
            let start = Instant::now();
            consumer = subscribe(&*queues, "alarm-keyed", LEASE).await;
            claimed = claim(&*consumer, 1).await;
            assert!(start.elapsed() >= LEASE, "the former holder may still work");
        }
        assert_eq!(claimed[0].message.body, [number]);
        finish(&*consumer, &claimed).await;
    }
    settle(&*consumer, &claim(&*consumer, 1).await, dead()).await;
    let other = subscribe(&*queues, "alarm-plain", LEASE).await;
    settle(&*other, &claim(&*other, 1).await, dead()).await;
    settle(&*other, &claim(&*other, 1).await, Outcome::Retry { delay: retry }).await;
    let rest = claim(&*other, 9).await;
    assert_eq!(rest.iter().map(|it| it.attempt).sum::<u32>(), 10);
    finish(&*other, &rest).await;

    node.control(0, &["set_vm_memory_high_watermark", "0.9"]);
    for queue in ["alarm-keyed", "alarm-plain"] {
        let start = Instant::now();
        let name = group(queue);
        let counts = async || queues.counts(&name).await.ok().flatten();
        while counts().await.map(|it| (it.dead, it.unfinished())) != Some((1, 0)) {
            assert!(start.elapsed() < TEST_TIMEOUT, "{queue}: {:?}", counts().await);
            sleep(Duration::from_millis(100)).await;
        }
    }
}

fn numbered(count: u8, key: Option<&str>) -> Vec<Message> {
    let message = |number| key.into_iter().fold(Message::new(vec![number]), Message::key);
    (0..count).map(message).collect()
}
