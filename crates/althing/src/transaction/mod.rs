//! All or nothing across databases.
//!
//! A [`Transactions`] coordinates two-phase commit over the PostgreSQL, MySQL and MariaDB servers
//! that are there already. Each database does its part of the work in a transaction of its own;
//! then all prepare but the last one, which decides for all by committing, and the others commit.
//! Whatever dies in between, the end is the same everywhere: a sweep goes through the databases,
//! now and then, and resolves what was left prepared.
//!
//! ```no_run
//! use althing::transaction::{MySql, Postgres, Protocol, Transactions};
//! use mysql_async::prelude::Queryable as _;
//!
//! # async fn transfer() -> Result<(), Box<dyn std::error::Error>> {
//! let bank = Postgres::connect("bank", "postgres://localhost/bank").await?;
//! let shop = MySql::connect("shop", "mysql://localhost/shop").await?;
//! let transactions = Transactions::with_log("file:/var/lib/app/decisions")
//!     .database(&bank)
//!     .database(&shop)
//!     .open()
//!     .await?;
//!
//! let mut transaction = transactions.begin(Protocol::LastAgent);
//! let from = transaction.on(&bank).await?;
//! let to = transaction.on(&shop).await?;
//! transaction[from].execute("UPDATE accounts SET sum = sum - 10 WHERE id = 1", &[]).await?;
//! transaction[to].query_drop("UPDATE accounts SET sum = sum + 10 WHERE id = 7").await?;
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! Connections that a program has already take part as well: [`Database::open`] takes anything that
//! makes them, and [`Pooled`] what pools of `tokio-postgres` lend. With the feature `sqlx`,
//! [`Database::of_pool`] takes a pool of that.
//!
//! # What the outcome is
//!
//! [`Transaction::commit`] comes back with success as soon as the decision is written: from then on
//! it is committed, and a reader may find the old state in one database for a moment longer.
//! [`Committed::everywhere`] waits until that is over. An error of the kind
//! [`Aborted`](crate::ErrorKind::Aborted) means that nothing of it remains, and has the reason. One
//! of the kind [`Unknown`](crate::ErrorKind::Unknown) means that it will be known: ask
//! [`Transactions::outcome`].
//!
//! # What it costs
//!
//! Each database syncs twice, but for the last one, which syncs once; transactions that come at the
//! same time share syncs. A transaction with one part is an ordinary one. One that cannot prepare
//! decides wherever it was begun: a file of SQLite, a cluster of Althing or etcd, or a PostgreSQL
//! that was never set up for it. Under [`Protocol::TwoPhase`] all sync twice and the decision log
//! once, and no database has to wait for another one that went down in the wrong moment.

mod barrier;
mod branch;
mod connection;
mod course;
mod database;
mod dialect;
mod id;
#[cfg(feature = "etcd")]
mod keyspace;
mod log;
mod manager;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod servers;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "sqlx")]
mod sqlx;
mod sweep;
mod unit;
mod xid;

pub use barrier::Barrier;
#[cfg(feature = "postgres")]
pub use connection::Pooled;
pub use connection::{Connection, Refusal};
pub use database::{Database, Prepared};
pub use dialect::Dialect;
pub use id::TransactionId;
#[cfg(feature = "etcd")]
pub use keyspace::{Keys, Keyspace};
pub use manager::{Opening, Outcome, Transactions};
#[cfg(feature = "mysql")]
pub use servers::MySql;
#[cfg(feature = "postgres")]
pub use servers::Postgres;
#[cfg(feature = "sqlite")]
pub use sqlite::{Sqlite, SqliteConnection};
pub use sweep::{Doubt, DoubtKind, Findings};
pub use unit::{Committed, On, Protocol, Transaction};

/// Notes where a transaction is. Whoever wants to know what becomes of one that breaks off in just
/// this moment can end the program from here.
fn tell(id: TransactionId, stage: &'static str) {
    tracing::debug!(target: "althing::transaction", transaction = %id, stage);
}
