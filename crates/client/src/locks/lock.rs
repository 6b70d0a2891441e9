//! Locks, read-write locks and semaphores.

use std::num::NonZeroU32;
use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::engine::{Access, Kind, Resource};

use super::LockContext;
use crate::{Acquire, Guard};

/// A fair mutual-exclusion lock; created by `Althing::lock`.
#[derive(Clone, Debug)]
pub struct Lock {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
}

impl Lock {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str) -> Self {
        Self { context: context.clone(), resource: context.validate_resource(Kind::Lock, name) }
    }

    /// Returns a request for the lock. Await it to acquire.
    pub fn acquire(&self) -> Acquire {
        Acquire::new(&self.context, &self.resource, Access::Exclusive)
    }

    /// Acquires the lock without waiting. Returns `None` if the lock is held.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire().no_wait().none_if_busy().await
    }
}

/// A lock with one writer or any number of readers; created by
/// `Althing::rw_lock`.
///
/// A reader waits behind earlier waiting writers, so writers do not starve.
#[derive(Clone, Debug)]
pub struct RwLock {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
}

impl RwLock {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str) -> Self {
        Self {
            context: context.clone(),
            resource: context.validate_resource(Kind::ReadWriteLock, name),
        }
    }

    /// Returns a request for shared access. Await it to acquire.
    pub fn read(&self) -> Acquire {
        Acquire::new(&self.context, &self.resource, Access::Shared)
    }

    /// Acquires a read lock without waiting. Returns `None` if a writer holds the lock or waits for
    /// it.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    pub async fn try_read(&self) -> Result<Option<Guard>, Error> {
        self.read().no_wait().none_if_busy().await
    }

    /// Returns a request for exclusive access. Await it to acquire.
    pub fn write(&self) -> Acquire {
        Acquire::new(&self.context, &self.resource, Access::Exclusive)
    }

    /// Acquires the write lock without waiting. Returns `None` if the lock is held.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    pub async fn try_write(&self) -> Result<Option<Guard>, Error> {
        self.write().no_wait().none_if_busy().await
    }
}

/// A fair counting semaphore; created by `Althing::semaphore`.
#[derive(Clone, Debug)]
pub struct Semaphore {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
    permits: NonZeroU32,
}

impl Semaphore {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str, permits: u32) -> Self {
        let (resource, permits) = context.validate_counted_resource(Kind::Semaphore, name, permits);
        Self { context: context.clone(), resource, permits }
    }

    /// Returns a request for one permit. Await it to acquire.
    pub fn acquire(&self) -> Acquire {
        Acquire::new(&self.context, &self.resource, Access::Permit(self.permits))
    }

    /// Acquires a permit without waiting. Returns `None` if no permit is free.
    ///
    /// # Errors
    /// The name or the number of permits is invalid, or the engine fails the request.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire().no_wait().none_if_busy().await
    }
}
