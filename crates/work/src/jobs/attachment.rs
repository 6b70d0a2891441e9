//! Data of a task that is too large for its result.
//!
//! An attachment is a run of numbered keys. A counter gives out the numbers, so that deleting a job
//! also finds the parts that a dead worker has left, without listing their values.

use std::ops::Range;
use std::time::Duration;

use althing_client::kv::Write;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::record::{JobStore, Record, RunState};
use crate::queue::retry::{retry_transient, retry_transient_or_full};
use crate::queue::{Message, Queue};

/// The size of one key's value. It is stored, so it must not change.
const PART_BYTES: u64 = 512 << 10;
/// How much longer than a result its parts are kept, because they are written before it.
const PART_RETENTION_MARGIN: Duration = Duration::from_secs(3600);
/// The number of parts that are deleted at the same time.
const CONCURRENT_DELETIONS_MAX: usize = 16;

/// Names bytes that [`Job::attach`](super::Job::attach) has stored. Put it into a task's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    job: u32,
    first: u64,
    bytes: u64,
}

/// The sizes that an engine stores for one task, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// The largest input or output, as JSON.
    pub json_bytes: usize,
    /// The largest [`Attachment`].
    pub attachment_bytes: u64,
}

impl Attachment {
    /// Returns the size in bytes.
    pub const fn size(&self) -> u64 {
        self.bytes
    }

    fn part_numbers(&self) -> Range<u64> {
        self.first..self.first.saturating_add(self.bytes.div_ceil(PART_BYTES))
    }
}

impl JobStore {
    #[compile_once]
    pub(super) async fn limits(&self) -> Result<Limits, Error> {
        let queue = Queue::new(&self.client, "jobs");
        let json_bytes = retry_transient(|| queue.guarantees()).await?.message_bytes_max;
        // An engine with smaller messages replicates them, and has a quota that all clients share.
        let attachment_bytes = if json_bytes < 1 << 20 { 8 << 20 } else { 1 << 30 };
        Ok(Limits { json_bytes, attachment_bytes })
    }

    pub(super) async fn attach(
        &self,
        mut content: impl AsyncRead + Unpin,
        bytes: u64,
    ) -> Result<Attachment, Error> {
        let limit = self.limits().await?.attachment_bytes;
        if bytes > limit {
            let message = format!("the attachment has {bytes} bytes, the limit is {limit}");
            return Err(Error::new(ErrorKind::Input, message).with_hint("pass a path or a URL"));
        }

        let record = self.read_existing().await?;
        let kv = self.client.kv();
        let first = self.reserve_parts(record.id, bytes.div_ceil(PART_BYTES)).await?;
        let attachment = Attachment { job: record.id, first, bytes };
        let ttl = record.settings.retention.min(Message::DELAY_MAX) + PART_RETENTION_MARGIN;

        for number in attachment.part_numbers() {
            let mut part =
                vec![0; (bytes - (number - first) * PART_BYTES).min(PART_BYTES) as usize];
            content.read_exact(&mut part).await.map_err(|error| {
                Error::new(ErrorKind::Input, "cannot read the attachment").with_source(error)
            })?;
            let write = Write::put(self.part_key(record.id, number), part).ttl(ttl);
            retry_transient_or_full(|| kv.write(write.clone())).await?;
        }

        // A deletion that has started meanwhile has missed the later parts.
        let found = self.read().await?;
        if found.is_none_or(|found| found.id != record.id || found.control == RunState::Cancelled) {
            self.delete_parts(record.id, attachment.part_numbers()).await?;
            return Err(Error::new(ErrorKind::Aborted, "the job is cancelled or deleted"));
        }
        Ok(attachment)
    }

    pub(super) fn read_attachment(
        &self,
        attachment: Attachment,
    ) -> BoxStream<'static, Result<Vec<u8>, Error>> {
        let store = self.clone();

        let read = move |number| {
            let key = store.part_key(attachment.job, number);
            let kv = store.client.kv();
            async move {
                let gone = || Error::new(ErrorKind::Aborted, "the attachment has expired");
                Ok(retry_transient(|| kv.get(&key)).await?.ok_or_else(gone)?.value)
            }
        };
        stream::iter(attachment.part_numbers()).then(read).boxed()
    }

    #[compile_once]
    pub(super) async fn delete_attachments(&self, record: &Record) -> Result<(), Error> {
        let Some((count, _)) = self.part_count(record.id).await? else { return Ok(()) };
        self.delete_parts(record.id, 0..count).await?;
        let key = self.counter_key(record.id);
        let kv = self.client.kv();
        retry_transient(|| kv.delete(&key)).await
    }

    #[compile_once]
    async fn delete_parts(&self, job: u32, numbers: Range<u64>) -> Result<(), Error> {
        let kv = &self.client.kv();
        let delete = |key: String| async move { retry_transient(|| kv.delete(&key)).await };
        let keys = stream::iter(numbers).map(|number| Ok(self.part_key(job, number)));
        keys.try_for_each_concurrent(CONCURRENT_DELETIONS_MAX, delete).await
    }

    /// Returns the first of `count` new numbers.
    #[compile_once]
    async fn reserve_parts(&self, job: u32, count: u64) -> Result<u64, Error> {
        let kv = self.client.kv();

        loop {
            let found = self.part_count(job).await?;
            let first = found.map_or(0, |(first, _)| first);
            let write = Write::put(self.counter_key(job), (first + count).to_string());
            let write = match found {
                Some((_, revision)) => write.if_revision(revision),
                None => write.if_absent(),
            };

            if retry_transient_or_full(|| kv.write(write.clone())).await?.is_some() {
                return Ok(first);
            }
        }
    }

    /// Returns the number of reserved parts, and its revision.
    async fn part_count(&self, job: u32) -> Result<Option<(u64, u64)>, Error> {
        let key = self.counter_key(job);
        let kv = self.client.kv();
        let Some(entry) = retry_transient(|| kv.get(&key)).await? else { return Ok(None) };

        let count = String::from_utf8_lossy(&entry.value).parse().map_err(|error| {
            Error::new(ErrorKind::Server, format!("the key `{key}` is no number"))
                .with_source(error)
        })?;
        Ok(Some((count, entry.revision)))
    }

    fn counter_key(&self, job: u32) -> String {
        format!("althing/job-parts/{}/{job:08x}", self.name())
    }

    fn part_key(&self, job: u32, number: u64) -> String {
        format!("{}.{number}", self.counter_key(job))
    }
}
