//! The migrations of the tables and routines on PostgreSQL and MariaDB.

use std::time::Duration;

use althing::ErrorKind;
use althing::queue::{Message, Stage};
use althing::schema::{Dialect, Migration, Part, Series};
use althing_conformance::{Deployment, connect, servers};
use futures_util::future::join_all;

use super::{administer, lock_once};

/// Each run leaves a row, and takes long enough for other clients to arrive.
const POSTGRES: &str = "
  INSERT INTO runs VALUES (1);
  SELECT pg_sleep(0.3);
  CREATE OR REPLACE FUNCTION {prefix}_queue_schema_5() RETURNS void LANGUAGE sql AS $$ SELECT $$;";
const MYSQL: &str = "
  INSERT INTO runs VALUES (1) $$
  DO SLEEP(0.3) $$
  CREATE PROCEDURE {prefix}_queue_schema_5() SQL SECURITY INVOKER
    CALL {prefix}_queue_schema_4() $$";

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_migration_runs_once_on_postgres() {
    let deployment = servers::postgres().expect("it is installed");
    let user = "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA public TO app";
    runs_once(&deployment, Dialect::Postgres, POSTGRES, user).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn a_migration_runs_once_on_mariadb() {
    let deployment = servers::mysql().expect("it is installed");
    let user = "CREATE USER app; GRANT SELECT, EXECUTE ON app.* TO app";
    runs_once(&deployment, Dialect::MySql, MYSQL, user).await;
}

async fn runs_once(
    deployment: &Deployment,
    dialect: Dialect,
    statements: &'static str,
    user: &str,
) {
    administer(deployment, &format!("CREATE TABLE runs (run int); {user}")).await;
    let url = deployment.url();
    // These clients install the released version together, and stay while the next one arrives.
    let older = join_all((0..6).map(|_| connect(&url))).await;
    for sent in join_all(older.iter().map(async |it| it.queue("mail").send("before").await)).await {
        sent.expect("it is stored");
    }

    let released = |version| Migration { version, statements: "this must not run again" };
    let migrations = vec![
        released(1),
        released(2),
        released(3),
        released(4),
        Migration { version: 5, statements },
    ];
    let newer = Series { dialect, part: Part::Queues, migrations };
    let migrate = async |url: &str| newer.run(&mut url.parse().expect("a URL")).await;
    let limited = url.replace("postgres@", "app@").replace("root@", "app@");
    let denied = migrate(&limited).await.expect_err("the user may not migrate");
    let hint = denied.next_step().unwrap_or_default();
    assert!(
        denied.kind() == ErrorKind::Denied && hint.contains("--only queues --after 4"),
        "{denied}"
    );
    for migrated in join_all((0..6).map(|_| migrate(&url))).await {
        migrated.expect("every client starts");
    }
    migrate(&limited).await.expect("nothing is left to do");
    assert_eq!(administer(deployment, "SELECT count(*) FROM runs").await, [["1"]]);

    assert_eq!(lock_once(&url).await, Ok(()));
    connect(&url).await.queue("mail").send("after").await.expect("an older client starts");
    assert_eq!(older[0].queue("mail").counts().await.expect("the counts").ready, 7);
}

/// The rows of a dead and a ready message without IDs, as version 1 has left them.
const OLD_ROWS: &str = "
  INSERT INTO althing_queue_groups (queue, name, sent, dead) VALUES ('mail', 'default', 2, 1);
  INSERT INTO althing_queue_messages
         (group_id, position, state, ready_at, due, token, headers, body, reason{size})
  VALUES (1, 1, 'dead', '2026-01-01', NULL, 1790000000000000, '', 'dead', 'bad'{four}),
         (1, 2, 'waiting', '2026-01-01', '2026-01-01', 0, '', 'ready', NULL{four});";

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn version_1_keeps_its_messages_and_its_clients_on_postgres() {
    let deployment = servers::postgres().expect("it is installed");
    let rows = OLD_ROWS.replace("{size}", "").replace("{four}", "");
    let claim = "SELECT * FROM althing_queue_claim('mail', 'default', 9, 60000000, 5)";
    let tables = include_str!("released/postgres_queues_1.sql");
    upgrades(&deployment, Dialect::Postgres, [tables, &rows, claim].map(str::to_owned)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn version_1_keeps_its_messages_and_its_clients_on_mariadb() {
    let deployment = servers::mysql().expect("it is installed");
    let rows = OLD_ROWS.replace("{size}", ", size").replace("{four}", ", 4")
        + "INSERT INTO althing_queue_results VALUES (1, 1, 1, TRUE)";
    let claim = "CALL althing_queue_claim('mail', 'default', 9, 60000000, 5)";
    let tables = include_str!("released/mysql_queues_1.sql");
    upgrades(&deployment, Dialect::MySql, [tables, &rows, claim].map(str::to_owned)).await;
}

async fn upgrades(deployment: &Deployment, dialect: Dialect, [tables, rows, claim]: [String; 3]) {
    let althing = connect(&deployment.url()).await;
    let migrations = vec![Migration { version: 1, statements: tables.leak() }];
    let released = Series { dialect, part: Part::Queues, migrations };
    released.run(&mut deployment.url().parse().expect("a URL")).await.expect("it is installed");
    administer(deployment, &rows).await;

    let queue = althing.queue("mail");
    queue.send("new").await.expect("the tables are migrated");
    let dead = queue.peek_page(Stage::Dead, None, 9).await.expect("listed");
    assert_eq!((dead.len(), dead[0].time, dead[0].reason.as_deref()), (1, None, Some("bad")));
    assert_eq!(administer(deployment, &claim).await.len(), 2, "an older client claims both");
    assert!(administer(deployment, &claim).await.is_empty());
    assert_eq!(queue.peek_page(Stage::Leased, None, 9).await.expect("listed").len(), 2);
}

#[tokio::test]
async fn version_1_keeps_its_messages_on_sqlite() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("old.db");
    let tables = include_str!("../../../../engines-sql/src/sqlite/messages.sql")
        .replace("{prefix}", "althing");
    let rows = OLD_ROWS.replace("{size}", "").replace("{four}", "").replace("'2026-01-01'", "1");
    let rows = rows.replace("'dead', 'bad'", "x'64', 'bad'").replace("'ready'", "x'72'");
    let file = rusqlite::Connection::open(&path).expect("a new file");
    file.execute_batch(&(tables + &rows)).expect("the statements run");

    let queue = connect(&format!("sqlite:{}", path.display())).await.queue("mail");
    queue.pause().await.expect("the tables are migrated");
    for (stage, body, has_time) in [(Stage::Dead, b"d", false), (Stage::Ready, b"r", true)] {
        let listed = queue.peek_page(stage, None, 9).await.expect("listed");
        assert_eq!((&listed[0].message.body[..], listed[0].time.is_some()), (&body[..], has_time));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn version_2_serves_a_user_who_may_not_migrate_on_postgres() {
    let scripts = [
        include_str!("released/postgres_queues_1.sql"),
        include_str!("released/postgres_queues_2.sql"),
    ];
    let user = "CREATE ROLE app LOGIN; GRANT USAGE ON althing_numbers TO app;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app";
    let deployment = servers::postgres().expect("it is installed");
    serves_a_limited_user(&deployment, Dialect::Postgres, scripts, user).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn version_2_serves_a_user_who_may_not_migrate_on_mariadb() {
    let scripts =
        [include_str!("released/mysql_queues_1.sql"), include_str!("released/mysql_queues_2.sql")];
    let user = "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app";
    let deployment = servers::mysql().expect("it is installed");
    serves_a_limited_user(&deployment, Dialect::MySql, scripts, user).await;
}

async fn serves_a_limited_user(
    deployment: &Deployment,
    dialect: Dialect,
    scripts: [&'static str; 2],
    user: &str,
) {
    let owner = connect(&deployment.url()).await;
    let migrations =
        (1..).zip(scripts).map(|(version, statements)| Migration { version, statements });
    let released = Series { dialect, part: Part::Queues, migrations: migrations.collect() };
    released.run(&mut deployment.url().parse().expect("a URL")).await.expect("it is installed");
    administer(deployment, user).await;
    let limited = deployment.url().replace("postgres@", "app@").replace("root@", "app@");
    let postpone_one = async |name| {
        let queue = connect(&limited).await.queue(name);
        queue.send("body").await.expect("it is stored");
        let consumer = queue.consumer().start().await.expect("it starts");
        let delivery = consumer.receive().await.expect("a message");
        delivery.postpone(Duration::from_hours(1), "later").await.expect("it is held");
        let listed = queue.peek_page(Stage::Delayed, None, 9).await.expect("listed");
        (listed[0].attempts, listed[0].attempt.is_some())
    };
    assert_eq!(postpone_one("before").await, (1, false));

    // The consumers keep the rate among themselves, and expired messages among the dead.
    let queue = connect(&limited).await.queue("limited");
    let expired = Message::new("expired").expires_in(Duration::ZERO);
    queue.send_all([expired, "first".into(), "second".into()]).await.expect("they are stored");
    let consumer =
        queue.consumer().rate(1, Duration::from_hours(1)).start().await.expect("it starts");
    assert_eq!(consumer.receive().await.expect("a message").body(), b"first");
    assert!(consumer.receive_within(Duration::from_millis(300)).await.expect("a reply").is_none());
    consumer.close().await;
    assert_eq!(queue.counts().await.expect("the counts").dead, 1);

    assert_eq!(owner.queue("before").counts().await.expect("the owner migrates").delayed, 1);
    assert_eq!(postpone_one("after").await, (0, true));

    // An older routine has stored this retry, and many messages are due before it.
    let before = owner.queue("before");
    let scheduled = Message::new("scheduled").delay(Duration::from_mins(30));
    before.send_all(vec![scheduled; 1100]).await.expect("they are stored");
    assert_eq!(before.hasten_retries().await.expect("a reply"), 1);
}
