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
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use althing_engine_api::Error;
use althing_engine_api::engine::Wakes;
use althing_engine_api::queue::{
    BATCH_MESSAGES_MAX, Claimed, ConsumerSettings, Counts, GroupName, Listing, Message,
    MessageQueues, Outcome, Purge, QueueGuarantees, Receipt, Record, State, Subscription,
};
use althing_engine_api::sync::Mutex;
use async_trait::async_trait;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::message_requests::{GroupRequest, Replay, Request};
use super::{Polling, Row};

/// The initial and maximum polling interval of an idle consumer.
const POLL_INTERVAL_RANGE: (Duration, Duration) =
    (Duration::from_millis(4), Duration::from_millis(100));
/// The interval at which a consumer deletes done messages whose retention has ended.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

static GUARANTEES: QueueGuarantees = QueueGuarantees::complete(Wakes::Asks(POLL_INTERVAL_RANGE.1));

/// A database on which the routines of message queues are installed.
#[async_trait]
pub(crate) trait MessageRoutines: fmt::Debug + Send + Sync + 'static {
    async fn call(&self, request: Request) -> Result<Vec<Row>, Error>;
}

impl dyn MessageRoutines {
    async fn call_on(&self, group: &GroupName, request: GroupRequest) -> Result<Vec<Row>, Error> {
        self.call(Request::Group(group.clone(), request)).await
    }
}

/// Returns the message queues that `routines` store.
pub(crate) fn open(routines: impl MessageRoutines) -> Arc<dyn MessageQueues> {
    Arc::new(Queues { routines: Arc::new(routines), changes: Mutex::default() })
}

#[derive(Debug)]
struct Queues {
    routines: Arc<dyn MessageRoutines>,
    /// Wakes the consumers of a queue in this process before their next poll.
    changes: Mutex<BTreeMap<String, Weak<Notify>>>,
}

impl Queues {
    fn changes_of(&self, queue: &str) -> Arc<Notify> {
        let mut changes = self.changes.lock();
        changes.get(queue).and_then(Weak::upgrade).unwrap_or_else(|| {
            changes.retain(|_, notify| notify.strong_count() > 0);
            let notify = Arc::default();
            changes.insert(queue.to_owned(), Arc::downgrade(&notify));
            notify
        })
    }
}

/// Reads the first column of the first row, which is absent if the group does not exist.
fn first_count(rows: &[Row]) -> Result<u64, Error> {
    rows.first().map_or(Ok(0), |row| row.count(0))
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
        self.routines.call(Request::Create(group.clone())).await.map(drop)
    }

    /// Takes the name from the group, and then deletes the rows of all groups without a name. The
    /// next deletion therefore completes an interrupted one.
    async fn delete_group(&self, group: &GroupName) -> Result<(), Error> {
        self.routines.call_on(group, GroupRequest::Detach).await?;
        while !self.routines.call(Request::Sweep).await?.is_empty() {}
        Ok(())
    }

    async fn groups(&self) -> Result<Vec<GroupName>, Error> {
        let rows = self.routines.call(Request::Names).await?;
        let name = |row: &Row| GroupName::new(&row.text(0)?, &row.text(1)?);
        let mut names = rows.iter().map(name).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        Ok(names)
    }

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        let mut ids = BTreeSet::new();
        let is_first = |message: &&Message| message.id.clone().is_none_or(|id| ids.insert(id));
        let unique: Vec<Message> = messages.iter().filter(is_first).cloned().collect();
        let repeated = (messages.len() - unique.len()) as u64;
        let request = Request::Send { queue: queue.to_owned(), messages: unique, repeated };
        let rows = self.routines.call(request).await?;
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
        let rows = self.routines.call_on(group, GroupRequest::Counts).await?;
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
        let request = GroupRequest::List { listing, after, limit: limit.min(BATCH_MESSAGES_MAX) };
        let record = |mut row: Row| {
            Ok(Record {
                cursor: row.count(0)?,
                attempts: row.count(1)?.try_into().unwrap_or(u32::MAX),
                message: take_message(&mut row, 2)?,
                state: row.optional_text(6)?.map_or(State::Done, |reason| State::Dead { reason }),
                result: if row.is_null(7) { None } else { Some(row.take_bytes(7)?) },
            })
        };
        let rows = self.routines.call_on(group, request).await?;
        let mut records = rows.into_iter().map(record).collect::<Result<Vec<_>, Error>>()?;
        records.sort_by_key(|record| record.cursor);
        Ok(records)
    }

    /// Visits each position once, so a message that dies again stays dead.
    async fn replay(&self, group: &GroupName, id: Option<&str>) -> Result<u64, Error> {
        let mut replay = match id {
            // The routines would read it as every message.
            Some("") => return Ok(0),
            Some(id) => Replay::Id(id.to_owned()),
            None => Replay::After(0),
        };
        let mut total = 0;
        loop {
            let rows = self.routines.call_on(group, GroupRequest::Replay(replay)).await?;
            self.changes_of(group.queue()).notify_waiters();
            let count = first_count(&rows)?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
            replay = Replay::After(rows[0].number(1)?);
        }
    }

    /// Leaves the messages that are sent during the call, so it ends under any load.
    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        let Some(Counts { sent, .. }) = self.counts(group).await? else { return Ok(0) };
        let request = GroupRequest::Purge { what, last: sent };
        let mut total = 0;
        loop {
            let count = first_count(&self.routines.call_on(group, request.clone()).await?)?;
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
    poll: Polling,
    /// When a cleanup last left nothing behind.
    forgotten: Option<Instant>,
}

const FIRST_POLL: Polling = Polling::new(POLL_INTERVAL_RANGE.0, POLL_INTERVAL_RANGE.1);

impl Consumer {
    /// Makes a call that returns the receipts that are still held.
    async fn find_held(
        &self,
        request: GroupRequest,
        receipts: &[Receipt],
    ) -> Result<Vec<bool>, Error> {
        let rows = self.routines.call_on(&self.group, request).await?;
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
            let rows = self.routines.call_on(&self.group, GroupRequest::Forget).await?;
            schedule.forgotten = (first_count(&rows)? == 0).then(Instant::now);
        }
        let changed = pin!(self.changes.notified());
        let ConsumerSettings { lease, attempts_max, .. } = self.settings;
        let request = GroupRequest::Claim { limit, lease, attempts_max };
        let rows = self.routines.call_on(&self.group, request).await?;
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
        let request =
            GroupRequest::Renew { lease: self.settings.lease, receipts: receipts.to_vec() };
        self.find_held(request, receipts).await
    }

    async fn settle(&self, outcomes: &[(Receipt, Outcome)]) -> Result<Vec<bool>, Error> {
        let receipts: Vec<Receipt> = outcomes.iter().map(|(receipt, _)| *receipt).collect();
        let (retention, outcomes) = (self.settings.retention, outcomes.to_vec());
        let held = self.find_held(GroupRequest::Settle { retention, outcomes }, &receipts).await;
        // A message may be ready again, or the next one of its key.
        self.changes.notify_waiters();
        held
    }
}
