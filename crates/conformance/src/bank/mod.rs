//! A bank with accounts in two databases, for testing transfers while processes crash.

mod coordinator;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use althing::transaction::{
    MySql, Postgres, Protocol, SweepReport, Transactions, TransactionsBuilder,
};
use mysql_async::prelude::Queryable as _;
use tempfile::TempDir;
use tokio_postgres::NoTls;

pub use crate::retry;
pub use coordinator::{CoordinatorProcess, run_coordinator_if_child};

use crate::{Deployment, TEST_TIMEOUT, servers};

/// Number of accounts in each database.
pub const ACCOUNTS: u32 = 100;

/// A PostgreSQL and a MariaDB server, each with an accounts table and a journal table.
#[derive(Debug)]
pub struct Bank {
    /// The PostgreSQL server. Coordinators call it `east`.
    pub postgres: Deployment,
    /// The MariaDB server. Coordinators call it `west`.
    pub mysql: Deployment,
    /// The URL that coordinators use for PostgreSQL. Tests may point it at a proxy.
    pub postgres_url: String,
    /// The URL that coordinators use for MariaDB. Tests may point it at a proxy.
    pub mysql_url: String,
    folder: TempDir,
}

/// The schema, valid in both dialects. Each transfer has a journal row in both databases or in
/// neither.
const CREATE_TABLES: [&str; 2] = [
    "CREATE TABLE accounts (id INT PRIMARY KEY, sum BIGINT NOT NULL)",
    "CREATE TABLE journal (id VARCHAR(64) PRIMARY KEY, amount BIGINT NOT NULL)",
];

impl Bank {
    /// Starts both servers and creates the accounts. Returns `None` if a server is not installed.
    pub async fn open() -> Option<Self> {
        Self::open_with(servers::mysql).await
    }

    /// Like [`Bank::open`], with the server that `start_mysql` starts in place of MariaDB.
    pub async fn open_with(start_mysql: fn() -> Option<Deployment>) -> Option<Self> {
        let postgres = servers::postgres_with(&["max_prepared_transactions=400"])?;
        let mysql = start_mysql()?;
        let folder = tempfile::tempdir().expect("a temporary folder");
        let postgres_url = postgres.url();
        let mysql_url = mysql.url();
        let bank = Self { postgres, mysql, postgres_url, mysql_url, folder };
        let rows: Vec<String> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
        let accounts = format!("INSERT INTO accounts VALUES {}", rows.join(", "));
        for statement in CREATE_TABLES.into_iter().chain([&*accounts]) {
            bank.in_postgres(statement).await;
            bank.in_mysql(statement).await;
        }
        Some(bank)
    }

    /// Returns the URL of a file-based decision log with this name.
    pub fn log(&self, name: &str) -> String {
        format!("file:{}", self.folder.path().join(name).display())
    }

    /// Connects to both databases through the coordinators' URLs.
    pub async fn databases(&self) -> (Postgres, MySql) {
        let postgres = async || Postgres::connect("east", &self.postgres_url).await;
        let mysql = async || MySql::connect("west", &self.mysql_url).await;
        (retry(postgres).await, retry(mysql).await)
    }

    /// Opens a coordinator for both databases on the decision log `log`.
    pub async fn transactions(&self, log: &str) -> Transactions {
        let (postgres, mysql) = self.databases().await;
        transactions_builder(log, &postgres, &mysql)
            .open()
            .await
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Sweeps until no branch is prepared or in doubt. Returns the last report.
    ///
    /// # Panics
    /// Panics if a branch is still prepared after [`TEST_TIMEOUT`].
    pub async fn settle(&self, transactions: &Transactions) -> SweepReport {
        let began = Instant::now();
        loop {
            let report = transactions.sweep().await.unwrap_or_else(|error| panic!("{error}"));
            let prepared = self.prepared().await;
            if report.doubts.is_empty() && prepared.is_empty() {
                return report;
            }
            assert!(began.elapsed() < TEST_TIMEOUT, "{prepared:?} stay prepared: {report:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the names of the prepared transactions in both databases.
    pub async fn prepared(&self) -> Vec<String> {
        let mut names = self.in_postgres("SELECT gid FROM pg_prepared_xacts").await;
        let rows = self.in_mysql("XA RECOVER").await;
        names.extend(rows);
        names
    }

    /// Returns whether PostgreSQL has the transfer. [`Bank::audit`] checks that MariaDB agrees.
    pub async fn has_transfer(&self, id: &str) -> bool {
        !self.in_postgres(&format!("SELECT id FROM journal WHERE id = '{id}'")).await.is_empty()
    }

    /// Like [`Bank::check`], but panics on failure.
    ///
    /// # Panics
    /// Panics if a transfer is partial or the balances do not sum to zero.
    pub async fn audit(&self) -> usize {
        self.check().await.unwrap_or_else(|wrong| panic!("{wrong}"))
    }

    /// Checks that every transfer is in both databases or in neither, and that the balances sum to
    /// zero. Returns the number of transfers.
    ///
    /// # Errors
    /// Describes the violated invariant.
    pub async fn check(&self) -> Result<usize, String> {
        const SELECT_JOURNAL: &str = "SELECT CONCAT(id, ' ', amount) FROM journal";
        let east: BTreeSet<String> = self.in_postgres(SELECT_JOURNAL).await.into_iter().collect();
        let west: BTreeSet<String> = self.in_mysql(SELECT_JOURNAL).await.into_iter().collect();
        let half: Vec<&String> = east.symmetric_difference(&west).take(10).collect();
        if !half.is_empty() {
            return Err(format!("half done: {half:?}"));
        }
        let totals = self.totals().await;
        if totals[0] + totals[1] != 0 {
            return Err(format!("money was made or lost: {totals:?}"));
        }
        Ok(east.len())
    }

    /// Returns the sum of all balances in PostgreSQL and in MariaDB.
    pub async fn totals(&self) -> [i64; 2] {
        const SELECT_TOTAL: &str = "SELECT CONCAT(SUM(sum), '') FROM accounts";
        let totals = [self.in_postgres(SELECT_TOTAL).await, self.in_mysql(SELECT_TOTAL).await];
        totals.map(|total| total.concat().parse().expect("a number"))
    }

    /// Runs a statement in PostgreSQL and returns the first column of its rows.
    pub async fn in_postgres(&self, statement: &str) -> Vec<String> {
        let url = self.postgres.url();
        let connect = async || tokio_postgres::connect(&url, NoTls).await;
        let (client, connection) = retry(connect).await;
        tokio::spawn(connection);
        let response = client.simple_query(statement).await;
        let response = response.unwrap_or_else(|error| panic!("{statement}: {error:?}"));
        let row = |message| match message {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        };
        response.into_iter().filter_map(row).collect()
    }

    /// Runs a statement in MariaDB and returns the last column of its rows.
    pub async fn in_mysql(&self, statement: &str) -> Vec<String> {
        let url = self.mysql.url();
        let connect = async || mysql_async::Conn::from_url(&url).await;
        let mut connection = retry(connect).await;
        let rows: Result<Vec<mysql_async::Row>, _> = connection.query(statement).await;
        let rows = rows.unwrap_or_else(|error| panic!("{statement}: {error}"));
        rows.iter().filter_map(|row| row.get(row.len() - 1)).collect()
    }
}

fn transactions_builder(log: &str, postgres: &Postgres, mysql: &MySql) -> TransactionsBuilder {
    Transactions::with_log(log)
        .database(postgres)
        .database(mysql)
        .sweep_interval(Duration::from_millis(500))
}

/// The participant that records the commit decision of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decider {
    /// The coordinator's decision log.
    Log,
    /// PostgreSQL, as the last agent.
    Postgres,
    /// MariaDB, as the last agent.
    MariaDb,
}

/// Moves a random amount between a random account in each database.
///
/// # Errors
/// Fails if the transfer was aborted or its outcome is unknown.
pub async fn transfer(
    transactions: &Transactions,
    (postgres, mysql): (&Postgres, &MySql),
    decider: Decider,
) -> Result<(), althing::Error> {
    let failed = |error: String| althing::Error::new(althing::ErrorKind::Aborted, error);
    let [from, to] = [(); 2].map(|()| rand::random_range(0..ACCOUNTS));
    let amount = rand::random_range(-100..100);
    let mut transaction = transactions.begin(match decider {
        Decider::Log => Protocol::TwoPhase,
        Decider::Postgres | Decider::MariaDb => Protocol::LastAgent,
    });
    let id = transaction.id();
    let statements = |account, amount| {
        format!(
            "UPDATE accounts SET sum = sum + {amount} WHERE id = {account}; \
             INSERT INTO journal VALUES ('{id}', {})",
            i64::abs(amount)
        )
    };
    let (east, west) = if decider == Decider::Postgres {
        let (west, east) = transaction.on_both(mysql, postgres).await?;
        (east, west)
    } else {
        transaction.on_both(postgres, mysql).await?
    };
    let done = transaction[east].batch_execute(&statements(from, -amount)).await;
    done.map_err(|error| failed(format!("{error:?}")))?;
    let done = transaction[west].query_drop(statements(to, amount)).await;
    done.map_err(|error| failed(error.to_string()))?;
    transaction.commit().await.map(drop)
}
