//! Database limitations are reported before they cause damage.

use althing::ErrorKind;
use althing::transaction::{Connection, MySql, Postgres, Protocol, Transactions};
use althing_conformance::bank::{Bank, retry};
use althing_conformance::servers;
use mysql_async::prelude::Queryable as _;
use sqlx::{Connection as _, PgConnection};
use tokio_postgres::NoTls;

/// `max_prepared_transactions` is 0 by default.
pub(crate) async fn exhausted_max_prepared_transactions_is_reported(bank: &Bank) {
    for room in [0, 1] {
        let setting = format!("max_prepared_transactions={room}");
        let server = servers::postgres_with(&[&setting]).expect("the server is installed");
        // A starting server briefly rejects all connections.
        let connect =
            async |name| retry(async || Postgres::connect(name, &server.url()).await).await;
        let one = connect("one").await;
        let two = connect("two").await;
        let (_, mysql) = bank.databases().await;
        let builder = Transactions::with_log(bank.log(&setting)).database(&one).database(&two);
        let transactions = builder.database(&mysql).open().await.expect("a new log");
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        for (database, table) in [(&one, "first"), (&two, "second")] {
            let part = transaction.on(database).await.expect("the branch begins");
            let create = format!("CREATE TABLE {table} (id int)");
            transaction[part].batch_execute(&create).await.expect("the write succeeds");
        }
        let refused = transaction.commit().await.expect_err("there is no room for both");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
        assert!(refused.to_string().contains("max_prepared_transactions"), "{refused}");

        // Both branches were rolled back, so the slots are free. With no slots, this server is the
        // last agent.
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let id = transaction.id().to_string();
        let east = transaction.on(&one).await.expect("the branch begins");
        let west = transaction.on(&mysql).await.expect("the branch begins");
        let create = "CREATE TABLE first (id int); CREATE TABLE second (id int)";
        transaction[east].batch_execute(create).await.expect("neither is there");
        let insert = format!("INSERT INTO journal VALUES ('{id}', 0)");
        transaction[west].query_drop(&insert).await.expect("the write succeeds");
        let committed = transaction.commit().await.unwrap_or_else(|error| panic!("{error}"));
        committed.wait_for_all().await.unwrap_or_else(|error| panic!("{error}"));
        // Keep the journals equal for the tests that share this bank.
        bank.in_postgres(&insert).await;
    }
}

pub(crate) async fn a_statement_that_cannot_be_prepared_aborts(bank: &Bank) {
    let (postgres, mysql) = bank.databases().await;
    let transactions = bank.transactions(&bank.log("refusals")).await;
    for statement in ["NOTIFY listeners", "CREATE TEMPORARY TABLE mine (id int)"] {
        let mut transaction = transactions.begin(Protocol::TwoPhase);
        let id = transaction.id().to_string();
        let east = transaction.on(&postgres).await.expect("the branch begins");
        let west = transaction.on(&mysql).await.expect("the branch begins");
        transaction[east].batch_execute(statement).await.expect("the statement succeeds");
        let insert = format!("INSERT INTO journal VALUES ('{id}', 0)");
        transaction[west].query_drop(insert).await.expect("the write succeeds");
        let refused = transaction.commit().await.expect_err("it cannot be prepared");
        assert_eq!(refused.kind(), ErrorKind::Aborted, "{refused}");
        assert!(refused.next_step().is_some_and(|hint| hint.contains("NOTIFY")), "{refused}");
        let left = bank.in_mysql(&format!("SELECT id FROM journal WHERE id = '{id}'")).await;
        assert_eq!(left, [""; 0], "the other part was rolled back");
    }
}

/// A server that terminates during a commit sends an error, but may still have committed.
pub(crate) async fn a_terminated_session_is_not_a_statement_error(bank: &Bank) {
    async fn ends(mut connection: impl Connection) {
        let wrong = connection.run("SELECT 1 / 0").await.expect_err("division by zero");
        assert_eq!(wrong.code.as_deref(), Some("22012"), "{wrong:?}");
        let end = "SELECT pg_terminate_backend(pg_backend_pid())";
        let ended = connection.run(end).await.expect_err("the session ends");
        assert_eq!(ended.code, None, "{ended:?}");
    }
    let url = bank.postgres.url();
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.expect("a server");
    tokio::spawn(connection);
    ends(client).await;
    ends(PgConnection::connect(&url).await.expect("a server")).await;
}

pub(crate) async fn non_durable_settings_are_reported(bank: &Bank) {
    let (postgres, mysql) = bank.databases().await;
    assert_eq!(
        [postgres.non_durable_settings(), mysql.non_durable_settings()],
        [&[] as &[String]; 2]
    );
    let server = servers::postgres_with(&["fsync=off"]).expect("the server is installed");
    let opened = retry(async || Postgres::connect("east", &server.url()).await).await;
    assert_eq!(opened.non_durable_settings(), ["fsync"]);
    let options = ["--innodb-flush-log-at-trx-commit=2", "--log-bin", "--sync-binlog=0"];
    let server = servers::mysql_with(&options).expect("the server is installed");
    let opened = retry(async || MySql::connect("west", &server.url()).await).await;
    assert_eq!(opened.non_durable_settings(), ["innodb_flush_log_at_trx_commit", "sync_binlog"]);
}

pub(crate) async fn database_names_and_logs_are_validated(bank: &Bank) {
    let url = bank.postgres.url();
    for name in ["", "East", "a b", "a'b", &"a".repeat(25)] {
        let refused = Postgres::connect(name, &url).await.expect_err(name);
        assert_eq!(refused.kind(), ErrorKind::Input, "{name}: {refused}");
    }
    let (postgres, mysql) = bank.databases().await;
    let twice = Transactions::with_log(bank.log("names")).database(&postgres).database(&postgres);
    assert_eq!(twice.open().await.expect_err("the same name").kind(), ErrorKind::Input);
    let transactions = Transactions::with_log(bank.log("names")).database(&postgres);
    let transactions = transactions.open().await.expect("one is enough");
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    let unknown = transaction.on(&mysql).await.expect_err("sweeps would not cover this database");
    assert_eq!(unknown.kind(), ErrorKind::Input, "{unknown}");
    let again = Transactions::with_log(bank.log("names")).open().await.expect_err("it is in use");
    assert_eq!(again.kind(), ErrorKind::Busy, "{again}");
    for (log, kind) in [("nowhere:x", ErrorKind::Input), ("file:/proc/x", ErrorKind::Server)] {
        let refused = Transactions::with_log(log).open().await.expect_err(log);
        assert_eq!(refused.kind(), kind, "{refused}");
    }
    let refused = MySql::connect("west", "mysql://root@127.0.0.1:1/app").await;
    assert_eq!(refused.expect_err("no server listens on port 1").kind(), ErrorKind::Unreachable);
}
