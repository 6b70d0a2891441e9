//! Misleading database responses. Each has caused data loss in other systems.

use std::ops::Deref;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use althing::transaction::{
    Connection, Database, InDoubtReason, MySql, Outcome, Pooled, Postgres, Protocol,
    SqliteConnection, SweepReport, Transaction, Transactions,
};
use althing::{Error, ErrorKind};
use althing_conformance::TEST_TIMEOUT;
use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, transfer};
use mysql_async::prelude::Queryable as _;
use sqlx::Connection as _;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls};

use crate::crashes::newest_segment;

fn insert(transaction: &Transaction) -> String {
    format!("INSERT INTO journal VALUES ('{}', 0)", transaction.id())
}

pub(crate) async fn money_is_moved_and_outcomes_are_known(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("moved")).await;
    let (postgres, mysql) = bank.databases().await;
    for protocol in [Protocol::TwoPhase, Protocol::LastAgent] {
        let mut transaction = transactions.begin(protocol);
        let id = transaction.id();
        assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Undecided);
        let statement = insert(&transaction);
        let east = transaction.on(&postgres).await.expect("the branch begins");
        let west = transaction.on(&mysql).await.expect("the branch begins");
        transaction[east].execute(&statement, &[]).await.expect("the write succeeds");
        transaction[west].query_drop(&statement).await.expect("the write succeeds");
        let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        committed.wait_for_all().await.unwrap_or_else(|error| panic!("{error}"));
        assert!(bank.has_transfer(&id.to_string()).await);
        assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Committed);
    }
    // A single branch needs no other participant, and a rollback leaves nothing behind.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id();
    let statement = insert(&transaction);
    let west = transaction.on(&mysql).await.expect("the branch begins");
    transaction[west].query_drop(&statement).await.expect("the write succeeds");
    transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Committed);
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id();
    let statement = insert(&transaction);
    let east = transaction.on(&postgres).await.expect("the branch begins");
    transaction[east].execute(&statement, &[]).await.expect("the write succeeds");
    transaction.rollback().await;
    assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Aborted);
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// In an aborted transaction, PostgreSQL reports success for `PREPARE TRANSACTION` and rolls back.
pub(crate) async fn an_error_that_was_swallowed_is_found_at_the_end(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("swallowed")).await;
    let (postgres, mysql) = bank.databases().await;
    for protocol in [Protocol::TwoPhase, Protocol::LastAgent] {
        let mut transaction = transactions.begin(protocol);
        let id = transaction.id();
        let statement = insert(&transaction);
        // The last agent is the branch that began last.
        let west = transaction.on(&mysql).await.expect("the branch begins");
        let east = transaction.on(&postgres).await.expect("the branch begins");
        transaction[west].query_drop(&statement).await.expect("the write succeeds");
        transaction[east].execute(&statement, &[]).await.expect("the write succeeds");
        let swallowed = transaction[east].execute("SELECT 1 / 0", &[]).await;
        assert!(swallowed.is_err());
        let error = transaction.commit().await.expect_err("one branch was aborted");
        assert_eq!(error.kind(), ErrorKind::Aborted, "{error}");
        assert!(error.to_string().contains("an earlier statement failed"), "{error}");
        assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Aborted);
        let west = bank.in_mysql(&format!("SELECT id FROM journal WHERE id = '{id}'")).await;
        assert_eq!(west, [""; 0]);
    }
}

/// If the application ends a branch's transaction itself, an empty one would be prepared.
pub(crate) async fn a_transaction_that_was_ended_by_hand_is_noticed(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("ended")).await;
    let (postgres, mysql) = bank.databases().await;
    for statements in ["ROLLBACK", "ROLLBACK; BEGIN", "ROLLBACK; BEGIN READ WRITE"] {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let statement = insert(&transaction);
        let east = transaction.on(&postgres).await.expect("the branch begins");
        let west = transaction.on(&mysql).await.expect("the branch begins");
        transaction[west].query_drop(&statement).await.expect("the write succeeds");
        transaction[east].batch_execute(statements).await.expect("the statement succeeds");
        let error = transaction.commit().await.expect_err("there is nothing to prepare");
        assert!(error.to_string().contains("ended by a COMMIT or ROLLBACK"), "{error}");
    }
}

/// Other branches depend on the last agent's commit, so it must be durable even if the session
/// disables synchronous commit.
pub(crate) async fn the_last_agent_waits_for_its_disk(bank: Bank) {
    let transactions = bank.transactions(&bank.log("relaxed")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut waited = 0;
    for _ in 0..20 {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let statement = insert(&transaction);
        let west = transaction.on(&mysql).await.expect("the branch begins");
        let east = transaction.on(&postgres).await.expect("the branch begins");
        transaction[west].query_drop(&statement).await.expect("the write succeeds");
        let relaxed = format!("SET LOCAL synchronous_commit = off; {statement}");
        transaction[east].batch_execute(&relaxed).await.expect("the write succeeds");
        transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        let behind = "SELECT pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()";
        waited += u32::from(bank.in_postgres(behind).await == ["f"]);
    }
    // The server also writes and flushes WAL in the background, so allow some noise.
    assert!(waited > 10, "only {waited} of 20 commits were flushed");
}

/// A session that lost its prepared statements must not be reused.
pub(crate) async fn a_session_that_was_reset_is_replaced(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("reset")).await;
    let (postgres, _) = bank.databases().await;
    for (reset, is_committed) in [("DEALLOCATE ALL", false), ("", true)] {
        let mut transaction = transactions.begin(Protocol::default());
        let id = transaction.id();
        let statement = insert(&transaction);
        let east = transaction.on(&postgres).await.expect("the branch begins");
        transaction[east].batch_execute(&statement).await.expect("the write succeeds");
        transaction[east].batch_execute(reset).await.expect("the statement succeeds");
        let committed = transaction.commit().await;
        assert_eq!(committed.is_ok(), is_committed, "{committed:?}");
        assert_eq!(bank.has_transfer(&id.to_string()).await, is_committed);
    }
}

/// Statements are pipelined after BEGIN, before its success is known.
pub(crate) async fn nothing_is_written_outside_a_transaction(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("unbegun")).await;
    let (postgres, _) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::default());
    let id = transaction.id();
    let statement = insert(&transaction);
    let east = transaction.on(&postgres).await.expect("the branch begins");
    transaction[east].batch_execute("ROLLBACK").await.expect("the statement succeeds");
    let refused = transaction[east].execute(&statement, &[]).await;
    assert_eq!(
        refused.expect_err("the write would commit on its own").code().map(SqlState::code),
        Some("25006")
    );
    transaction.rollback().await;
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// MariaDB reports a branch as unknown while the connection that prepared it is open.
pub(crate) async fn a_branch_with_an_open_connection_stays_in_doubt(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("pinned")).await;
    let id = transactions.begin(Protocol::TwoPhase).id();
    let owner = prepare_attached(bank, &id.to_string(), "NULL").await;
    let report = transactions.sweep().await.expect("the sweep succeeds");
    let is_ours = |name: &str| name.contains(&id.to_string());
    let doubt = report.doubts.iter().find(|doubt| is_ours(&doubt.branch));
    let doubt = doubt.unwrap_or_else(|| panic!("the branch was treated as resolved: {report:?}"));
    assert!(matches!(doubt.kind, InDoubtReason::Unreachable(_)), "{doubt:?}");
    owner.disconnect().await.expect("it closes");
    settled(&transactions, |report| !report.doubts.iter().any(|it| is_ours(&it.branch))).await;
    assert!(!bank.prepared().await.iter().any(|name| is_ours(name)));
}

pub(crate) async fn one_sweep_ends_the_session_that_holds_a_branch(bank: &Bank) {
    let (_, west) = bank.databases().await;
    let builder = Transactions::with_log(bank.log("attached")).database(&west);
    let transactions =
        builder.sweep_interval(Duration::from_secs(3600)).open().await.expect("a new log");
    let transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id().to_string();
    let _owner = prepare_attached(bank, &id, "CONNECTION_ID()").await;
    drop(transaction);
    transactions.sweep().await.expect("the sweep succeeds");
    assert!(!bank.prepared().await.iter().any(|name| name.contains(&id)));
}

/// Prepares a branch that stays with its connection, and whose marker names `session`.
async fn prepare_attached(bank: &Bank, id: &str, session: &str) -> mysql_async::Conn {
    let mut owner = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("it exists");
    let name = format!("'{id}','1',1634497640");
    for statement in [
        // By default, MySQL detaches a prepared branch from its connection. MariaDB skips this.
        "/*!80029 SET SESSION xa_detach_on_prepare = OFF */".to_owned(),
        format!("XA START {name}"),
        format!("INSERT INTO journal VALUES ('{id}', 0)"),
        format!("INSERT INTO althing_transactions (id, session) VALUES ('{id}:1', {session})"),
        format!("XA END {name}"),
        format!("XA PREPARE {name}"),
    ] {
        owner.query_drop(statement).await.expect("the statement succeeds");
    }
    owner
}

/// MariaDB lists the prepared branches of the whole server. A lookup in the wrong database finds no
/// decider, which must not count as a rollback.
pub(crate) async fn databases_on_one_server_are_distinguished(bank: &Bank) {
    bank.in_mysql("CREATE DATABASE shop").await;
    let (server, _) = bank.mysql_url.rsplit_once('/').expect("it names a database");
    let shop = MySql::connect("shop", &format!("{server}/shop")).await.expect("it exists");
    let (_, west) = bank.databases().await;
    let log = bank.log("one-server");
    let builder = Transactions::with_log(log).database(&west).database(&shop);
    let transactions = builder.open().await.expect("the test owns it");
    let id = transactions.begin(Protocol::LastAgent).id();
    // Simulate a coordinator crash after the last agent has committed.
    let mut owner = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("it exists");
    let name = format!("'{id}','1',1634497640");
    let witness = "INSERT INTO althing_transactions (id, decider)";
    for statement in [
        format!("INSERT INTO shop.althing_transactions (id) VALUES ('{id}:last')"),
        format!("XA START {name}"),
        format!("INSERT INTO journal VALUES ('{id}', 0)"),
        format!("{witness} VALUES ('{id}:1', 'shop')"),
        format!("XA END {name}"),
        format!("XA PREPARE {name}"),
    ] {
        owner.query_drop(statement).await.expect("the statement succeeds");
    }
    owner.disconnect().await.expect("it closes");
    let began = std::time::Instant::now();
    while bank.prepared().await.iter().any(|name| name.contains(&id.to_string())) {
        assert!(began.elapsed() < TEST_TIMEOUT, "the branch stays prepared");
        transactions.sweep().await.expect("the sweep succeeds");
    }
    let found = bank.in_mysql(&format!("SELECT id FROM journal WHERE id = '{id}'")).await;
    assert_eq!(found.len(), 1, "the last agent has committed");
}

/// Old commit markers are deleted, but not while a long-prepared branch might still need them.
pub(crate) async fn old_commit_markers_are_deleted_unless_needed(bank: Bank) {
    const COUNT: usize = 2500;
    let transactions = bank.transactions(&bank.log("old")).await;
    let foreign = "BEGIN; INSERT INTO journal VALUES ('x', 0); PREPARE TRANSACTION 'x'";
    bank.in_postgres(foreign).await;
    let sweep = async || {
        // A branch counts as long-prepared when two sweeps have seen it.
        for _ in 0..2 {
            transactions.sweep().await.expect("the sweep succeeds");
        }
    };
    sweep().await;
    let rows = |ago: &str| {
        let row = |id: usize| format!("('{id}', {ago})");
        let rows: Vec<String> = (0..COUNT).map(row).collect();
        format!("INSERT INTO althing_transactions (id, written) VALUES {}", rows.join(", "))
    };
    bank.in_postgres(&rows("now() - interval '31 days'")).await;
    bank.in_mysql(&rows("NOW() - INTERVAL 31 DAY")).await;
    let left = async || {
        const LEFT: &str = "SELECT id FROM althing_transactions WHERE id NOT LIKE 'log:%'";
        bank.in_postgres(LEFT).await.len() + bank.in_mysql(LEFT).await.len()
    };
    sweep().await;
    assert_eq!(left().await, 2 * COUNT, "a foreign branch is still in doubt");
    bank.in_postgres("ROLLBACK PREPARED 'x'").await;
    sweep().await;
    assert_eq!(left().await, 0);
}

/// MariaDB rolls back a prepared read-only branch when its connection closes.
pub(crate) async fn readers_leave_without_being_prepared(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("readers")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id();
    let statement = insert(&transaction);
    let reader = transaction.on_read_only(&mysql).await.expect("the branch begins");
    let other = transaction.on_read_only(&postgres).await.expect("the branch begins");
    let writer = transaction.on(&postgres).await.expect("the branch begins");
    let sum: Option<i64> =
        transaction[reader].query_first("SELECT COUNT(*) FROM accounts").await.expect("it reads");
    assert!(sum > Some(0));
    let refused = transaction[reader].query_drop(&statement).await;
    assert!(refused.is_err(), "it only reads");
    transaction[other].execute("SELECT 1", &[]).await.expect("it reads");
    transaction[writer].execute(&statement, &[]).await.expect("the write succeeds");
    let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    committed.wait_for_all().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(bank.has_transfer(&id.to_string()).await);
}

/// After a restore from backup or a manual rollback, the database neither knows the branch nor has
/// committed it.
pub(crate) async fn a_lost_branch_is_reported_until_resolved(bank: &Bank) {
    let log = bank.log("lost");
    let stage = Some("the decision is written");
    let mut coordinator = CoordinatorProcess::start(bank, &log, Decider::Log, 1, stage);
    let id = coordinator.wait_until_halted().await;
    coordinator.kill();
    bank.in_postgres(&format!("ROLLBACK PREPARED 'althing:{id}:1'")).await;
    let transactions = bank.transactions(&log).await;
    for _ in 0..2 {
        let report = transactions.sweep().await.expect("the sweep succeeds");
        let lost: Vec<_> =
            report.doubts.iter().filter(|doubt| doubt.kind == InDoubtReason::Lost).collect();
        assert_eq!(lost.len(), 1, "{report:?}");
        assert_eq!((&*lost[0].database, &*lost[0].branch), ("east", &*format!("althing:{id}:1")));
    }
    // An operator repairs the data and marks the transaction as resolved.
    let row = bank.in_mysql(&format!("SELECT amount FROM journal WHERE id = '{id}'")).await;
    bank.in_postgres(&format!("INSERT INTO journal VALUES ('{id}', {})", row[0])).await;
    transactions.forget(id.parse().expect("a name"));
    settled(&transactions, |report| {
        report.doubts.iter().all(|doubt| doubt.kind != InDoubtReason::Lost)
    })
    .await;
}

/// Recovery in other systems has mistaken running transactions for orphans and rolled them back.
pub(crate) async fn sweeps_leave_live_transactions_alone(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("live")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut tasks = tokio::task::JoinSet::new();
    for worker in 0..6 {
        let transactions = transactions.clone();
        let postgres = postgres.clone();
        let mysql = mysql.clone();
        let protocol = if worker % 2 == 0 { Protocol::TwoPhase } else { Protocol::LastAgent };
        tasks.spawn(async move {
            for _ in 0..30 {
                let mut transaction = transactions.begin(protocol);
                let statement = insert(&transaction);
                let east = transaction.on(&postgres).await?;
                let west = transaction.on(&mysql).await?;
                transaction[east].execute(&statement, &[]).await.expect("the write succeeds");
                transaction[west].query_drop(&statement).await.expect("the write succeeds");
                transaction.commit().await?;
            }
            Ok::<(), Error>(())
        });
    }
    let mut sweeps = 0;
    while !tasks.is_empty() {
        let report = transactions.sweep().await.expect("the sweep succeeds");
        assert_eq!(report.rolled_back, 0, "{report:?}");
        sweeps += 1;
        while let Some(done) = tasks.try_join_next() {
            done.expect("no panic").unwrap_or_else(|error| panic!("{error}"));
        }
    }
    println!("{sweeps} sweeps beside 180 transactions");
}

/// A slow `PREPARE` can complete after a sweep has found nothing.
pub(crate) async fn a_late_prepare_is_found_by_the_next_sweep(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("late")).await;
    let id = transactions.begin(Protocol::TwoPhase).id();
    transactions.sweep().await.expect("the sweep succeeds");
    let statements = format!(
        "BEGIN; INSERT INTO journal VALUES ('{id}', 0); PREPARE TRANSACTION 'althing:{id}:1'"
    );
    let (client, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("it exists");
    tokio::spawn(connection);
    client.batch_execute(&statements).await.expect("the statement succeeds");
    let is_there = async || bank.prepared().await.iter().any(|name| name.contains(&id.to_string()));
    let began = std::time::Instant::now();
    while is_there().await {
        assert!(began.elapsed() < TEST_TIMEOUT, "the branch stays prepared");
        transactions.sweep().await.expect("the sweep succeeds");
    }
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// A missing decision record means rollback only in the transaction's own log.
pub(crate) async fn a_log_resolves_nothing_but_its_own(bank: &Bank) {
    let log = bank.log("own");
    let stage = Some("the decision is written");
    let mut coordinator = CoordinatorProcess::start(bank, &log, Decider::Log, 1, stage);
    let id = coordinator.wait_until_halted().await;
    coordinator.kill();
    let other = bank.transactions(&bank.log("not-own")).await;
    let report = other.sweep().await.expect("the sweep succeeds");
    let ours = report.doubts.iter().filter(|doubt| doubt.branch.contains(&id));
    let kinds: Vec<&InDoubtReason> = ours.map(|doubt| &doubt.kind).collect();
    assert_eq!(kinds, [&InDoubtReason::Foreign; 2], "{report:?}");
    let transactions = bank.transactions(&log).await;
    settled(&transactions, |_| true).await;
    let began = std::time::Instant::now();
    while !bank.has_transfer(&id).await {
        assert!(began.elapsed() < TEST_TIMEOUT, "it was committed");
        transactions.sweep().await.expect("the sweep succeeds");
    }
}

/// Reading past a damaged record would miss decisions and roll back committed transactions.
pub(crate) async fn a_hole_in_the_log_stops_everything(bank: &Bank) {
    let log = bank.log("hole");
    let transactions = bank.transactions(&log).await;
    let (postgres, mysql) = bank.databases().await;
    for _ in 0..20 {
        let moved = transfer(&transactions, (&postgres, &mysql), Decider::Log).await;
        moved.unwrap_or_else(|error| panic!("{error}"));
    }
    assert!(transactions.wait_idle(TEST_TIMEOUT).await);
    drop(transactions);
    let segment = newest_segment(&log);
    let file = std::fs::OpenOptions::new().write(true).open(segment).expect("it can be written");
    // Overwrite the middle of the log.
    file.write_all_at(&[0xa5; 64], 5 * 4096 + 20).expect("the write succeeds");
    let refused = loop {
        match Transactions::with_log(&log).open().await {
            // The sweep task keeps the folder locked for a moment.
            Err(error) if error.kind() == ErrorKind::Busy => tokio::task::yield_now().await,
            opened => break opened.expect_err("it is damaged"),
        }
    };
    assert!(refused.to_string().contains("damaged"), "{refused}");
}

/// A connection borrowed from a third-party pool.
struct Lent(Arc<Client>);

impl Deref for Lent {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0
    }
}

pub(crate) async fn connections_of_other_pools_take_part(bank: &Bank) {
    let url = bank.postgres.url();
    let dial = move || {
        let url = url.clone();
        Box::pin(async move {
            let (client, connection) =
                tokio_postgres::connect(&url, NoTls).await.expect("a server");
            tokio::spawn(connection);
            Ok(Pooled(Lent(Arc::new(client))))
        }) as _
    };
    let pooled: Database<Pooled<Lent>> =
        Database::open("pooled", 0, dial).await.expect("it exists");
    let own = Postgres::connect("own", &bank.postgres.url()).await.expect("it exists");
    let builder = Transactions::with_log(bank.log("pooled")).database(&pooled).database(&own);
    let transactions = builder.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id();
    let one = transaction.on(&pooled).await.expect("the branch begins");
    let two = transaction.on(&own).await.expect("the branch begins");
    let statement = insert(&transaction);
    transaction[one].0.execute(&statement, &[]).await.expect("the write succeeds");
    let other = format!("INSERT INTO journal VALUES ('{id}-2', 0)");
    transaction[two].execute(&other, &[]).await.expect("the write succeeds");
    let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    committed.wait_for_all().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(bank.has_transfer(&format!("{id}-2")).await);

    // A dropped transaction returns its connection to the pool with no transaction open.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(&pooled).await.expect("the branch begins");
    let lent = transaction[part].0.0.clone();
    drop(transaction);
    let began = std::time::Instant::now();
    while Arc::strong_count(&lent) > 1 {
        assert!(began.elapsed() < TEST_TIMEOUT, "the connection was not returned");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let setting = "SELECT current_setting('althing.branch', true)";
    let branch: Option<String> =
        lent.query_one(setting, &[]).await.expect("the connection is usable").get(0);
    assert_eq!(branch.unwrap_or_default(), "", "the transaction has ended");
}

pub(crate) async fn databases_of_sqlx_take_part(bank: &Bank) {
    let east = sqlx::PgPool::connect_lazy(&bank.postgres.url()).expect("a URL");
    let west = sqlx::MySqlPool::connect_lazy(&bank.mysql.url()).expect("a URL");
    let east = Database::from_pool("east", &east).await.unwrap_or_else(|error| panic!("{error}"));
    let west = Database::from_pool("west", &west).await.unwrap_or_else(|error| panic!("{error}"));
    let builder = Transactions::with_log(bank.log("sqlx")).database(&east).database(&west);
    let transactions = builder.open().await.expect("a new log");
    for is_whole in [true, false] {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let id = transaction.id();
        let statement = insert(&transaction);
        let (one, two) = transaction.on_both(&east, &west).await.expect("the branches begin");
        let insert = || sqlx::raw_sql(sqlx::AssertSqlSafe(statement.clone()));
        insert().execute(&mut transaction[one]).await.expect("the write succeeds");
        insert().execute(&mut transaction[two]).await.expect("the write succeeds");
        if !is_whole {
            let twice = insert().execute(&mut transaction[one]).await;
            twice.expect_err("it is there already");
        }
        match transaction.commit().await {
            Ok(committed) => committed.wait_for_all().await.expect("both are there"),
            Err(error) => assert!(!is_whole && error.kind() == ErrorKind::Aborted, "{error}"),
        }
        assert_eq!(bank.has_transfer(&id.to_string()).await, is_whole);
    }
}

/// An error in any statement of a batch must be reported. The MySQL driver drops the error of the
/// last statement unless the result is read once more.
pub(crate) async fn errors_of_later_statements_are_reported(bank: &Bank) {
    let (mut east, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("a server");
    tokio::spawn(connection);
    let mut west = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("a server");
    let mut file = SqliteConnection::from(rusqlite::Connection::open_in_memory().expect("a file"));
    reports_later_errors(&mut east).await;
    reports_later_errors(&mut west).await;
    reports_later_errors(&mut file).await;
    let mut east = sqlx::PgConnection::connect(&bank.postgres.url()).await.expect("a server");
    let mut west = sqlx::MySqlConnection::connect(&bank.mysql.url()).await.expect("a server");
    reports_later_errors(&mut east).await;
    reports_later_errors(&mut west).await;
}

async fn reports_later_errors<C: Connection>(connection: &mut C) {
    for statements in ["SELECT 1; SELECT nothing", "SELECT 1; SELECT nothing; SELECT 2"] {
        let refused = connection.run(statements).await.expect_err("there is no such column");
        assert!(refused.code.is_some_and(|code| !code.is_empty()), "{statements}");
    }
    let rows = connection.run("SELECT 1; SELECT 2, NULL").await.expect("nothing is wrong");
    assert_eq!(rows, [["2", ""]]);
}

/// Sweeps until the report satisfies `is_so`.
async fn settled(transactions: &Transactions, is_so: impl Fn(&SweepReport) -> bool) {
    let began = std::time::Instant::now();
    loop {
        let report = transactions.sweep().await.expect("the sweep succeeds");
        if is_so(&report) {
            return;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "timed out sweeping: {report:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
