use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing::engine::{Guarantees, Kind, Reach, Resource};
use althing::{Althing, Error, ErrorKind};

use crate::TEST_TIMEOUT;
use crate::holder::Holder;

/// Where one case of the suite takes place: an engine, and names that no other case uses.
#[derive(Clone, Debug)]
pub struct Site {
    url: Arc<str>,
    case: &'static str,
    guarantees: Guarantees,
}

impl Site {
    pub(crate) fn new(url: &str, case: &'static str, guarantees: Guarantees) -> Self {
        Self { url: url.into(), case, guarantees }
    }

    /// A client of its own, as of another machine.
    pub async fn connect(&self) -> Althing {
        connect(&self.url).await
    }

    /// The URL of the engine.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// What the engine promises.
    pub fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    /// A name that belongs to this case.
    pub fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.case)
    }

    /// The shortest lease that is worth trying: long enough for a server that is busy with the
    /// other cases.
    pub fn lease(&self) -> Duration {
        self.guarantees.lease.0.max(Duration::from_secs(2))
    }

    /// Whether processes can meet here.
    pub fn has_processes(&self) -> bool {
        self.guarantees.reach > Reach::Process
    }

    /// Another process that wants the lock of this name, with the shortest lease.
    pub(crate) fn holder(&self, lock: &str) -> Holder {
        Holder::start(&self.url, lock, self.lease())
    }

    /// Whether the engine says that it cannot keep such lines; then it must refuse them.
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

    /// Waits until so many stand in a line.
    pub async fn wait_for(&self, althing: &Althing, line: &Resource, count: usize) {
        let start = Instant::now();
        loop {
            let places =
                althing.places(line.kind(), line.name()).await.expect("the line can be read");
            if places.len() == count {
                return;
            }
            assert!(
                start.elapsed() < TEST_TIMEOUT,
                "{line} has {} places, not {count}",
                places.len()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// A client of an engine that may still be starting.
///
/// # Panics
/// It does not start in [`TEST_TIMEOUT`], or refuses for good.
pub async fn connect(url: &str) -> Althing {
    let start = Instant::now();
    loop {
        match Althing::connect(url).await {
            Ok(althing) => return althing,
            Err(error) if start.elapsed() < TEST_TIMEOUT && may_pass(&error) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            Err(error) => panic!("{error}: {:?}", error.source()),
        }
    }
}

/// Whether a server that starts may say this. Some refuse everybody until they are ready.
fn may_pass(error: &Error) -> bool {
    error.is_transient() || error.kind() == ErrorKind::Server
}
