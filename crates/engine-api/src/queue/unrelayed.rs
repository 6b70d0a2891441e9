//! The tasks that transactions have committed, and that no relay has moved to their queue yet.

use std::any::Any;

use async_trait::async_trait;

use super::Message;
use crate::Error;

/// The outbox in an engine's own database. It has only the rows that are meant for this engine, and
/// none if the table is missing or the user may not read it.
#[async_trait]
pub trait Unrelayed: Any + Send + Sync {
    /// Returns the queue and the body of some of the oldest rows that fit.
    async fn find(
        &self,
        queue: Option<&str>,
        rows: Rows<'_>,
    ) -> Result<Vec<(String, Vec<u8>)>, Error>;

    /// Returns whether a row fits, for a sender. It can overlook an outbox that is a few seconds
    /// old, and so costs nothing in a database without one.
    async fn has(&self, queue: &str, rows: Rows<'_>) -> Result<bool, Error>;

    /// Adds a row behind all that are committed.
    async fn append(&self, queue: &str, message: Message) -> Result<(), Error>;

    /// Deletes the rows of `queue` with this ID, and returns whether there was one.
    async fn withdraw(&self, queue: &str, id: &str) -> Result<bool, Error>;
}

/// Chooses among the rows of an outbox.
#[derive(Clone, Copy, Debug)]
pub enum Rows<'a> {
    /// Every row.
    All,
    /// Those with this ID.
    Id(&'a str),
    /// Those with this key.
    Key(&'a str),
}
