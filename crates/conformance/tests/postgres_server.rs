//! What goes wrong with PostgreSQL and locks elsewhere, and must not here.

use std::future::IntoFuture as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use althing::engine::{Kind, Wakes};
use althing::{Althing, ErrorKind};
use althing_conformance::{Deployment, TEST_TIMEOUT, outlast_connections_that_hang, servers};
use futures_util::future::{join_all, select_all};
use tokio::runtime::Builder;
use tokio::time::timeout;
use tokio_postgres::NoTls;

/// Somebody who may do everything, on a connection of their own.
async fn administrator(address: &str) -> tokio_postgres::Client {
    let (host, port) = address.rsplit_once(':').expect("an address");
    let settings = format!("host={host} port={port} user=postgres dbname=postgres");
    let start = Instant::now();
    loop {
        match tokio_postgres::connect(&settings, NoTls).await {
            Ok((client, connection)) => {
                tokio::spawn(connection);
                return client;
            }
            Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "it does not start: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn start(settings: &[&str]) -> Option<(Deployment, tokio_postgres::Client)> {
    let deployment = servers::postgres_with(settings)?;
    let administrator = administrator(&deployment.addresses()[0]).await;
    Some((deployment, administrator))
}

/// The server's process for whoever holds an advisory lock.
async fn holder(administrator: &tokio_postgres::Client) -> i32 {
    let holder = "SELECT DISTINCT pid FROM pg_locks WHERE locktype = 'advisory' AND granted";
    administrator.query_one(holder, &[]).await.expect("somebody holds one").get(0)
}

fn signal(process: i32, name: &str) {
    let sent = std::process::Command::new("kill").args([name, &process.to_string()]).status();
    assert!(sent.expect("there is `kill`").success());
}

/// Waits until so many stand in line for the lock of this name, the holder included.
async fn line_up(althing: &Althing, lock: &str, count: usize) {
    let start = Instant::now();
    while althing.places(Kind::Lock, lock).await.expect("an answer").len() < count {
        assert!(start.elapsed() < TEST_TIMEOUT, "there are never {count} in the line");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// One waits while the other holds, and gets the lock after it.
async fn hands_over(url: &str, lock: &str) {
    let (one, other) = (connect(url).await, connect(url).await);
    let guard = one.lock(lock).acquire().await.expect("it is free");
    let next = other.lock(lock);
    let waiting = tokio::spawn(async move { next.acquire().await });
    line_up(&one, lock, 2).await;
    let token = guard.token();
    guard.release().await.expect("it was held");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("its turn comes").expect("no panic");
    let next = next.expect("its turn comes");
    assert!(next.token() > token);
    next.release().await.expect("it was held");
}

async fn connect(url: &str) -> Althing {
    Althing::connect(url).await.unwrap_or_else(|error| panic!("{error}"))
}

/// A pooler gives a connection to another client after each transaction: session locks stay behind
/// on it, and nothing can be listened to.
#[tokio::test(flavor = "multi_thread")]
async fn a_pooler_between_is_noticed_and_does_no_harm() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    for (position, extra) in ["", "ignore_startup_parameters = options"].iter().enumerate() {
        let Some(pooler) = servers::pgbouncer(&deployment, extra) else { return };
        let url = format!("{}?prefix=p{position}", pooler.url());
        self::administrator(&pooler.addresses()[0]).await;
        assert!(matches!(connect(&url).await.guarantees().wakes, Wakes::Asks(_)), "{extra}");
        hands_over(&url, "lock").await;
        let refused = Althing::connect(&format!("{url}&mode=advisory")).await;
        let refused = refused.expect_err("the lock would stay with the connection");
        assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    }
    let role = "ALTER ROLE postgres SET default_transaction_isolation TO serializable";
    administrator.batch_execute(role).await.expect("it may");
    // What a session would be told is lost on a pooler, so the role has to be right.
    let pooler = servers::pgbouncer(&deployment, "").expect("it was there before");
    self::administrator(&pooler.addresses()[0]).await;
    let refused = Althing::connect(&pooler.url()).await.expect_err("it is serializable");
    assert_eq!(refused.kind(), ErrorKind::Unsupported, "{refused}");
    // Without one it is set for the session.
    hands_over(&deployment.url(), "lock").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_may_make_nothing_is_told_what_to_run() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    administrator.batch_execute("CREATE ROLE app LOGIN").await.expect("it may");
    let url = deployment.url().replace("postgres@", "app@");
    let refused = Althing::connect(&url).await.expect_err("it may not make tables");
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
    let hint = refused.next_step().expect("it says what to do");
    let (_, statements) = hint.split_once('\n').expect("statements follow");
    administrator.batch_execute(statements).await.expect("they can be run as they are");
    let grant = "GRANT ALL ON ALL TABLES IN SCHEMA public TO app;
                 GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO app";
    administrator.batch_execute(grant).await.expect("it may");
    hands_over(&url, "lock").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_does_not_wait_for_its_disk_is_refused() {
    let Some((deployment, _)) = start(&["fsync=off"]).await else { return };
    let refused = Althing::connect(&deployment.url()).await.expect_err("it forgets");
    assert_eq!(refused.kind(), ErrorKind::Unsafe, "{refused}");
    hands_over(&format!("{}?accept=fsync", deployment.url()), "lock").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_refused_and_weakens_its_primary() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    assert!(connect(&deployment.url()).await.guarantees().weaknesses.is_empty());
    let standby = servers::postgres_standby(&deployment);
    self::administrator(&standby.addresses()[0]).await;
    let refused = Althing::connect(&standby.url()).await.expect_err("it only reads");
    assert!(refused.to_string().contains("only reads"), "{refused}");
    let follows = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    while administrator.query(follows, &[]).await.expect("an answer").is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let weaknesses = &connect(&deployment.url()).await.guarantees().weaknesses.clone();
    assert!(matches!(&weaknesses[..], [found] if found.word == "async-standby"), "{weaknesses:?}");
    // Of two servers the one that writes is found.
    let both = format!("{},{}", standby.addresses()[0], deployment.addresses()[0]);
    hands_over(&format!("postgres://postgres@{both}/postgres"), "lock").await;
}

/// A holder is confirmed at the last moment, and the database is slow to write that down. Whoever
/// reads the old end of the lease meanwhile must not take over.
#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_that_is_on_its_way_is_waited_for() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let grant = "SELECT althing_grant(1, 3000000);
                 SELECT althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')";
    administrator.batch_execute(grant).await.expect("the functions are there");
    administrator.batch_execute("BEGIN; SELECT althing_renew(1, 60000000)").await.expect("in time");
    let lock = althing.lock("lock");
    // Its lease is over by then, for whoever does not know of the renewal.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let taking = tokio::spawn(async move { lock.try_acquire().await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    administrator.batch_execute("COMMIT").await.expect("it is written at last");
    let taken = taking.await.expect("no panic").expect("an answer");
    assert!(taken.is_none(), "two hold one lock");
}

/// What was to end in two seconds would end an hour late.
#[tokio::test(flavor = "multi_thread")]
async fn a_clock_that_goes_back_keeps_no_dead_holder_alive() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let guard = althing.lock("held").acquire().await.expect("it is free");
    let dead = "SELECT althing_grant(1, 2000000);
                SELECT althing_enter('lock', 'lock', 'c', 1, false, 1, true, '')";
    administrator.batch_execute(dead).await.expect("the functions are there");
    let waiting = tokio::spawn(althing.lock("lock").acquire().into_future());
    line_up(&althing, "lock", 2).await;
    // To move all times is the same as to move the clock the other way.
    let back = "UPDATE althing_leases SET begins = begins + interval '1 hour',
                                          ends = ends + interval '1 hour'";
    administrator.batch_execute(back).await.expect("it may");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("an hour is not waited for");
    next.expect("no panic").expect("it is free").release().await.expect("it was held");
    let taken = althing.lock("held").try_acquire().await.expect("an answer");
    assert!(taken.is_none(), "who lives has lost nothing");
    guard.release().await.expect("it was held all the time");
}

/// A release does not wait for the disk. A crash that forgets it brings the place back, on a lease
/// that lives on.
#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_a_crash_has_forgotten_is_made_again() {
    let Some((mut deployment, _)) = start(&["wal_writer_delay=10s"]).await else { return };
    let (one, other) = (connect(&deployment.url()).await, connect(&deployment.url()).await);
    let wish = |name| one.lock(name).acquire().lease(10 * TEST_TIMEOUT);
    let held = wish("held").await.expect("it is free");
    let guard = wish("lock").await.expect("it is free");
    let token = guard.token();
    guard.release().await.expect("it was held");
    deployment.nodes()[0].kill();
    deployment.nodes()[0].start();
    administrator(&deployment.addresses()[0]).await;
    let next = other.lock("lock").acquire().within(TEST_TIMEOUT).await.expect("it was given back");
    assert!(next.token() > token);
    held.check().expect("a lease outlives a crash");
    assert!(other.lock("held").try_acquire().await.expect("an answer").is_none());
}

/// Numbers that were drawn shortly before a crash may not be on the disk, where nobody waited for
/// that.
#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_advisory_locks_grow_over_a_crash() {
    let Some((mut deployment, _)) = start(&["wal_writer_delay=10s"]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let mut last = 0;
    for _ in 0..3 {
        let guard = connect(&url).await.lock("lock").acquire().await.expect("it is free");
        let token = guard.token().number();
        assert!(token > last + (1 << 30), "{token} after {last}");
        last = token;
        deployment.nodes()[0].kill();
        let lost = timeout(TEST_TIMEOUT, guard.lost()).await.expect("its connection is gone");
        assert!(guard.check().is_err(), "{lost}");
        deployment.nodes()[0].start();
        administrator(&deployment.addresses()[0]).await;
    }
}

/// Whoever waits for an advisory lock does so on the server, which must not go on with it when they
/// have gone: each would keep a connection for as long as the lock is held.
#[tokio::test(flavor = "multi_thread")]
async fn a_wait_that_is_given_up_leaves_no_session_in_the_line() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let (one, other) = (connect(&url).await, connect(&url).await);
    let guard = one.lock("lock").acquire().await.expect("it is free");
    let waiting = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted";
    let wait_until = async |count: usize| {
        let start = Instant::now();
        while administrator.query(waiting, &[]).await.expect("an answer").len() != count {
            assert!(start.elapsed() < TEST_TIMEOUT, "there are never {count} who wait");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    for _ in 0..5 {
        let lock = other.lock("lock");
        let wish = tokio::spawn(async move { lock.acquire().await });
        wait_until(1).await;
        wish.abort();
        wait_until(0).await;
    }
    let sessions = "SELECT FROM pg_stat_activity WHERE query LIKE '%althing_lock%'
                       OR query LIKE '%unlock_all%'";
    let count = administrator.query(sessions, &[]).await.expect("an answer").len();
    assert!(count <= 4, "{count} sessions for two who wanted a lock");
    guard.release().await.expect("it was held");
}

/// A server allows a hundred connections, if nobody says otherwise.
#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_of_one_process_takes_two_connections() {
    // No more than one task of tokio may do at a time, so that they come in order.
    const CROWD: usize = 100;
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let (one, other) = (connect(&url).await, connect(&url).await);
    let guard = one.lock("lock").acquire().await.expect("it is free");
    // Whoever comes first has to wait for a lease, and need not be the first in the line.
    let _lease = other.lock("another").acquire().await.expect("it is free");
    let served = Arc::new(Mutex::new(Vec::new()));
    let wish = |number| {
        let (lock, served) = (other.lock("lock"), served.clone());
        async move {
            let guard = lock.acquire().within(TEST_TIMEOUT).await.expect("its turn comes");
            served.lock().expect("no panic").push(number);
            guard.release().await.expect("it was held");
        }
    };
    let crowd = tokio::spawn(join_all((0..CROWD).map(wish)));
    line_up(&other, "lock", CROWD + 1).await;
    assert_eq!(one.places(Kind::Lock, "lock").await.expect("an answer").len(), 2);
    let refused = other.lock("lock").acquire().within(Duration::from_secs(2)).await;
    assert_eq!(refused.expect_err("it is held").kind(), ErrorKind::Busy);
    let locks = "SELECT DISTINCT pid FROM pg_locks WHERE locktype = 'advisory'";
    assert_eq!(administrator.query(locks, &[]).await.expect("an answer").len(), 3);
    guard.release().await.expect("it was held");
    crowd.await.expect("no panic");
    assert_eq!(*served.lock().expect("no panic"), (0..CROWD).collect::<Vec<_>>());
}

/// The connection ends between the question and its answer.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_lost_holder_said_is_not_called_said() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let guard = Arc::new(connect(&url).await.lock("lock").acquire().await.expect("it is free"));
    let holder = holder(&administrator).await;
    signal(holder, "-STOP");
    let saying = tokio::spawn({
        let guard = guard.clone();
        async move { guard.proclaim("still here").await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    signal(holder, "-TERM");
    signal(holder, "-CONT");
    let said = timeout(TEST_TIMEOUT, saying).await.expect("it learns of it").expect("no panic");
    assert!(said.is_err(), "nobody can see it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_answers_no_more_is_replaced() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let althing = connect(&format!("{}?mode=advisory", deployment.url())).await;
    let guard = althing.lock("lock").acquire().await.expect("it is free");
    let idle = holder(&administrator).await;
    guard.release().await.expect("it was held");
    signal(idle, "-STOP");
    let next = timeout(TEST_TIMEOUT, althing.lock("lock").try_acquire()).await;
    signal(idle, "-CONT");
    let next = next.expect("an answer").expect("another session").expect("it is free");
    next.release().await.expect("it was held");
}

/// The connection of the lock is on a runtime that nobody drives any more.
#[test]
fn a_lock_is_given_back_on_another_runtime() {
    let home = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let here = Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let Some((deployment, _administrator)) = here.block_on(start(&[])) else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let althing = here.block_on(connect(&url));
    let lock = althing.lock("lock");
    // It is not to end by itself.
    let taken = home.block_on(lock.acquire().lease(Duration::from_secs(600)).into_future());
    let released = here.block_on(taken.expect("it is free").release());
    released.expect("it was held");
    let next = here.block_on(lock.acquire().within(TEST_TIMEOUT).into_future());
    here.block_on(next.expect("nobody has it").release()).expect("it was held");
}

/// One waits on the server and the other behind it, and the session that the other is to have says
/// nothing any more.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_answers_no_more_holds_up_no_line() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let (one, other) = (connect(&url).await, connect(&url).await);
    let silent = other.lock("a").acquire().await.expect("it is free");
    let process = holder(&administrator).await;
    let well = other.lock("b").acquire().await.expect("it is free");
    silent.release().await.expect("it was held");
    well.release().await.expect("it was held");
    let guard = one.lock("lock").acquire().await.expect("it is free");
    let wish = || tokio::spawn(other.lock("lock").acquire().into_future());
    let next = wish();
    line_up(&other, "lock", 2).await;
    let last = wish();
    line_up(&other, "lock", 3).await;
    signal(process, "-STOP");
    guard.release().await.expect("it was held");
    let next = next.await.expect("no panic").expect("its turn comes");
    // The last one has asked by then.
    tokio::time::sleep(Duration::from_millis(100)).await;
    next.release().await.expect("it was held");
    let last = timeout(TEST_TIMEOUT, last).await;
    signal(process, "-CONT");
    let last = last.expect("its turn comes").expect("no panic").expect("another session");
    last.release().await.expect("it was held");
}

/// Also those of whom the server knows nothing yet, and those whom an administrator sends away.
#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_for_an_advisory_lock_outlives_the_connection() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let url = format!("{}?mode=advisory", deployment.url());
    let (one, other) = (connect(&url).await, connect(&url).await);
    let guard = one.lock("lock").acquire().await.expect("it is free");
    let wish = || {
        let lock = other.lock("lock");
        async move { lock.acquire().within(TEST_TIMEOUT).await?.release().await }
    };
    let waiting = [tokio::spawn(wish()), tokio::spawn(wish())];
    for ends in ["pg_terminate_backend", "pg_cancel_backend"] {
        let end = format!("SELECT {ends}(pid) FROM pg_locks WHERE NOT granted");
        // The one that was ended before may be seen for a moment longer.
        let start = Instant::now();
        loop {
            line_up(&other, "lock", 3).await;
            if !administrator.query(&end, &[]).await.expect("it may").is_empty() {
                break;
            }
            assert!(start.elapsed() < TEST_TIMEOUT, "nobody waits on the server");
        }
    }
    guard.release().await.expect("it was held");
    for waiting in waiting {
        waiting.await.expect("no panic").expect("its turn comes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_waits_hears_again_after_a_cut() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let (one, other) = (connect(&deployment.url()).await, connect(&deployment.url()).await);
    let guard = one.lock("lock").acquire().await.expect("it is free");
    let waiting = tokio::spawn({
        let lock = other.lock("lock");
        async move { lock.acquire().await }
    });
    let listens =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'LISTEN%'";
    while administrator.query(listens, &[]).await.expect("an answer").is_empty() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    guard.release().await.expect("it was held");
    let next = timeout(TEST_TIMEOUT, waiting).await.expect("its turn comes").expect("no panic");
    next.expect("its turn comes").release().await.expect("it was held");
}

/// Somebody keeps a line of the database locked. Whoever wants that one has to wait; others get
/// what they want, and what is held stays held.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_hangs_holds_up_no_other() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let (one, other) = (connect(&deployment.url()).await, connect(&deployment.url()).await);
    let lease = Duration::from_secs(2);
    let held = one.lock("held").acquire().lease(lease).await.expect("it is free");
    let block = "BEGIN; SELECT pg_advisory_xact_lock(hashtextextended('althing lock/blocked', 0))";
    administrator.batch_execute(block).await.expect("it may");
    let hang = |count| {
        let wish = || tokio::spawn(one.lock("blocked").acquire().into_future());
        std::iter::repeat_with(wish).take(count).collect::<Vec<_>>()
    };
    let mut hanging = hang(1);
    let guard =
        timeout(TEST_TIMEOUT, one.lock("free").acquire()).await.expect("nobody is in the way");
    guard.expect("it is free").release().await.expect("it was held");
    // More than there are connections: renewals have some of their own.
    hanging.extend(hang(20));
    let start = Instant::now();
    while start.elapsed() < 2 * lease {
        let taken = other.lock("held").try_acquire().await.expect("an answer");
        assert!(taken.is_none(), "a lease was not renewed");
        tokio::time::sleep(lease / 10).await;
    }
    assert!(hanging.iter().all(|wish| !wish.is_finished()), "they were not held up at all");
    held.check().expect("it was renewed all the time");
    administrator.batch_execute("COMMIT").await.expect("it may");
    let (first, ..) = timeout(TEST_TIMEOUT, select_all(hanging)).await.expect("it goes on");
    first.expect("no panic").expect("its turn comes").release().await.expect("it was held");
}

/// Keys for locks that are made of two bytes of a name's hash are 65 536, and of 500 names two
/// meet.
#[tokio::test(flavor = "multi_thread")]
async fn every_name_is_a_lock_of_its_own() {
    let Some((deployment, _)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let guards = (0..500).map(|number| {
        let lock = althing.lock(&format!("lock {number}"));
        async move { lock.try_acquire().await.expect("an answer").expect("nobody has it") }
    });
    assert_eq!(join_all(guards).await.len(), 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_are_gone_are_named() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let althing = connect(&deployment.url()).await;
    let drop = "DROP TABLE althing_places, althing_leases, althing_entries";
    administrator.batch_execute(drop).await.expect("it may");
    let failed = althing.lock("lock").acquire().await.expect_err("there is nothing");
    assert_eq!(failed.kind(), ErrorKind::Server, "{failed}");
    assert!(failed.to_string().contains("next start"), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_is_not_let_in_learns_why() {
    let Some((deployment, _)) = start(&[]).await else { return };
    let url = deployment.url();
    for (url, kind) in [
        (format!("{}nothing", url.trim_end_matches("postgres")), ErrorKind::Input),
        (url.replace("postgres@", "nobody@"), ErrorKind::Denied),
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
async fn connections_that_hang_lose_no_lock() {
    let Some((deployment, _)) = start(&[]).await else { return };
    outlast_connections_that_hang(&deployment).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_with_different_search_paths_share_their_locks() {
    let Some((deployment, administrator)) = start(&[]).await else { return };
    let roles = r#"CREATE SCHEMA "Ann's; x"; CREATE ROLE ann LOGIN SUPERUSER;
                   ALTER ROLE ann SET search_path TO "Ann's; x"; CREATE ROLE ben LOGIN"#;
    administrator.batch_execute(roles).await.expect("it may");
    let Some(pooler) = servers::pgbouncer(&deployment, "") else { return };
    self::administrator(&pooler.addresses()[0]).await;
    let url_of = |role: &str| deployment.url().replace("postgres@", &format!("{role}@"));
    let lock = connect(&url_of("ann")).await.lock("lock");
    let guard = lock.acquire().await.expect("it is free");
    for url in [deployment.url(), pooler.url()] {
        let other = connect(&url).await;
        assert!(other.lock("lock").try_acquire().await.expect("an answer").is_none(), "{url}");
        assert_eq!(other.lines().await.expect("an answer").len(), 1);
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
    let _held = racing[0].lock("lock").acquire().await.expect("it is free");
    assert!(racing[1].lock("lock").try_acquire().await.expect("an answer").is_none());

    // A table of that name alone is not a set. An older client also creates the functions.
    administrator.batch_execute("CREATE TABLE althing_leases ()").await.expect("it may");
    hands_over(&deployment.url(), "other").await;
    let function = "CREATE FUNCTION althing_grant() RETURNS void LANGUAGE sql AS 'SELECT'";
    administrator.batch_execute(function).await.expect("it may");
    timeout(TEST_TIMEOUT, guard.lost()).await.expect("the next renewal notices");
    for refused in [lock.acquire().await.err(), Althing::connect(&deployment.url()).await.err()] {
        let refused = refused.expect("two sets are refused");
        assert!(refused.message().contains(r#""Ann's; x" and public"#), "{refused}");
    }
}
