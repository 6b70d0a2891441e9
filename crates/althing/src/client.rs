//! State shared by all primitives of one connection.

use std::num::NonZeroU32;
use std::sync::Arc;

use tokio::runtime::Handle;

use crate::engine::{Engine, Kind, Resource};
use crate::owner::Owners;
use crate::session_pool::SessionPool;
use crate::{Error, ErrorKind};

/// The sessions, named owners and runtime of one connection.
#[derive(Debug)]
pub(crate) struct Client {
    sessions: SessionPool,
    owners: Owners,
    /// The runtime for background releases.
    runtime: Handle,
}

impl Client {
    /// # Panics
    /// If called outside a tokio runtime.
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self {
            sessions: SessionPool::new(engine),
            owners: Owners::default(),
            runtime: Handle::current(),
        }
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        self.sessions.engine()
    }

    pub(crate) fn sessions(&self) -> &SessionPool {
        &self.sessions
    }

    pub(crate) fn owners(&self) -> &Owners {
        &self.owners
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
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
