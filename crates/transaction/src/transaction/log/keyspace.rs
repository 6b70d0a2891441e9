//! A decision log in an Althing or etcd cluster.

use std::sync::Arc;

use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_engines_etcd::etcd::fenced_range::{FencedRange, WRITES_MAX};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::writer::{BatchWriter, EntryStore, Failure, parse_entry};
use super::{BranchDatabases, DecisionLog, UnfinishedTransactions};
use crate::transaction::id::TransactionId;

/// Stores decisions as keys in a cluster, so that another coordinator can take over.
///
/// Opening the log fences the previous coordinator, which can then no longer write commits.
#[derive(Debug)]
pub(super) struct KeyspaceLog {
    log_id: u64,
    fenced_range: Arc<FencedRange>,
    writer: BatchWriter,
}

impl KeyspaceLog {
    pub(super) async fn open(url: EngineUrl) -> Result<Self, Error> {
        let fenced_range =
            FencedRange::take_over(url, &format!("{:016x}", rand::random::<u64>())).await?;
        let log_id = u64::from_str_radix(fenced_range.identity(), 16).map_err(|error| {
            let message = "the decision log in the cluster has an invalid ID";
            Error::new(ErrorKind::Server, message).with_source(error)
        })?;
        let fenced_range = Arc::new(fenced_range);
        let writer = BatchWriter::spawn(fenced_range.clone());
        Ok(Self { log_id, fenced_range, writer })
    }
}

fn taken_over_error() -> Error {
    let message = "another coordinator has taken over the decision log";
    Error::new(ErrorKind::Aborted, message)
        .with_hint("retry the transaction on the new coordinator")
}

#[async_trait]
#[prove_send_once]
impl DecisionLog for KeyspaceLog {
    fn log_id(&self) -> u64 {
        self.log_id
    }

    async fn commit(&self, id: TransactionId, databases: BranchDatabases) -> Result<(), Error> {
        self.writer.commit(id, databases).await
    }

    fn end(&self, id: TransactionId) {
        self.writer.end(id);
    }

    async fn binding(&self, name: &str) -> Result<Option<String>, Error> {
        self.fenced_range.binding(name).await
    }

    async fn bind(&self, name: &str, token: &str) -> Result<(), Error> {
        self.fenced_range.bind(name, token).await?.then_some(()).ok_or_else(taken_over_error)
    }

    async fn bound_names(&self) -> Result<Vec<String>, Error> {
        self.fenced_range.bound_names().await
    }

    async fn unfinished(&self) -> Result<UnfinishedTransactions, Error> {
        // The new coordinator deletes finished records, so a missing record proves nothing.
        let fenced = || {
            let error = Error::new(ErrorKind::Unreachable, taken_over_error().message());
            error.with_hint("query the outcome on the new coordinator")
        };
        self.writer.flush().await?;
        let entries = self.fenced_range.read().await?.ok_or_else(fenced)?;
        let committed = entries.iter().map(|(key, value)| parse_entry(key, value));
        Ok(UnfinishedTransactions {
            committed: committed.collect::<Result<_, _>>()?,
            ..UnfinishedTransactions::default()
        })
    }
}

#[async_trait]
impl EntryStore for FencedRange {
    const BATCH_MAX: usize = WRITES_MAX;

    async fn write(&self, _: u64, entries: &[(String, String)]) -> Result<(), Failure> {
        match Self::write(self, entries).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Failure::Fenced(taken_over_error())),
            Err(error) if error.kind() == ErrorKind::Unreachable => Err(Failure::NotSent(error)),
            Err(error) => Err(Failure::Unanswered(error)),
        }
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Error> {
        Self::delete(self, keys).await
    }
}
