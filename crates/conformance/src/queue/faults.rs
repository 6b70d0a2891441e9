//! The queue contract while consumers, producers and servers are stopped and killed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use althing::Queue;
use althing::queue::engine::{ConsumerSettings, LEASE_EXPIRED_REASON, Outcome};
use althing::queue::{Counts, Feature, GroupName, Message, Record, State};
use futures_util::TryStreamExt as _;
use rustix::process::Signal;
use tokio::time::sleep;

use super::child::{BATCH, KEYS, Report, numbered};
use super::{Context, is_soak, receive, receives_nothing, start, text};
use crate::suite::does_not_apply;
use crate::{Deployment, Node, TEST_TIMEOUT};

pub(super) async fn a_stopped_consumer_cannot_complete_what_another_took_over(context: Context) {
    let queue = context.queue().await;
    queue.send("contested").await.expect("it is stored");
    if !context.has_processes {
        return without_renewals(&context, &queue).await;
    }
    let report = Report::new();
    let stopped = report.spawn("hold", &context);
    let token: u64 = report.wait_for("holds", 1).await.parse().expect("a token");
    stopped.signal(Signal::STOP);
    let consumer = start(queue.consumer().lease(context.short_lease())).await;
    let taken = receive(&consumer).await;
    assert!(taken.attempt() == 2 && taken.token().number() > token);
    stopped.signal(Signal::CONT);
    assert_eq!(report.wait_for("completed", 1).await, "Err(Lost)");
    drop(stopped);
    context.expect_counts(&queue, Counts { leased: 1, ..Counts::default() }).await;
    taken.release().await.expect("the new holder still has the message");
    receive(&consumer).await.done().await.expect("the lease is held");
    context.expect_counts(&queue, Counts { done: 1, ..Counts::default() }).await;
}

/// Claims through the engine itself, which renews nothing.
async fn without_renewals(context: &Context, queue: &Queue) {
    let engine = context.connect().await.engine().queues().await.expect("the queues open");
    let lease = context.guarantees.lease.0;
    let retention = Duration::ZERO;
    let settings = ConsumerSettings { lease, attempts_max: 2, prefetch_max: 1, retention };
    let name = GroupName::new(context.name, GroupName::DEFAULT).expect("a valid name");
    let stopped = engine.subscribe(&name, &settings).await.expect("a consumer");
    let receipt = stopped.claim(1, lease).await.expect("claimed")[0].receipt;
    let consumer = start(queue.consumer()).await;
    let taken = receive(&consumer).await;
    assert!(taken.attempt() == 2 && taken.token() > receipt.token);
    assert_eq!(stopped.renew(&[receipt]).await.expect("answered"), [false]);
    let late = stopped.settle(&[(receipt, Outcome::Done { result: None })]).await;
    assert_eq!(late.expect("answered"), [false]);
    taken.done().await.expect("the new holder still has the message");
}

pub(super) async fn a_message_that_kills_its_consumers_ends_among_the_dead(context: Context) {
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let queue = context.queue().await;
    let report = Report::new();
    queue.send("killer").await.expect("it is stored");
    for attempt in 1..=2 {
        let _killed_on_drop = report.spawn("hold", &context);
        report.wait_for("holds", attempt).await;
    }
    let consumer = start(queue.consumer().attempts(2).lease(context.short_lease())).await;
    while queue.counts().await.expect("the counts").dead == 0 {
        receives_nothing(&consumer, Duration::from_millis(300)).await;
    }
    let dead: Vec<Record> = queue.dead().try_collect().await.expect("the dead are listed");
    let state = State::Dead { reason: LEASE_EXPIRED_REASON.to_owned() };
    assert_eq!((dead.len(), dead[0].attempts, &dead[0].state), (1, 2, &state));
}

pub(super) async fn a_crash_makes_only_the_message_dead_that_causes_it(context: Context) {
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let queue = context.queue().await;
    let report = Report::new();
    queue.send_all(["a", "killer", "b", "c"]).await.expect("they are stored");
    let mut consumer = report.spawn("crash", &context);
    while queue.counts().await.is_ok_and(|counts| counts.dead == 0 || counts.unfinished() > 0) {
        if consumer.try_wait().expect("it is a child").is_some() {
            consumer = report.spawn("crash", &context);
        }
        sleep(Duration::from_millis(200)).await;
    }
    let dead: Vec<Record> = queue.dead().try_collect().await.expect("the dead are listed");
    let dead: Vec<_> = dead.iter().map(|it| (&it.message.body[..], it.attempts)).collect();
    assert_eq!(dead, [(&b"killer"[..], 3)]);
    assert!(report.lines("crashes").len() <= 3);
}

pub(super) async fn consumers_go_on_after_a_server_restart(
    context: Context,
    servers: &mut Deployment,
) {
    if servers.nodes().is_empty() {
        does_not_apply("the suite has started no server");
    }
    let queue = context.queue().await;
    let consumer = start(queue.consumer().lease(context.short_lease())).await;
    queue.send("before").await.expect("it is stored");
    receive(&consumer).await.done().await.expect("the lease is held");
    let unread = queue.group("unread");
    unread.create().await.expect("a new group");
    wait_until_groups_are_durable(&context).await;
    let restart = async {
        sleep(Duration::from_millis(200)).await;
        servers.nodes().iter_mut().for_each(Node::kill);
        servers.nodes().iter_mut().for_each(Node::start);
        send_until_stored(&queue, vec![Message::new("after").id("after")]).await;
    };
    // The consumer waits while the server dies.
    let (delivery, ()) = tokio::join!(consumer.receive(), restart);
    assert_eq!(text(&delivery.expect("the consumer reconnects")), "after");
    assert_eq!(text(&receive(&start(unread.consumer()).await).await), "after");
}

/// RabbitMQ saves the name of a new queue half a second late. After a kill in that time, the queue
/// is empty and never gets a leader.
async fn wait_until_groups_are_durable(context: &Context) {
    if context.url.starts_with("amqp") {
        sleep(Duration::from_secs(3)).await;
    }
}

async fn send_until_stored(queue: &Queue, messages: Vec<Message>) {
    let start = Instant::now();
    while let Err(error) = queue.send_all(messages.clone()).await {
        assert!(start.elapsed() < 2 * TEST_TIMEOUT, "{error:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Kills the producer, one of two consumers or a server, a hundred times.
pub(super) async fn a_hundred_kills_lose_nothing(context: Context, servers: &mut Deployment) {
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let queue = context.queue().await;
    let report = Report::new();
    let roles = ["produce", "apply", "apply"];
    let mut children = roles.map(|role| report.spawn(role, &context));
    report.wait_for("applied", 1).await;
    wait_until_groups_are_durable(&context).await;

    // A server takes seconds to restart.
    let server_kill_interval = if is_soak() { 10 } else { 45 };
    for kill in 1..=100 {
        sleep(Duration::from_millis(rand::random_range(10..120))).await;
        let nodes = servers.nodes();
        if kill % server_kill_interval == 0 && !nodes.is_empty() {
            let node = &mut nodes[rand::random_range(0..nodes.len())];
            node.kill();
            node.start();
            // The time that the server takes to start does not count against the producer.
            drop(crate::connect(&context.url).await);
            report.wait_for("sent", report.lines("sent").len() + 3).await;
        } else {
            let child = rand::random_range(0..roles.len());
            children[child].kill();
            children[child] = report.spawn(roles[child], &context);
        }
    }
    report.wait_for("sent", report.lines("sent").len() + 3).await;
    children[0].kill();
    assert_nothing_is_lost(&context, &queue, &report).await;
}

/// Takes each of three nodes away in turn, so that every leader is among them. The same producer
/// and consumers must work meanwhile.
pub(super) async fn a_cluster_works_without_any_node(
    context: Context,
    servers: &mut Deployment,
    take_away: fn(&mut Node),
    bring_back: fn(&mut Node),
) {
    if servers.nodes().len() != 3 {
        does_not_apply("it is no cluster of three");
    }
    let queue = context.queue().await;
    let report = Report::new();
    let mut children = ["produce", "apply", "apply"].map(|role| report.spawn(role, &context));
    wait_for_new_messages(&report).await.expect("the whole cluster works");
    for (index, node) in servers.nodes().iter_mut().enumerate() {
        take_away(node);
        let recovery = wait_for_new_messages(&report).await;
        bring_back(node);
        println!("without node {index}: {:?}", recovery.expect("two nodes work"));
        // The node must catch up before the next one goes.
        sleep(TEST_TIMEOUT / 3).await;
        wait_for_new_messages(&report).await.expect("the node is back");
    }
    children[0].kill();
    assert_nothing_is_lost(&context, &queue, &report).await;
}

/// Returns the time until a batch that is sent from now on is applied.
async fn wait_for_new_messages(report: &Report) -> Result<Duration, String> {
    let start = Instant::now();
    let first = (report.lines("sent").len() as u64 + 1) * BATCH;
    while start.elapsed() < 3 * TEST_TIMEOUT {
        let applied = report.lines("applied");
        if (first..first + BATCH).all(|number| applied.contains(&number.to_string())) {
            return Ok(start.elapsed());
        }
        sleep(Duration::from_millis(200)).await;
    }
    let sent = report.lines("sent").len() as u64 * BATCH;
    let applied = report.lines("applied").len();
    let failures: Vec<_> = report.lines("fails").into_iter().rev().take(5).collect();
    Err(format!("{first} is not applied; {sent} are sent, {applied} applied; last: {failures:?}"))
}

/// Checks the deliveries after the producer has ended.
async fn assert_nothing_is_lost(context: &Context, queue: &Queue, report: &Report) {
    // The last producer may have stored one more batch than it reported.
    let last = report.lines("sent").len() as u64;
    let has_keys = context.supports(Feature::OrderByKey);
    send_until_stored(queue, numbered(last * BATCH, has_keys).collect()).await;
    let sent = (last + 1) * BATCH;

    let start = Instant::now();
    let applied = || report.lines("applied").into_iter().map(|it| it.parse().expect("a number"));
    while let Some(missing) = first_missing(applied().collect(), sent) {
        assert!(
            start.elapsed() < 2 * TEST_TIMEOUT,
            "{missing} of {sent} is lost: {:?}",
            queue.counts().await
        );
        sleep(Duration::from_millis(200)).await;
    }
    if has_keys {
        assert_first_deliveries_in_key_order(applied());
    }
    while queue.counts().await.map_or(true, |counts| counts.unfinished() > 0) {
        sleep(Duration::from_millis(100)).await;
    }
    let counts = queue.counts().await.expect("the counts");
    assert_eq!((counts.sent, counts.dead, counts.purged), (counts.done, 0, 0));
    if context.supports(Feature::Totals) && context.supports(Feature::Deduplication) {
        assert_eq!(counts.done, sent, "each message is done once");
    }
}

fn first_missing(applied: BTreeSet<u64>, sent: u64) -> Option<u64> {
    (0..sent).find(|number| !applied.contains(number))
}

/// An inbox drops the later deliveries, so the first ones must be in order.
fn assert_first_deliveries_in_key_order(applied: impl Iterator<Item = u64>) {
    let mut next = BTreeMap::new();
    for number in applied.filter(|number| number % 2 == 0) {
        let next = next.entry(number % KEYS).or_insert(number % KEYS);
        assert!(number <= *next, "{number} was applied before {next}");
        if number == *next {
            *next += KEYS;
        }
    }
}
