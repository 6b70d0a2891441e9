//! Servers and connections that are neither healthy nor dead.

use std::time::Duration;

use althing::outbox::Outbox;
use althing::queue::Consumer;
use althing_conformance::{Proxy, TEST_TIMEOUT, connect, eventually, servers};
use tokio::time::timeout;

use super::{administer, wait_for};

async fn receive(consumer: &Consumer) {
    let received = timeout(TEST_TIMEOUT, consumer.receive()).await.expect("a message arrives");
    received.expect("the engine works").done().await.expect("the lease is held");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_consumer_replaces_a_swallowed_listening_connection() {
    let server = servers::postgres_with(&["shared_preload_libraries=pg_stat_statements"])
        .expect("it is installed");
    administer(&server, "CREATE EXTENSION pg_stat_statements").await;
    let proxy = Proxy::open(&server.addresses()[0]).await;
    let queue = connect(&server.url_through(&[proxy.address().to_string()])).await.queue("mail");
    let consumer =
        queue.consumer().poll(Duration::from_secs(3600)).start().await.expect("it starts");
    let send = async {
        wait_for(&server, "SELECT 1 FROM pg_stat_statements WHERE query LIKE 'LISTEN%'").await;
        // The consumer looks once more after it has started to listen.
        tokio::time::sleep(Duration::from_secs(1)).await;
        proxy.hang_connections();
        connect(&server.url()).await.queue("mail").send("").await.expect("it is stored");
    };
    tokio::join!(receive(&consumer), send);
}

/// The name of a managed database moves to the new primary, and the old one keeps answering.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_relay_leaves_a_former_primary_that_is_read_only() {
    let old = servers::postgres().expect("it is installed");
    let new = servers::postgres().expect("it is installed");
    for server in [&old, &new] {
        connect(&server.url()).await;
        Outbox::open(&server.url()).await.expect("a URL").create_tables().await.expect("tables");
    }
    let name = Proxy::open(&old.addresses()[0]).await;
    let outbox =
        Outbox::open(&old.url_through(&[name.address().to_string()])).await.expect("a URL");
    let broker = althing::Althing::in_memory();
    let relay = outbox.relay(&broker).await.expect("a relay");
    let relaying = tokio::spawn(async move { relay.run().await });
    let consumer = broker.queue("mail").consumer().start().await.expect("it starts");
    let write = "INSERT INTO althing_outbox (queue, body) VALUES ('mail', '')";
    administer(&old, write).await;
    receive(&consumer).await;
    let rows = async || administer(&old, "SELECT 1 FROM althing_outbox").await;
    eventually("the row stays", async || rows().await.is_empty()).await;
    name.redirect(&new.addresses()[0]);
    administer(&old, "ALTER SYSTEM SET default_transaction_read_only = on").await;
    administer(&old, "SELECT pg_reload_conf()").await;
    administer(&new, write).await;
    receive(&consumer).await;
    relaying.abort();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_client_passes_over_a_hung_first_host() {
    let server = servers::postgres().expect("it is installed");
    let first = Proxy::open(&server.addresses()[0]).await;
    let url = server.url_through(&[format!("{},{}", first.address(), server.addresses()[0])]);
    let consumer = connect(&url).await.queue("mail").consumer().start().await.expect("it starts");
    first.stall();
    connect(&url).await.queue("mail").send("").await.expect("it is stored");
    receive(&consumer).await;
}
