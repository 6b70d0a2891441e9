//! Outcomes, sweeps and manual resolution under unusual settings, names and timing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use althing::transaction::{
    Connection, Database, Dialect, Outcome, Postgres, Protocol, StatementError, Transactions,
};
use althing_conformance::TEST_TIMEOUT;
use althing_conformance::bank::{Bank, CoordinatorProcess, Decider, retry};
use async_trait::async_trait;
use futures_util::future::FutureExt as _;
use tokio::sync::SetOnce;
use tokio_postgres::{Client, NoTls};

pub(crate) async fn outcomes_are_known_without_autocommit(bank: Bank) {
    bank.in_mysql("SET GLOBAL autocommit = 0").await;
    let log = bank.log("autocommit");
    let mut coordinator =
        CoordinatorProcess::start(&bank, &log, Decider::Log, 1, Some("the decision is written"));
    coordinator.wait_until_halted().await;
    coordinator.kill();
    let transactions = bank.transactions(&log).await;
    bank.settle(&transactions).await;
    assert_eq!(bank.audit().await, 1);

    let (_, mysql) = bank.databases().await;
    let mut transaction = transactions.begin(Protocol::LastAgent);
    let part = transaction.on(&mysql).await.expect("no transaction is open");
    let setting = transaction[part].run("SELECT @@autocommit + 0").await.expect("a response");
    assert_eq!(setting, [["0"]], "the session keeps its setting");
    let id = transaction.id();
    transaction.commit().await.expect("a commit").wait_for_all().await.expect("a commit");
    assert_eq!(transactions.outcome(id).await.expect("a response"), Outcome::Committed);
}

pub(crate) async fn any_prepared_name_is_listed_and_resolved(bank: Bank) {
    const WRITE: &str = "INSERT INTO journal VALUES ('foreign', 0)";
    let (postgres, mysql) = bank.databases().await;
    for name in ["X'FF00C3',X'80FE',7", "X'612762',X'2C',1", "X'615C62',X'',1", "X'6162',X'63',0"] {
        bank.in_mysql(&format!("XA START {name}; {WRITE}; XA END {name}; XA PREPARE {name}")).await;
        let listed = async || mysql.prepared().await.expect("a list").pop().ok_or("not prepared");
        assert_eq!(retry(listed).await.name(), name);
        // The branch is attached to its connection until the server has closed that.
        retry(async || mysql.resolve(name, false).await).await;
    }

    bank.in_postgres("CREATE ROLE green LOGIN; GRANT ALL ON althing_transactions TO green").await;
    let url = bank.postgres_url.replacen("//postgres", "//green", 1);
    let other_role = Postgres::connect("green", &url).await.expect("it may log in");
    for name in [r"it's a \", "althing:0000000000000001-0000000000000002-3:1@x'; SELECT '"] {
        bank.in_postgres(&format!("BEGIN; {WRITE}; PREPARE TRANSACTION $${name}$$")).await;
        assert_eq!(postgres.prepared().await.expect("a list")[0].name(), name);
        let refusal = other_role.resolve(name, false).await.expect_err(name);
        assert!(refusal.message.contains("connect as `postgres`"), "{refusal}");
        postgres.resolve(name, false).await.expect(name);
    }
    assert_eq!(bank.prepared().await, [""; 0]);
}

pub(crate) async fn a_sweep_skips_a_transaction_that_began_during_it(bank: &Bank) {
    let gate = Arc::new(Gate::default());
    let url = bank.postgres.url();
    let shared = gate.clone();
    let dial = move || {
        let url = url.clone();
        let gate = shared.clone();
        Box::pin(async move {
            let (client, connection) =
                tokio_postgres::connect(&url, NoTls).await.expect("a server");
            tokio::spawn(connection);
            Ok(Gated(client, gate))
        }) as _
    };
    let database = Database::open("gated", 4, dial).await.expect("a database");
    let builder = Transactions::with_log(bank.log("gated")).database(&database);
    let transactions = builder.sweep_interval(100 * TEST_TIMEOUT).open().await.expect("a new log");
    let pause = || tokio::time::sleep(Duration::from_millis(1));
    // Opening the database lists once, and so does the first background sweep.
    while gate.lists.load(Ordering::SeqCst) < 2 {
        pause().await;
    }
    // The poll that completes the list stops where the sweep waits for the decision log.
    let sweep = transactions.sweep().shared();
    while gate.lists.load(Ordering::SeqCst) < 3 {
        pause().await;
        sweep.clone().now_or_never();
    }
    let mut transaction = transactions.begin(Protocol::TwoPhase);
    transaction.on_both(&database, &database).await.expect("two parts");
    let committed = transaction.commit().await.expect("a commit");
    while gate.commits.load(Ordering::SeqCst) < 2 {
        pause().await;
    }
    let report = sweep.await.expect("the log is readable");
    gate.open.set(()).expect("it opens once");
    assert_eq!(report.committed, 0, "the sweep committed parts of a live transaction");
    committed.wait_for_all().await.expect("both parts are committed");
}

/// Counts lists of prepared transactions, and delays the first two commits until it opens.
#[derive(Default)]
struct Gate {
    lists: AtomicUsize,
    commits: AtomicUsize,
    open: SetOnce<()>,
}

struct Gated(Client, Arc<Gate>);

#[async_trait]
impl Connection for Gated {
    const DIALECT: Dialect = Dialect::Postgres;

    async fn run(&mut self, statements: &str) -> Result<Vec<Vec<String>>, StatementError> {
        let Self(client, gate) = self;
        if statements.starts_with("COMMIT") && gate.commits.fetch_add(1, Ordering::SeqCst) < 2 {
            gate.open.wait().await;
        }
        let response = client.run(statements).await;
        if statements.contains("pg_prepared_xacts") {
            gate.lists.fetch_add(1, Ordering::SeqCst);
        }
        response
    }

    fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
