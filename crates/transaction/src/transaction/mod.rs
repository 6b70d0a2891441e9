//! Atomic transactions across databases.
//!
//! `althing::transaction` has the documentation for users.

mod active;
mod barrier;
mod binding;
mod branch;
mod commit;
mod connection;
mod database;
mod dialect;
mod handle;
mod id;
#[cfg(feature = "etcd")]
mod keyspace;
mod log;
mod manager;
mod metrics;
mod overdue;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod servers;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "sqlx")]
mod sqlx;
mod sweep;
mod xid;

pub use barrier::Barrier;
#[doc(hidden)]
pub use barrier::{Answer, Passage, Question};
#[cfg(feature = "postgres")]
pub use connection::Pooled;
pub use connection::{Connection, StatementError};
pub use database::{Database, Prepared};
pub use dialect::Dialect;
pub use handle::{BranchHandle, Committed, Protocol, Transaction};
pub use id::TransactionId;
#[cfg(feature = "etcd")]
pub use keyspace::{Keys, Keyspace};
pub use manager::{Outcome, Transactions, TransactionsBuilder};
#[cfg(all(feature = "mysql", feature = "postgres"))]
pub use servers::AnyDatabase;
#[cfg(feature = "mysql")]
pub use servers::MySql;
#[cfg(feature = "postgres")]
pub use servers::Postgres;
#[cfg(feature = "sqlite")]
pub use sqlite::{Sqlite, SqliteConnection};
pub use sweep::{InDoubt, InDoubtReason, SweepReport};

/// Logs the stage that a transaction has reached. Crash tests match on the stage texts to stop the
/// process at that point.
fn trace_stage(id: TransactionId, stage: &'static str) {
    tracing::debug!(target: "althing::transaction", transaction = %id, stage);
}
