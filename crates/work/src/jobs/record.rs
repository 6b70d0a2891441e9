//! The key that describes a job, and the queues that hold its tasks.

use althing_client::kv::{KvWatch, Write};
use althing_client::{Client, Group};
use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Status;
use super::options::Settings;
use crate::queue::retry::retry_transient;
use crate::queue::{GroupName, Queue};

const FORMAT: Format = Format { subject: "the job", number: 1 };
/// The start of every job's key, and of the name of its group of workers.
pub(super) const KEY_PREFIX: &str = "althing/jobs/";
/// Maximum size of a job's name in bytes. Its queues' names add the ID and the partition.
const NAME_BYTES_MAX: usize = 60;

/// Returns whether a queue has the name of one in which a job keeps its tasks.
pub fn is_job_queue(queue: &str) -> bool {
    let words: Vec<_> = queue.split('.').collect();
    let ["job", _, .., id, partition] = words[..] else { return false };
    id.len() == 8 && u32::from_str_radix(id, 16).is_ok() && partition.parse::<u32>().is_ok()
}

/// Returns whether a job can have this name.
pub fn is_job_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && GroupName::new(name, GroupName::DEFAULT).is_ok()
}

/// A job as it is stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Distinguishes the job from earlier ones of the same name.
    pub(super) id: u32,
    pub(super) partitions: u32,
    pub(super) settings: Settings,
    pub(super) control: RunState,
    /// The number of inputs that are certainly stored.
    pub(super) stored: u64,
    /// The number of inputs that may be stored. They exceed `stored` by at most one batch.
    pub(super) announced: u64,
    /// The hash of the announced inputs.
    pub(super) digest: u64,
    /// Whether the submitter has reached the end of its inputs.
    pub(super) is_complete: bool,
    /// The numbers of done and of failed tasks when the job last continued after a halt. Only a
    /// further task halts it again.
    #[serde(default)]
    pub(super) continued_at: (u64, u64),
    #[serde(skip)]
    pub(super) revision: u64,
}

/// Whether workers may run tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RunState {
    Open,
    /// No task starts, and the running ones finish.
    Draining,
    /// No task starts, and the running ones are handed back.
    Halted,
    /// The open tasks are deleted. This is final.
    Cancelled,
}

impl Record {
    /// Returns the control to which the job's halt changes an open job, if it is due.
    pub(super) fn due_halt(&self, status: &Status) -> Option<RunState> {
        let halt = self.settings.halt.filter(|_| self.control == RunState::Open)?;
        let control = if halt.is_immediate { RunState::Halted } else { RunState::Draining };
        halt.is_reached(status, self.continued_at).then_some(control)
    }

    pub(super) fn require_not_cancelled(&self, name: &str) -> Result<(), Error> {
        if self.control != RunState::Cancelled {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Aborted, format!("the job `{name}` is cancelled"))
            .with_hint("delete it to use the name again"))
    }
}

/// Access to the job with one name.
#[derive(Clone, Debug)]
pub(super) struct JobStore {
    pub(super) client: Client,
    name: String,
}

impl JobStore {
    pub(super) fn new(client: &Client, name: &str) -> Self {
        Self { client: client.clone(), name: name.to_owned() }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the job `name` on the same engine.
    pub(super) fn for_other_job(&self, name: &str) -> Self {
        Self::new(&self.client, name)
    }

    /// Returns a watch that reports each change of the record.
    pub(super) fn watch(&self) -> KvWatch {
        self.client.kv().watch(&format!("{KEY_PREFIX}{}", self.name))
    }

    /// Returns the group that the job's workers join, each with the name of its machine.
    pub(super) fn worker_group(&self) -> Group {
        self.client.group(&format!("{KEY_PREFIX}{}", self.name))
    }

    /// Returns the queue of each partition.
    pub(super) fn queues(&self, record: &Record) -> Vec<Queue> {
        let queue = |partition| {
            Queue::new(&self.client, &format!("job.{}.{:08x}.{partition}", self.name, record.id))
        };
        (0..record.partitions).map(queue).collect()
    }

    /// Calls `action` on each queue in turn, and repeats it while the engine is unreachable.
    pub(super) async fn for_each_queue<T, Action>(
        &self,
        record: &Record,
        action: Action,
    ) -> Result<Vec<T>, Error>
    where
        Action: for<'a> Fn(&'a Queue) -> BoxFuture<'a, Result<T, Error>> + Sync,
    {
        let mut results = Vec::new();
        for queue in self.queues(record) {
            results.push(retry_transient(|| action(&queue)).await?);
        }
        Ok(results)
    }

    #[compile_once]
    pub(super) async fn read(&self) -> Result<Option<Record>, Error> {
        let key = self.key()?;
        let kv = self.client.kv();
        let Some(entry) = retry_transient(|| kv.get(&key)).await? else { return Ok(None) };
        FORMAT.check_json(&self.name, &entry.value)?;
        let record: Record = serde_json::from_slice(&entry.value).map_err(|error| {
            Error::new(ErrorKind::Server, format!("the key `{key}` does not describe a job"))
                .with_source(error)
        })?;
        Ok(Some(Record { revision: entry.revision, ..record }))
    }

    pub(super) async fn read_existing(&self) -> Result<Record, Error> {
        let missing = || Error::new(ErrorKind::Input, format!("there is no job `{}`", self.name));
        self.read().await?.ok_or_else(missing)
    }

    /// Writes `record` unless the job has changed since it was read, and updates its revision.
    /// Returns whether the job now is `record`.
    #[compile_once]
    pub(super) async fn write_if_unchanged(&self, record: &mut Record) -> Result<bool, Error> {
        let value = FORMAT.mark(serde_json::to_vec(record).expect("a record has only string keys"));
        let write = match (Write::put(self.key()?, value), record.revision) {
            (write, 0) => write.if_absent(),
            (write, revision) => write.if_revision(revision),
        };
        let kv = self.client.kv();

        let revision = match retry_transient(|| kv.write(write.clone())).await? {
            Some(revision) => Some(revision),
            // An earlier attempt without a response may have written it.
            None => {
                let is_ours = |found: &Record| {
                    Record { revision: record.revision, ..found.clone() } == *record
                };
                self.read().await?.filter(is_ours).map(|found| found.revision)
            }
        };

        record.revision = revision.unwrap_or(record.revision);
        Ok(revision.is_some())
    }

    /// Changes the record, unless the job is cancelled. Returns the new record.
    pub(super) async fn update(&self, change: impl Fn(&mut Record)) -> Result<Record, Error> {
        loop {
            let mut record = self.read_existing().await?;
            if record.control == RunState::Cancelled {
                return Ok(record);
            }

            change(&mut record);
            if self.write_if_unchanged(&mut record).await? {
                return Ok(record);
            }
        }
    }

    /// Returns the job with this ID and its status, after halting it if that is due.
    #[compile_once]
    pub(super) async fn halt_if_due(&self, id: u32) -> Result<Option<(Record, Status)>, Error> {
        loop {
            let Some(mut record) = self.read().await?.filter(|record| record.id == id) else {
                return Ok(None);
            };

            let status = self.status_of(&record).await?;
            let Some(control) = record.due_halt(&status) else { return Ok(Some((record, status))) };

            record.control = control;
            self.write_if_unchanged(&mut record).await?;
        }
    }

    /// Deletes the record, unless another job has the name by now.
    #[compile_once]
    pub(super) async fn remove(&self, record: &Record) -> Result<(), Error> {
        let delete = Write::delete(self.key()?).if_revision(record.revision);
        let kv = self.client.kv();
        retry_transient(|| kv.write(delete.clone())).await.map(drop)
    }

    #[compile_once]
    pub(super) async fn status(&self) -> Result<Option<Status>, Error> {
        match self.read().await? {
            Some(record) => self.status_of(&record).await.map(Some),
            None => Ok(None),
        }
    }

    /// Counts the tasks. The counts are newer than `record`, so a complete job has all its tasks.
    #[compile_once]
    pub(super) async fn status_of(&self, record: &Record) -> Result<Status, Error> {
        let counts = self.for_each_queue(record, |queue| Box::pin(queue.counts())).await?;
        Ok(Status::new(&self.name, record, &counts))
    }

    fn key(&self) -> Result<String, Error> {
        if !is_job_name(&self.name) {
            return Err(Error::new(ErrorKind::Input, format!("invalid job name {:?}", self.name))
                .with_hint("use 1 to 60 ASCII letters, digits, `-`, `_` and `.`"));
        }
        Ok(format!("{KEY_PREFIX}{}", self.name))
    }
}
