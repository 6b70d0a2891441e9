//! A decision log in an Althing or etcd cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engines::etcd::fenced_range::{FencedRange, WRITES_MAX};
use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot};

use super::{BranchDatabases, DecisionLog, await_flush};
use crate::EngineUrl;
use crate::transaction::id::TransactionId;
use crate::{Error, ErrorKind};

/// Maximum requests queued for the writer task.
const QUEUED_REQUESTS_MAX: usize = 4096;
/// Delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Stores decisions as keys in a cluster, so that another coordinator can take over.
///
/// Opening the log fences the previous coordinator, which can then no longer write commits.
#[derive(Debug)]
pub(super) struct KeyspaceLog {
    log_id: u64,
    fenced_range: Arc<FencedRange>,
    requests: mpsc::Sender<Request>,
}

#[derive(Debug)]
enum Request {
    Commit(TransactionId, BranchDatabases, oneshot::Sender<Result<(), Error>>),
    End(TransactionId),
    /// Acknowledged after all earlier commits are written.
    Flush(oneshot::Sender<()>),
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
        let (requests, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        tokio::spawn(write_loop(fenced_range.clone(), receiver));
        Ok(Self { log_id, fenced_range, requests })
    }
}

fn shutting_down_error() -> Error {
    Error::new(ErrorKind::Unknown, "the program is shutting down")
}

fn taken_over_error() -> Error {
    let message = "another coordinator has taken over the decision log";
    Error::new(ErrorKind::Aborted, message)
        .with_hint("retry the transaction on the new coordinator")
}

/// Writes queued requests in batches, one batch at a time.
async fn write_loop(fenced_range: Arc<FencedRange>, mut requests: mpsc::Receiver<Request>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, WRITES_MAX).await > 0 {
        let mut entries = Vec::new();
        let mut responses = Vec::new();
        let mut ended = Vec::new();
        let mut flushes = Vec::new();
        for request in batch.drain(..) {
            match request {
                Request::Commit(id, databases, response) => {
                    entries.push((id.to_string(), format_databases(&databases)));
                    responses.push(response);
                }
                Request::End(id) => ended.push(id.to_string()),
                Request::Flush(response) => flushes.push(response),
            }
        }
        if !entries.is_empty() {
            let written = write_with_retries(&fenced_range, &entries).await;
            for response in responses {
                // The caller may have stopped waiting. The decision stands regardless.
                let _ = response.send(written.clone());
            }
        }
        if !ended.is_empty() {
            // If this fails, a sweep finds the transactions finished and deletes them.
            let _ = fenced_range.delete(&ended).await;
        }
        for response in flushes {
            // The caller may have stopped waiting.
            let _ = response.send(());
        }
    }
}

/// Retries until the write succeeds or the log is taken over. A write that may still arrive must
/// not be reported as failed.
async fn write_with_retries(
    fenced_range: &FencedRange,
    entries: &[(String, String)],
) -> Result<(), Error> {
    let mut is_in_doubt = false;
    loop {
        match fenced_range.write(entries).await {
            Ok(true) => return Ok(()),
            // An earlier attempt may have succeeded before the takeover, and the new coordinator
            // may have finished the transaction since.
            Ok(false) if is_in_doubt => {
                let error = taken_over_error();
                return Err(Error::new(ErrorKind::Unknown, error.message().to_owned()));
            }
            Ok(false) => return Err(taken_over_error()),
            Err(error) => {
                is_in_doubt |= error.kind() != ErrorKind::Unreachable;
                tracing::warn!(%error, "cannot write the decision log; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Formats the stored value, such as `1=bank,2=shop`.
fn format_databases(databases: &BranchDatabases) -> String {
    let databases: Vec<String> =
        databases.iter().map(|(branch, database)| format!("{branch}={database}")).collect();
    databases.join(",")
}

fn parse_databases(text: &str) -> Option<BranchDatabases> {
    let database = |text: &str| {
        let (branch, database) = text.split_once('=')?;
        Some((branch.parse().ok()?, database.to_owned()))
    };
    text.split(',').map(database).collect()
}

#[async_trait]
impl DecisionLog for KeyspaceLog {
    fn log_id(&self) -> u64 {
        self.log_id
    }

    async fn commit(&self, id: TransactionId, databases: BranchDatabases) -> Result<(), Error> {
        let (response, written) = oneshot::channel();
        self.requests
            .send(Request::Commit(id, databases, response))
            .await
            .map_err(|_| shutting_down_error())?;
        written.await.unwrap_or_else(|_| Err(shutting_down_error()))
    }

    fn end(&self, id: TransactionId) {
        // If the queue is full, a later sweep ends the transaction.
        let _ = self.requests.try_send(Request::End(id));
    }

    async fn unfinished(&self) -> Result<BTreeMap<TransactionId, BranchDatabases>, Error> {
        // The new coordinator deletes finished records, so a missing record proves nothing.
        let fenced = || {
            let error = Error::new(ErrorKind::Unreachable, taken_over_error().message());
            error.with_hint("query the outcome on the new coordinator")
        };
        let (response, written) = oneshot::channel();
        let flushed = async {
            self.requests
                .send(Request::Flush(response))
                .await
                .map_err(|_| shutting_down_error())?;
            written.await.map_err(|_| shutting_down_error())
        };
        await_flush(flushed).await?;
        let entries = self.fenced_range.read().await?.ok_or_else(fenced)?;
        let entry = |(key, value): (String, String)| {
            let databases = parse_databases(&value);
            databases.and_then(|databases| Some((key.parse().ok()?, databases))).ok_or_else(|| {
                let message = format!("the decision log has an invalid entry: {key}");
                Error::new(ErrorKind::Server, message)
            })
        };
        entries.into_iter().map(entry).collect()
    }
}
