//! Known failure modes of locks on PostgreSQL.

use std::future::IntoFuture as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::engine::{Kind, Wakes};
use althing::{Althing, ErrorKind};
use althing_conformance::{
    Deployment, TEST_TIMEOUT, eventually, outlast_connections_that_hang, retry, servers,
};
use althing_testbed::clean_command;
use futures_util::future::{join_all, select_all};
use tokio::runtime::Builder;
use tokio::time::timeout;
use tokio_postgres::NoTls;

/// Opens a superuser connection, and retries while the server starts.
async fn administrator(address: &str) -> tokio_postgres::Client {
    let (host, port) = address.rsplit_once(':').expect("an address");
    let settings = format!("host={host} port={port} user=postgres dbname=postgres");
    let (client, connection) =
        retry(async || tokio_postgres::connect(&settings, NoTls).await).await;
    tokio::spawn(connection);
    client
}

async fn start(settings: &[&str]) -> (Deployment, tokio_postgres::Client) {
    let deployment = servers::postgres_with(settings).expect("it is installed");
    let administrator = administrator(&deployment.addresses()[0]).await;
    (deployment, administrator)
}

/// Returns the backend process ID of the session that holds an advisory lock.
async fn holder(administrator: &tokio_postgres::Client) -> i32 {
    let holder = "SELECT DISTINCT pid FROM pg_locks WHERE locktype = 'advisory' AND granted";
    administrator.query_one(holder, &[]).await.expect("one session holds an advisory lock").get(0)
}

fn signal(process: i32, name: &str) {
    let sent = clean_command("kill").args([name, &process.to_string()]).status();
    assert!(sent.expect("there is `kill`").success());
}

/// Waits until the lock's queue has at least `count` members, including the holder.
async fn wait_for_queue(althing: &Althing, lock: &str, count: usize) {
    let members = async || althing.list_members(Kind::Lock, lock).await.expect("a response");
    eventually("the queue is too short", async || members().await.len() >= count).await;
}

/// Passes the lock from one client to a waiting one.
async fn hands_over(url: &str, lock: &str) {
    let one = connect(url).await;
    let other = connect(url).await;
    let guard = one.lock(lock).acquire().await.expect("the lock is free");
    let next = other.lock(lock);
    let waiting = tokio::spawn(async move { next.acquire().await });
    wait_for_queue(&one, lock, 2).await;
    let token = guard.token();
    guard.release().await.expect("the release succeeds");
    let next =
        timeout(TEST_TIMEOUT, waiting).await.expect("the waiter acquires").expect("no panic");
    let next = next.expect("the waiter acquires");
    assert!(next.token() > token);
    next.release().await.expect("the release succeeds");
}

async fn connect(url: &str) -> Althing {
    Althing::connect(url).await.unwrap_or_else(|error| panic!("{error}"))
}

/// A pooler reassigns a connection after each transaction. Session locks would stay on it, and
/// LISTEN does not work.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer, postgres"]
async fn a_connection_pooler_is_detected_and_handled() {
    let (deployment, administrator) = start(&[]).await;
    for (position, extra) in ["", "ignore_startup_parameters = options"].iter().enumerate() {
        let pooler = servers::pgbouncer(&deployment, extra).expect("it is installed");
        let url = format!("{}?prefix=p{position}", pooler.url());
        self::administrator(&pooler.addresses()[0]).await;
        assert!(matches!(connect(&url).await.guarantees().wakes, Wakes::Asks(_)), "{extra}");
        hands_over(&url, "lock").await;
        let refused = Althing::connect(&format!("{url}&mode=advisory")).await;
        let refused = refused.expect_err("the lock would stay with the connection");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    }
    let role = "ALTER ROLE postgres SET default_transaction_isolation TO serializable";
    administrator.batch_execute(role).await.expect("the statement succeeds");
    // Session settings are lost through a pooler, so the role's default isolation level must fit.
    let pooler = servers::pgbouncer(&deployment, "").expect("the server is installed");
    self::administrator(&pooler.addresses()[0]).await;
    let refused = Althing::connect(&pooler.url()).await.expect_err("it is serializable");
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    // Without a pooler, the engine sets the isolation level for its session.
    hands_over(&deployment.url(), "lock").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer, postgres"]
async fn a_waiter_outlasts_a_pooler_without_its_server() {
    let (deployment, administrator) = start(&[]).await;
    let settings = "server_login_retry = 1\nquery_wait_timeout = 1";
    let pooler = servers::pgbouncer(&deployment, settings).expect("it is installed");
    self::administrator(&pooler.addresses()[0]).await;
    let lock = connect(&pooler.url()).await.lock("lock");
    let run = async |text| administrator.batch_execute(text).await.expect("it succeeds");
    run("ALTER ROLE postgres NOLOGIN").await;
    run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()")
    .await;
    let mut waiter = lock.acquire().into_future();
    timeout(Duration::from_secs(4), &mut waiter).await.expect_err("it waits");
    run("ALTER ROLE postgres LOGIN").await;
    waiter.await.expect("it has waited").release().await.expect("it is held");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_server_without_fsync_is_rejected() {
    let (deployment, _) = start(&["fsync=off"]).await;
    let refused = Althing::connect(&deployment.url()).await.expect_err("the server is not durable");
    assert_eq!(refused.kind(), ErrorKind::Unsafe, "{refused}");
    hands_over(&format!("{}?accept=fsync", deployment.url()), "lock").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_standby_is_refused_and_weakens_its_primary() {
    let (deployment, administrator) = start(&[]).await;
    assert!(connect(&deployment.url()).await.guarantees().weaknesses.is_empty());
    let standby = servers::postgres_standby(&deployment);
    self::administrator(&standby.addresses()[0]).await;
    let refused = Althing::connect(&standby.url()).await.expect_err("it only reads");
    assert!(refused.to_string().contains("is read-only"), "{refused}");
    let follows = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    while administrator.query(follows, &[]).await.expect("a response").is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let weaknesses = &connect(&deployment.url()).await.guarantees().weaknesses.clone();
    assert!(matches!(&weaknesses[..], [found] if found.word == "async-standby"), "{weaknesses:?}");
    // With two addresses, the engine picks the primary.
    let both = format!("{},{}", standby.addresses()[0], deployment.addresses()[0]);
    hands_over(&format!("postgres://postgres@{both}/postgres"), "lock").await;
}

/// A last-moment renewal commits slowly. A client that reads the old expiry meanwhile must not take
/// the lock.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_takeover_waits_for_an_uncommitted_renewal() {
    let (deployment, administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let grant = "SELECT althing_grant(1, 3000000);
                 SELECT althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')";
    administrator.batch_execute(grant).await.expect("the functions are there");
    administrator.batch_execute("BEGIN; SELECT althing_renew(1, 60000000)").await.expect("in time");
    let lock = althing.lock("lock");
    // By then the lease looks expired to a client that does not see the renewal.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let taking = tokio::spawn(async move { lock.try_acquire().await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    administrator.batch_execute("COMMIT").await.expect("the renewal commits");
    let taken = taking.await.expect("no panic").expect("a response");
    assert!(taken.is_none(), "two clients hold one lock");
}

/// Without a correction, a two-second lease would expire an hour late.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    let (deployment, administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("held").acquire().await.expect("the lock is free");
    let dead = "SELECT althing_grant(1, 2000000);
                SELECT althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')";
    administrator.batch_execute(dead).await.expect("the functions are there");
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    wait_for_queue(&althing, "lock", 2).await;
    // Moving all stored times forward is equivalent to setting the clock back.
    let back = "UPDATE althing_leases SET begins = begins + interval '1 hour',
                                          ends = ends + interval '1 hour'";
    administrator.batch_execute(back).await.expect("the statement succeeds");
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

/// A release commits asynchronously. A crash that loses it restores the queue member on a live
/// lease.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_release_lost_in_a_crash_is_repeated() {
    let (mut deployment, _) = start(&["wal_writer_delay=10s"]).await;
    let one = connect(&deployment.url()).await;
    let other = connect(&deployment.url()).await;
    let acquire = |name| one.lock(name).acquire().lease(10 * TEST_TIMEOUT);
    let held = acquire("held").await.expect("the lock is free");
    let guard = acquire("lock").await.expect("the lock is free");
    let token = guard.token();
    guard.release().await.expect("the release succeeds");
    deployment.nodes()[0].kill();
    deployment.nodes()[0].start();
    administrator(&deployment.addresses()[0]).await;
    let next =
        other.lock("lock").acquire().wait(TEST_TIMEOUT).await.expect("the release is repeated");
    assert!(next.token() > token);
    held.check().expect("a lease outlives a crash");
    assert!(other.lock("held").try_acquire().await.expect("a response").is_none());
}

/// Sequence values taken shortly before a crash may not be on disk, because no commit waited for
/// them.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn tokens_of_advisory_locks_grow_over_a_crash() {
    let (mut deployment, _) = start(&["wal_writer_delay=10s"]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let mut last = 0;
    for _ in 0..3 {
        let guard = connect(&url).await.lock("lock").acquire().await.expect("the lock is free");
        let token = guard.token().number();
        assert!(token > last + (1 << 20), "{token} after {last}");
        last = token;
        deployment.nodes()[0].kill();
        let lost = timeout(TEST_TIMEOUT, guard.lost()).await.expect("its connection is gone");
        assert!(guard.check().is_err(), "{lost}");
        deployment.nodes()[0].start();
        administrator(&deployment.addresses()[0]).await;
    }
}

/// Advisory waiters block on the server. A cancelled wait must end there too, or it would occupy a
/// connection for as long as the lock is held.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_cancelled_wait_leaves_no_waiting_session() {
    let (deployment, administrator) = start(&[]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let one = connect(&url).await;
    let other = connect(&url).await;
    let guard = one.lock("lock").acquire().await.expect("the lock is free");
    let waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let wait_until = async |count: usize| {
        let sessions = async || administrator.query(waiting, &[]).await.expect("a response").len();
        eventually("another number of sessions waits", async || sessions().await == count).await;
    };
    for _ in 0..5 {
        let lock = other.lock("lock");
        let acquire = tokio::spawn(async move { lock.acquire().await });
        wait_until(1).await;
        acquire.abort();
        wait_until(0).await;
    }
    let sessions = "SELECT FROM pg_stat_activity WHERE query LIKE '%althing_lock%'
                       OR query LIKE '%unlock_all%'";
    let count = administrator.query(sessions, &[]).await.expect("a response").len();
    assert!(count <= 4, "{count} sessions for two clients");
    guard.release().await.expect("the release succeeds");
}

/// PostgreSQL allows only 100 connections by default.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn many_waiters_in_one_process_use_two_connections() {
    // Within the cooperative budget of one tokio task, so that the waiters arrive in order.
    const CROWD: usize = 100;
    let (deployment, administrator) = start(&[]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let one = connect(&url).await;
    let other = connect(&url).await;
    let guard = one.lock("lock").acquire().await.expect("the lock is free");
    // Create the lease first. Otherwise the first waiter would wait for it and could be overtaken.
    let _lease = other.lock("another").acquire().await.expect("the lock is free");
    let served = Arc::new(Mutex::new(Vec::new()));
    let acquire = |number| {
        let lock = other.lock("lock");
        let served = served.clone();
        async move {
            let guard = lock.acquire().wait(TEST_TIMEOUT).await.expect("the waiter acquires");
            served.lock().expect("no panic").push(number);
            guard.release().await.expect("the release succeeds");
        }
    };
    let crowd = tokio::spawn(join_all((0..CROWD).map(acquire)));
    wait_for_queue(&other, "lock", CROWD + 1).await;
    assert_eq!(one.list_members(Kind::Lock, "lock").await.expect("a response").len(), 2);
    let refused = other.lock("lock").acquire().wait(Duration::from_secs(2)).await;
    assert_eq!(refused.expect_err("the lock is held").kind(), ErrorKind::Busy);
    let locks = "SELECT DISTINCT pid FROM pg_locks WHERE locktype = 'advisory'";
    assert_eq!(administrator.query(locks, &[]).await.expect("a response").len(), 3);
    guard.release().await.expect("the release succeeds");
    crowd.await.expect("no panic");
    assert_eq!(*served.lock().expect("no panic"), (0..CROWD).collect::<Vec<_>>());
}

/// The connection closes between the request and its response.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_payload_update_fails_if_the_session_is_lost() {
    let (deployment, administrator) = start(&[]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let guard =
        Arc::new(connect(&url).await.lock("lock").acquire().await.expect("the lock is free"));
    let holder = holder(&administrator).await;
    signal(holder, "-STOP");
    let saying = tokio::spawn({
        let guard = guard.clone();
        async move { guard.set_payload("still here").await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    signal(holder, "-TERM");
    signal(holder, "-CONT");
    let output =
        timeout(TEST_TIMEOUT, saying).await.expect("the update completes").expect("no panic");
    assert!(output.is_err(), "an update that no client can see was reported as done");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_unresponsive_session_is_replaced() {
    let (deployment, administrator) = start(&[]).await;
    let althing = connect(&format!("{}?mode=advisory", deployment.url())).await;
    let guard = althing.lock("lock").acquire().await.expect("the lock is free");
    let idle = holder(&administrator).await;
    guard.release().await.expect("the release succeeds");
    signal(idle, "-STOP");
    let next = timeout(TEST_TIMEOUT, althing.lock("lock").try_acquire()).await;
    signal(idle, "-CONT");
    let next = next.expect("a response").expect("another session").expect("the lock is free");
    next.release().await.expect("the release succeeds");
}

/// The lock's connection belongs to a runtime that is no longer polled.
#[test]
#[ignore = "needs postgres"]
fn a_lock_can_be_released_on_another_runtime() {
    let home = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let here = Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let (deployment, _administrator) = here.block_on(start(&[]));
    let url = format!("{}?mode=advisory", deployment.url());
    let althing = here.block_on(connect(&url));
    let lock = althing.lock("lock");
    // The lease is long enough not to expire during the test.
    let taken = home.block_on(lock.acquire().lease(Duration::from_secs(600)).into_future());
    let released = here.block_on(taken.expect("the lock is free").release());
    released.expect("the release succeeds");
    let next = here.block_on(lock.acquire().wait(TEST_TIMEOUT).into_future());
    here.block_on(next.expect("the lock is free").release()).expect("the release succeeds");
}

/// One client waits on the server and a second one behind it. The session reserved for the second
/// one hangs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_unresponsive_session_does_not_block_the_queue() {
    let (deployment, administrator) = start(&[]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let one = connect(&url).await;
    let other = connect(&url).await;
    let silent = other.lock("a").acquire().await.expect("the lock is free");
    let process = holder(&administrator).await;
    let well = other.lock("b").acquire().await.expect("the lock is free");
    silent.release().await.expect("the release succeeds");
    well.release().await.expect("the release succeeds");
    let guard = one.lock("lock").acquire().await.expect("the lock is free");
    let acquire = || tokio::spawn(other.lock("lock").acquire().into_future());
    let next = acquire();
    wait_for_queue(&other, "lock", 2).await;
    let last = acquire();
    wait_for_queue(&other, "lock", 3).await;
    signal(process, "-STOP");
    guard.release().await.expect("the release succeeds");
    let next = next.await.expect("no panic").expect("the waiter acquires");
    // By then the last waiter has sent its request.
    tokio::time::sleep(Duration::from_millis(100)).await;
    next.release().await.expect("the release succeeds");
    let last = timeout(TEST_TIMEOUT, last).await;
    signal(process, "-CONT");
    let last = last.expect("the waiter acquires").expect("no panic").expect("another session");
    last.release().await.expect("the release succeeds");
}

/// Includes waiters that have not reached the server yet, and waiters that an administrator
/// terminates.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn an_advisory_waiter_survives_a_lost_connection() {
    let (deployment, administrator) = start(&[]).await;
    let url = format!("{}?mode=advisory", deployment.url());
    let one = connect(&url).await;
    let other = connect(&url).await;
    let guard = one.lock("lock").acquire().await.expect("the lock is free");
    let acquire = || {
        let lock = other.lock("lock");
        async move { lock.acquire().wait(TEST_TIMEOUT).await?.release().await }
    };
    let waiting = [tokio::spawn(acquire()), tokio::spawn(acquire())];
    for ends in ["pg_terminate_backend", "pg_cancel_backend"] {
        let end = format!("SELECT {ends}(pid) FROM pg_locks WHERE NOT granted");
        // The previously terminated session may stay visible briefly.
        let start = Instant::now();
        loop {
            wait_for_queue(&other, "lock", 3).await;
            if !administrator.query(&end, &[]).await.expect("the statement succeeds").is_empty() {
                break;
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "no session waits on the server");
        }
    }
    guard.release().await.expect("the release succeeds");
    for waiting in waiting {
        waiting.await.expect("no panic").expect("the waiter acquires");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_waiter_is_notified_after_its_listener_reconnects() {
    let (deployment, administrator) = start(&["shared_preload_libraries=pg_stat_statements"]).await;
    administrator.batch_execute("CREATE EXTENSION pg_stat_statements").await.expect("installed");
    let one = connect(&deployment.url()).await;
    let other = connect(&format!("{}?application_name=waiter", deployment.url())).await;
    let guard = one.lock("lock").acquire().await.expect("the lock is free");
    let waiting = tokio::spawn({
        let lock = other.lock("lock");
        async move { lock.acquire().await }
    });
    let listens = "
      SELECT pg_terminate_backend(pid) FROM pg_stat_activity
       WHERE application_name = 'waiter'
         AND EXISTS (SELECT FROM pg_stat_statements WHERE query LIKE 'LISTEN%')";
    while administrator.query(listens, &[]).await.expect("a response").is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    guard.release().await.expect("the release succeeds");
    let next =
        timeout(TEST_TIMEOUT, waiting).await.expect("the waiter acquires").expect("no panic");
    next.expect("the waiter acquires").release().await.expect("the release succeeds");
}

/// Another session blocks one resource. Only requests for that resource may block, and held locks
/// stay held.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_hanging_request_blocks_no_other() {
    let (deployment, administrator) = start(&[]).await;
    let one = connect(&deployment.url()).await;
    let other = connect(&deployment.url()).await;
    let lease = Duration::from_secs(2);
    let held = one.lock("held").acquire().lease(lease).await.expect("the lock is free");
    let block = "BEGIN; SELECT pg_advisory_xact_lock(hashtextextended('althing lock/blocked', 0))";
    administrator.batch_execute(block).await.expect("the statement succeeds");
    let hang = |count| {
        let acquire = || tokio::spawn(one.lock("blocked").acquire().into_future());
        std::iter::repeat_with(acquire).take(count).collect::<Vec<_>>()
    };
    let mut hanging = hang(1);
    let guard = timeout(TEST_TIMEOUT, one.lock("free").acquire())
        .await
        .expect("the request is not blocked");
    guard.expect("the lock is free").release().await.expect("the release succeeds");
    // More blocked requests than pooled connections. Renewals use separate connections.
    hanging.extend(hang(20));
    let start = Instant::now();
    while start.elapsed() < 2 * lease {
        let taken = other.lock("held").try_acquire().await.expect("a response");
        assert!(taken.is_none(), "a lease was not renewed");
        tokio::time::sleep(lease / 10).await;
    }
    assert!(hanging.iter().all(|acquire| !acquire.is_finished()), "the requests were not blocked");
    held.check().expect("it was renewed all the time");
    administrator.batch_execute("COMMIT").await.expect("the statement succeeds");
    let (first, ..) = timeout(TEST_TIMEOUT, select_all(hanging)).await.expect("it continues");
    first
        .expect("no panic")
        .expect("the waiter acquires")
        .release()
        .await
        .expect("the release succeeds");
}

/// With 16-bit hashes of the names as lock keys, two of 500 names would probably collide.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn different_names_never_share_a_lock() {
    let (deployment, _) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let guards = (0..500).map(|number| {
        let lock = althing.lock(&format!("lock {number}"));
        async move { lock.try_acquire().await.expect("a response").expect("the lock is free") }
    });
    assert_eq!(join_all(guards).await.len(), 500);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn missing_tables_are_reported() {
    let (deployment, administrator) = start(&[]).await;
    let althing = connect(&deployment.url()).await;
    let drop = "DROP TABLE althing_places, althing_leases, althing_entries";
    administrator.batch_execute(drop).await.expect("the statement succeeds");
    let failed = althing.lock("lock").acquire().await.expect_err("the tables are missing");
    assert_eq!(failed.kind(), ErrorKind::Server, "{failed}");
    assert!(failed.to_string().contains("next start"), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn connection_errors_have_the_right_kind() {
    let (deployment, _) = start(&[]).await;
    let url = deployment.url();
    for (url, kind) in [
        (format!("{}nothing", url.trim_end_matches("postgres")), ErrorKind::Input),
        (url.replace("postgres@", "unknown@"), ErrorKind::Denied),
        (format!("{url}?sslmode=require"), ErrorKind::Unreachable),
        (format!("{url}?sslmode=perhaps"), ErrorKind::Input),
        (format!("{url}?pool=4"), ErrorKind::Input),
        (format!("{url}?mode=perhaps"), ErrorKind::Input),
        (format!("{url}?prefix=a-b"), ErrorKind::Input),
        ("postgres://127.0.0.1:1/app".to_owned(), ErrorKind::Unreachable),
    ] {
        let refused = Althing::connect(&url).await.expect_err(&url);
        assert_eq!(refused.kind(), kind, "{url}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn connections_that_hang_lose_no_lock() {
    let (deployment, _) = start(&[]).await;
    outlast_connections_that_hang(&deployment).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer, postgres"]
async fn roles_with_different_search_paths_share_their_locks() {
    let (deployment, administrator) = start(&[]).await;
    let roles = r#"CREATE SCHEMA "Ann's; x"; CREATE ROLE ann LOGIN SUPERUSER;
                   ALTER ROLE ann SET search_path TO "Ann's; x"; CREATE ROLE ben LOGIN"#;
    administrator.batch_execute(roles).await.expect("the statement succeeds");
    let pooler = servers::pgbouncer(&deployment, "").expect("it is installed");
    self::administrator(&pooler.addresses()[0]).await;
    let url_of = |role: &str| deployment.url().replace("postgres@", &format!("{role}@"));
    let lock = connect(&url_of("ann")).await.lock("lock");
    let guard = lock.acquire().await.expect("the lock is free");
    for url in [deployment.url(), pooler.url()] {
        let other = connect(&url).await;
        assert!(other.lock("lock").try_acquire().await.expect("a response").is_none(), "{url}");
        assert_eq!(other.list_resources().await.expect("a response").len(), 1);
        hands_over(&url, "other").await;
    }
    hands_over(&format!("{}?mode=advisory", deployment.url()), "other").await;
    let refused = Althing::connect(&url_of("ben")).await.expect_err("no right to the schema");
    assert!(
        refused.kind() == ErrorKind::Denied && refused.message().contains("Ann's"),
        "{refused}"
    );

    let racing = ["ann", "postgres"].map(|role| format!("{}?prefix=race", url_of(role)));
    let racing = join_all(racing.iter().map(|url| connect(url))).await;
    let _held = racing[0].lock("lock").acquire().await.expect("the lock is free");
    assert!(racing[1].lock("lock").try_acquire().await.expect("a response").is_none());

    // A table of that name alone is not a set. An older client also creates the functions.
    administrator
        .batch_execute("CREATE TABLE althing_leases ()")
        .await
        .expect("the statement succeeds");
    hands_over(&deployment.url(), "other").await;
    let function = "CREATE FUNCTION althing_grant() RETURNS void LANGUAGE sql AS 'SELECT'";
    administrator.batch_execute(function).await.expect("the statement succeeds");
    timeout(TEST_TIMEOUT, guard.lost()).await.expect("the next renewal notices");
    for refused in [lock.acquire().await.err(), Althing::connect(&deployment.url()).await.err()] {
        let refused = refused.expect("two sets are refused");
        assert!(refused.message().contains(r#""Ann's; x" and public"#), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs postgres"]
async fn a_role_without_create_privilege_gets_the_schema_sql() {
    let (deployment, administrator) = start(&[]).await;
    administrator.batch_execute("CREATE ROLE app LOGIN").await.expect("the statement succeeds");
    let url = deployment.url().replace("postgres@", "app@");
    let refused = Althing::connect(&url).await.expect_err("it may not make tables");
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
    let hint = refused.next_step().expect("it says what to do");
    let (_, statements) = hint.split_once('\n').expect("statements follow");
    administrator.batch_execute(statements).await.expect("they can be run as they are");
    let grant = "GRANT ALL ON ALL TABLES IN SCHEMA public TO app;
                 GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO app";
    administrator.batch_execute(grant).await.expect("the statement succeeds");
    hands_over(&url, "lock").await;
}
