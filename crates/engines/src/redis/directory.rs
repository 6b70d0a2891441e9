//! The list of the queues in a cluster.
//!
//! Each queue has its own slot, and one set in the slot of the locks names them all. No script can
//! change both. The set therefore gets a name before its queue exists, and loses it afterwards. A
//! name without a queue is harmless.

use althing_engine_api::Error;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use redis::{FromRedisValue, Script};

use super::server::Server;

/// Maximum number of queues that are read at once.
const CONCURRENT_READS: usize = 32;

pub(super) struct Directory<'a> {
    server: &'a Server,
    /// `messages.lua`.
    script: &'a Script,
}

impl<'a> Directory<'a> {
    pub(super) const fn new(server: &'a Server, script: &'a Script) -> Self {
        Self { server, script }
    }

    /// Lists `queue`, and runs `create`.
    pub(super) async fn add<T>(
        &self,
        queue: &str,
        create: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.change("enlist", queue).await?;
        let created = create.await?;
        // Another client may have removed the name in between. A failure here must not hide that
        // `create` took effect.
        if let Err(error) = self.change("enlist", queue).await {
            tracing::debug!(%error, queue, "cannot confirm that the queue is listed");
        }
        Ok(created)
    }

    /// Removes the name of a queue that has no group.
    pub(super) async fn remove_if_unused(&self, queue: &str) -> Result<(), Error> {
        if self.in_queue("tidy", queue).await? {
            self.change("delist", queue).await?;
            // Another client may have created a group in between.
            if !self.in_queue::<bool>("tidy", queue).await? {
                self.change("enlist", queue).await?;
            }
        }
        Ok(())
    }

    /// Returns all groups as `QUEUE/GROUP`, in any order.
    pub(super) async fn groups(&self) -> Result<Vec<String>, Error> {
        let queues: Vec<String> =
            self.server.run(self.script, self.server.root(), "directory", None::<&str>).await?;
        let read = |queue: String| async move { self.in_queue("groups", &queue).await };
        stream::iter(queues).map(read).buffer_unordered(CONCURRENT_READS).try_concat().await
    }

    async fn change(&self, operation: &str, queue: &str) -> Result<(), Error> {
        self.server.run(self.script, self.server.root(), operation, queue).await
    }

    async fn in_queue<T: FromRedisValue>(&self, operation: &str, queue: &str) -> Result<T, Error> {
        self.server.run(self.script, &self.server.queue_root(queue), operation, queue).await
    }
}
