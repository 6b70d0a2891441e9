//! Tokens of the SQL engines after a logical restore, and the migration that makes them grow.

use althing::schema::{Dialect, Migration, Part, Series};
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
    let released = include_str!("released/postgres_locks_5.sql");
    let user = "CREATE ROLE app LOGIN; GRANT USAGE ON althing_numbers TO app;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app;
        ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC";
    administer(&server, &(released.replace("{prefix}", "althing") + user)).await;
    upgrade_and_forget(&server, "ALTER SEQUENCE althing_numbers RESTART").await;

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
    let user = "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app";
    administer(&server, user).await;
    let statements = include_str!("released/mysql_locks_2.sql");
    let migrations = vec![Migration { version: 2, statements }];
    let released = Series { dialect: Dialect::MySql, part: Part::Locks, migrations };
    released.run(&mut server.url().parse().expect("a URL")).await.expect("it is installed");
    upgrade_and_forget(&server, "DELETE FROM althing_numbers").await;
}

/// Starts on the released tables, with the user `app`, who may not migrate.
async fn upgrade_and_forget(server: &Deployment, forget_numbers: &str) {
    let limited = server.url().replace("postgres@", "app@").replace("root@", "app@");
    let older = connect(&limited).await;
    assert_eq!(older.guarantees().weaknesses[0].word, "old-routines");
    let held = older.lock("held").acquire().await.expect("the lock is free");
    let mut tokens = vec![draw(&older).await];

    connect(&server.url()).await;
    let newer = connect(&limited).await;
    assert_eq!(newer.guarantees().weaknesses, []);
    tokens.push(draw(&newer).await);
    tokens.push(draw(&older).await);
    let revision = newer.kv().put("key", "").await.expect("a write");
    administer(server, forget_numbers).await;
    tokens.push(draw(&newer).await);
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    administer(server, forget_numbers).await;
    assert!(newer.kv().put("key", "").await.expect("a write") > revision);
    held.release().await.expect("the lock outlasts the migration");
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
