//! Databases that take connections and finish no request, in ways that the suite lacks.

use std::future::IntoFuture as _;
use std::time::Duration;

use althing::transaction::{Postgres, Protocol, Transactions};
use althing::{Althing, ErrorKind};
use althing_conformance::{Deployment, Proxy, TEST_TIMEOUT, connect, retry, servers};
use futures_util::future::{join, join_all};
use tokio_postgres::NoTls;

use super::{administer, wait_for};

/// The connections of a client for its ordinary requests.
const SLOTS: usize = 4;
const AWAITING_STANDBY: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Sends twice as many requests as the client has connections, and sees all of them fail.
async fn fail_twice(althing: &Althing) {
    let kv = althing.kv();
    for _ in 0..2 {
        for response in join_all((0..SLOTS).map(|_| kv.get("key"))).await {
            assert!(response.expect_err("the server is blocked").is_transient());
        }
    }
}

async fn require_standby(server: &Deployment, name: &str) {
    administer(server, &format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'")).await;
    administer(server, "SELECT pg_reload_conf()").await;
    wait_for(
        server,
        &format!("SELECT WHERE current_setting('synchronous_standby_names') = '{name}'"),
    )
    .await;
    // The checkpointer applies the setting.
    administer(server, "CHECKPOINT").await;
}

/// A pooler takes no lock timeout, and drops the session of a client that disconnects.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer, postgres"]
async fn a_table_lock_behind_a_pooler_takes_few_sessions() {
    let server = servers::postgres().expect("it is installed");
    connect(&server.url()).await;
    let pooler = servers::pgbouncer(&server, "").expect("it is installed");
    let althing = connect(&pooler.url()).await;
    let (migration, socket) = tokio_postgres::connect(&server.url(), NoTls).await.expect("a login");
    tokio::spawn(socket);
    migration.batch_execute("BEGIN; LOCK althing_entries").await.expect("the lock");
    fail_twice(&althing).await;
    assert_eq!(
        administer(&server, "SELECT pid FROM pg_locks WHERE NOT granted").await.len(),
        SLOTS
    );
    drop(migration);
    retry(async || althing.kv().get("key").await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer, postgres"]
async fn a_locked_table_of_queues_holds_up_no_other_request() {
    let server = servers::postgres().expect("it is installed");
    connect(&server.url()).await;
    // Behind the pooler, no lock timeout frees a connection.
    let pooler = servers::pgbouncer(&server, "").expect("it is installed");
    let althing = connect(&pooler.url()).await;
    althing.queue("mail").send("").await.expect("it is stored");
    let (migration, socket) = tokio_postgres::connect(&server.url(), NoTls).await.expect("a login");
    tokio::spawn(socket);
    migration.batch_execute("BEGIN; LOCK althing_queue_messages").await.expect("the lock");
    for _ in 0..2 * SLOTS {
        let queue = althing.queue("mail");
        tokio::spawn(async move { queue.send("").await });
    }
    let blocked = format!("SELECT FROM pg_locks WHERE NOT granted HAVING count(*) >= {SLOTS}");
    wait_for(&server, &blocked).await;
    althing.engine().grant(TEST_TIMEOUT).await.expect("its table is free");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_missing_semi_synchronous_replica_takes_few_sessions() {
    let server = servers::mysql_with(&["--log-bin", "--sync-binlog=1"]).expect("it is installed");
    let althing = connect(&server.url()).await;
    let wait = "SET GLOBAL rpl_semi_sync_master_timeout = 600000, rpl_semi_sync_master_enabled = 1";
    administer(&server, wait).await;
    let waiting = "SELECT 1 FROM information_schema.PROCESSLIST WHERE INFO LIKE 'INSERT%'";
    let end = administer(&server, "SET GLOBAL rpl_semi_sync_master_enabled = 0");
    takes_few_sessions(&server, althing, waiting, end).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn no_client_waits_behind_a_hung_migration() {
    let server = servers::mysql_with(&["--log-bin", "--sync-binlog=1"]).expect("it is installed");
    let first = connect(&server.url()).await;
    let wait = "SET GLOBAL rpl_semi_sync_master_timeout = 600000, rpl_semi_sync_master_enabled = 1";
    administer(&server, wait).await;
    first.engine().queues().await.expect_err("no replica confirms the first table");
    let later = connect(&server.url()).await;
    let refused = later.engine().queues().await.expect_err("the first still waits");
    assert!(refused.message().contains("hangs"), "{refused}");
    administer(&server, "SET GLOBAL rpl_semi_sync_master_enabled = 0").await;
    retry(async || later.queue("mail").send("").await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_missing_synchronous_standby_takes_few_sessions() {
    let server = servers::postgres().expect("it is installed");
    let althing = connect(&server.url()).await;
    require_standby(&server, "away").await;
    let waiting = format!("SELECT pid {AWAITING_STANDBY}");
    takes_few_sessions(&server, althing, &waiting, require_standby(&server, "")).await;
}

/// Neither a running client nor a new one, as from a crontab, adds to the `waiting` commits.
async fn takes_few_sessions(server: &Deployment, first: Althing, waiting: &str, end: impl Future) {
    let grant = async |client: &Althing| client.engine().grant(TEST_TIMEOUT).await;
    for _ in 0..2 {
        assert!(join_all((0..SLOTS).map(|_| grant(&first))).await.iter().all(Result::is_err));
    }
    let later = connect(&server.url()).await;
    let refused = grant(&later).await.expect_err("it would wait too");
    assert_eq!(administer(server, waiting).await.len(), SLOTS);
    assert_eq!(refused.kind(), ErrorKind::Unreachable, "{refused}");
    later.list_resources().await.expect("an operator can still look");
    end.await;
    for client in [first, later] {
        retry(async || grant(&client).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb, postgres"]
async fn requests_that_the_network_has_swallowed_free_their_slots() {
    let swallow = async |server: Deployment| {
        let proxy = Proxy::open(&server.addresses()[0]).await;
        let kv = connect(&server.url_through(&[proxy.address().to_string()])).await.kv();
        join_all((0..500).map(|_| kv.get("key"))).await;
        proxy.hang_connections();
        join_all((0..4 * SLOTS).map(|_| kv.get("key"))).await;
        retry(async || kv.get("key").await).await;
    };
    let servers = [servers::postgres(), servers::mysql()];
    join_all(servers.map(|server| swallow(server.expect("it is installed")))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_cancelled_wait_for_the_standby_is_no_success() {
    let server = servers::postgres().expect("it is installed");
    let althing = connect(&server.url()).await;
    let acquire = |name| althing.lock(name).acquire().lease(10 * TEST_TIMEOUT);
    let _lease = acquire("lease").await.expect("the lock is free");
    require_standby(&server, "away").await;
    let cancel = format!("SELECT pg_cancel_backend(pid) {AWAITING_STANDBY}");
    let put = async { althing.kv().put("key", "value").await };
    let (written, ()) = join(put, wait_for(&server, &cancel)).await;
    assert_eq!(written.expect_err("no standby has it").kind(), ErrorKind::Unknown);

    // The second attempt finds the claim of the first, and must wait for the standby too.
    let acquiring = tokio::spawn(acquire("lock").into_future());
    wait_for(&server, &cancel).await;
    wait_for(&server, &format!("SELECT {AWAITING_STANDBY} AND query ~ 'althing_renew'")).await;
    assert!(!acquiring.is_finished());
    require_standby(&server, "").await;
    drop(acquiring.await.expect("no panic").expect("the lock is free"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn no_transaction_begins_behind_overdue_commits() {
    let server = servers::postgres_with(&["max_prepared_transactions=9"]).expect("it is installed");
    let database = retry(async || Postgres::connect("bank", &server.url()).await).await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let log = format!("file:{}/log", folder.path().display());
    let transactions = Transactions::with_log(log).database(&database).open().await.expect("a log");
    let begin = async || {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        transaction.on(&database).await.map(|_| transaction)
    };
    require_standby(&server, "away").await;
    for _ in 0..SLOTS {
        tokio::spawn(begin().await.expect("it begins").commit());
    }
    let refused = retry(async || {
        tokio::time::sleep(Duration::from_millis(250)).await;
        begin().await.err().ok_or("transactions still begin")
    });
    assert!(refused.await.message().contains("still wait"));
    require_standby(&server, "").await;
    retry(begin).await.commit().await.expect("it commits");
}
