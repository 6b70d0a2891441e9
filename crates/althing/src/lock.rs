use std::num::NonZeroU32;
use std::sync::Arc;

use crate::client::Client;
use crate::engine::{Access, Kind, Resource};
use crate::{Acquire, Error, Guard};

/// One holder at a time, first come, first served; made by [`Althing::lock`](crate::Althing::lock).
#[derive(Clone, Debug)]
pub struct Lock {
    client: Arc<Client>,
    line: Result<Resource, Error>,
}

impl Lock {
    pub(crate) fn new(client: &Arc<Client>, name: &str) -> Self {
        Self { client: client.clone(), line: client.line(Kind::Lock, name) }
    }

    /// Asks for the lock.
    pub fn acquire(&self) -> Acquire {
        Acquire::new(&self.client, &self.line, Access::Exclusive)
    }

    /// Asks for the lock without waiting: `None` where another holds it.
    ///
    /// # Errors
    /// Whatever else kept us from it.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire().no_wait().or_none().await
    }
}

/// One writer, or any number of readers; made by [`Althing::rw_lock`](crate::Althing::rw_lock).
///
/// A reader that comes after a waiting writer waits for it, so that writers get their turn.
#[derive(Clone, Debug)]
pub struct RwLock {
    client: Arc<Client>,
    line: Result<Resource, Error>,
}

impl RwLock {
    pub(crate) fn new(client: &Arc<Client>, name: &str) -> Self {
        Self { client: client.clone(), line: client.line(Kind::ReadWriteLock, name) }
    }

    /// Asks to read: together with other readers.
    pub fn read(&self) -> Acquire {
        Acquire::new(&self.client, &self.line, Access::Shared)
    }

    /// Acquires a read lock without waiting. Returns `None` if a writer holds the lock or waits for
    /// it.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    pub async fn try_read(&self) -> Result<Option<Guard>, Error> {
        self.read().no_wait().or_none().await
    }

    /// Asks to write: alone.
    pub fn write(&self) -> Acquire {
        Acquire::new(&self.client, &self.line, Access::Exclusive)
    }

    /// Acquires the write lock without waiting. Returns `None` if the lock is held.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    pub async fn try_write(&self) -> Result<Option<Guard>, Error> {
        self.write().no_wait().or_none().await
    }
}

/// A number of holders at a time, first come, first served; made by
/// [`Althing::semaphore`](crate::Althing::semaphore).
#[derive(Clone, Debug)]
pub struct Semaphore {
    client: Arc<Client>,
    line: Result<Resource, Error>,
    permits: NonZeroU32,
}

impl Semaphore {
    pub(crate) fn new(client: &Arc<Client>, name: &str, permits: u32) -> Self {
        let (line, permits) = client.counted_resource(Kind::Semaphore, name, permits);
        Self { client: client.clone(), line, permits }
    }

    /// Asks for a permit.
    pub fn acquire(&self) -> Acquire {
        Acquire::new(&self.client, &self.line, Access::Permit(self.permits))
    }

    /// Asks for a permit without waiting: `None` where there is none left.
    ///
    /// # Errors
    /// Whatever else kept us from it.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire().no_wait().or_none().await
    }
}
