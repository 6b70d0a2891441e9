//! What all locks of one connection share.

use std::num::NonZeroU32;
use std::sync::Arc;

use althing_engine_api::engine::{Engine, Kind, Member, Resource};
use althing_engine_api::{Error, ErrorKind};
use tokio::runtime::Handle;

use super::owner::{self, ClaimsByOwner};
use super::removals::PendingRemovals;
use super::session_pool::SessionPool;

/// The sessions, named owners and runtime of one connection.
#[derive(Debug)]
pub(crate) struct LockContext {
    sessions: SessionPool,
    owners: ClaimsByOwner,
    removals: PendingRemovals,
    /// It contains the process ID, so it cannot be a `static`, which a forked child inherits.
    default_owner: Arc<[u8]>,
    /// The runtime for background releases.
    runtime: Handle,
}

impl LockContext {
    /// # Panics
    /// If called outside a tokio runtime.
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self {
            sessions: SessionPool::new(engine),
            owners: ClaimsByOwner::default(),
            removals: PendingRemovals::default(),
            default_owner: owner::default_name(),
            runtime: Handle::current(),
        }
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        self.sessions.engine()
    }

    pub(crate) fn sessions(&self) -> &SessionPool {
        &self.sessions
    }

    pub(crate) fn owners(&self) -> &ClaimsByOwner {
        &self.owners
    }

    pub(crate) fn removals(&self) -> &PendingRemovals {
        &self.removals
    }

    pub(crate) fn default_owner(&self) -> &Arc<[u8]> {
        &self.default_owner
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Returns the holders and waiters of `resource`, without the claims that this client dropped.
    pub(crate) async fn members(&self, resource: &Resource) -> Result<Vec<Member>, Error> {
        let removals = self.removals.unfinished(resource);
        let members = self.engine().members(resource).await?;

        let Some(removals) = removals.filter(|_| !members.is_empty()) else { return Ok(members) };
        removals.wait().await;
        self.engine().members(resource).await
    }

    /// Validates the name and checks that the engine supports this kind of resource.
    pub(crate) fn validate_resource(&self, kind: Kind, name: &str) -> Result<Resource, Error> {
        let guarantees = self.engine().guarantees();
        if let Some((_, why)) = guarantees.refused.iter().find(|(refused, _)| *refused == kind) {
            let message =
                format!("{} does not support the {kind} primitive: {why}", guarantees.engine);
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        Resource::new(kind, name)
    }

    /// Validates a semaphore or barrier together with its number of permits or parties.
    ///
    /// A count of zero makes the resource an error, which the first use reports, as it does for an
    /// invalid name. The returned count is then a placeholder.
    pub(crate) fn validate_counted_resource(
        &self,
        kind: Kind,
        name: &str,
        count: u32,
    ) -> (Result<Resource, Error>, NonZeroU32) {
        match NonZeroU32::new(count) {
            Some(count) => (self.validate_resource(kind, name), count),
            None => {
                let unit = if kind == Kind::Barrier { "party" } else { "permit" };
                let message = format!("a {kind} needs at least one {unit}");
                (Err(Error::new(ErrorKind::Input, message)), NonZeroU32::MIN)
            }
        }
    }
}
