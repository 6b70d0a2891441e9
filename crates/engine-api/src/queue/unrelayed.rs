//! The tasks that transactions have committed, and that no relay has moved to their queue yet.

use async_trait::async_trait;

use crate::Error;

/// The outbox in an engine's own database. It has only the rows that are meant for this engine, and
/// none if the table is missing or the user may not read it.
#[async_trait]
pub trait Unrelayed: Send + Sync {
    /// Returns the body of the oldest row of `queue` with this ID.
    async fn find(&self, queue: &str, id: &str) -> Result<Option<Vec<u8>>, Error>;

    /// Like [`Self::find`], for a sender. It can overlook an outbox that is a few seconds old, and
    /// so costs nothing in a database without one.
    async fn has_id(&self, queue: &str, id: &str) -> Result<bool, Error>;

    /// Returns whether `queue` has a row.
    async fn has_any(&self, queue: &str) -> Result<bool, Error>;

    /// Deletes the rows of `queue` with this ID, and returns whether there was one.
    async fn withdraw(&self, queue: &str, id: &str) -> Result<bool, Error>;
}
