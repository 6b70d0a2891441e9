//! Statements that the program cancels before their response arrives.

use std::time::Duration;

use althing::ErrorKind;
use althing::transaction::{Barrier, Connection, Database, Protocol, Transactions};
use althing_conformance::bank::Bank;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Pool};
use tokio::time::timeout;
use tokio_postgres::NoTls;

const WITHDRAW: &str = "UPDATE accounts SET sum = sum - 50 WHERE id = 1";

pub(crate) async fn a_cancelled_statement_affects_no_other_transaction(bank: Bank) {
    let (postgres, mysql) = bank.databases().await;
    let mut blocker = Conn::from_url(&bank.mysql_url).await.expect("a server");
    // The driver's own method, because `Connection::run` refuses a connection in doubt.
    let go_on = async |connection: &mut Conn| drop(connection.query_drop("DO 1").await);
    check(&bank, &mysql, &mut blocker, go_on).await;

    let pool = Pool::new(&*format!("{}?pool_min=1&pool_max=2", bank.mysql_url));
    let dial = move || {
        let connection = pool.get_conn();
        Box::pin(async { Ok(connection.await.expect("a server")) }) as _
    };
    let pooled = Database::open("pooled", 0, dial).await.expect("a database");
    check(&bank, &pooled, &mut blocker, go_on).await;

    let pool = sqlx::MySqlPool::connect_lazy(&bank.mysql_url).expect("a URL");
    let database = Database::from_pool("sqlx-mysql", &pool).await.expect("a database");
    check(&bank, &database, &mut blocker, select).await;

    let mut own = Conn::from_url(&bank.mysql_url).await.expect("a server");
    cancel(&mut own, &mut blocker).await;
    go_on(&mut own).await;
    let barrier = Barrier::new("order", 0, "do").expect("valid headers");
    barrier.enter(&mut own).await.expect_err("the response belongs to another statement");
    let fresh = Conn::from_url(&bank.mysql_url).await.expect("a server");
    let pool = std::sync::Mutex::new(vec![fresh, own]);
    let dial = move || {
        let connection = pool.lock().expect("no panic").pop().expect("two dials at most");
        Box::pin(async { Ok(connection) }) as _
    };
    Database::open("stale", 0, dial).await.expect("the first connection is replaced");

    let (mut blocker, connection) =
        tokio_postgres::connect(&bank.postgres_url, NoTls).await.expect("a server");
    tokio::spawn(connection);
    check(&bank, &postgres, &mut blocker, select).await;
    let pool = sqlx::PgPool::connect_lazy(&bank.postgres_url).expect("a URL");
    let database = Database::from_pool("sqlx-postgres", &pool).await.expect("a database");
    check(&bank, &database, &mut blocker, select).await;
}

/// Cancels a withdrawal and ends its transaction in each possible way. The next transaction must
/// read the balance that the reported outcome implies.
async fn check<C: Connection>(
    bank: &Bank,
    database: &Database<C>,
    blocker: &mut impl Connection,
    go_on: impl AsyncFn(&mut C),
) {
    let builder = Transactions::with_log(bank.log(database.name())).database(database);
    let transactions = builder.open().await.expect("a new log");
    for (goes_on, commits) in [(false, false), (false, true), (true, false), (true, true)] {
        let case = format!("{database:?}, goes on: {goes_on}, commits: {commits}");
        blocker.run("UPDATE accounts SET sum = id WHERE id < 3").await.expect("a reset");
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let part = transaction.on(database).await.expect(&case);
        transaction[part].run("UPDATE accounts SET sum = 52 WHERE id = 2").await.expect(&case);
        cancel(&mut transaction[part], blocker).await;
        if goes_on {
            go_on(&mut transaction[part]).await;
        }
        let outcome = if commits {
            transaction.commit().await.map_err(|error| error.kind())
        } else {
            transaction.rollback().await;
            Err(ErrorKind::Aborted)
        };
        let balances = match outcome {
            Ok(_) => [(2, "52"), (1, "-49")],
            Err(ErrorKind::Aborted) => [(2, "2"), (1, "1")],
            Err(kind) => panic!("{case}: {kind:?}"),
        };
        let mut next = transactions.begin(Protocol::LastAgent);
        let part = next.on(database).await.expect(&case);
        for (account, balance) in balances {
            let read = format!("SELECT sum FROM accounts WHERE id = {account} FOR UPDATE");
            assert_eq!(next[part].run(&read).await.expect(&case), [[balance]], "{case}");
        }
        next.commit().await.expect(&case).wait_for_all().await.expect(&case);
    }
}

/// Sends a withdrawal that waits for a row lock, cancels it, and unlocks the row.
async fn cancel(connection: &mut impl Connection, blocker: &mut impl Connection) {
    blocker.run(&format!("BEGIN; {WITHDRAW}")).await.expect("a row lock");
    let response = timeout(Duration::from_millis(100), connection.run(WITHDRAW)).await;
    response.expect_err("the row is locked");
    blocker.run("ROLLBACK").await.expect("a rollback");
}

async fn select<C: Connection>(connection: &mut C) {
    assert_eq!(connection.run("SELECT 7").await.expect("a response"), [["7"]]);
}
