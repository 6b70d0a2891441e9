//! Tokens of the SQL engines after a logical restore.

use althing::{Althing, Token};
use althing_conformance::{Deployment, connect, servers};

use super::administer;

async fn draw(althing: &Althing) -> Token {
    althing.lock("lock").acquire().await.expect("the lock is free").token()
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn tokens_grow_after_a_logical_upgrade_of_postgres() {
    let server = servers::postgres().expect("it is installed");
    forget(&server, "ALTER SEQUENCE althing_numbers RESTART").await;

    let url = format!("{}?mode=advisory", server.url());
    let before = draw(&connect(&url).await).await;
    // The first advisory lock is up to a second ahead of the clock.
    tokio::time::sleep(std::time::Duration::from_millis(1200)).await;
    // Logical replication leaves out unlogged tables too.
    administer(&server, "ALTER SEQUENCE althing_numbers RESTART; DELETE FROM althing_awake").await;
    assert!(draw(&connect(&url).await).await > before);
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn tokens_grow_after_a_dump_of_only_the_schema_of_mariadb() {
    let server = servers::mysql().expect("it is installed");
    forget(&server, "DELETE FROM althing_numbers").await;
}

async fn forget(server: &Deployment, forget_numbers: &str) {
    let althing = connect(&server.url()).await;
    let mut tokens = vec![draw(&althing).await];
    let revision = althing.kv().put("key", "").await.expect("a write");
    administer(server, forget_numbers).await;
    tokens.push(draw(&althing).await);
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    administer(server, forget_numbers).await;
    assert!(althing.kv().put("key", "").await.expect("a write") > revision);
}

#[tokio::test]
async fn tokens_grow_in_an_older_copy_of_an_sqlite_file() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [file, copy] = ["file", "copy"].map(|name| format!("{}/{name}", folder.path().display()));
    let althing = connect(&format!("sqlite:{file}")).await;
    let backup = rusqlite::Connection::open(file).expect("a file");
    backup.execute("VACUUM INTO ?", [&copy]).expect("a copy");
    let before = draw(&althing).await;
    assert!(draw(&connect(&format!("sqlite:{copy}")).await).await > before);
}
