//! How clients reach each engine: URLs, TLS, permissions, connection limits and replaced stores.

mod blocked;
mod migrations;
mod replaced;
mod rights;
mod secrets;
mod settings;
mod tls;
mod tokens;
mod topologies;
mod urls;

use std::os::unix::fs::PermissionsExt as _;

use althing::transaction::Connection as _;
use althing::{Althing, ErrorKind};
use althing_conformance::Deployment;
use althing_conformance::bank::retry;
use tempfile::TempDir;
use tokio_postgres::NoTls;

/// Connects, takes a lock and releases it.
async fn lock_once(url: &str) -> Result<(), ErrorKind> {
    let locked =
        async { Althing::connect(url).await?.lock("lock").acquire().await?.release().await };
    locked.await.inspect_err(|error| println!("{url}: {error:?}")).map_err(|error| error.kind())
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
