//! Adds and withdraws the tasks of a job whose inputs keep coming, as those of Python's executor
//! do.

use std::collections::BTreeSet;

use althing_engine_api::Error;
use althing_macros::compile_once;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::Job;
use super::task::index_of;
use crate::queue::retry::retry_transient;
use crate::queue::{Queue, Stage};

/// The number of tasks that are deleted at the same time.
const CONCURRENT_DELETIONS_MAX: usize = 16;

impl<I, O> Job<I, O> {
    /// Deletes the unfinished tasks and keeps the results, for a submission that
    /// [appends](super::Options::appending). Returns the index of its first task.
    #[doc(hidden)]
    pub async fn reopen_without_unfinished(&self) -> Result<u64, Error> {
        let queue = self.only_queue().await?;
        retry_transient(|| queue.purge()).await?;

        let sent = retry_transient(|| queue.counts()).await?.sent;
        if sent > 0 {
            // The last submitter can have died in `withdraw`.
            retry_transient(|| queue.resume()).await?;
        }

        let reopening = self.store.update(|record| {
            record.stored = sent;
            record.announced = sent;
            record.is_complete = false;
        });
        reopening.await.map(|_| sent)
    }

    /// Deletes those of these tasks that wait for a worker, and returns them.
    #[doc(hidden)]
    pub async fn withdraw(&self, indices: Vec<u64>) -> Result<Vec<u64>, Error> {
        let queue = self.only_queue().await?;

        // An engine also cancels what a worker holds, so none may claim a task meanwhile.
        retry_transient(|| queue.pause()).await?;
        let withdrawn = delete_waiting(&queue, BTreeSet::from_iter(indices)).await;
        retry_transient(|| queue.resume()).await?;
        withdrawn
    }

    async fn only_queue(&self) -> Result<Queue, Error> {
        Ok(self.store.queues(&self.store.read_existing().await?).remove(0))
    }
}

#[compile_once]
async fn delete_waiting(queue: &Queue, mut indices: BTreeSet<u64>) -> Result<Vec<u64>, Error> {
    for stage in [Stage::Leased, Stage::Dead] {
        let mut after = None;
        loop {
            let page =
                retry_transient(|| queue.peek_page(stage, after.as_deref(), usize::MAX)).await?;
            let Some(last) = page.last() else { break };
            after = Some(last.cursor.clone());
            for started in &page {
                indices.remove(&index_of(&started.message));
            }
        }
    }

    let deletions = stream::iter(indices).map(|index| delete_if_unfinished(queue, index));
    let deleted: Vec<_> =
        deletions.buffer_unordered(CONCURRENT_DELETIONS_MAX).try_collect().await?;
    Ok(deleted.into_iter().flatten().collect())
}

async fn delete_if_unfinished(queue: &Queue, index: u64) -> Result<Option<u64>, Error> {
    let id = index.to_string();

    // The response to a repeated deletion does not tell whether the task was done.
    if !retry_transient(|| queue.is_unfinished(&id)).await? {
        return Ok(None);
    }
    retry_transient(|| queue.cancel(&id)).await.map(|_| Some(index))
}
