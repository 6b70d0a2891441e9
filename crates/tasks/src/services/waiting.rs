//! Waits for the outcome of a transaction.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};
use althing_macros::compile_once;
use tokio::sync::SetOnce;
use tokio::time::timeout;

use super::record::Record;
use super::{Coordinator, Plan, Status, check_id};

/// The pauses between two reads.
const POLL_PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// The pauses in a process whose own coordinator has reported the last outcome. Reads are only a
/// fallback there.
const SLOW_POLL_PAUSES: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_millis(500));

impl Coordinator {
    /// [Starts](Self::start) a saga, and [waits](Self::wait) for it.
    ///
    /// # Errors
    /// See both calls.
    #[compile_once]
    pub async fn start_and_wait(
        &self,
        id: &str,
        plan: Plan,
        limit: Duration,
    ) -> Result<Status, Error> {
        let waiter = self.0.waiters.add(id);
        let run = self.start_saga_run(id, plan).await?;
        self.poll_until_finished(&waiter, limit, Some(run))
            .await?
            .ok_or_else(|| super::unknown_transaction_error(id))
    }

    /// Returns the status once the transaction is finished, or after `limit`. It also waits for one
    /// that does not exist yet, because its start can be in an outbox.
    ///
    /// # Errors
    /// The ID is invalid, or the engine is unreachable at the end of the wait. The ID belongs to
    /// other steps than this coordinator has sent through an outbox.
    #[compile_once]
    pub async fn wait(&self, id: &str, limit: Duration) -> Result<Option<Status>, Error> {
        check_id(id)?;
        self.poll_until_finished(&self.0.waiters.add(id), limit, None).await
    }

    /// Like [`Self::status`], but fails if the saga is not the one that this client has sent.
    async fn status_checking_plan(&self, id: &str) -> Result<Option<Status>, Error> {
        let Some(stored) = self.0.store.load(id).await? else { return Ok(None) };
        self.0.sent.check_same_plan(id, &stored.record)?;
        Ok(Some(Status::new(id, &stored.record)))
    }

    async fn poll_until_finished(
        &self,
        waiter: &Waiter<'_>,
        limit: Duration,
        mut run: Option<String>,
    ) -> Result<Option<Status>, Error> {
        let was_notified = &self.0.waiters.was_notified;
        let start = clock::now();
        let mut poll =
            if was_notified.load(Ordering::Relaxed) { SLOW_POLL_PAUSES } else { POLL_PAUSES };
        let mut pause = if run.is_none() { Duration::ZERO } else { poll.next_pause().min(limit) };

        loop {
            let notified = async {
                let status = waiter.outcome.wait().await;
                // The notice can be the late one of an earlier saga with this ID.
                if Some(&status.transaction.run) == run.as_ref() { status } else { pending().await }
            };

            if let Ok(status) = timeout(pause, notified).await {
                was_notified.store(true, Ordering::Relaxed);
                return Ok(Some(status.clone()));
            }

            let found = self.status_checking_plan(waiter.id).await;
            let is_final = match &found {
                Ok(status) => status.as_ref().is_some_and(Status::is_finished),
                Err(error) => !error.is_transient(),
            };

            pause = poll.next_pause().min(limit.saturating_sub(clock::since(start)));
            if is_final || pause.is_zero() {
                was_notified.store(waiter.outcome.initialized(), Ordering::Relaxed);
                return found;
            }

            run = found.ok().flatten().map(|status| status.transaction.run);
        }
    }
}

/// The callers that wait in this process. A turn that ends here tells them without a read.
#[derive(Default)]
pub(super) struct Waiters {
    by_id: Mutex<HashMap<String, Vec<Arc<SetOnce<Status>>>>>,
    was_notified: AtomicBool,
}

struct Waiter<'a> {
    waiters: &'a Waiters,
    id: &'a str,
    outcome: Arc<SetOnce<Status>>,
}

impl Waiters {
    pub(super) fn notify(&self, id: &str, record: &Record) {
        let waiting = self.by_id.lock().remove(id);
        for outcome in waiting.into_iter().flatten() {
            // Each is in the map until it is set.
            let _ = outcome.set(Status::new(id, record));
        }
    }

    fn add<'a>(&'a self, id: &'a str) -> Waiter<'a> {
        let outcome = Arc::new(SetOnce::new());
        self.by_id.lock().entry(id.to_owned()).or_default().push(outcome.clone());
        Waiter { waiters: self, id, outcome }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut by_id = self.waiters.by_id.lock();

        let Some(waiting) = by_id.get_mut(self.id) else { return };
        waiting.retain(|outcome| !Arc::ptr_eq(outcome, &self.outcome));
        if waiting.is_empty() {
            by_id.remove(self.id);
        }
    }
}
