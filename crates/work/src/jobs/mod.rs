//! Jobs: one function over many inputs, on many machines.
//!
//! `althing::jobs` has the documentation for users.

mod amend;
mod attachment;
mod crashes;
mod options;
mod record;
mod results;
pub mod roster;
mod running;
mod status;
mod submit;
mod task;
mod unfinished;
mod worker;

use std::fmt;
use std::marker::PhantomData;

use althing_client::Client;
use althing_client::kv::{Entry, KvWatch};
use althing_engine_api::Error;
use althing_engine_api::engine::Page;
pub use attachment::{Attachment, Limits};
#[doc(hidden)]
pub use crashes::Crashes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
pub use options::{Halt, HaltOn, Options, Threshold};
#[doc(hidden)]
pub use record::is_job_name;
pub use record::is_job_queue;
use serde::Serialize;
use serde::de::DeserializeOwned;
pub use status::{Phase, Status};
#[doc(hidden)]
pub use submit::CONFLICT_HINT;
pub use submit::Submitted;
pub use task::{Failed, Finished, Task};
use tokio::io::AsyncRead;
#[doc(hidden)]
pub use worker::Gate;
pub use worker::Worker;

use self::record::{JobStore, Record, RunState};
use self::results::ResultSelection;
pub use crate::work::Slots;

/// A job whose inputs have the type `I` and whose outputs have the type `O`. Both travel as JSON.
///
/// Calls wait without limit while the engine is unreachable, so a restart of it ends no job. They
/// fail if the name is invalid, or if the engine refuses results or denies access.
pub struct Job<I, O> {
    store: JobStore,
    types: PhantomData<fn(I) -> O>,
}

impl<I, O> Job<I, O> {
    #[doc(hidden)]
    pub fn new(client: &Client, name: &str) -> Self {
        Self { store: JobStore::new(client, name), types: PhantomData }
    }

    /// Returns the state and the counts, or `None` if the job does not exist. It reads counters, so
    /// its cost does not grow with the job.
    ///
    /// # Errors
    /// See [`Job`].
    pub async fn status(&self) -> Result<Option<Status>, Error> {
        self.store.status().await
    }

    /// Deletes the open tasks. Running ones stop within their lease, and finished ones stay.
    ///
    /// # Errors
    /// The job does not exist. See also [`Job`].
    pub async fn cancel(&self) -> Result<(), Error> {
        let record = self.store.update(|record| record.control = RunState::Cancelled).await?;
        self.store.for_each_queue(&record, |queue| Box::pin(queue.purge())).await.map(drop)
    }

    /// Makes the failed tasks open again, and lets a halted job continue. Returns their number.
    ///
    /// # Errors
    /// The job does not exist or is cancelled. See also [`Job`].
    pub async fn retry(&self) -> Result<u64, Error> {
        let record = self.store.read_existing().await?;
        record.require_not_cancelled(self.store.name())?;

        let done = self.store.status_of(&record).await?.done;
        let replayed = self.store.for_each_queue(&record, |queue| Box::pin(queue.replay())).await?;

        // The new revision tells waiting workers to look again.
        let reopen = |record: &mut Record| {
            (record.control, record.continued_at) = (RunState::Open, (done, 0))
        };
        self.store.update(reopen).await.map(|_| replayed.into_iter().sum())
    }

    /// Deletes the job with its tasks and results. Succeeds if it does not exist.
    ///
    /// # Errors
    /// See [`Job`].
    pub async fn delete(&self) -> Result<(), Error> {
        if self.store.read().await?.is_none() {
            return Ok(());
        }

        // The record goes last, so that an interrupted call can be repeated.
        let record = self.store.update(|record| record.control = RunState::Cancelled).await?;
        self.store.for_each_queue(&record, |queue| Box::pin(queue.delete())).await?;
        self.store.delete_attachments(&record).await?;
        self.store.remove(&record).await
    }

    /// Returns the sizes that the engine stores for one task.
    ///
    /// # Errors
    /// See [`Job`].
    pub async fn limits(&self) -> Result<Limits, Error> {
        self.store.limits().await
    }

    /// Stores the first `bytes` of `content`, a part at a time, for an output that is too large.
    /// They are kept as long as the result of a successful task.
    ///
    /// # Errors
    /// The job is gone or cancelled, `content` fails or ends early, or `bytes` exceeds the
    /// [limit](Job::limits). See also [`Job`].
    pub async fn attach(
        &self,
        content: impl AsyncRead + Unpin,
        bytes: u64,
    ) -> Result<Attachment, Error> {
        self.store.attach(content, bytes).await
    }

    /// Streams the parts of an attachment. A part that has expired or is deleted is an error of the
    /// kind [`Aborted`](althing_engine_api::ErrorKind::Aborted).
    pub fn read_attachment(
        &self,
        attachment: Attachment,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        self.store.read_attachment(attachment)
    }
}

impl<I: Serialize, O> Job<I, O> {
    /// Submits the inputs with the default [`Options`].
    ///
    /// # Errors
    /// See [`Job::submit_with`].
    pub async fn submit(&self, inputs: impl Stream<Item = I>) -> Result<Submitted, Error> {
        self.submit_with(&Options::default(), inputs.map(Ok::<_, Error>)).await
    }

    /// Stores each input as a task. Workers can start with the first batch.
    ///
    /// If the job exists, its earlier inputs must be the start of these. They are compared and
    /// skipped, so a submission that was interrupted can be repeated. A halted job continues.
    ///
    /// # Errors
    /// The job exists with other inputs or options, is cancelled, or is being submitted by another
    /// client; an input exceeds the [limit](Job::limits); or `inputs` yields an error. See also
    /// [`Job`].
    pub async fn submit_with<E: From<Error>>(
        &self,
        options: &Options<I>,
        inputs: impl Stream<Item = Result<I, E>>,
    ) -> Result<Submitted, E> {
        submit::submit(&self.store, options, inputs).await
    }
}

impl<I: DeserializeOwned + Send + 'static, O: Serialize + Send + 'static> Job<I, O> {
    /// Returns a worker for this job, with one slot.
    pub fn worker(&self) -> Worker<I, O> {
        Worker::new(self.store.clone())
    }

    /// Returns whether the job that must come first has succeeded. Fails if it no longer can.
    #[doc(hidden)]
    pub async fn may_start(&self, status: &Status) -> Result<bool, Error> {
        worker::may_start(&self.store, status.after.clone()).await
    }
}

impl<I: DeserializeOwned + Send + 'static, O: DeserializeOwned + Send + 'static> Job<I, O> {
    /// Streams the results as tasks finish, from the first one. Ends when the job has stopped. A
    /// task that fails and is retried meanwhile appears twice.
    ///
    /// If the job is deleted meanwhile, or is finished and a result is missing or has expired, the
    /// last item is an error of the kind [`Aborted`](althing_engine_api::ErrorKind::Aborted).
    pub fn results(&self) -> Results<I, O> {
        results::stream(self.store.clone(), ResultSelection::AsTheyCome)
    }

    /// Like [`Job::results`], in the order of the inputs.
    pub fn results_in_order(&self) -> Results<I, O> {
        results::stream(self.store.clone(), ResultSelection::InOrder)
    }

    /// Streams the results that exist now, in the order of the inputs.
    pub fn results_so_far(&self) -> Results<I, O> {
        results::stream(self.store.clone(), ResultSelection::SoFar)
    }

    /// Streams the failed tasks that exist now.
    pub fn failed(&self) -> Results<I, O> {
        results::stream(self.store.clone(), ResultSelection::Failed)
    }
}

/// A stream of finished tasks. It holds at most a few pages of them in memory.
pub type Results<I, O> = BoxStream<'static, Result<Finished<I, O>, Error>>;

/// Returns a watch that reports each change of the [list] of jobs.
pub fn watch_list(client: &Client) -> KvWatch {
    client.kv().watch(record::KEY_PREFIX)
}

impl<I, O> Clone for Job<I, O> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), types: PhantomData }
    }
}

impl<I, O> fmt::Debug for Job<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Job").field("name", &self.store.name()).finish_non_exhaustive()
    }
}

/// Returns the name of every job, with a revision that changes when it may have new work.
pub async fn list(client: &Client) -> Result<Vec<(String, u64)>, Error> {
    let kv = client.kv();
    let entries = crate::queue::retry::retry_transient(|| kv.list(record::KEY_PREFIX)).await?;
    let named = |entry: Entry| (entry.key[record::KEY_PREFIX.len()..].to_owned(), entry.revision);
    Ok(entries.into_iter().map(named).collect())
}

/// Like [`list`], for one page of names.
pub async fn list_page(client: &Client, page: &Page) -> Result<Vec<(String, u64)>, Error> {
    client.kv().list_names(record::KEY_PREFIX, page).await
}
