//! A decision log on one of the bank's servers, as the tests open and inspect it.

use althing::transaction::{MySql, Postgres, Protocol, Transaction, Transactions};
use althing_conformance::Deployment;
use althing_conformance::bank::Bank;
use mysql_async::prelude::Queryable as _;

#[derive(Clone, Copy, Debug)]
pub(crate) struct SqlLog {
    pub(crate) is_postgres: bool,
    name: &'static str,
}

impl SqlLog {
    /// Returns a log in PostgreSQL and one in MariaDB.
    pub(crate) fn both(name: &'static str) -> [Self; 2] {
        [true, false].map(|is_postgres| Self { is_postgres, name })
    }

    pub(crate) fn server(self, bank: &Bank) -> &Deployment {
        if self.is_postgres { &bank.postgres } else { &bank.mysql }
    }

    /// Returns a URL whose leases end only by [`Self::expire_leases`], however slow the test is.
    pub(crate) fn url(self, bank: &Bank) -> String {
        self.url_on(&self.server(bank).url(), 3600)
    }

    pub(crate) fn url_on(self, server: &str, lease_seconds: u32) -> String {
        format!("{server}?log={}&lease_seconds={lease_seconds}", self.name)
    }

    /// Acts like a jump of the server's clock.
    pub(crate) async fn expire_leases(self, bank: &Bank) {
        // One statement for all rows could deadlock with a manager.
        for run in self.ids(bank, "run").await {
            let row = format!("log_name = '{}' AND kind = 'run' AND id = '{run}'", self.name);
            self.run(bank, &format!("UPDATE althing_decisions SET expires_ms = 0 WHERE {row}"))
                .await;
        }
    }

    pub(crate) async fn ids(self, bank: &Bank, kind: &str) -> Vec<String> {
        let rows = format!("log_name = '{}' AND kind = '{kind}'", self.name);
        self.run(bank, &format!("SELECT id FROM althing_decisions WHERE {rows}")).await
    }

    pub(crate) async fn run(self, bank: &Bank, statement: &str) -> Vec<String> {
        match self.is_postgres {
            true => bank.in_postgres(statement).await,
            false => bank.in_mysql(statement).await,
        }
    }

    /// Runs a statement in a transaction that keeps its locks until the caller ends it.
    pub(crate) async fn hold(self, bank: &Bank, statement: &str) -> Transaction {
        let (postgres, mysql) = bank.databases().await;
        let holder = bank.transactions(&bank.log(&format!("holder-{}", self.is_postgres))).await;
        let mut transaction = holder.begin(Protocol::LastAgent);
        if self.is_postgres {
            let branch = transaction.on(&postgres).await.expect("a branch");
            transaction[branch].batch_execute(statement).await.expect(statement);
        } else {
            let branch = transaction.on(&mysql).await.expect("a branch");
            transaction[branch].query_drop(statement).await.expect(statement);
        }
        transaction
    }
}

/// Begins a transaction that has written its ID to both journals.
pub(crate) async fn begin(
    transactions: &Transactions,
    databases: &(Postgres, MySql),
    protocol: Protocol,
) -> Transaction {
    try_begin(transactions, databases, protocol).await.expect("both writes succeed")
}

pub(crate) async fn try_begin(
    transactions: &Transactions,
    (postgres, mysql): &(Postgres, MySql),
    protocol: Protocol,
) -> Result<Transaction, Box<dyn std::error::Error>> {
    let mut transaction = transactions.begin(protocol);
    let insert = format!("INSERT INTO journal VALUES ('{}', 0)", transaction.id());
    let (east, west) = transaction.on_both(postgres, mysql).await?;
    transaction[east].batch_execute(&insert).await?;
    transaction[west].query_drop(&insert).await?;
    Ok(transaction)
}

pub(crate) async fn commit(transaction: Transaction) {
    let committed = transaction.commit().await.expect("a commit");
    committed.wait_for_all().await.expect("no other manager interferes");
}
