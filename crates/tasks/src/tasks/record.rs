//! The stored record of one submission, which its token names.
//!
//! A sender writes it after its message, and a worker before its outcome. So a record proves that
//! the message was stored, and a message that a worker has ended has its ending here.

use std::time::{Duration, SystemTime};

use althing_client::Client;
use althing_client::kv::{Kv, Write};
use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::support::format::Format;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_work::queue::Message;
use althing_work::work::Failure;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::envelope::{Envelope, Ticket};
use super::stored::{Folder, Stored, from_json, to_json};
use super::value::Value;

/// How long the record of a task stays without a change, beyond its delay.
const OPEN_TASK_TIME: Duration = Duration::from_hours(30 * 24);
/// The same for a flow, which a replay can continue much later.
pub(super) const OPEN_FLOW_TIME: Duration = Duration::from_hours(366 * 24);
const FORMAT: Format = Format { subject: "the record of a task or flow in the key", number: 1 };
/// How long an ended flow is known at least, so that a repeated step sends nothing.
const ENDED_FLOW_TIME: Duration = Duration::from_hours(24);
/// Each conflict is the success of another writer.
const CONFLICTS_MAX: u32 = 50;
const REASON_BYTES_MAX: usize = 2000;
const DETAIL_BYTES_MAX: usize = 4000;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// That of the message, or that which the sender has given the flow.
    pub(super) id: String,
    /// `None` for a flow.
    pub(super) task: Option<String>,
    pub(super) queue: String,
    pub(super) keep: Duration,
    pub(super) delay: Duration,
    /// Whether a newer message is likely to replace it.
    pub(super) is_replacing: bool,
    pub(super) details: Option<Value>,
    /// The arguments without and with a name, if it has details.
    pub(super) arguments: Option<(Value, Value)>,

    /// The fencing token of the latest attempt. An earlier one can only still succeed.
    pub(super) fence: u64,
    /// The number of the attempt that has started, and has not ended.
    pub(super) running: Option<u32>,
    /// Whether a test runs it, without a queue.
    pub(super) is_local: bool,
    /// Those of the latest attempts.
    pub(super) workers: Vec<String>,
    pub(super) errors: Vec<AttemptError>,
    pub(super) progress: Option<Box<RawValue>>,
    pub(super) ending: Option<Ending>,
    /// The token of the flow that had its ID when a worker was to start it.
    pub(super) duplicate_of: Option<String>,

    pub(super) sent: Time,
    pub(super) first_started: Option<Time>,
    pub(super) last_started: Option<Time>,
    pub(super) ended: Option<Time>,
}

/// Only a failure can change again, by a replay.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Ending {
    /// A flow that keeps no result has none.
    Done(Option<Stored>),
    Failed(Stop),
    Cancelled,
}

/// Why a task or a flow does not go on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stop {
    pub(super) error: AttemptError,
    pub(super) is_expiry: bool,
    /// The index of the step, in a flow.
    pub(super) step: Option<usize>,
}

/// Why an attempt has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AttemptError {
    /// The error with its causes.
    pub reason: String,
    /// The end of a traceback, or of another [detail](Failure::with_detail).
    pub detail: Option<String>,
    /// The class of an exception of Python.
    pub kind: Option<String>,
}

/// Milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Time(pub(super) u64);

impl Time {
    pub(super) fn now() -> Self {
        let time = clock::system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(time.as_millis() as u64)
    }

    pub(super) fn to_system_time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.0)
    }
}

pub(super) fn new_token() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl AttemptError {
    pub(super) fn new(reason: &str, detail: Option<&str>) -> Self {
        let end = |text: &str| {
            text[text.ceil_char_boundary(text.len().saturating_sub(DETAIL_BYTES_MAX))..].to_owned()
        };
        let reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
        Self { reason, detail: detail.map(end), kind: None }
    }

    pub(super) fn of(failure: &Failure) -> Self {
        let kind = failure.kind().map(str::to_owned);
        Self { kind, ..Self::new(&failure.to_string(), failure.detail()) }
    }

    /// Names the task that has this error.
    pub(super) fn of_task(self, task: &str) -> Self {
        Self { reason: format!("`{task}`: {}", self.reason), ..self }
    }
}

impl Record {
    fn decode(entry: &althing_client::kv::Entry) -> Result<Self, Error> {
        FORMAT.check_json(&entry.key, &entry.value)?;
        from_json(&entry.value)
    }

    pub(super) fn of_task(
        queue: &str,
        message: &Message,
        envelope: &Envelope<'_>,
        ticket: &Ticket,
    ) -> Self {
        Self {
            id: message.id.clone().unwrap_or_default(),
            task: Some(envelope.name().to_owned()),
            queue: queue.to_owned(),
            keep: ticket.keep,
            delay: message.delay,
            is_replacing: message.is_replacing(),
            details: ticket.details.clone(),
            arguments: ticket.details.is_some().then(|| envelope.arguments()),
            sent: ticket.sent,
            ..Self::default()
        }
    }

    pub(super) fn of_duplicate(token: &str, holder: &str) -> Self {
        let duplicate_of = Some(holder.to_owned());
        Self {
            id: token.to_owned(),
            duplicate_of,
            ending: Some(Ending::Cancelled),
            ..Self::default()
        }
    }

    /// Returns whether no attempt can change its ending.
    pub(super) const fn is_final(&self) -> bool {
        matches!(self.ending, Some(Ending::Done(_) | Ending::Cancelled))
    }

    pub(super) fn end(&mut self, ending: Ending) {
        self.running = None;
        self.ending = Some(ending);
        self.ended = Some(Time::now());
    }

    pub(super) fn reopen(&mut self) {
        self.ending = None;
        self.ended = None;
    }

    fn ttl(&self) -> Duration {
        match self.task {
            Some(_) if self.ending.is_some() => self.keep,
            Some(_) => self.keep.saturating_add(self.delay + OPEN_TASK_TIME),
            None if self.is_final() => self.keep.max(ENDED_FLOW_TIME),
            None => self.keep.max(OPEN_FLOW_TIME),
        }
    }
}

/// The records of one engine, and the IDs that lead to them.
#[derive(Clone, Debug)]
pub(super) struct Records(Kv);

impl Records {
    pub(super) fn new(client: &Client) -> Self {
        Self(client.kv())
    }

    pub(super) async fn read(&self, token: &str) -> Result<Option<Record>, Error> {
        self.0.get(&key(token)).await?.as_ref().map(Record::decode).transpose()
    }

    /// Stores a new record, unless a worker was faster.
    pub(super) async fn create(&self, token: &str, record: &Record) -> Result<(), Error> {
        let write = Write::put(key(token), FORMAT.mark(to_json(record))).ttl(record.ttl());
        if self.0.write(write.if_absent()).await?.is_some() {
            self.link(token, record).await?;
        }
        Ok(())
    }

    /// Applies `change` to the record, or to `new` if there is none. Stores it if `change` returns
    /// true, and returns it. A record that is final stays as it is.
    pub(super) async fn update(
        &self,
        token: &str,
        new: &Record,
        change: &(dyn Fn(&mut Record) -> bool + Sync),
    ) -> Result<Record, Error> {
        for conflicts in 0..CONFLICTS_MAX {
            let entry = self.0.get(&key(token)).await?;
            let stored = entry.as_ref().map(Record::decode).transpose()?;
            let mut record: Record = stored.unwrap_or_else(|| new.clone());
            let former_end = record.ended;
            if record.is_final() || !change(&mut record) {
                return Ok(record);
            }

            // The link goes first, so that it also exists after a crash.
            if entry.is_none() || record.ended != former_end {
                self.link(token, &record).await?;
            }
            let write = Write::put(key(token), FORMAT.mark(to_json(&record))).ttl(record.ttl());
            let write = match entry {
                Some(entry) => write.if_revision(entry.revision),
                None => write.if_absent(),
            };
            if self.0.write(write).await?.is_some() {
                return Ok(record);
            }
            pause_after_conflicts(conflicts).await;
        }
        Err(Error::new(ErrorKind::Busy, "others keep changing the record of a task"))
    }

    /// Returns false if it is done.
    pub(super) async fn cancel(&self, token: &str, new: &Record) -> Result<bool, Error> {
        let cancel = |record: &mut Record| {
            record.end(Ending::Cancelled);
            true
        };
        Ok(matches!(self.update(token, new, &cancel).await?.ending, Some(Ending::Cancelled)))
    }

    /// Returns the token of the latest submission with this ID, of a task or else of a flow.
    pub(super) async fn token_of(
        &self,
        id: &str,
        task: Option<&str>,
    ) -> Result<Option<String>, Error> {
        let entry = self.0.get(&link_key(id, task)).await?;
        Ok(entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
    }

    /// Like [`Self::token_of`], for every task and flow.
    pub(super) async fn tokens_of(&self, id: &str) -> Result<Vec<String>, Error> {
        let entries = self.0.list(&link_key(id, None)).await?;
        Ok(entries.iter().map(|entry| String::from_utf8_lossy(&entry.value).into_owned()).collect())
    }

    /// Forgets the latest submission with this ID, because a newer one has no record.
    pub(super) async fn unlink(&self, id: &str, task: &str) -> Result<(), Error> {
        self.0.delete(&link_key(id, Some(task))).await
    }

    /// Returns the place of results that are too large for their records.
    pub(super) fn results(&self, keep: Duration) -> Folder {
        Folder { kv: self.0.clone(), prefix: "althing/task-".to_owned(), ttl: keep }
    }

    async fn link(&self, token: &str, record: &Record) -> Result<(), Error> {
        if record.id != token {
            let key = link_key(&record.id, record.task.as_deref());
            self.0.write(Write::put(key, token).ttl(record.ttl())).await?;
        }
        Ok(())
    }
}

fn key(token: &str) -> String {
    format!("althing/task-records/{token}")
}

/// Different tasks can have one ID. The length says where the ID ends.
fn link_key(id: &str, task: Option<&str>) -> String {
    format!("althing/task-ids/{}:{id}/{}", id.len(), task.unwrap_or_default())
}
