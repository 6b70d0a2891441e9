//! The etcd engine behind a proxy, on a full cluster, and with many messages in flight.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::time::Duration;

use althing::queue::{Consumer, Delivery, Message};
use althing::{Althing, Queue};
use althing_conformance::servers;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::support::{Cluster, System, retry, stderr};

/// Less than the time after which a waiter that has missed its event looks again.
const HANG: Duration = Duration::from_secs(50);

pub(crate) async fn connect(endpoint: &str) -> Althing {
    retry(async || Althing::connect(&format!("etcd://{endpoint}")).await).await
}

/// Sends `count` messages, and receives them.
async fn hold(queue: &Queue, count: usize) -> (Consumer, VecDeque<Delivery>) {
    queue.send_all(vec!["x".repeat(100); count]).await.expect("they are sent");
    let consumer = queue.consumer().start().await.expect("a consumer");
    let held = join_all((0..count).map(|_| consumer.receive())).await;
    (consumer, held.into_iter().map(|it| it.expect("a message")).collect())
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs etcd-3.7"]
async fn locks_leases_and_queues_work_behind_the_grpc_proxy() {
    let proxy = servers::etcd_proxy().expect("it is installed");
    let endpoint = &proxy.addresses()[0];
    let althing = connect(endpoint).await;
    let take_turns = async |_| {
        let lock = connect(endpoint).await.lock("report");
        for _ in 0..5 {
            let guard = lock.acquire().await.expect("its turn");
            sleep(Duration::from_millis(50)).await;
            guard.release().await.expect("it is held");
        }
    };
    let outlast_the_lease = async {
        let lease = Duration::from_secs(5);
        let guard = althing.lock("long").acquire().lease(lease).await.expect("it is free");
        assert!(timeout(lease * 6 / 5, guard.lost()).await.is_err(), "the lease is renewed");
    };
    let pass_messages = async {
        let queue = althing.queue("mail");
        let consumer = queue.consumer().start().await.expect("a consumer");
        for _ in 0..60 {
            let passed = tokio::try_join!(consumer.receive(), queue.send("hello"));
            passed.expect("a message").0.done().await.expect("it is held");
        }
    };
    let turns = join_all((0..4).map(take_turns));
    let all = async { tokio::join!(turns, outlast_the_lease, pass_messages) };
    timeout(HANG, all).await.expect("nothing hangs");
}

#[tokio::test]
async fn only_one_connection_waits_for_an_endpoint_that_hangs() {
    let cluster = Cluster::start(1, &[]);
    connect(&cluster.endpoints()).await;
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("it is bound");

    let althing = connect(&format!("{address},{}?timeout_ms=15000", cluster.endpoints())).await;
    let lock = althing.lock("report");
    let guard = lock.acquire().lease(Duration::from_secs(60)).await.expect("it is free");
    let release = async {
        sleep(Duration::from_millis(500)).await;
        guard.release().await
    };
    let passed_on = tokio::try_join!(lock.acquire().into_future(), release);
    passed_on.expect("the lock passes on").0.release().await.expect("it is held");

    silent.set_nonblocking(true).expect("it is open");
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
}

#[tokio::test]
async fn the_history_of_a_message_does_not_grow_with_those_in_flight() {
    let cluster = Cluster::start(1, &[]);
    let althing = connect(&cluster.endpoints()).await;
    let size = async || cluster.servers[0].status().await.expect("it runs").db_size;
    let history = async |in_flight: usize, rounds: i64| {
        let queue = althing.queue(&format!("q{in_flight:03}"));
        let (consumer, mut held) = hold(&queue, in_flight).await;
        let before = size().await;
        for _ in 0..rounds {
            queue.send("x".repeat(100)).await.expect("it is sent");
            held.push_back(consumer.receive().await.expect("a message"));
            held.pop_front().expect("a delivery").done().await.expect("it is held");
        }
        let counts = queue.counts().await.expect("the counts");
        assert_eq!((counts.leased, counts.done), (in_flight as u64, rounds as u64));
        let bytes = (size().await - before) / rounds;
        join_all(held.into_iter().map(Delivery::done)).await;
        bytes
    };
    let one = history(1, 20).await;
    let in_flight = if althing_testbed::is_soak() { 500 } else { 100 };
    let many = history(in_flight, in_flight as i64 + 10).await;
    println!("a message leaves {one} bytes with 1 in flight, and {many} with {in_flight}");
    assert!(0 < many && many <= 2 * one);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_has_filled_the_quota_can_be_emptied() {
    let cluster = Cluster::start(1, &["--quota", "1000000"]);
    let queue = connect(&cluster.endpoints()).await.queue("mail");
    queue.send(Message::new("").id("first")).await.expect("there is room");
    for size in [100_000, 1000, 0] {
        while queue.send(vec![0; size]).await.is_ok() {}
    }
    assert!(queue.send("").await.expect_err("there is no room").is_full());

    assert!(queue.cancel("first").await.expect("it needs no room"));
    assert!(queue.purge().await.expect("it needs no room") > 0);
    assert_eq!(queue.counts().await.expect("the counts").ready, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn services_outlast_a_full_althing() {
    outlast_a_full_cluster(System::althing(), Duration::from_secs(1)).await;
}

/// The outage is longer than the time for which any error of a server is retried.
#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs etcd, soak"]
async fn services_outlast_a_full_etcd() {
    outlast_a_full_cluster(System::etcd(), Duration::from_secs(40)).await;
}

async fn outlast_a_full_cluster(system: System, outage: Duration) {
    let set_alarm = async |action: AlarmAction| {
        let alarm = AlarmType::Nospace.into();
        let request = AlarmRequest { action: action.into(), member_id: 1, alarm };
        MaintenanceClient::new(system.channel()).alarm(request).await.expect("it is allowed");
    };
    let althing = connect(&system.endpoint).await;
    let [mail, junk] = ["mail", "junk"].map(|name| althing.queue(name));
    tokio::try_join!(mail.send("kept\n"), junk.send("junk")).expect("there is room");
    let guard = althing.lock("job").acquire().await.expect("it is free");
    set_alarm(AlarmAction::Activate).await;

    let worker = system.start(&["queue", "run", "mail", "--", "cat"]);
    let cron = system.start(&["cron", "tick", "* * * * * *", "--", "echo", "tick"]);
    assert!(mail.send("more").await.expect_err("there is no room").is_full());
    mail.create().await.expect("it exists");
    assert_eq!(system.prints(&["queue", "peek", "mail"]).lines().count(), 1);
    let warning = stderr(&system.run(&["queue", "peek", "mail"]));
    assert!(warning.contains("its storage quota is exceeded"), "{warning}");
    junk.delete().await.expect("deleting needs no room");
    sleep(outage).await;
    guard.release().await.expect("renewing and releasing need no room");

    set_alarm(AlarmAction::Deactivate).await;
    assert_eq!([worker.line(), cron.line()], ["kept", "tick"]);
}
