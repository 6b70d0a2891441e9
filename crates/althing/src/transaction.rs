//! Atomic transactions across databases.
//!
//! [`Transactions`] runs two-phase commit across existing PostgreSQL, MySQL and MariaDB servers.
//! Each database does its work in a local transaction, called a *branch*. By default, all branches
//! but one prepare. That one, the *last agent*, decides the outcome by committing, and then the
//! others commit. After a crash, a periodic recovery *sweep* resolves the prepared branches, so
//! that all databases reach the same outcome.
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
//! Existing connections work too. [`Database::open`] takes any connection factory, and [`Pooled`]
//! adapts `tokio-postgres` pools. With the feature `sqlx`, [`Database::from_pool`] takes a sqlx
//! pool.
//!
//! # Outcomes
//!
//! [`Transaction::commit`] succeeds as soon as the decision is durable. A reader may briefly still
//! see the old state in some databases; [`Committed::wait_for_all`] waits until all have committed.
//! An [`Aborted`](crate::ErrorKind::Aborted) error means that the transaction had no effect. After
//! an [`Unknown`](crate::ErrorKind::Unknown) error, query [`Transactions::outcome`].
//!
//! # Cost
//!
//! The last agent syncs to disk once, and every other database twice. Concurrent transactions share
//! syncs. A transaction with one branch is an ordinary local transaction. A participant that cannot
//! prepare is always the last agent: SQLite, an Althing or etcd cluster, or PostgreSQL with
//! prepared transactions disabled. With [`Protocol::TwoPhase`], every database syncs twice and the
//! decision log once, but the failure of one database never blocks the others.

#[cfg(all(feature = "mysql", feature = "postgres"))]
pub use althing_transaction::transaction::AnyDatabase;
#[cfg(feature = "mysql")]
pub use althing_transaction::transaction::MySql;
pub use althing_transaction::transaction::{
    Barrier, BranchHandle, Committed, Connection, Database, Dialect, InDoubt, InDoubtReason,
    Outcome, Prepared, Protocol, StatementError, SweepReport, Transaction, TransactionId,
    Transactions, TransactionsBuilder,
};
#[cfg(feature = "etcd")]
pub use althing_transaction::transaction::{Keys, Keyspace};
#[cfg(feature = "postgres")]
pub use althing_transaction::transaction::{Pooled, Postgres};
#[cfg(feature = "sqlite")]
pub use althing_transaction::transaction::{Sqlite, SqliteConnection};

// Only Python needs these.
#[doc(hidden)]
pub use althing_transaction::transaction::{Answer, Passage, Question};
