//! RabbitMQ with partitions, dead nodes, broken connections and deleted queues.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing::queue::engine::{Claimed, Subscription};
use althing::queue::{GroupName, Message};
use althing_conformance::servers::RabbitMqCluster;
use althing_conformance::{Deployment, Proxy};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{assert_gone, assert_works, claim, finish, group, open, rabbitmq_site, subscribe};

const LEASE: Duration = Duration::from_secs(12);

/// The cases share a node, because it takes long to start.
pub(super) async fn one_node(node: RabbitMqCluster) {
    let server = &node.deployment;
    tokio::join!(
        a_broken_connection_gives_no_message_two_holders(server),
        a_group_that_lost_a_part_is_gone_until_it_is_used_again(server),
        a_consumer_that_stops_costs_no_other_message_an_attempt(server),
        a_message_on_its_way_to_a_stopping_consumer_keeps_its_attempts(server),
        super::delivery_limits::own_queues_are_refused_on_version_3(server),
    );
    tokio::join!(
        an_interrupted_takeover_leaves_one_message(server),
        an_idle_group_outlives_the_exchange_of_its_queue(server),
        super::delivery_limits::the_delivery_limit_drops_no_message(server),
        super::delivery_limits::retries_outlast_the_consumer_timeout(server),
        super::existing::options_of_a_queue(server),
        super::existing::a_dead_message_takes_no_other_to_the_delivery_limit(server),
        rabbitmq_site::all_consumers_count_and_an_idle_one_gets_the_keys(server),
    );
    rabbitmq_site::under_policies_and_alarms(&node).await;
}

async fn a_broken_connection_gives_no_message_two_holders(server: &Deployment) {
    let proxy = Proxy::open(&server.addresses()[0]).await;
    let first = server.url_through(&[proxy.address().to_string()]);
    let pairs = Pair::start_both(&first, &server.url()).await;
    assert_one_holder(pairs, async { proxy.cut() }).await;
}

/// The connection that gets a message back from the broker breaks after each number of frames.
async fn an_interrupted_takeover_leaves_one_message(server: &Deployment) {
    let queues = open(&server.url()).await;
    let rounds = (3..8).map(async |frames| {
        let queue = format!("taken{frames}");
        let connect = async || {
            let proxy = Proxy::open(&server.addresses()[0]).await;
            let url = server.url_through(&[proxy.address().to_string()]);
            (subscribe(&*open(&url).await, &queue, LEASE).await, proxy)
        };
        queues.send(&queue, &[Message::new("a")]).await.expect("it is stored");
        let (first, first_proxy) = connect().await;
        claim(&*first, 1).await;
        let (second, second_proxy) = connect().await;
        assert!(second.claim(1, Duration::ZERO).await.expect("it connects").is_empty());
        second_proxy.cut_after(frames);
        first_proxy.cut();
        second_proxy.wait_until_cut().await;
        let third = subscribe(&*queues, &queue, LEASE).await;
        finish(&*third, &claim(&*third, 1).await).await;
        let counts = queues.counts(&group(&queue)).await.expect("the counts");
        assert_eq!(counts.map(|it| it.unfinished()), Some(0), "cut after {frames} frames");
    });
    join_all(rounds).await;
}

/// A sender or another group creates the exchange again, and knows nothing of the idle group.
async fn an_idle_group_outlives_the_exchange_of_its_queue(server: &Deployment) {
    let queues = open(&server.url()).await;
    let (_connection, operator) = operate(server).await;
    let groups = ["idle", "busy"].map(|name| GroupName::new("fans", name).expect("a valid name"));
    for name in &groups {
        queues.create_group(name).await.expect("a new group");
    }
    for (round, exchange) in (1..).zip(["althing:fans", "althing:fans", "althing:fans::groups"]) {
        operator.exchange_delete(exchange.into(), Default::default()).await.expect("deleted");
        if round == 2 {
            queues.create_group(&groups[1]).await.expect("it is complete again");
        }
        queues.send("fans", &[Message::new("a")]).await.expect("it is stored");
        for name in &groups {
            let counts = queues.counts(name).await.expect("the counts");
            assert_eq!(counts.map(|it| it.ready), Some(round), "{name} without {exchange}");
            if round == 2 {
                queues.create_group(name).await.expect("it has both bindings again");
            }
        }
    }
}

pub(super) async fn operate(server: &Deployment) -> (lapin::Connection, lapin::Channel) {
    let connection = lapin::Connection::connect(&server.url(), Default::default()).await;
    let connection = connection.expect("it connects");
    let channel = connection.create_channel().await.expect("a channel");
    (connection, channel)
}

async fn a_group_that_lost_a_part_is_gone_until_it_is_used_again(server: &Deployment) {
    let queues = open(&server.url()).await;
    let (_connection, operator) = operate(server).await;
    let parts = ["", ":default", ":default:ready", ":default:keyed", ":default:state"];
    for (index, part) in parts.into_iter().enumerate() {
        let queue = format!("q{index}");
        assert_works(&*queues, &queue, "before").await;
        // Deleting succeeds also if the name is of the other kind.
        let name = format!("althing:{queue}{part}");
        operator.queue_delete(name.as_str().into(), Default::default()).await.expect("deleted");
        operator.exchange_delete(name.into(), Default::default()).await.expect("deleted");
        assert_gone(&*queues, &queue).await;
        assert_works(&*queues, &queue, "after").await;
    }
}

/// A consumer that stays open gets another message for each one that it finishes.
async fn a_consumer_that_stops_costs_no_other_message_an_attempt(server: &Deployment) {
    let queues = open(&server.url()).await;
    queues.send("stops", &vec![Message::new("work"); 100]).await.expect("they are stored");
    for round in 0..5 {
        let consumer = subscribe(&*queues, "stops", LEASE).await;
        let mut claimed = claim(&*consumer, 3).await;
        // More claims than a channel has consumers.
        for _ in 0..12 {
            claimed.extend(claim(&*consumer, 1).await);
        }
        finish(&*consumer, &claimed[..1]).await;
        if round == 0 {
            // It hands on what it does not claim.
            sleep(Duration::from_secs(2)).await;
        }
        finish(&*consumer, &claimed[1..]).await;
        consumer.close().await;
        assert!(claimed.iter().all(|it| it.attempt == 1));
    }
    let consumer = subscribe(&*queues, "stops", LEASE).await;
    assert!(claim(&*consumer, 25).await.iter().all(|it| it.attempt == 1));
}

async fn a_message_on_its_way_to_a_stopping_consumer_keeps_its_attempts(server: &Deployment) {
    let queues = open(&server.url()).await;
    let proxy = Proxy::open(&server.addresses()[0]).await;
    let url = server.url_through(&[proxy.address().to_string()]);
    let stopping = subscribe(&*open(&url).await, "late", LEASE).await;
    assert!(stopping.claim(1, Duration::ZERO).await.expect("it connects").is_empty());

    // The consumer reads that the queue is empty, and cancels before the message reaches it.
    let delay = Duration::from_millis(500);
    let send_behind_the_reply = async {
        sleep(delay).await;
        queues.send("late", &[Message::new("a")]).await.expect("it is stored");
        proxy.slow_down(delay);
        sleep(delay).await;
        proxy.heal();
    };
    proxy.mute();
    tokio::join!(stopping.close(), send_behind_the_reply);

    let next = subscribe(&*queues, "late", LEASE).await;
    assert_eq!(claim(&*next, 1).await[0].attempt, 1);
}

pub(super) async fn a_partition_gives_no_message_two_holders(cluster: RabbitMqCluster) {
    partition(cluster, 600).await;
}

/// The renewals succeed again afterwards, although the queue has given the messages away.
pub(super) async fn a_short_partition_gives_no_message_two_holders(cluster: RabbitMqCluster) {
    partition(cluster, 1).await;
}

async fn partition(cluster: RabbitMqCluster, seconds: u32) {
    let urls = node_urls(&cluster).await;
    let pairs = Pair::start_both(&urls[2], &urls[0]).await;
    let cluster = Arc::new(cluster);
    let minority = open(&urls[2]).await;
    let cut = async {
        let cluster = cluster.clone();
        tokio::task::spawn_blocking(move || cluster.cut_off(2, seconds)).await.expect("it is cut");
        assert!(minority.has_group(&group("keyed")).await.unwrap_or(true));
    };
    assert_one_holder(pairs, cut).await;
}

pub(super) async fn a_dead_node_returns_the_messages_of_its_consumers(
    mut cluster: RabbitMqCluster,
) {
    let urls = node_urls(&cluster).await;
    let queues = open(&urls[0]).await;
    queues.send("q", &vec![Message::new("work"); 20]).await.expect("they are stored");
    let doomed = subscribe(&*open(&urls[2]).await, "q", LEASE).await;
    // It holds the rest of a batch, and more single messages than a channel has consumers.
    let batch = claim(&*doomed, 3).await;
    for _ in 0..12 {
        claim(&*doomed, 1).await;
    }
    finish(&*doomed, &batch[..1]).await;
    sleep(Duration::from_secs(4)).await;
    cluster.deployment.nodes()[2].kill();
    let survivor = subscribe(&*queues, "q", LEASE).await;
    claim(&*survivor, 19).await;
    let counts = queues.counts(&group("q")).await.expect("the counts");
    assert_eq!(counts.map(|it| it.leased), Some(19));
}

/// Returns the URL of each node, when all accept connections.
async fn node_urls(cluster: &RabbitMqCluster) -> Vec<String> {
    let addresses = cluster.deployment.addresses();
    for address in &addresses {
        // Three nodes on a busy machine can take longer than `connect` waits.
        while tokio::net::TcpStream::connect(address).await.is_err() {
            sleep(Duration::from_millis(200)).await;
        }
    }
    addresses.chunks(1).map(|address| cluster.deployment.url_through(address)).collect()
}

/// A consumer that holds a message, and one that waits for it.
struct Pair {
    first: Arc<dyn Subscription>,
    held: Claimed,
    second: Arc<dyn Subscription>,
}

impl Pair {
    /// Returns a pair for a message with a key, and one for a message without. The queues have
    /// their leaders on the node of the `second` URL.
    async fn start_both(first: &str, second: &str) -> Vec<Self> {
        let near = open(second).await;
        let far = open(first).await;
        let mut pairs = Vec::new();
        for (queue, message) in
            [("keyed", Message::new("a").key("k")), ("plain", Message::new("a"))]
        {
            near.send(queue, &[message]).await.expect("it is stored");
            let first = subscribe(&*far, queue, LEASE).await;
            let held = claim(&*first, 1).await.remove(0);
            let second = subscribe(&*near, queue, LEASE).await;
            assert!(second.claim(1, Duration::ZERO).await.expect("it connects").is_empty());
            pairs.push(Self { first, held, second });
        }
        pairs
    }

    /// Renews as the library does, and returns when the holder stops.
    async fn hold(&self) {
        let mut deadline = Instant::now() + LEASE * 7 / 10;
        loop {
            let start = Instant::now();
            let receipts = [self.held.receipt];
            match timeout_at(deadline, self.first.renew(&receipts)).await {
                Ok(Ok(held)) if held[0] => deadline = start + LEASE * 7 / 10,
                Ok(Err(_)) if start < deadline => {}
                _ => return,
            }
            sleep_until(deadline.min(start + LEASE / 4)).await;
        }
    }
}

/// Checks that the first consumers stop before the second ones get the messages.
async fn assert_one_holder(pairs: Vec<Pair>, fault: impl Future<Output = ()>) {
    let checks = pairs.iter().map(async |pair| {
        let key = &pair.held.message.key;
        let mut claiming = pin!(claim(&*pair.second, 1));
        let taken = tokio::select! {
            () = pair.hold() => claiming.await,
            _ = &mut claiming => panic!("two holders of the message with the key {key:?}"),
        };
        assert!(taken[0].attempt == 2 && taken[0].receipt.token > pair.held.receipt.token);
    });
    tokio::join!(join_all(checks), fault);
}
