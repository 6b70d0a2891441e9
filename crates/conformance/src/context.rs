//! The context that each case receives.

use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::engine::{Guarantees, Kind, Reach, Resource};
use althing::{Althing, Error, ErrorKind};

use crate::TEST_TIMEOUT;
use crate::holder::Holder;

/// The context of one case: an engine, and a namespace that no other case uses.
#[derive(Clone, Debug)]
pub struct CaseContext {
    url: Arc<str>,
    case: &'static str,
    guarantees: Guarantees,
}

impl CaseContext {
    pub(crate) fn new(url: &str, case: &'static str, guarantees: Guarantees) -> Self {
        Self { url: url.into(), case, guarantees }
    }

    /// Opens a new, independent client.
    pub async fn connect(&self) -> Althing {
        connect(&self.url).await
    }

    /// Returns the engine URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the engine's guarantees.
    pub fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    /// Prefixes `name` with the name of this case.
    pub fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.case)
    }

    /// Returns the shortest lease that is reliable on a server busy with other cases.
    ///
    /// A renewal can wait behind several writes, and an fsync beside a build takes half a second.
    pub fn lease(&self) -> Duration {
        self.guarantees.lease.0.max(Duration::from_secs(4))
    }

    /// Returns whether several processes can share the engine.
    pub fn has_processes(&self) -> bool {
        self.guarantees.reach > Reach::Process
    }

    /// Starts a child process that acquires `lock` with the shortest lease.
    pub(crate) fn spawn_holder(&self, lock: &str) -> Holder {
        Holder::start(&self.url, lock, self.lease())
    }

    /// Returns whether the engine declares `kind` unsupported. If so, asserts that it rejects it.
    pub async fn refuses(&self, kind: Kind) -> bool {
        let refuses = self.guarantees.refused.iter().any(|(refused, _)| *refused == kind);
        if refuses {
            let althing = self.connect().await;
            let permits = std::num::NonZeroU32::MIN;
            let refused = match kind {
                Kind::Lock => althing.lock("x").acquire().await.err(),
                Kind::ReadWriteLock => althing.rw_lock("x").write().await.err(),
                Kind::Semaphore => althing.semaphore("x", permits).acquire().await.err(),
                Kind::Election => althing.election("x").leader().await.err(),
                Kind::Group => althing.group("x").members().await.err(),
                Kind::Barrier => althing.barrier("x", permits).wait().await.err(),
            };
            assert_eq!(refused.as_ref().map(Error::kind), Some(ErrorKind::Unsupported), "{kind}");
        }
        refuses
    }

    /// Waits until the wait queue of `resource` has exactly `count` members.
    pub async fn wait_for(&self, althing: &Althing, resource: &Resource, count: usize) {
        let start = Instant::now();
        loop {
            let members = althing
                .list_members(resource.kind(), resource.name())
                .await
                .expect("the queue is readable");
            if members.len() == count {
                return;
            }
            assert!(
                start.elapsed() < TEST_TIMEOUT,
                "{resource} has {} members, not {count}",
                members.len()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Connects to an engine, and retries while its server starts.
///
/// # Panics
/// Panics on a permanent error, or after three times [`TEST_TIMEOUT`]. A broker can take that long
/// on a busy machine.
pub async fn connect(url: &str) -> Althing {
    let start = Instant::now();
    loop {
        match Althing::connect(url).await {
            Ok(althing) => return althing,
            Err(error) if start.elapsed() < 3 * TEST_TIMEOUT && is_startup_error(&error) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => {
                let cause = error.source().map(|cause| format!(": {cause:?}")).unwrap_or_default();
                panic!("no connection after {:.0?}: {error}{cause}", start.elapsed());
            }
        }
    }
}

/// Returns whether a starting server can cause this error. Some reject all clients until they are
/// ready.
fn is_startup_error(error: &Error) -> bool {
    error.is_transient() || error.kind() == ErrorKind::Server
}
