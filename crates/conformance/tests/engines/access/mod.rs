//! How clients reach each engine: URLs, TLS, permissions, connection limits and replaced stores.

#[cfg(feature = "servers")]
mod blocked;
#[cfg(feature = "servers")]
mod failovers;
#[cfg(feature = "servers")]
mod logins;
mod migrations;
#[cfg(feature = "servers")]
mod replaced;
#[cfg(feature = "servers")]
mod rights;
mod secrets;
#[cfg(feature = "servers")]
mod settings;
#[cfg(feature = "servers")]
mod tls;
mod tokens;
#[cfg(feature = "servers")]
mod topologies;
mod urls;

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use althing::transaction::Connection as _;
use althing::{Althing, ErrorKind};
use althing_conformance::retry;
use althing_conformance::{Deployment, TEST_TIMEOUT, connect};
use tempfile::TempDir;
use tokio_postgres::NoTls;

/// Connects, takes a lock and releases it.
async fn lock_once(url: &str) -> Result<(), ErrorKind> {
    let locked =
        async { Althing::connect(url).await?.lock("lock").acquire().await?.release().await };
    locked.await.inspect_err(|error| println!("{url}: {error:?}")).map_err(|error| error.kind())
}

/// Hands a lock from one client to another, which keeps it beyond its lease, and passes a message.
async fn lock_and_deliver(url: &str) {
    let lease = Duration::from_secs(4);
    let first = connect(url).await;
    let second = connect(url).await;
    let held = first.lock("lock").acquire().await.expect("it is free");
    let release = async {
        tokio::time::sleep(lease / 10).await;
        held.release().await.expect("it is held");
    };
    let (next, ()) =
        tokio::join!(second.lock("lock").acquire().lease(lease).wait(TEST_TIMEOUT), release);
    let next = next.expect("it is released");
    tokio::time::sleep(lease / 2).await;
    let later = second.lock("later").acquire().lease(lease).await.expect("it is free");
    tokio::time::timeout(lease, later.lost()).await.expect_err("its renewals find it");
    next.release().await.expect("it is held");
    first.queue("mail").send_all(["a", "b", "c"]).await.expect("they are stored");
    let consumer = second.queue("mail").consumer().start().await.expect("it starts");
    for done in 1..=3 {
        let delivery = consumer.receive_within(TEST_TIMEOUT).await.expect("a response");
        delivery.expect("a message").done().await.expect("its lease is held");
        assert_eq!(first.queue("mail").counts().await.expect("a response").done, done);
    }
}

/// Runs statements as the administrator of PostgreSQL or MariaDB, once the server has started.
async fn administer(deployment: &Deployment, statements: &str) -> Vec<Vec<String>> {
    let url = deployment.url();
    if url.starts_with("mysql:") {
        let mut connection = retry(async || mysql_async::Conn::from_url(&url).await).await;
        return connection.run(statements).await.expect(statements);
    }
    let (mut client, connection) = retry(async || tokio_postgres::connect(&url, NoTls).await).await;
    tokio::spawn(connection);
    client.run(statements).await.expect(statements)
}

/// Waits until a query returns a row.
async fn wait_for(server: &Deployment, query: &str) {
    retry(async || administer(server, query).await.pop().ok_or(query)).await;
}

/// A folder that servers can use under their own accounts.
fn shared_folder() -> TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(0o1777))
        .expect("the test owns it");
    folder
}
