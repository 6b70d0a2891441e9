//! What is particular to the brokers: their clusters, and what an operator can delete on them.
//!
//! The cases call the engines directly, so that no retry of the library hides an answer.

mod delivery_limits;
mod durables;
mod existing;
#[cfg(feature = "kafka")]
mod kafka;
mod nats;
mod nats_site;
mod rabbitmq;
mod rabbitmq_site;

use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::queue::engine::{Claimed, ConsumerSettings, MessageQueues, Outcome, Subscription};
use althing::queue::{GroupName, Message};
use althing_conformance::servers::{self, RabbitMqCluster, SecuredKafka};
use althing_conformance::{TEST_TIMEOUT, connect, suite};
use libtest_mimic::Trial;
use tokio::time::{sleep, timeout};

/// Lists the case in a build without Kafka's client.
#[cfg(not(feature = "kafka"))]
mod kafka {
    pub(super) async fn one_broker(_: super::SecuredKafka) {
        panic!("the test needs `--features althing-conformance/kafka`");
    }
}

/// Makes a trial of each case, on servers of its own.
macro_rules! trials {
    ($($prefix:literal, $needs:literal, $start:expr, $module:ident: $($case:ident)*;)*) => {
        vec![$($(
            trial(concat!($prefix, "::", stringify!($case)), $needs, $start, $module::$case),
        )*)*]
    };
}

/// Runs the selected cases. Returns whether they passed.
pub(crate) fn run() -> bool {
    let trials = trials! {
        "nats", "nats", servers::nats, nats:
            a_group_that_lost_a_part_is_gone_until_it_is_used_again
            a_limit_that_drops_messages_stops_the_sender
            finished_messages_do_not_fill_a_stream
            no_group_inherits_a_limit_on_idle_consumers;
        "nats_2_10_cluster", "nats", servers::nats_cluster, nats:
            a_rejected_message_is_no_duplicate;
        "nats_current_cluster", "nats-current", servers::nats_current_cluster, nats:
            replicated_deliveries_arrive_on_their_first_attempt
            senders_that_race_to_create_a_queue_lose_nothing
            a_renewal_needs_the_majority;
        "nats", "nats", || Some(servers::nats_with as nats_site::Start), nats_site:
            a_site_sets_limits;
        "nats_current", "nats-current", || Some(servers::nats_current_with as nats_site::Start),
            nats_site: a_site_sets_limits;
        "nats", "nats", servers::nats, nats_site:
            a_ready_message_waits_for_no_copy_of_a_delayed_one
            waiting_keys_hold_up_no_other;
        "nats", "nats", servers::nats, existing:
            options_of_a_stream;
        "nats", "nats", servers::nats, delivery_limits:
            max_deliver_drops_no_message;
        "nats", "nats", servers::nats, durables:
            groups_share_no_durable;
        "rabbitmq", "rabbitmq", RabbitMqCluster::start_one, rabbitmq:
            one_node;
        "kafka", "kafka, openssl", SecuredKafka::start, kafka:
            one_broker;
        "nats_current", "nats-current, soak", || servers::nats_current_with(""), delivery_limits:
            max_deliver_drops_no_message;
        "nats_current", "nats-current, soak", || servers::nats_current_with(""), durables:
            groups_share_no_durable;
        "nats_2_10_cluster", "nats, soak", servers::nats_cluster, nats:
            replicated_deliveries_arrive_on_their_first_attempt
            senders_that_race_to_create_a_queue_lose_nothing
            a_renewal_needs_the_majority
            a_group_is_never_gone_while_servers_restart;
        "nats_current_cluster", "nats-current, soak", servers::nats_current_cluster, nats:
            a_limit_that_drops_messages_stops_the_sender
            a_rejected_message_is_no_duplicate
            a_group_is_never_gone_while_servers_restart;
        "rabbitmq_cluster", "rabbitmq, soak", RabbitMqCluster::start, rabbitmq:
            a_partition_gives_no_message_two_holders
            a_short_partition_gives_no_message_two_holders
            a_dead_node_returns_the_messages_of_its_consumers;
    };
    suite::run(2, trials)
}

fn trial<S: 'static>(
    name: &str,
    needs: &str,
    start: fn() -> Option<S>,
    case: impl AsyncFnOnce(S) + Send + 'static,
) -> Option<Trial> {
    suite::trial(format!("brokers::{name}"), &[needs], move || {
        let servers = start().expect("it is installed");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let case = async { timeout(8 * TEST_TIMEOUT, case(servers)).await };
        runtime.block_on(case).expect("the test finishes in time");
    })
}

async fn open(url: &str) -> Arc<dyn MessageQueues> {
    connect(url).await.engine().queues().await.expect("the queues open")
}

fn group(queue: &str) -> GroupName {
    GroupName::new(queue, GroupName::DEFAULT).expect("a valid name")
}

async fn subscribe(
    queues: &dyn MessageQueues,
    queue: &str,
    lease: Duration,
) -> Arc<dyn Subscription> {
    let settings =
        ConsumerSettings { lease, attempts_max: 5, prefetch_max: 100, retention: Duration::ZERO };
    queues.subscribe(&group(queue), &settings).await.expect("a consumer")
}

/// Claims until it has `count` messages, also after errors.
async fn claim(consumer: &dyn Subscription, count: usize) -> Vec<Claimed> {
    let start = Instant::now();
    let mut claimed = Vec::new();
    let mut failure = None;
    while claimed.len() < count {
        let found = claimed.len();
        assert!(start.elapsed() < TEST_TIMEOUT, "{found} of {count} arrived: {failure:?}");
        match consumer.claim(count - found, Duration::from_millis(100)).await {
            Ok(more) => claimed.extend(more),
            Err(error) => {
                failure = Some(error);
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
    claimed
}

async fn finish(consumer: &dyn Subscription, claimed: &[Claimed]) {
    settle(consumer, claimed, Outcome::Done { result: None }).await;
}

async fn settle(consumer: &dyn Subscription, claimed: &[Claimed], outcome: Outcome) {
    let outcomes = claimed.iter().map(|it| (it.receipt, outcome.clone()));
    let held =
        consumer.settle(&outcomes.collect::<Vec<_>>()).await.expect("the outcomes are stored");
    assert!(!held.contains(&false));
}

/// Sends a message with a key and one without, and checks that a new consumer gets both.
async fn assert_works(queues: &dyn MessageQueues, queue: &str, body: &str) {
    let messages = [Message::new(body), Message::new(body).key("key")];
    queues.send(queue, &messages).await.expect("they are stored");
    let consumer = subscribe(queues, queue, Duration::from_secs(30)).await;
    assert!(queues.has_group(&group(queue)).await.expect("an answer"));
    let mut keys = Vec::new();
    let start = Instant::now();
    while keys.len() < 2 {
        assert!(start.elapsed() < TEST_TIMEOUT, "{queue} delivers only {keys:?}");
        let claimed = claim(&*consumer, 1).await;
        finish(&*consumer, &claimed).await;
        // A repaired group can repeat what it has finished before.
        keys.extend(
            claimed
                .into_iter()
                .map(|it| it.message)
                .filter(|it| it.body == body.as_bytes())
                .map(|it| it.key),
        );
    }
    assert_ne!(keys[0], keys[1]);
    consumer.close().await;
}

async fn assert_gone(queues: &dyn MessageQueues, queue: &str) {
    assert!(!queues.has_group(&group(queue)).await.expect("an answer"), "{queue} exists");
    assert_eq!(queues.counts(&group(queue)).await.expect("an answer"), None);
}
