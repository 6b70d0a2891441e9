//! The line of idle consumers. They do not poll here, so a message arrives only after a call.

use std::time::Duration;

use althing::queue::{Consumer, Message};
use althing_conformance::{Deployment, Proxy, TEST_TIMEOUT, connect, eventually, servers};
use althing_testbed::clean_command;
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::timeout;

const HOUR: Duration = Duration::from_secs(3600);
/// The time after which a consumer has probably joined the line.
const JOIN_TIME: Duration = Duration::from_millis(300);

async fn start(url: &str) -> Consumer {
    let queue = connect(url).await.queue("mail");
    queue.consumer().poll(HOUR).prefetch(1).start().await.expect("it starts")
}

async fn wait_in_vain(consumer: &Consumer) {
    assert!(timeout(JOIN_TIME, consumer.receive()).await.is_err(), "the queue is empty");
}

async fn a_call_passes_those_that_do_not_answer(server: Deployment) {
    let queue = connect(&server.url()).await.queue("mail");
    let patient = start(&server.url()).await;
    let send_behind_others = async {
        let unwilling = start(&server.url()).await;
        wait_in_vain(&unwilling).await;

        let closed = start(&server.url()).await;
        wait_in_vain(&closed).await;
        closed.close().await;

        let proxy = Proxy::open(&server.addresses()[0]).await;
        let crashed = start(&server.url_through(&[proxy.address().to_string()])).await;
        wait_in_vain(&crashed).await;
        proxy.cut();
        tokio::time::sleep(JOIN_TIME).await;

        queue.send("").await.expect("stored");
        std::future::pending().await
    };

    tokio::select! {
        received = timeout(TEST_TIMEOUT, patient.receive()) => {
            received.expect("it is called").expect("the engine works").done().detach();
        }
        () = send_behind_others => {}
    }
}

async fn a_batch_calls_a_consumer_for_each_message(server: Deployment) {
    const CONSUMERS: usize = 8;
    let mut consumers = Vec::new();
    for _ in 0..CONSUMERS {
        consumers.push(start(&server.url()).await);
    }

    let send = async {
        tokio::time::sleep(JOIN_TIME).await;
        let queue = connect(&server.url()).await.queue("mail");
        queue.send_all(vec![Message::new(""); CONSUMERS]).await
    };
    let receive = try_join_all(consumers.iter().map(Consumer::receive));
    let both = timeout(TEST_TIMEOUT, async { tokio::try_join!(receive, send) }).await;
    both.expect("all are called").expect("the engine works");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis"]
async fn redis_calls_those_that_answer() {
    a_call_passes_those_that_do_not_answer(servers::redis().expect("it is installed")).await;
    a_batch_calls_a_consumer_for_each_message(servers::redis().expect("it is installed")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn postgres_calls_those_that_answer() {
    a_call_passes_those_that_do_not_answer(servers::postgres().expect("it is installed")).await;
    a_batch_calls_a_consumer_for_each_message(servers::postgres().expect("it is installed")).await;
}

fn count_scripts(server: &Deployment) -> u64 {
    let words = ["-u", &server.url(), "info", "commandstats"];
    let output = clean_command("redis-cli").args(words).output().expect("it is installed");
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, calls) = text.split_once("cmdstat_evalsha:calls=").expect("scripts have run");
    calls.split(',').next().and_then(|number| number.parse().ok()).expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis"]
async fn a_message_on_redis_does_not_wake_all_consumers() {
    const CONSUMERS: u64 = 40;
    const MESSAGES: u64 = 100;
    let server = servers::redis().expect("it is installed");
    let queue = connect(&server.url()).await.queue("mail");
    let mut workers = JoinSet::new();
    for _ in 0..CONSUMERS {
        let consumer = start(&server.url()).await;
        workers.spawn(async move {
            while let Ok(delivery) = consumer.receive().await {
                delivery.done().detach();
            }
        });
    }

    let before = count_scripts(&server);
    for done in 1..=MESSAGES {
        queue.send("").await.expect("stored");
        eventually("it waits", async || queue.counts().await.is_ok_and(|it| it.done == done)).await;
    }
    let scripts = count_scripts(&server) - before;
    assert!(scripts < MESSAGES * CONSUMERS / 2, "{scripts} scripts");
}
