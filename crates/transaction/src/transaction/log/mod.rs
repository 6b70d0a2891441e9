//! The decision log, which records committed transactions.
//!
//! The protocol is presumed abort: a transaction without a record is aborted. A log must therefore
//! never lose a record, and only a transaction's own log can be used to presume its outcome.

mod file;
#[cfg(feature = "etcd")]
mod keyspace;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod sql;
#[cfg(any(feature = "etcd", feature = "mysql", feature = "postgres"))]
mod writer;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use async_trait::async_trait;
use tokio::time::timeout;

use super::active::{ActiveNumbers, ActiveTransactions};
use super::id::TransactionId;
use super::overdue::REQUEST_TIMEOUT;

/// Maps each branch number of a transaction to the name of its database.
pub(super) type BranchDatabases = BTreeMap<u64, String>;

/// Durable storage for commit decisions.
#[async_trait]
pub(super) trait DecisionLog: fmt::Debug + Send + Sync + 'static {
    /// Returns the permanent ID of the log.
    fn log_id(&self) -> u64;

    /// Durably records a commit decision. The transaction is committed once this returns `Ok`.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`]: the record is not written and never will be, for example after a
    /// takeover. After any other error the outcome is unknown until the log is reopened.
    async fn commit(&self, id: TransactionId, databases: BranchDatabases) -> Result<(), Error>;

    /// Records that all branches are committed. The log may delete the transaction now or later.
    fn end(&self, id: TransactionId);

    /// Returns the transactions that are committed but not ended. Waits for queued commits first,
    /// including those whose callers have stopped waiting.
    ///
    /// # Errors
    /// The log cannot be read, or another coordinator has taken over. No abort may be presumed
    /// then.
    async fn unfinished(&self) -> Result<UnfinishedTransactions, Error>;

    /// Returns the token of the database that has this name.
    async fn binding(&self, name: &str) -> Result<Option<String>, Error>;

    /// Stores the token for a name. A shared log keeps the first one.
    async fn bind(&self, name: &str, token: &str) -> Result<(), Error>;

    /// Returns the names that have a token. A shared log replaces none, and so need not list them.
    async fn bound_names(&self) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Returns whether other managers can use the log at the same time.
    fn is_shared(&self) -> bool {
        false
    }

    /// Returns the databases of the manager that began a transaction, if the log has several.
    async fn possible_databases(&self, _: TransactionId) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }
}

/// What a log holds at one moment.
#[derive(Default)]
pub(super) struct UnfinishedTransactions {
    pub(super) committed: BTreeMap<TransactionId, BranchDatabases>,
    /// The runs of other managers that can still write to the log.
    other_runs: BTreeMap<u64, ActiveNumbers>,
}

impl UnfinishedTransactions {
    /// Returns whether another manager may still decide the transaction, so that no abort may be
    /// presumed. The transaction must have begun before the log was read.
    pub(super) fn is_active_elsewhere(&self, id: TransactionId) -> bool {
        self.other_runs.get(&id.run).is_some_and(|progress| progress.may_be_active(id.number))
    }
}

/// Opens the log at a URL, for the manager that has these transactions and databases.
#[cfg_attr(
    not(any(feature = "mysql", feature = "postgres")),
    allow(unused_variables, reason = "only a SQL log has several managers")
)]
pub(super) async fn open(
    url: &str,
    active: Arc<Mutex<ActiveTransactions>>,
    databases: &[&str],
) -> Result<Box<dyn DecisionLog>, Error> {
    let url: EngineUrl = url.parse()?;
    match url.scheme() {
        "file" => {
            url.finish()?;
            Ok(Box::new(file::FileLog::open(url.path())?))
        }
        #[cfg(feature = "etcd")]
        "etcd" | "etcds" => Ok(Box::new(keyspace::KeyspaceLog::open(url).await?)),
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => Ok(Box::new(
            sql::SqlLog::open(url, althing_engines_sql::postgres::connector, active, databases)
                .await?,
        )),
        #[cfg(feature = "mysql")]
        "mysql" => Ok(Box::new(
            sql::SqlLog::open(url, althing_engines_sql::mysql::connector, active, databases)
                .await?,
        )),
        other => {
            let message = format!("unsupported decision log scheme `{other}:`");
            let hint = "use a URL such as `file:/var/lib/app/decisions`, `postgres://host/app`, \
                        `mysql://host/app` or `etcd://host/name`, with the feature of that server";
            Err(Error::new(ErrorKind::Input, message).with_hint(hint))
        }
    }
}

/// Waits for a flush, up to the request timeout.
async fn await_flush(written: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    let timed_out =
        |_| Error::new(ErrorKind::Unreachable, "timed out waiting for the decision log");
    timeout(REQUEST_TIMEOUT, written).await.map_err(timed_out)?
}

/// Encodes a transaction ID and the databases of its branches.
fn encode_decision(id: TransactionId, databases: &BranchDatabases, writer: &mut Writer<'_>) {
    for number in [id.log_id, id.run, id.number, databases.len() as u64] {
        writer.u64(number);
    }
    for (branch, database) in databases {
        writer.u64(*branch);
        writer.bytes(database.as_bytes());
    }
}

fn decode_decision(
    reader: &mut Reader<'_>,
) -> Result<(TransactionId, BranchDatabases), DecodeError> {
    let id = TransactionId { log_id: reader.u64()?, run: reader.u64()?, number: reader.u64()? };
    let mut databases = BranchDatabases::new();
    for _ in 0..reader.u64()? {
        databases.insert(reader.u64()?, reader.string(64)?);
    }
    Ok((id, databases))
}
