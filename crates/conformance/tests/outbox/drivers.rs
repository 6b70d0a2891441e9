//! The outbox of each database server, with the server's own driver and with sqlx.

use std::collections::BTreeMap;
use std::time::Duration;

use althing::outbox::Outbox;
use althing::queue::Stage;
use althing_conformance::orders::Shop;
use althing_conformance::{Deployment, connect, servers};
use futures_util::TryStreamExt as _;
use libtest_mimic::Trial;
use sqlx::Connection as _;
use tokio::time::sleep;

use super::{Database, Driver as _, check_database, next, tasks, trial};

const POSTGRES: Database = ("postgres", servers::postgres);
const MARIADB: Database = ("mariadb", servers::mysql);
const MYSQL: Database = ("mysql, soak", servers::oracle_mysql);

pub(super) fn trials() -> Vec<Option<Trial>> {
    vec![
        trial("postgres_relays_what_commits", POSTGRES, check_postgres),
        trial("mariadb_relays_what_commits", MARIADB, check_mysql),
        trial("a_failing_queue_holds_up_no_other", POSTGRES, async |database| {
            a_failing_queue_holds_up_no_other(&database.url()).await;
        }),
        trial("a_hundred_kills_lose_and_double_nothing", POSTGRES, async |database| {
            // No other test uses queues in this mode.
            let broker = servers::postgres_advisory().expect("PostgreSQL is installed");
            let mut shop = Shop::open(database, broker).await;
            for kill in 1..=100 {
                match kill {
                    30 | 70 => shop.kill_server(kill == 70).await,
                    _ => shop.kill_process().await,
                }
            }
            println!("{}; killed {:?}", shop.finish().await, shop.kills);
        }),
        trial("mysql_relays_what_commits", MYSQL, check_mysql),
    ]
}

async fn check_postgres(database: Deployment) {
    let url = database.url();
    let connected = tokio_postgres::connect(&url, tokio_postgres::NoTls).await;
    let (native, connection) = connected.expect("it connects");
    tokio::spawn(connection);
    let sqlx = sqlx::PgConnection::connect(&url).await.expect("it connects");
    check_database(&url, native, sqlx).await;

    let mut sqlx = sqlx::PgConnection::connect(&url).await.expect("it connects");
    tasks::check(&url, &mut sqlx).await.expect("no request fails");
}

async fn check_mysql(database: Deployment) {
    let url = database.url();
    let native = mysql_async::Conn::from_url(&url).await.expect("it connects");
    let sqlx = sqlx::MySqlConnection::connect(&url).await.expect("it connects");
    check_database(&url, native, sqlx).await;

    let mut sqlx = sqlx::MySqlConnection::connect(&url).await.expect("it connects");
    tasks::check(&url, &mut sqlx).await.expect("no request fails");
}

async fn a_failing_queue_holds_up_no_other(url: &str) {
    let outbox = Outbox::open(url).await.expect("a valid URL");
    let broker = connect(url).await;
    outbox.create_tables().await.expect("the tables exist");
    broker.queue("full").create().await.expect("a new group");
    let (mut client, connection) =
        tokio_postgres::connect(url, tokio_postgres::NoTls).await.expect("it connects");
    tokio::spawn(connection);
    // The queue would take its 500 rows of the second batch, which the relay has read ahead.
    let statements = "
      ALTER TABLE althing_queue_groups
        ADD CONSTRAINT is_full CHECK (queue <> 'full' OR sent <= 50 OR sent = 500);
      INSERT INTO althing_outbox (queue, body, order_key)
      SELECT 'full', n::text::bytea, 'k' FROM generate_series(1, 1500) n;
      INSERT INTO althing_outbox (queue, body) SELECT 'other', '' FROM generate_series(1, 500);
      INSERT INTO althing_outbox (queue, body, order_key)
      SELECT 'full', n::text::bytea, 'k' FROM generate_series(1501, 2500) n;
      INSERT INTO althing_outbox (queue, body) VALUES ('mail', 'behind them')";
    client.sql(statements).await;
    assert_eq!(outbox.obstacles().await.expect("answered"), None);
    let relay = outbox.relay(&broker).await.expect("a relay");
    let relaying = tokio::spawn(async move { relay.run().await });
    let consumer = broker.queue("mail").consumer().start().await.expect("a consumer");
    assert_eq!(next(&consumer).await.body, b"behind them");
    let is_reported =
        |it: BTreeMap<String, String>| it.get("full").is_some_and(|it| it.contains("is_full"));
    while !outbox.obstacles().await.expect("answered").is_some_and(is_reported)
        || outbox.backlogs().await.expect("counted")[0].pending > 2450
    {
        sleep(Duration::from_millis(50)).await;
    }

    client.sql("ALTER TABLE althing_queue_groups DROP CONSTRAINT is_full").await;
    while !outbox.backlogs().await.expect("counted").is_empty() {
        sleep(Duration::from_millis(50)).await;
    }
    relaying.abort();
    let ready: Vec<_> =
        broker.queue("full").peek(Stage::Ready).try_collect().await.expect("listed");
    assert!(
        ready
            .into_iter()
            .map(|it| it.message.body)
            .eq((1..=2500).map(|it| it.to_string().into_bytes()))
    );
}
