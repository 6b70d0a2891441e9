//! Makes asynchronously committed lock releases durable in batches.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;

use super::schema::Schema;

/// Time for which releases are collected before one synchronous commit flushes them all.
const PAUSE: Duration = Duration::from_millis(200);

/// Claims that were released since the last flush.
///
/// A release commits without waiting for the disk, which halves the cost of a lock. A server crash
/// can therefore restore the released row, which would block waiters for as long as its lease is
/// renewed. To prevent this, every release is repeated with a synchronous commit. If this process
/// crashes first, the lease expires instead.
#[derive(Debug)]
pub(super) struct Departures {
    schema: Arc<Schema>,
    recent: Arc<Mutex<Recent>>,
}

#[derive(Debug, Default)]
struct Recent {
    claims: Vec<String>,
    /// The flush task. It stops early if its runtime shuts down.
    settler: Option<AbortHandle>,
}

impl Departures {
    pub(super) fn new(schema: Arc<Schema>) -> Self {
        Self { schema, recent: Arc::default() }
    }

    /// Adds a released claim to the next flush.
    pub(super) fn note(&self, claim: String) {
        let mut recent = lock(&self.recent);
        recent.claims.push(claim);
        if recent.settler.as_ref().is_none_or(AbortHandle::is_finished) {
            let settler = tokio::spawn(settle_all(self.schema.clone(), self.recent.clone()));
            recent.settler = Some(settler.abort_handle());
        }
    }
}

fn lock(recent: &Mutex<Recent>) -> MutexGuard<'_, Recent> {
    recent.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Flushes pending releases periodically until none are left.
async fn settle_all(schema: Arc<Schema>, recent: Arc<Mutex<Recent>>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        let claims = {
            let mut recent = lock(&recent);
            if recent.claims.is_empty() {
                recent.settler = None;
                return;
            }
            recent.claims.clone()
        };
        let settled = schema.call("settle", &[claims.join(",").into()]).await;
        if let Err(error) = settled {
            tracing::debug!(%error, "cannot flush lock releases to disk");
            // A permanent error would recur. A restored row then expires with its lease.
            if error.is_transient() {
                continue;
            }
        }
        lock(&recent).claims.drain(..claims.len());
    }
}
