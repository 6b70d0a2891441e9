//! Known failure modes of locks on MySQL.

use std::future::IntoFuture as _;
use std::time::Duration;

use althing::engine::Kind;
use althing::queue::Message;
use althing::{Althing, ErrorKind};
use althing_conformance::{
    Deployment, TEST_TIMEOUT, eventually, outlast_connections_that_hang, retry, servers,
};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts};
use tokio::time::timeout;

/// Starts a server and opens a root connection to it.
async fn start(options: &[&str]) -> (Deployment, Conn) {
    let deployment = servers::mysql_with(options).expect("it is installed");
    let options = Opts::from_url(&deployment.url()).expect("a URL");
    let administrator = retry(async || Conn::new(options.clone()).await).await;
    (deployment, administrator)
}

async fn connect(url: &str) -> Althing {
    Althing::connect(url).await.unwrap_or_else(|error| panic!("{error}"))
}

/// A last-moment renewal commits slowly. A client that reads the old expiry meanwhile must not take
/// the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_takeover_waits_for_an_uncommitted_renewal() {
    let (deployment, mut administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    for statement in [
        "CALL althing_grant(1, 3000000)",
        "CALL althing_enter_3('lock', 'lock', 'c', 1, false, 1, true, '')",
        "START TRANSACTION",
        "CALL althing_renew(1, 60000000)",
    ] {
        administrator.query_drop(statement).await.expect("the procedures are there");
    }
    let lock = althing.lock("lock");
    // By then the lease looks expired to a client that does not see the renewal.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let taking = tokio::spawn(async move { lock.try_acquire().await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    administrator.query_drop("COMMIT").await.expect("the renewal commits");
    let taken = taking.await.expect("no panic").expect("a response");
    assert!(taken.is_none(), "two clients hold one lock");
}

/// A dead machine does not refuse connections. It never responds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn an_unresponsive_server_leaves_time_for_failover() {
    let (deployment, _) = start(&[]).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("a local address").to_string();
    let url = deployment.url_through(&[format!("{silent},{}", deployment.addresses()[0])]);
    let guard = connect(&url).await.lock("lock").try_acquire().await.expect("a response");
    guard.expect("the lock is free").release().await.expect("the release succeeds");
}

/// Without a correction, a two-second lease would expire an hour late.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    let (deployment, mut administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("held").acquire().await.expect("the lock is free");
    for statement in [
        "CALL althing_grant(1, 2000000)",
        "CALL althing_enter_3('lock', 'lock', 'c', 1, false, 1, true, '')",
    ] {
        administrator.query_drop(statement).await.expect("the procedures are there");
    }
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    let members = async || althing.list_members(Kind::Lock, "lock").await.expect("a response");
    eventually("the waiter is not in the queue", async || members().await.len() >= 2).await;
    // Moving all stored times forward is equivalent to setting the clock back.
    let back = "UPDATE althing_leases SET begins = DATE_ADD(begins, INTERVAL 1 HOUR),
                                          ends = DATE_ADD(ends, INTERVAL 1 HOUR)";
    administrator.query_drop(back).await.expect("the statement succeeds");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("the lease does not last another hour");
    next.expect("no panic")
        .expect("the lock is free")
        .release()
        .await
        .expect("the release succeeds");
    let taken = althing.lock("held").try_acquire().await.expect("a response");
    assert!(taken.is_none(), "a live holder keeps its lock");
    guard.release().await.expect("the lock was never lost");
}

/// The older schema lacks one procedure and one column, and has an outdated procedure.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn an_older_schema_is_upgraded() {
    let (deployment, mut administrator) = start(&[]).await;
    let held =
        connect(&deployment.url()).await.lock("held").acquire().await.expect("the lock is free");
    for statement in [
        "DROP PROCEDURE althing_schema_2",
        "CREATE PROCEDURE althing_schema_1() SELECT 1",
        "DROP PROCEDURE althing_mend",
        "DROP PROCEDURE althing_look",
        "CREATE PROCEDURE althing_look() SELECT 1",
        "ALTER TABLE althing_leases DROP COLUMN begins",
    ] {
        administrator.query_drop(statement).await.expect("the statement succeeds");
    }
    let althing = connect(&deployment.url()).await;
    assert!(althing.lock("held").try_acquire().await.expect("a response").is_none());
    let guard = althing.lock("lock").acquire().await.expect("the lock is free");
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    tokio::time::sleep(Duration::from_millis(100)).await;
    guard.release().await.expect("the release succeeds");
    let next =
        timeout(TEST_TIMEOUT, waiting).await.expect("the waiter acquires").expect("no panic");
    next.expect("the waiter acquires").release().await.expect("the release succeeds");
    held.release().await.expect("the lock was never lost");
}

/// Waiters poll. If the next waiter polled as rarely as the others, a queue of ten would be idle
/// most of the time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_waiter_learns_its_queue_position() {
    let (deployment, mut administrator) = start(&[]).await;
    let _althing = connect(&deployment.url()).await;
    administrator.query_drop("CALL althing_grant(1, 60000000)").await.expect("a lease");
    for claim in 0..3 {
        let enter =
            format!("CALL althing_enter_3('lock', 'lock', '{claim}', 1, false, 1, true, '')");
        administrator.query_drop(enter).await.expect("a place");
    }
    let places = "SELECT token FROM althing_places ORDER BY token";
    let places: Vec<i64> = administrator.query(places).await.expect("the places");
    assert_eq!(places.len(), 3);
    for (place, count) in places.into_iter().zip(1..) {
        let rest = format!("CALL althing_rest('lock', 'lock', '{place}')");
        let rest: Option<(i64, i64)> = administrator.query_first(rest).await.expect("a response");
        assert_eq!(rest.expect("it exists").1, count);
    }
}

/// Another session holds a row lock. Only requests for the affected resource may block.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_hanging_request_blocks_no_other() {
    let (deployment, mut administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let bucket = "SELECT CRC32('lock/blocked') % 256, CRC32('lock/free') % 256";
    let buckets: Option<(u32, u32)> = administrator.query_first(bucket).await.expect("numbers");
    let (blocked, free) = buckets.expect("a row");
    assert_ne!(blocked, free, "the two names must use different buckets");
    administrator.query_drop("START TRANSACTION").await.expect("the statement succeeds");
    let block = format!("SELECT last FROM althing_numbers WHERE bucket = {blocked} FOR UPDATE");
    administrator.query_drop(block).await.expect("the statement succeeds");
    let hanging = tokio::spawn(althing.lock("blocked").acquire().into_future());
    for _ in 0..10 {
        let guard = timeout(TEST_TIMEOUT, althing.lock("free").acquire()).await;
        let guard = guard.expect("the request is not blocked").expect("the lock is free");
        guard.release().await.expect("the release succeeds");
    }
    assert!(!hanging.is_finished(), "the request was not blocked");
    administrator.query_drop("COMMIT").await.expect("the statement succeeds");
    let guard = timeout(TEST_TIMEOUT, hanging).await.expect("it continues").expect("no panic");
    guard.expect("the waiter acquires").release().await.expect("the release succeeds");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn a_server_without_fsync_is_rejected() {
    for option in ["--innodb-flush-log-at-trx-commit=2", "--log-bin=changes"] {
        let (deployment, _) = start(&[option]).await;
        let refused = Althing::connect(&deployment.url()).await.expect_err(option);
        assert_eq!(refused.kind(), ErrorKind::Unsafe, "{option}: {refused}");
        let althing = connect(&format!("{}?accept=fsync", deployment.url())).await;
        let guard = althing.lock("lock").acquire().await.expect("the lock is free");
        guard.release().await.expect("the release succeeds");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn connection_errors_have_the_right_kind() {
    let (deployment, mut administrator) = start(&[]).await;
    administrator.query_drop("CREATE USER app").await.expect("the statement succeeds");
    administrator.query_drop("GRANT SELECT ON app.* TO app").await.expect("the statement succeeds");
    let url = deployment.url();
    let app = url.replace("root@", "app@");
    for (url, kind) in [
        (app.clone(), ErrorKind::Denied),
        (url.replace("/app", "/nothing"), ErrorKind::Input),
        (url.replace("/app", ""), ErrorKind::Input),
        (url.replace("root@", "unknown:x@"), ErrorKind::Denied),
        (format!("{url}?ssl-mode=REQUIRED"), ErrorKind::Unreachable),
        (format!("{url}?ssl-mode=perhaps"), ErrorKind::Input),
        (format!("{url}?pool=4"), ErrorKind::Input),
        ("mysql://127.0.0.1:1/app".to_owned(), ErrorKind::Unreachable),
    ] {
        let refused = Althing::connect(&url).await.expect_err(&url);
        assert_eq!(refused.kind(), kind, "{url}: {refused}");
    }
    // Once the schema exists, few privileges are needed.
    connect(&url).await;
    let grant = "GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app";
    administrator.query_drop(grant).await.expect("the statement succeeds");
    let guard = connect(&app).await.lock("lock").acquire().await.expect("the lock is free");
    guard.release().await.expect("the release succeeds");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn missing_tables_are_reported_and_recreated() {
    let (deployment, mut administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("lock").acquire().await.expect("the lock is free");
    let token = guard.token();
    let drop = "DROP TABLE althing_places, althing_leases, althing_entries, althing_numbers";
    administrator.query_drop(drop).await.expect("the statement succeeds");
    let failed = althing.lock("other").acquire().await.expect_err("the tables are missing");
    assert_eq!(failed.kind(), ErrorKind::Server, "{failed}");
    let guard =
        connect(&deployment.url()).await.lock("lock").acquire().await.expect("the lock is free");
    assert!(guard.token() > token, "{} after {token}", guard.token());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn connections_that_hang_lose_no_lock() {
    let (deployment, _) = start(&[]).await;
    outlast_connections_that_hang(&deployment).await;
}

/// A relay sends its last batch again after a crash. If the search for known IDs is quadratic, that
/// request exceeds its timeout at every attempt.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mysql"]
async fn mysql_accepts_a_resent_batch_for_many_groups() {
    let deployment = servers::oracle_mysql().expect("it is installed");
    let queue = althing_conformance::connect(&deployment.url()).await.queue("orders");
    for number in 0..16 {
        queue.group(&format!("group-{number}")).create().await.expect("a new group");
    }
    let messages: Vec<_> = (0..1000).map(|id| Message::new("").id(format!("m{id}"))).collect();
    // The last new message keeps the server from skipping the batch as a whole.
    for batch in messages[..999].chunks(100).chain([&messages[..]]) {
        retry(async || queue.send_all(batch.to_vec()).await).await;
    }
    assert_eq!(queue.group("group-0").counts().await.expect("the counts").sent, 1000);
}

/// A busy MariaDB needs longer than a request may take for a batch of the usual 4 MiB.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs mariadb"]
async fn large_messages_go_to_mariadb_in_small_batches() {
    let (deployment, _) = start(&["--max-allowed-packet=2M"]).await;
    let althing = connect(&deployment.url()).await;
    let queue = althing.queue("large");
    queue.send_all(vec![Message::new(vec![7; 400_000]); 9]).await.expect("each request fits");
    assert_eq!(queue.counts().await.expect("the queue exists").ready, 9);
}
