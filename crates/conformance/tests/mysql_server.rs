//! What goes wrong with MySQL and locks elsewhere, and must not here.

use std::future::IntoFuture as _;
use std::time::{Duration, Instant};

use althing::engine::Kind;
use althing::{Althing, ErrorKind};
use althing_conformance::{Deployment, TEST_TIMEOUT, outlast_connections_that_hang, servers};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Opts};
use tokio::time::timeout;

/// A server, and somebody who may do everything there.
async fn start(options: &[&str]) -> Option<(Deployment, Conn)> {
    let deployment = servers::mysql_with(options)?;
    let start = Instant::now();
    loop {
        let options = Opts::from_url(&deployment.url()).expect("a URL");
        match Conn::new(options).await {
            Ok(administrator) => return Some((deployment, administrator)),
            Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "it does not start: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn connect(url: &str) -> Althing {
    Althing::connect(url).await.unwrap_or_else(|error| panic!("{error}"))
}

/// A holder is confirmed at the last moment, and the database is slow to write that down. Whoever
/// reads the old end of the lease meanwhile must not take over.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_is_on_its_way_is_waited_for() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    for statement in [
        "CALL althing_grant(1, 3000000)",
        "CALL althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')",
        "START TRANSACTION",
        "CALL althing_renew(1, 60000000)",
    ] {
        administrator.query_drop(statement).await.expect("the procedures are there");
    }
    let lock = althing.lock("lock");
    // Its lease is over by then, for whoever does not know of the renewal.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let taking = tokio::spawn(async move { lock.try_acquire().await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    administrator.query_drop("COMMIT").await.expect("it is written at last");
    let taken = taking.await.expect("no panic").expect("an answer");
    assert!(taken.is_none(), "two hold one lock");
}

/// A machine that is gone refuses nothing: it says nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_says_nothing_leaves_time_for_the_next() {
    let Some((deployment, _)) = start(&[]).await else { return };
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent = silent.local_addr().expect("it is bound").to_string();
    let url = deployment.url_through(&[format!("{silent},{}", deployment.addresses()[0])]);
    let guard = connect(&url).await.lock("lock").try_acquire().await.expect("an answer");
    guard.expect("it is free").release().await.expect("it was held");
}

/// What was to end in two seconds would end an hour late.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("held").acquire().await.expect("it is free");
    for statement in [
        "CALL althing_grant(1, 2000000)",
        "CALL althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')",
    ] {
        administrator.query_drop(statement).await.expect("the procedures are there");
    }
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    let start = Instant::now();
    while althing.places(Kind::Lock, "lock").await.expect("an answer").len() < 2 {
        assert!(start.elapsed() < TEST_TIMEOUT, "nobody waits");
    }
    // To move all times is the same as to move the clock the other way.
    let back = "UPDATE althing_leases SET begins = DATE_ADD(begins, INTERVAL 1 HOUR),
                                          ends = DATE_ADD(ends, INTERVAL 1 HOUR)";
    administrator.query_drop(back).await.expect("it may");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("an hour is not waited for");
    next.expect("no panic").expect("it is free").release().await.expect("it was held");
    let taken = althing.lock("held").try_acquire().await.expect("an answer");
    assert!(taken.is_none(), "who lives has lost nothing");
    guard.release().await.expect("it was held all the time");
}

/// Of an older version there is one procedure less, and a column, and the others do less.
#[tokio::test(flavor = "multi_thread")]
async fn what_an_older_version_has_made_is_replaced() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let held = connect(&deployment.url()).await.lock("held").acquire().await.expect("it is free");
    for statement in [
        "DROP PROCEDURE althing_schema_2",
        "CREATE PROCEDURE althing_schema_1() SELECT 1",
        "DROP PROCEDURE althing_mend",
        "DROP PROCEDURE althing_look",
        "CREATE PROCEDURE althing_look() SELECT 1",
        "ALTER TABLE althing_leases DROP COLUMN begins",
    ] {
        administrator.query_drop(statement).await.expect("it may");
    }
    let althing = connect(&deployment.url()).await;
    assert!(althing.lock("held").try_acquire().await.expect("an answer").is_none());
    let guard = althing.lock("lock").acquire().await.expect("it is free");
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    tokio::time::sleep(Duration::from_millis(100)).await;
    guard.release().await.expect("it was held");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("its turn comes").expect("no panic");
    next.expect("its turn comes").release().await.expect("it was held");
    held.release().await.expect("it was held all the time");
}

/// Nobody is told that their turn has come. Where whoever is next asks as seldom as all others, a
/// line of ten stands still most of the time.
#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_learns_how_many_are_before() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let _althing = connect(&deployment.url()).await;
    administrator.query_drop("CALL althing_grant(1, 60000000)").await.expect("a lease");
    for claim in 0..3 {
        let enter = format!("CALL althing_enter('lock', 'lock', '{claim}', 1, false, 1, true, '')");
        administrator.query_drop(enter).await.expect("a place");
    }
    let places = "SELECT token FROM althing_places ORDER BY token";
    let places: Vec<i64> = administrator.query(places).await.expect("the places");
    assert_eq!(places.len(), 3);
    for (place, count) in places.into_iter().zip(1..) {
        let rest = format!("CALL althing_rest('lock', 'lock', '{place}')");
        let rest: Option<(i64, i64)> = administrator.query_first(rest).await.expect("an answer");
        assert_eq!(rest.expect("it is there").1, count);
    }
}

/// Somebody keeps a line of the database locked. Whoever wants that one has to wait; others get
/// what they want.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_hangs_holds_up_no_other() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let bucket = "SELECT CRC32('lock/blocked') % 256, CRC32('lock/free') % 256";
    let buckets: Option<(u32, u32)> = administrator.query_first(bucket).await.expect("numbers");
    let (blocked, free) = buckets.expect("a row");
    assert_ne!(blocked, free, "they would be locked together");
    administrator.query_drop("START TRANSACTION").await.expect("it may");
    let block = format!("SELECT last FROM althing_numbers WHERE bucket = {blocked} FOR UPDATE");
    administrator.query_drop(block).await.expect("it may");
    let hanging = tokio::spawn(althing.lock("blocked").acquire().into_future());
    for _ in 0..10 {
        let guard = timeout(TEST_TIMEOUT, althing.lock("free").acquire()).await;
        let guard = guard.expect("nobody is in the way").expect("it is free");
        guard.release().await.expect("it was held");
    }
    assert!(!hanging.is_finished(), "it was not held up at all");
    administrator.query_drop("COMMIT").await.expect("it may");
    let guard = timeout(TEST_TIMEOUT, hanging).await.expect("it goes on").expect("no panic");
    guard.expect("its turn comes").release().await.expect("it was held");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_wait_for_its_disk_is_refused() {
    for option in ["--innodb-flush-log-at-trx-commit=2", "--log-bin=changes"] {
        let Some((deployment, _)) = start(&[option]).await else { return };
        let refused = Althing::connect(&deployment.url()).await.expect_err(option);
        assert_eq!(refused.kind(), ErrorKind::Unsafe, "{option}: {refused}");
        let althing = connect(&format!("{}?accept=fsync", deployment.url())).await;
        let guard = althing.lock("lock").acquire().await.expect("it is free");
        guard.release().await.expect("it was held");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_is_not_let_in_learns_why() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    administrator.query_drop("CREATE USER app").await.expect("it may");
    administrator.query_drop("GRANT SELECT ON app.* TO app").await.expect("it may");
    let url = deployment.url();
    let app = url.replace("root@", "app@");
    for (url, kind) in [
        (app.clone(), ErrorKind::Denied),
        (url.replace("/app", "/nothing"), ErrorKind::Input),
        (url.replace("/app", ""), ErrorKind::Input),
        (url.replace("root@", "nobody:x@"), ErrorKind::Denied),
        (format!("{url}?ssl-mode=REQUIRED"), ErrorKind::Unreachable),
        (format!("{url}?ssl-mode=perhaps"), ErrorKind::Input),
        (format!("{url}?pool=4"), ErrorKind::Input),
        ("mysql://127.0.0.1:1/app".to_owned(), ErrorKind::Unreachable),
    ] {
        let refused = Althing::connect(&url).await.expect_err(&url);
        assert_eq!(refused.kind(), kind, "{url}: {refused}");
    }
    // Once somebody has made what is needed, few rights are enough.
    connect(&url).await;
    let grant = "GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app";
    administrator.query_drop(grant).await.expect("it may");
    let guard = connect(&app).await.lock("lock").acquire().await.expect("it is free");
    guard.release().await.expect("it was held");
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_are_gone_are_named_and_made_again() {
    let Some((deployment, mut administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("lock").acquire().await.expect("it is free");
    let token = guard.token();
    let drop = "DROP TABLE althing_places, althing_leases, althing_entries, althing_numbers";
    administrator.query_drop(drop).await.expect("it may");
    let failed = althing.lock("other").acquire().await.expect_err("there is nothing");
    assert_eq!(failed.kind(), ErrorKind::Server, "{failed}");
    let guard = connect(&deployment.url()).await.lock("lock").acquire().await.expect("it is free");
    assert!(guard.token() > token, "{} after {token}", guard.token());
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_hang_lose_no_lock() {
    let Some((deployment, _)) = start(&[]).await else { return };
    outlast_connections_that_hang(&deployment).await;
}
