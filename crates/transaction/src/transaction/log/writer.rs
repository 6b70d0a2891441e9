//! Writes the decisions of a log on a server in batches, so that concurrent commits share a sync.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot};

use super::{BranchDatabases, await_flush};
use crate::transaction::id::TransactionId;

/// Maximum requests queued for the writer task.
const QUEUED_REQUESTS_MAX: usize = 4096;
/// Delay before retrying a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The queue of a task that writes to an [`EntryStore`].
#[derive(Debug)]
pub(super) struct BatchWriter(mpsc::Sender<Request>);

/// A server that stores each decision as a key and a value.
#[async_trait]
pub(super) trait EntryStore: Send + Sync + 'static {
    /// Maximum entries in one request.
    const BATCH_MAX: usize;

    /// Durably writes all of these decisions of one run, or none. Repeating it is harmless.
    async fn write(&self, run: u64, entries: &[(String, String)]) -> Result<(), Failure>;

    async fn delete(&self, keys: &[String]) -> Result<(), Error>;
}

/// Why a request to the server of a log has failed.
pub(super) enum Failure {
    /// It had no effect, and no write of this run can succeed from now on.
    Fenced(Error),
    /// The server rejected it.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    Refused(Error),
    NotSent(Error),
    /// It may have taken effect, or may still do so.
    Unanswered(Error),
}

#[derive(Debug)]
enum Request {
    Commit(TransactionId, BranchDatabases, oneshot::Sender<Result<(), Error>>),
    End(TransactionId),
    /// Acknowledged after all earlier commits are written.
    Flush(oneshot::Sender<()>),
}

impl BatchWriter {
    pub(super) fn spawn(store: Arc<impl EntryStore>) -> Self {
        let (requests, receiver) = mpsc::channel(QUEUED_REQUESTS_MAX);
        althing_spawn::task(write_loop(store, receiver));
        Self(requests)
    }

    /// See [`DecisionLog::commit`](super::DecisionLog::commit).
    pub(super) async fn commit(
        &self,
        id: TransactionId,
        databases: BranchDatabases,
    ) -> Result<(), Error> {
        self.request(|response| Request::Commit(id, databases, response)).await?
    }

    pub(super) fn end(&self, id: TransactionId) {
        // If the queue is full, a later sweep ends the transaction.
        let _ = self.0.try_send(Request::End(id));
    }

    /// Waits until all queued commits are written.
    pub(super) async fn flush(&self) -> Result<(), Error> {
        await_flush(self.request(Request::Flush)).await
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, Error> {
        let shutting_down = || Error::new(ErrorKind::Unknown, "the program is shutting down");
        let (sender, response) = oneshot::channel();
        self.0.send(request(sender)).await.map_err(|_| shutting_down())?;
        response.await.map_err(|_| shutting_down())
    }
}

/// Writes queued requests in batches, one batch at a time.
async fn write_loop<S: EntryStore>(store: Arc<S>, mut requests: mpsc::Receiver<Request>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, S::BATCH_MAX).await > 0 {
        let mut commits_by_run: BTreeMap<u64, (Vec<_>, Vec<_>)> = BTreeMap::new();
        let mut ended = Vec::new();
        let mut flushes = Vec::new();
        for request in batch.drain(..) {
            match request {
                Request::Commit(id, databases, response) => {
                    let (entries, responses) = commits_by_run.entry(id.run).or_default();
                    entries.push((id.to_string(), format_databases(&databases)));
                    responses.push(response);
                }
                Request::End(id) => ended.push(id.to_string()),
                Request::Flush(response) => flushes.push(response),
            }
        }

        for (run, (entries, responses)) in commits_by_run {
            let written = write_with_retries(&*store, run, &entries).await;
            for response in responses {
                // The caller may have stopped waiting. The decision stands regardless.
                let _ = response.send(written.clone());
            }
        }

        if !ended.is_empty() {
            // If this fails, a sweep finds the transactions finished and deletes them.
            let _ = store.delete(&ended).await;
        }
        for response in flushes {
            // The caller may have stopped waiting.
            let _ = response.send(());
        }
    }
}

/// Retries until the write succeeds or no longer can. A write that may still arrive must not be
/// reported as failed.
async fn write_with_retries(
    store: &impl EntryStore,
    run: u64,
    entries: &[(String, String)],
) -> Result<(), Error> {
    let mut is_in_doubt = false;
    while let Err(failure) = store.write(run, entries).await {
        let error = match failure {
            // An earlier attempt may have succeeded before the takeover, and the new coordinator
            // may have finished the transaction since.
            Failure::Fenced(error) if is_in_doubt => {
                return Err(Error::new(ErrorKind::Unknown, error.message().to_owned()));
            }
            Failure::Fenced(error) => return Err(error),
            #[cfg(any(feature = "mysql", feature = "postgres"))]
            Failure::Refused(error) if !is_in_doubt => {
                return Err(Error::new(ErrorKind::Aborted, error.message().to_owned()));
            }
            Failure::Unanswered(error) => {
                is_in_doubt = true;
                error
            }
            other => other.into_error(),
        };
        logging::warn!(%error, "cannot write the decision log; retrying");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

impl Failure {
    pub(super) fn into_error(self) -> Error {
        match self {
            Self::Fenced(error) | Self::NotSent(error) | Self::Unanswered(error) => error,
            #[cfg(any(feature = "mysql", feature = "postgres"))]
            Self::Refused(error) => error,
        }
    }
}

/// Formats the stored value, such as `1=bank,2=shop`.
fn format_databases(databases: &BranchDatabases) -> String {
    let databases: Vec<String> =
        databases.iter().map(|(branch, database)| format!("{branch}={database}")).collect();
    databases.join(",")
}

/// Parses an entry that was given to [`EntryStore::write`].
pub(super) fn parse_entry(
    key: &str,
    value: &str,
) -> Result<(TransactionId, BranchDatabases), Error> {
    let database = |text: &str| {
        let (branch, database) = text.split_once('=')?;
        Some((branch.parse().ok()?, database.to_owned()))
    };
    let databases = value.split(',').map(database).collect();
    key.parse().ok().zip(databases).ok_or_else(|| invalid_entry_error(key))
}

pub(super) fn invalid_entry_error(key: &str) -> Error {
    Error::new(ErrorKind::Server, format!("the decision log has an invalid entry: {key}"))
}
