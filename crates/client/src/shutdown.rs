//! Completes the releases that a runtime's shutdown interrupts.
//!
//! A dropped guard is released by a background task. At the end of `main` the runtime cancels that
//! task, and other clients would have to wait for the lease to expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Claim, ClaimId, Engine};
use althing_engine_api::shutdown::IS_COMPLETING;
use althing_engine_api::sync::{Mutex, MutexGuard};
use futures_util::future::join_all;
use tokio::runtime::{Builder, Handle};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// Maximum time that the releases of one lease delay a shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The background releases of one lease that have not finished.
#[derive(Debug)]
pub(crate) struct PendingReleases {
    claims: Arc<Mutex<ClaimsToRelease>>,
    /// An idle task that owns the [`ReleaseOnDrop`].
    sentinel: AbortHandle,
    runtime: Handle,
}

/// The engine is kept per claim, so that an idle sentinel does not keep it open.
type ClaimsToRelease = BTreeMap<ClaimId, (Arc<dyn Engine>, Arc<Claim>)>;

impl PendingReleases {
    /// Watches for the shutdown of the current runtime.
    pub(crate) fn new() -> Self {
        let claims = Arc::default();
        let completion = ReleaseOnDrop(Arc::clone(&claims));
        let sentinel = tokio::spawn(async move {
            let _completion = completion;
            std::future::pending::<()>().await;
        });
        Self { claims, sentinel: sentinel.abort_handle(), runtime: Handle::current() }
    }

    /// Ignores a guard that the shutdown itself drops: the blocking work or the child process of
    /// its task can still be running.
    pub(crate) fn insert(&self, engine: &Arc<dyn Engine>, claim: &Arc<Claim>) {
        // A runtime that shuts down cancels a new task immediately.
        let probe = self.runtime.spawn(std::future::pending::<()>());
        if !probe.is_finished() {
            lock(&self.claims).insert(claim.id, (engine.clone(), claim.clone()));
        }
        probe.abort();
    }

    pub(crate) fn remove(&self, claim: &Claim) {
        lock(&self.claims).remove(&claim.id);
    }

    pub(crate) fn clear(&self) {
        lock(&self.claims).clear();
    }
}

impl Drop for PendingReleases {
    fn drop(&mut self) {
        self.sentinel.abort();
    }
}

/// Sends the pending releases when dropped, and blocks until the engine responds.
struct ReleaseOnDrop(Arc<Mutex<ClaimsToRelease>>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        let claims = std::mem::take(&mut *lock(&self.0));
        if claims.is_empty() {
            return;
        }
        // Runtimes cannot nest on one thread. After any failure the claims expire with their lease.
        let thread = std::thread::Builder::new().name("althing-release".to_owned());
        let _ = thread.spawn(move || release_all_blocking(&claims)).map(|thread| thread.join());
    }
}

fn release_all_blocking(claims: &ClaimsToRelease) {
    IS_COMPLETING.set(true);
    let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };

    let releases = claims.values().map(async |(engine, claim)| {
        while engine.leave(claim).await.is_err_and(|error| error.is_transient()) {
            sleep(RELEASE_TIMEOUT / 20).await;
        }
    });
    let _ = runtime.block_on(async { timeout(RELEASE_TIMEOUT, join_all(releases)).await });
    // A name lookup that hangs must not extend the delay.
    runtime.shutdown_background();
}

fn lock(claims: &Mutex<ClaimsToRelease>) -> MutexGuard<'_, ClaimsToRelease> {
    claims.lock()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    #[test]
    fn the_guards_of_running_tasks_stay_held() {
        const TASKS: usize = 32;
        let runtime = || Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = runtime().block_on(async {
            let client = Client::with_engine(althing_engines_memory::private_memory());
            for number in 0..TASKS {
                // One lease each, so that some tasks are dropped before their sentinel.
                let lease = Duration::from_secs(600 + number as u64);
                let guard = client.lock(&number.to_string()).acquire().lease(lease).await;
                tokio::spawn(async move {
                    let _guard = guard;
                    std::future::pending::<()>().await;
                });
            }
            client
        });
        assert_eq!(runtime().block_on(client.engine().resources()).expect("a list").len(), TASKS);
    }
}
