//! What databases say and do not mean. Each of these has lost somebody's data elsewhere.

use std::ops::Deref;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use althing::transaction::{
    Barrier, Connection, Database, DoubtKind, Findings, MySql, Outcome, Pooled, Postgres, Protocol,
    SqliteConnection, Transaction, Transactions,
};
use althing::{Error, ErrorKind};
use althing_conformance::TEST_TIMEOUT;
use althing_conformance::bank::{Bank, Decider, Teller, transfer};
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
        assert_eq!(transactions.outcome(id).await.expect("an answer"), Outcome::Undecided);
        let statement = insert(&transaction);
        let east = transaction.on(&postgres).await.expect("it begins");
        let west = transaction.on(&mysql).await.expect("it begins");
        transaction[east].execute(&statement, &[]).await.expect("there is room");
        transaction[west].query_drop(&statement).await.expect("there is room");
        let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        committed.everywhere().await.unwrap_or_else(|error| panic!("{error}"));
        assert!(bank.has_transfer(&id.to_string()).await);
        assert_eq!(transactions.outcome(id).await.expect("an answer"), Outcome::Committed);
    }
    // One that is alone needs nobody, and one that was dropped leaves nothing.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let (id, statement) = (transaction.id(), insert(&transaction));
    let west = transaction.on(&mysql).await.expect("it begins");
    transaction[west].query_drop(&statement).await.expect("there is room");
    transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(transactions.outcome(id).await.expect("an answer"), Outcome::Committed);
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let (id, statement) = (transaction.id(), insert(&transaction));
    let east = transaction.on(&postgres).await.expect("it begins");
    transaction[east].execute(&statement, &[]).await.expect("there is room");
    transaction.rollback().await;
    assert_eq!(transactions.outcome(id).await.expect("an answer"), Outcome::Aborted);
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// PostgreSQL answers `PREPARE TRANSACTION` with success where it has rolled back.
pub(crate) async fn an_error_that_was_swallowed_is_found_at_the_end(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("swallowed")).await;
    let (postgres, mysql) = bank.databases().await;
    for protocol in [Protocol::TwoPhase, Protocol::LastAgent] {
        let mut transaction = transactions.begin(protocol);
        let (id, statement) = (transaction.id(), insert(&transaction));
        // The one that decides is begun last.
        let west = transaction.on(&mysql).await.expect("it begins");
        let east = transaction.on(&postgres).await.expect("it begins");
        transaction[west].query_drop(&statement).await.expect("there is room");
        transaction[east].execute(&statement, &[]).await.expect("there is room");
        let swallowed = transaction[east].execute("SELECT 1 / 0", &[]).await;
        assert!(swallowed.is_err());
        let error = transaction.commit().await.expect_err("half of it is gone");
        assert_eq!(error.kind(), ErrorKind::Aborted, "{error}");
        assert!(error.to_string().contains("a statement before had failed"), "{error}");
        assert_eq!(transactions.outcome(id).await.expect("an answer"), Outcome::Aborted);
        let west = bank.in_mysql(&format!("SELECT id FROM journal WHERE id = '{id}'")).await;
        assert_eq!(west, [""; 0]);
    }
}

/// Whoever ends the transaction of a branch himself would have an empty one prepared.
pub(crate) async fn a_transaction_that_was_ended_by_hand_is_noticed(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("ended")).await;
    let (postgres, mysql) = bank.databases().await;
    for statements in ["ROLLBACK", "ROLLBACK; BEGIN", "ROLLBACK; BEGIN READ WRITE"] {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let statement = insert(&transaction);
        let east = transaction.on(&postgres).await.expect("it begins");
        let west = transaction.on(&mysql).await.expect("it begins");
        transaction[west].query_drop(&statement).await.expect("there is room");
        transaction[east].batch_execute(statements).await.expect("nobody hinders it");
        let error = transaction.commit().await.expect_err("there is nothing to prepare");
        assert!(error.to_string().contains("ended by a COMMIT or ROLLBACK"), "{error}");
    }
}

/// Others rely on the commit of the last agent, whether or not its session waits for the disk.
pub(crate) async fn the_last_agent_waits_for_its_disk(bank: Bank) {
    let transactions = bank.transactions(&bank.log("relaxed")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut waited = 0;
    for _ in 0..20 {
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let statement = insert(&transaction);
        let west = transaction.on(&mysql).await.expect("it begins");
        let east = transaction.on(&postgres).await.expect("it begins");
        transaction[west].query_drop(&statement).await.expect("there is room");
        let relaxed = format!("SET LOCAL synchronous_commit = off; {statement}");
        transaction[east].batch_execute(&relaxed).await.expect("there is room");
        transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        let behind = "SELECT pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()";
        waited += u32::from(bank.in_postgres(behind).await == ["f"]);
    }
    // The server may write for itself too, and it may flush by itself.
    assert!(waited > 10, "it waited for the disk {waited} times of 20");
}

/// A session that was set up for transactions and has forgotten it is of no use to the next one.
pub(crate) async fn a_session_that_was_reset_is_replaced(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("reset")).await;
    let (postgres, _) = bank.databases().await;
    for (reset, is_committed) in [("DEALLOCATE ALL", false), ("", true)] {
        let mut transaction = transactions.begin(Protocol::default());
        let (id, statement) = (transaction.id(), insert(&transaction));
        let east = transaction.on(&postgres).await.expect("it begins");
        transaction[east].batch_execute(&statement).await.expect("there is room");
        transaction[east].batch_execute(reset).await.expect("nobody hinders it");
        let committed = transaction.commit().await;
        assert_eq!(committed.is_ok(), is_committed, "{committed:?}");
        assert_eq!(bank.has_transfer(&id.to_string()).await, is_committed);
    }
}

/// What follows the beginning of a transaction is sent before it is known that it has begun.
pub(crate) async fn nothing_is_written_where_no_transaction_has_begun(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("unbegun")).await;
    let (postgres, _) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::default());
    let (id, statement) = (transaction.id(), insert(&transaction));
    let east = transaction.on(&postgres).await.expect("it begins");
    transaction[east].batch_execute("ROLLBACK").await.expect("nobody hinders it");
    let refused = transaction[east].execute(&statement, &[]).await;
    assert_eq!(refused.expect_err("it would stay").code().map(SqlState::code), Some("25006"));
    transaction.rollback().await;
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// MariaDB says that it does not know a branch while the connection is open that has prepared it.
pub(crate) async fn a_branch_whose_connection_is_still_there_is_not_done(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("pinned")).await;
    let id = transactions.begin(Protocol::TwoPhase).id();
    let mut owner = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("it is there");
    let name = format!("'{id}','1',1634497640");
    for statement in [
        format!("XA START {name}"),
        format!("INSERT INTO journal VALUES ('{id}', 0)"),
        format!("INSERT INTO althing_transactions (id) VALUES ('{id}:1')"),
        format!("XA END {name}"),
        format!("XA PREPARE {name}"),
    ] {
        owner.query_drop(statement).await.expect("it is allowed");
    }
    let findings = transactions.sweep().await.expect("the log is there");
    let is_ours = |name: &str| name.contains(&id.to_string());
    let doubt = findings.doubts.iter().find(|doubt| is_ours(&doubt.branch));
    let doubt = doubt.unwrap_or_else(|| panic!("it was taken for done: {findings:?}"));
    assert!(matches!(doubt.kind, DoubtKind::Unreachable(_)), "{doubt:?}");
    owner.disconnect().await.expect("it closes");
    settled(&transactions, |findings| !findings.doubts.iter().any(|it| is_ours(&it.branch))).await;
    assert!(!bank.prepared().await.iter().any(|name| is_ours(name)));
}

/// MariaDB lists what is prepared on the whole server. Whoever looks for a branch in the wrong
/// database finds nobody who decides about it, and must not take that for an answer.
pub(crate) async fn databases_of_one_server_are_told_apart(bank: &Bank) {
    bank.in_mysql("CREATE DATABASE shop").await;
    let (server, _) = bank.mysql_url.rsplit_once('/').expect("it names a database");
    let shop = MySql::connect("shop", &format!("{server}/shop")).await.expect("it is there");
    let (_, west) = bank.databases().await;
    let log = bank.log("one-server");
    let opening = Transactions::with_log(log).database(&west).database(&shop);
    let transactions = opening.open().await.expect("it is ours");
    let id = transactions.begin(Protocol::LastAgent).id();
    // The last agent has committed, and then the coordinator died.
    let mut owner = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("it is there");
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
        owner.query_drop(statement).await.expect("it is allowed");
    }
    owner.disconnect().await.expect("it closes");
    let began = std::time::Instant::now();
    while bank.prepared().await.iter().any(|name| name.contains(&id.to_string())) {
        assert!(began.elapsed() < TEST_TIMEOUT, "it stays");
        transactions.sweep().await.expect("the log is there");
    }
    let found = bank.in_mysql(&format!("SELECT id FROM journal WHERE id = '{id}'")).await;
    assert_eq!(found.len(), 1, "all others have committed");
}

/// A table that only grows is noticed late. But who is in doubt for longer needs what is old.
pub(crate) async fn old_witnesses_go_unless_somebody_may_ask(bank: Bank) {
    const COUNT: usize = 2500;
    let transactions = bank.transactions(&bank.log("old")).await;
    let foreign = "BEGIN; INSERT INTO journal VALUES ('x', 0); PREPARE TRANSACTION 'x'";
    bank.in_postgres(foreign).await;
    let sweep = async || {
        // What is still there in the second one has been there for a while.
        for _ in 0..2 {
            transactions.sweep().await.expect("the log is there");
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
        const LEFT: &str = "SELECT id FROM althing_transactions";
        bank.in_postgres(LEFT).await.len() + bank.in_mysql(LEFT).await.len()
    };
    sweep().await;
    assert_eq!(left().await, 2 * COUNT, "somebody else is in doubt");
    bank.in_postgres("ROLLBACK PREPARED 'x'").await;
    sweep().await;
    assert_eq!(left().await, 0);
}

/// MariaDB rolls back a prepared branch that has only read when its connection ends.
pub(crate) async fn readers_leave_without_being_prepared(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("readers")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let (id, statement) = (transaction.id(), insert(&transaction));
    let reader = transaction.reading(&mysql).await.expect("it begins");
    let other = transaction.reading(&postgres).await.expect("it begins");
    let writer = transaction.on(&postgres).await.expect("it begins");
    let sum: Option<i64> =
        transaction[reader].query_first("SELECT COUNT(*) FROM accounts").await.expect("it reads");
    assert!(sum > Some(0));
    let refused = transaction[reader].query_drop(&statement).await;
    assert!(refused.is_err(), "it only reads");
    transaction[other].execute("SELECT 1", &[]).await.expect("it reads");
    transaction[writer].execute(&statement, &[]).await.expect("there is room");
    let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    committed.everywhere().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(bank.has_transfer(&id.to_string()).await);
}

/// A server that was put back to an earlier state, or a person who rolled back by hand: the
/// database does not know the branch, and it was not committed either.
pub(crate) async fn a_part_that_is_lost_is_reported_and_not_forgotten(bank: &Bank) {
    let log = bank.log("lost");
    let moment = Some("the decision is written");
    let mut teller = Teller::start(bank, &log, Decider::Log, 1, moment);
    let id = teller.halts().await;
    teller.kill();
    bank.in_postgres(&format!("ROLLBACK PREPARED 'althing:{id}:1'")).await;
    let transactions = bank.transactions(&log).await;
    for _ in 0..2 {
        let findings = transactions.sweep().await.expect("the log is there");
        let lost: Vec<_> =
            findings.doubts.iter().filter(|doubt| doubt.kind == DoubtKind::Lost).collect();
        assert_eq!(lost.len(), 1, "{findings:?}");
        assert_eq!((&*lost[0].database, &*lost[0].branch), ("east", &*format!("althing:{id}:1")));
    }
    // A person puts it right, and says so.
    let row = bank.in_mysql(&format!("SELECT amount FROM journal WHERE id = '{id}'")).await;
    bank.in_postgres(&format!("INSERT INTO journal VALUES ('{id}', {})", row[0])).await;
    transactions.forget(id.parse().expect("a name"));
    settled(&transactions, |findings| {
        findings.doubts.iter().all(|doubt| doubt.kind != DoubtKind::Lost)
    })
    .await;
}

/// Recovery that takes what is on its way for a leftover has rolled back live transactions.
pub(crate) async fn sweeps_leave_live_transactions_alone(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("live")).await;
    let (postgres, mysql) = bank.databases().await;
    let mut tasks = tokio::task::JoinSet::new();
    for worker in 0..6 {
        let (transactions, postgres, mysql) =
            (transactions.clone(), postgres.clone(), mysql.clone());
        let protocol = if worker % 2 == 0 { Protocol::TwoPhase } else { Protocol::LastAgent };
        tasks.spawn(async move {
            for _ in 0..30 {
                let mut transaction = transactions.begin(protocol);
                let statement = insert(&transaction);
                let east = transaction.on(&postgres).await?;
                let west = transaction.on(&mysql).await?;
                transaction[east].execute(&statement, &[]).await.expect("there is room");
                transaction[west].query_drop(&statement).await.expect("there is room");
                transaction.commit().await?;
            }
            Ok::<(), Error>(())
        });
    }
    let mut sweeps = 0;
    while !tasks.is_empty() {
        let findings = transactions.sweep().await.expect("the log is there");
        assert_eq!(findings.rolled_back, 0, "{findings:?}");
        sweeps += 1;
        while let Some(done) = tasks.try_join_next() {
            done.expect("no panic").unwrap_or_else(|error| panic!("{error}"));
        }
    }
    println!("{sweeps} sweeps beside 180 transactions");
}

/// A slow `PREPARE` can land when everything seemed to be resolved.
pub(crate) async fn what_is_prepared_after_a_sweep_is_found_by_the_next(bank: &Bank) {
    let transactions = bank.transactions(&bank.log("late")).await;
    let id = transactions.begin(Protocol::TwoPhase).id();
    transactions.sweep().await.expect("the log is there");
    let statements = format!(
        "BEGIN; INSERT INTO journal VALUES ('{id}', 0); PREPARE TRANSACTION 'althing:{id}:1'"
    );
    let (client, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("it is there");
    tokio::spawn(connection);
    client.batch_execute(&statements).await.expect("it is allowed");
    let is_there = async || bank.prepared().await.iter().any(|name| name.contains(&id.to_string()));
    let began = std::time::Instant::now();
    while is_there().await {
        assert!(began.elapsed() < TEST_TIMEOUT, "it stays");
        transactions.sweep().await.expect("the log is there");
    }
    assert!(!bank.has_transfer(&id.to_string()).await);
}

/// The absence of a record means something in the transaction's own log only.
pub(crate) async fn a_log_resolves_nothing_but_its_own(bank: &Bank) {
    let log = bank.log("own");
    let moment = Some("the decision is written");
    let mut teller = Teller::start(bank, &log, Decider::Log, 1, moment);
    let id = teller.halts().await;
    teller.kill();
    let other = bank.transactions(&bank.log("not-own")).await;
    let findings = other.sweep().await.expect("the log is there");
    let ours = findings.doubts.iter().filter(|doubt| doubt.branch.contains(&id));
    let kinds: Vec<&DoubtKind> = ours.map(|doubt| &doubt.kind).collect();
    assert_eq!(kinds, [&DoubtKind::Foreign; 2], "{findings:?}");
    let transactions = bank.transactions(&log).await;
    settled(&transactions, |_| true).await;
    let began = std::time::Instant::now();
    while !bank.has_transfer(&id).await {
        assert!(began.elapsed() < TEST_TIMEOUT, "it was committed");
        transactions.sweep().await.expect("the log is there");
    }
}

/// Whoever reads on after a hole misses decisions, and rolls back what was committed.
pub(crate) async fn a_hole_in_the_log_stops_everything(bank: &Bank) {
    let log = bank.log("hole");
    let transactions = bank.transactions(&log).await;
    let (postgres, mysql) = bank.databases().await;
    for _ in 0..20 {
        let moved = transfer(&transactions, (&postgres, &mysql), Decider::Log).await;
        moved.unwrap_or_else(|error| panic!("{error}"));
    }
    assert!(transactions.settle(TEST_TIMEOUT).await);
    drop(transactions);
    let segment = newest_segment(&log);
    let file = std::fs::OpenOptions::new().write(true).open(segment).expect("it can be written");
    // In the middle of what was written.
    file.write_all_at(&[0xa5; 64], 5 * 4096 + 20).expect("there is room");
    let refused = loop {
        match Transactions::with_log(&log).open().await {
            // The task that swept holds the folder for another moment.
            Err(error) if error.kind() == ErrorKind::Busy => tokio::task::yield_now().await,
            opened => break opened.expect_err("it is damaged"),
        }
    };
    assert!(refused.to_string().contains("damaged"), "{refused}");
}

/// What a pool of somebody else lends.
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
        Database::open("pooled", 0, dial).await.expect("it is there");
    let own = Postgres::connect("own", &bank.postgres.url()).await.expect("it is there");
    let opening = Transactions::with_log(bank.log("pooled")).database(&pooled).database(&own);
    let transactions = opening.open().await.expect("a new log");
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let id = transaction.id();
    let (one, two) = (
        transaction.on(&pooled).await.expect("it begins"),
        transaction.on(&own).await.expect("it begins"),
    );
    let statement = insert(&transaction);
    transaction[one].0.execute(&statement, &[]).await.expect("there is room");
    let other = format!("INSERT INTO journal VALUES ('{id}-2', 0)");
    transaction[two].execute(&other, &[]).await.expect("there is room");
    let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
    committed.everywhere().await.unwrap_or_else(|error| panic!("{error}"));
    assert!(bank.has_transfer(&format!("{id}-2")).await);

    // What is left in the middle goes back to its pool without a transaction.
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let part = transaction.on(&pooled).await.expect("it begins");
    let lent = transaction[part].0.0.clone();
    drop(transaction);
    let began = std::time::Instant::now();
    while Arc::strong_count(&lent) > 1 {
        assert!(began.elapsed() < TEST_TIMEOUT, "it is never given back");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let setting = "SELECT current_setting('althing.branch', true)";
    let branch: Option<String> = lent.query_one(setting, &[]).await.expect("it is whole").get(0);
    assert_eq!(branch.unwrap_or_default(), "", "the transaction has ended");
}

pub(crate) async fn databases_of_sqlx_take_part(bank: &Bank) {
    let east = sqlx::PgPool::connect_lazy(&bank.postgres.url()).expect("a URL");
    let west = sqlx::MySqlPool::connect_lazy(&bank.mysql.url()).expect("a URL");
    let east = Database::of_pool("east", &east).await.unwrap_or_else(|error| panic!("{error}"));
    let west = Database::of_pool("west", &west).await.unwrap_or_else(|error| panic!("{error}"));
    let opening = Transactions::with_log(bank.log("sqlx")).database(&east).database(&west);
    let transactions = opening.open().await.expect("a new log");
    for is_whole in [true, false] {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let (id, statement) = (transaction.id(), insert(&transaction));
        let (one, two) = transaction.on_both(&east, &west).await.expect("they begin");
        let insert = || sqlx::raw_sql(sqlx::AssertSqlSafe(statement.clone()));
        insert().execute(&mut transaction[one]).await.expect("there is room");
        insert().execute(&mut transaction[two]).await.expect("there is room");
        if !is_whole {
            let twice = insert().execute(&mut transaction[one]).await;
            twice.expect_err("it is there already");
        }
        match transaction.commit().await {
            Ok(committed) => committed.everywhere().await.expect("both are there"),
            Err(error) => assert!(!is_whole && error.kind() == ErrorKind::Aborted, "{error}"),
        }
        assert_eq!(bank.has_transfer(&id.to_string()).await, is_whole);
    }
}

/// Several statements go to a database in one message, and whatever one of them says counts. The
/// driver of MySQL forgets what the last one has said, unless it is asked once more.
pub(crate) async fn errors_of_later_statements_are_told(bank: &Bank) {
    let (mut east, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("a server");
    tokio::spawn(connection);
    let mut west = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("a server");
    let mut file = SqliteConnection::from(rusqlite::Connection::open_in_memory().expect("a file"));
    tells_later_errors(&mut east).await;
    tells_later_errors(&mut west).await;
    tells_later_errors(&mut file).await;
    let mut east = sqlx::PgConnection::connect(&bank.postgres.url()).await.expect("a server");
    let mut west = sqlx::MySqlConnection::connect(&bank.mysql.url()).await.expect("a server");
    tells_later_errors(&mut east).await;
    tells_later_errors(&mut west).await;
}

async fn tells_later_errors<C: Connection>(connection: &mut C) {
    for statements in ["SELECT 1; SELECT nothing", "SELECT 1; SELECT nothing; SELECT 2"] {
        let refused = connection.run(statements).await.expect_err("there is no such column");
        assert!(refused.code.is_some_and(|code| !code.is_empty()), "{statements}");
    }
    let rows = connection.run("SELECT 1; SELECT 2, NULL").await.expect("nothing is wrong");
    assert_eq!(rows, [["2", ""]]);
}

pub(crate) async fn a_barrier_lets_each_call_through_once(bank: &Bank) {
    // They make the table.
    let _databases = bank.databases().await;
    let (mut east, connection) =
        tokio_postgres::connect(&bank.postgres.url(), NoTls).await.expect("a server");
    tokio::spawn(connection);
    enter_in_any_order(&mut east).await;
    let mut west = mysql_async::Conn::from_url(bank.mysql.url()).await.expect("a server");
    enter_in_any_order(&mut west).await;
    west.disconnect().await.expect("it closes");
}

async fn enter_in_any_order<C: Connection>(connection: &mut C) {
    for (branch, operation, is_to_be_done) in [
        (0, "do", true),
        (0, "do", false),
        (0, "undo", true),
        (0, "undo", false),
        // What undoes it has overtaken it.
        (1, "cancel", false),
        (1, "try", false),
        (1, "cancel", false),
        // What was never reserved is not used.
        (2, "confirm", false),
        (3, "try", true),
        (3, "confirm", true),
        (3, "confirm", false),
    ] {
        let barrier = Barrier::new("overtaken", branch, operation).expect("it is plain");
        let entered = barrier.enter(connection).await.expect("the table is there");
        assert_eq!(entered, is_to_be_done, "{operation} of branch {branch}");
    }
}

/// Sweeps until what it finds is as it should be.
async fn settled(transactions: &Transactions, is_so: impl Fn(&Findings) -> bool) {
    let began = std::time::Instant::now();
    loop {
        let findings = transactions.sweep().await.expect("the log is there");
        if is_so(&findings) {
            return;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "it stays so: {findings:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
