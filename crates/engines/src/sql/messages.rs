//! The message queues of the SQL engines.
//!
//! Each database has a row per group with its counters, a row per message, and one routine per
//! request. A routine is one transaction. Correctness rests on three rules:
//!
//! - Every change except a claim locks the row of its group first. Positions therefore have no
//!   gaps, completion numbers follow the order of commits, and a key is never unblocked twice.
//! - A message is stored as *blocked* if its key has an unfinished message. A claim only takes
//!   *waiting* messages and expired leases, and skips locked rows.
//! - A token is the time of the claim in microseconds, or the previous token plus one if that is
//!   greater. It is not repeated even if the group is deleted and created again.
//!
//! A routine whose work has no natural bound handles [`BATCH_MESSAGES_MAX`] rows, and is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use althing_engine_api::Error;
use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, ConsumerSettings, Counts, GroupName, Listing, Message,
    MessageQueues, Outcome, Purge, QueueGuarantees, Receipt, Record, State, Subscription,
};
use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Backoff, Row, Value, microseconds};

/// The initial and maximum polling interval of an idle consumer.
const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(4), Duration::from_millis(100));
/// The interval at which a consumer deletes done messages whose retention has ended.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Asks(POLL_INTERVAL_RANGE.1));

/// A database on which the routines of message queues are installed.
#[async_trait]
pub(crate) trait MessageRoutines: fmt::Debug + Send + Sync + 'static {
    /// Calls a routine. The lists among the arguments come last, and have equal lengths.
    async fn call(&self, routine: &'static str, arguments: Vec<Value>) -> Result<Vec<Row>, Error>;
}

/// Returns the message queues that `routines` store.
pub(crate) fn open(routines: impl MessageRoutines) -> Arc<dyn MessageQueues> {
    Arc::new(Queues { routines: Arc::new(routines), changes: Mutex::default() })
}

/// The numbers by which the routines know the outcomes.
pub(crate) mod outcome {
    pub(crate) const DONE: i64 = 0;
    pub(crate) const DONE_WITH_RESULT: i64 = 1;
    pub(crate) const RETRY: i64 = 2;
    pub(crate) const RELEASE: i64 = 3;
    pub(crate) const DEAD: i64 = 4;
}

#[derive(Debug)]
struct Queues {
    routines: Arc<dyn MessageRoutines>,
    /// Wakes the consumers of a queue in this process before their next poll.
    changes: Mutex<BTreeMap<String, Weak<Notify>>>,
}

impl Queues {
    fn changes_of(&self, queue: &str) -> Arc<Notify> {
        let mut changes = self.changes.lock().unwrap_or_else(PoisonError::into_inner);
        changes.get(queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            changes.retain(|_, notify| notify.strong_count() > 0);
            let notify = Arc::default();
            changes.insert(queue.to_owned(), Arc::downgrade(&notify));
            notify
        })
    }
}

/// Returns the arguments of a routine that concerns one group.
fn of_group(group: &GroupName, more: impl IntoIterator<Item = Value>) -> Vec<Value> {
    [group.queue().into(), group.group().into()].into_iter().chain(more).collect()
}

/// Reads the first column of the first row, which is absent if the group does not exist.
fn first_count(rows: &[Row]) -> Result<u64, Error> {
    rows.first().map_or(Ok(0), |row| row.count(0))
}

fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Reads the ID, key, headers and body that start at `column`.
fn take_message(row: &mut Row, column: usize) -> Result<Message, Error> {
    let mut message = Message::new(row.take_bytes(column + 3)?);
    (message.id, message.key) = (row.optional_text(column)?, row.optional_text(column + 1)?);
    Ok(message.with_encoded_headers(&row.text(column + 2)?))
}

#[async_trait]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &GUARANTEES
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        self.routines.call("queue_create", of_group(group, [])).await.map(drop)
    }

    /// Takes the name from the group, and then deletes the rows of all groups without a name. The
    /// next deletion therefore completes an interrupted one.
    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        self.routines.call("queue_detach", of_group(group, [])).await?;
        while !self.routines.call("queue_sweep", Vec::new()).await?.is_empty() {}
        Ok(())
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let rows = self.routines.call("queue_names", Vec::new()).await?;
        let name = |row: &Row| GroupName::new(&row.text(0)?, &row.text(1)?);
        let mut names = rows.iter().map(name).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        Ok(names)
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let mut ids = BTreeSet::new();
        let is_first = |message: &&Message| message.id.clone().is_none_or(|id| ids.insert(id));
        let unique: Vec<&Message> = messages.iter().filter(is_first).collect();
        let repeated = (messages.len() - unique.len()) as u64;
        let arguments = vec![
            queue.into(),
            signed(repeated).into(),
            Value::Flag(unique.iter().all(|it| it.id.is_none() && it.key.is_none())),
            Value::Numbers(unique.iter().map(|it| microseconds(it.delay)).collect()),
            Value::Blobs(unique.iter().map(|it| Some(it.body.clone())).collect()),
            Value::Texts(unique.iter().map(|it| Some(it.encode_headers())).collect()),
            Value::Texts(unique.iter().map(|it| it.id.clone()).collect()),
            Value::Texts(unique.iter().map(|it| it.key.clone()).collect()),
        ];
        let rows = self.routines.call("queue_send", arguments).await?;
        self.changes_of(queue).notify_waiters();
        Ok(repeated + first_count(&rows)?)
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        Ok(Arc::new(Consumer {
            routines: self.routines.clone(),
            changes: self.changes_of(group.queue()),
            group: group.clone(),
            settings: settings.clone(),
            schedule: tokio::sync::Mutex::new(Schedule { poll: FIRST_POLL, forgotten: None }),
        }))
    }

    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        let rows = self.routines.call("queue_counts", of_group(group, [])).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let (sent, done, dead, purged) =
            (row.count(0)?, row.count(1)?, row.count(2)?, row.count(3)?);
        let (duplicates, leased, delayed) = (row.count(4)?, row.count(5)?, row.count(6)?);
        let ready = sent.saturating_sub(done + dead + purged + leased + delayed);
        let oldest = if row.is_null(7) { None } else { Some(row.duration(7)?) };
        Ok(Some(Counts { sent, done, ready, leased, delayed, dead, purged, duplicates, oldest }))
    }

    async fn list(
        &self,
        group: &GroupName,
        listing: Listing,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Record>, Error> {
        let listing = match listing {
            Listing::Dead => "dead",
            Listing::ResultsByPosition => "position",
            Listing::ResultsByCompletion => "completion",
        };
        let limit = signed(limit.min(BATCH_MESSAGES_MAX));
        let arguments = of_group(group, [listing.into(), signed(after).into(), limit.into()]);
        let record = |mut row: Row| {
            Ok(Record {
                cursor: row.count(0)?,
                attempts: row.count(1)?.try_into().unwrap_or(u32::MAX),
                message: take_message(&mut row, 2)?,
                state: row.optional_text(6)?.map_or(State::Done, |reason| State::Dead { reason }),
                result: if row.is_null(7) { None } else { Some(row.take_bytes(7)?) },
            })
        };
        let rows = self.routines.call("queue_list", arguments).await?;
        let mut records = rows.into_iter().map(record).collect::<Result<Vec<_>, Error>>()?;
        records.sort_by_key(|record| record.cursor);
        Ok(records)
    }

    /// Visits each position once, so a message that dies again stays dead.
    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let (mut total, mut after) = (0, 0);
        loop {
            let arguments = of_group(group, [id.unwrap_or_default().into(), Value::Number(after)]);
            let rows = self.routines.call("queue_replay", arguments).await?;
            self.changes_of(group.queue()).notify_waiters();
            let count = first_count(&rows)?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
            after = rows[0].number(1)?;
        }
    }

    /// Leaves the messages that are sent during the call, so it ends under any load.
    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        let Some(Counts { sent, .. }) = self.counts(group).await? else { return Ok(0) };
        let arguments = of_group(group, [Value::Flag(what == Purge::Dead), signed(sent).into()]);
        let mut total = 0;
        loop {
            let count = first_count(&self.routines.call("queue_purge", arguments.clone()).await?)?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
        }
    }
}

#[derive(Debug)]
struct Consumer {
    routines: Arc<dyn MessageRoutines>,
    changes: Arc<Notify>,
    group: GroupName,
    settings: ConsumerSettings,
    schedule: tokio::sync::Mutex<Schedule>,
}

/// Decides when a consumer polls and when it cleans up.
#[derive(Debug)]
struct Schedule {
    poll: Backoff,
    /// When a cleanup last left nothing behind.
    forgotten: Option<Instant>,
}

const FIRST_POLL: Backoff = Backoff::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1);

impl Consumer {
    /// Calls a routine that takes receipts and returns those that are still held.
    async fn call_with_receipts(
        &self,
        routine: &'static str,
        time: Duration,
        receipts: &[Receipt],
        lists: impl IntoIterator<Item = Value>,
    ) -> Result<Vec<bool>, Error> {
        let first = [
            microseconds(time).into(),
            Value::Numbers(receipts.iter().map(|it| signed(it.handle)).collect()),
            Value::Numbers(receipts.iter().map(|it| signed(it.token.number())).collect()),
        ];
        let arguments = of_group(&self.group, first.into_iter().chain(lists));
        let rows = self.routines.call(routine, arguments).await?;
        let held = rows.iter().map(read_receipt).collect::<Result<BTreeSet<_>, _>>()?;
        Ok(receipts.iter().map(|receipt| held.contains(receipt)).collect())
    }
}

fn read_receipt(row: &Row) -> Result<Receipt, Error> {
    Ok(Receipt { handle: row.count(0)?, token: row.token(1)? })
}

#[async_trait]
impl Subscription for Consumer {
    async fn claim(&self, limit: usize, wait: Duration) -> Result<Vec<Claimed>, Error> {
        let mut schedule = self.schedule.lock().await;
        if schedule.forgotten.is_none_or(|time| time.elapsed() > FORGET_INTERVAL) {
            let rows = self.routines.call("queue_forget", of_group(&self.group, [])).await?;
            schedule.forgotten = (first_count(&rows)? == 0).then(Instant::now);
        }
        let changed = pin!(self.changes.notified());
        let ConsumerSettings { lease, attempts_max, .. } = self.settings;
        let numbers = [signed(limit), microseconds(lease), attempts_max.into()];
        let arguments = of_group(&self.group, numbers.map(Value::Number));
        let rows = self.routines.call("queue_claim", arguments).await?;
        if !rows.is_empty() {
            schedule.poll = FIRST_POLL;
        } else if schedule.forgotten.is_some() {
            // The caller claims again after a notification and after a timeout.
            let _ = timeout(schedule.poll.next_interval().min(wait), changed).await;
        }
        let claimed = |mut row: Row| {
            Ok(Claimed {
                receipt: read_receipt(&row)?,
                attempt: row.count(2)?.try_into().unwrap_or(u32::MAX),
                message: take_message(&mut row, 3)?,
            })
        };
        rows.into_iter().map(claimed).collect()
    }

    async fn renew(&self, receipts: &[Receipt]) -> Result<Vec<bool>, Error> {
        self.call_with_receipts("queue_renew", self.settings.lease, receipts, []).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        let (mut kinds, mut delays, mut reasons, mut results) = (vec![], vec![], vec![], vec![]);
        for (_, outcome) in outcomes {
            let (kind, delay, reason, result) = match outcome.clone() {
                Outcome::Done { result: None } => (outcome::DONE, 0, None, None),
                Outcome::Done { result } => (outcome::DONE_WITH_RESULT, 0, None, result),
                Outcome::Retry { delay } => (outcome::RETRY, microseconds(delay), None, None),
                Outcome::Release => (outcome::RELEASE, 0, None, None),
                Outcome::Dead { reason, result } => (outcome::DEAD, 0, Some(reason), result),
            };
            kinds.push(kind);
            delays.push(delay);
            reasons.push(reason);
            results.push(result);
        }
        let (kinds, delays) = (Value::Numbers(kinds), Value::Numbers(delays));
        let lists = [kinds, delays, Value::Texts(reasons), Value::Blobs(results)];
        let receipts: Vec<Receipt> = outcomes.iter().map(|(receipt, _)| *receipt).collect();
        let retention = self.settings.retention;
        let held = self.call_with_receipts("queue_settle", retention, &receipts, lists).await;
        // A message may be ready again, or the next one of its key.
        self.changes.notify_waiters();
        held
    }
}
