//! Releases that the disk may not know of yet.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::AbortHandle;

use super::schema::Schema;

/// How long releases are gathered, so that one write to the disk makes all of them certain.
const PAUSE: Duration = Duration::from_millis(200);

/// The claims that have left since a write was last waited for.
///
/// A release does not wait for the disk, which halves the price of a lock. All that a crash of the
/// server can do then is to bring the place back, behind which others would wait for as long as its
/// lease is renewed: so every claim that has left does so a second time. Where this process dies
/// before that, nobody renews the lease.
#[derive(Debug)]
pub(super) struct Departures {
    schema: Arc<Schema>,
    recent: Arc<Mutex<Recent>>,
}

#[derive(Debug, Default)]
struct Recent {
    claims: Vec<String>,
    /// The task that takes care of them. It may have ended with its runtime.
    settler: Option<AbortHandle>,
}

impl Departures {
    pub(super) fn new(schema: Arc<Schema>) -> Self {
        Self { schema, recent: Arc::default() }
    }

    /// A claim has left.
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

/// Makes sure of what has left until nothing is left to be sure of.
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
            // Any other error stays as it is, and what has left ends with its lease.
            if error.is_transient() {
                continue;
            }
        }
        lock(&recent).claims.drain(..claims.len());
    }
}
