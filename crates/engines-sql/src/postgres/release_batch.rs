//! Makes asynchronously committed lock releases durable in batches.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::support::logging;
use althing_engine_api::sync::{Mutex, MutexGuard};
use tokio::task::AbortHandle;

use super::schema::Schema;

/// Time for which releases are collected before one synchronous commit flushes them all.
const FLUSH_INTERVAL: Duration = Duration::from_millis(200);

/// Claims that were released since the last flush.
///
/// A release commits without waiting for the disk, which halves the cost of a lock. A server crash
/// can therefore restore the released row, which would block waiters for as long as its lease is
/// renewed. To prevent this, every release is repeated with a synchronous commit. If this process
/// crashes first, the lease expires instead.
#[derive(Debug)]
pub(super) struct ReleaseBatch {
    schema: Arc<Schema>,
    pending: Arc<Mutex<PendingReleases>>,
}

#[derive(Debug, Default)]
struct PendingReleases {
    claims: Vec<String>,
    /// The flush task. It stops early if its runtime shuts down.
    flusher: Option<AbortHandle>,
}

impl ReleaseBatch {
    pub(super) fn new(schema: Arc<Schema>) -> Self {
        Self { schema, pending: Arc::default() }
    }

    /// Adds a released claim to the next flush.
    pub(super) fn push(&self, claim: String) {
        let mut pending = lock(&self.pending);
        pending.claims.push(claim);
        if pending.flusher.as_ref().is_none_or(AbortHandle::is_finished) {
            let flusher =
                tokio::spawn(flush_until_empty(self.schema.clone(), self.pending.clone()));
            pending.flusher = Some(flusher.abort_handle());
        }
    }
}

fn lock(pending: &Mutex<PendingReleases>) -> MutexGuard<'_, PendingReleases> {
    pending.lock()
}

/// Flushes pending releases periodically until none are left.
async fn flush_until_empty(schema: Arc<Schema>, pending: Arc<Mutex<PendingReleases>>) {
    loop {
        tokio::time::sleep(FLUSH_INTERVAL).await;
        let claims = {
            let mut pending = lock(&pending);
            if pending.claims.is_empty() {
                pending.flusher = None;
                return;
            }
            pending.claims.clone()
        };
        let flushed = schema.call("settle", vec![claims.join(",").into()]).await;
        if let Err(error) = flushed {
            logging::debug!(%error, "cannot flush lock releases to disk");
            // A permanent error would recur. A restored row then expires with its lease.
            if error.is_transient() {
                continue;
            }
        }
        lock(&pending).claims.drain(..claims.len());
    }
}
