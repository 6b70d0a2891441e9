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
//! A dead message has its time of death in `ready_at`. The routines of version 1 do not store it,
//! so `ready_at` is a time of death only if it is later than the token.
//!
//! A routine whose work has no natural bound handles [`BATCH_MESSAGES_MAX`] rows, and is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use althing_engine_api::queue::{
    AttemptRecord, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ConsumerSettings, Control, Counts, Found,
    GroupName, Listing, Message, MessageQueues, Peeked, Policy, Purge, QueueGuarantees, Record,
    Stage, State, Status, Subscription, Unrelayed,
};
use althing_engine_api::support::cursor::Cursor;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::Row;
use super::consumer::Consumer;
use super::message_requests::{GroupRequest, Replay, Request, signed};
use super::unrelayed::OwnOutbox;
use super::wakeups::{Called, Wakeups};

/// How many delayed messages a count visits at first, and the factor by which that grows.
const COUNT_LIMIT_AND_GROWTH: (u64, u64) = (1000, 4);

/// A database on which the routines of message queues are installed.
#[async_trait]
pub(crate) trait MessageRoutines: fmt::Debug + Send + Sync + 'static {
    async fn call(&self, request: Request) -> Result<Vec<Row>, Error>;

    /// Returns whether its index of the retries also has those from before version 4.
    fn indexes_all_retries(&self) -> bool {
        true
    }

    /// See [`MessageQueues::send_bytes_max`].
    fn send_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }
}

impl dyn MessageRoutines {
    pub(super) async fn call_on(
        &self,
        group: &GroupName,
        request: GroupRequest,
    ) -> Result<Vec<Row>, Error> {
        self.call(Request::Group(group.clone(), request)).await
    }
}

/// Returns the message queues that `routines` store.
pub(crate) fn open(
    routines: impl MessageRoutines,
    wakeups: impl Wakeups,
    outbox: OwnOutbox,
) -> Arc<dyn MessageQueues> {
    let guarantees = QueueGuarantees::complete(wakeups.wakes());
    Arc::new(Queues {
        routines: Arc::new(routines),
        wakeups: Arc::new(wakeups),
        outbox,
        guarantees,
    })
}

#[derive(Debug)]
struct Queues {
    routines: Arc<dyn MessageRoutines>,
    wakeups: Arc<dyn Wakeups>,
    outbox: OwnOutbox,
    guarantees: QueueGuarantees,
}

impl Queues {
    /// Makes a call that can make a message ready.
    async fn change(&self, group: &GroupName, request: GroupRequest) -> Result<Vec<Row>, Error> {
        let rows = self.routines.call_on(group, request).await?;
        self.wakeups.announce(group.queue(), Called::All).await;
        Ok(rows)
    }
}

/// Reads the first column of the first row, which is absent if the group does not exist.
pub(super) fn first_count(rows: &[Row]) -> Result<u64, Error> {
    rows.first().map_or(Ok(0), |row| row.count(0))
}

fn read_counts(row: &Row) -> Result<Counts, Error> {
    let sent = row.count(0)?;
    let done = row.count(1)?;
    let dead = row.count(2)?;
    let purged = row.count(3)?;
    let duplicates = row.count(4)?;
    let leased = row.count(5)?;
    let delayed = row.count(6)?;
    let ready = sent.saturating_sub(done + dead + purged + leased + delayed);
    let oldest = if row.is_null(7) { None } else { Some(row.duration(7)?) };
    Ok(Counts { sent, done, ready, leased, delayed, dead, purged, duplicates, oldest })
}

/// Reads a listed message, and its place in the listing.
fn take_peeked(mut row: Row, stage: Stage) -> Result<((u64, u64), Peeked), Error> {
    let position = row.count(0)?;
    let time = row.count(1).ok();
    let cursor = Cursor { time: time.filter(|_| stage != Stage::Dead).unwrap_or(0), position };
    let time = time.map(|it| SystemTime::UNIX_EPOCH + Duration::from_micros(it));
    let attempts = row.count(2)?.try_into().unwrap_or(u32::MAX);
    let mut peeked = Peeked::new(cursor.encode(), take_message(&mut row, 3)?, attempts, time);
    (peeked.reason, peeked.is_blocked) = (row.optional_text(7)?, row.number(8)? != 0);
    peeked.attempt = AttemptRecord::decode(&row.text(5)?);
    Ok(((cursor.time, position), peeked))
}

/// Reads the ID, key, headers and body that start at `column`.
pub(super) fn take_message(row: &mut Row, column: usize) -> Result<Message, Error> {
    let mut message = Message::new(row.take_bytes(column + 3)?);
    (message.id, message.key) = (row.optional_text(column)?, row.optional_text(column + 1)?);
    Ok(message.with_encoded_headers(&row.text(column + 2)?))
}

#[async_trait]
#[prove_send_once]
impl MessageQueues for Queues {
    fn guarantees(&self) -> &QueueGuarantees {
        &self.guarantees
    }

    async fn create_group(&self, group: &GroupName) -> Result<(), Error> {
        self.routines.call(Request::Create(group.clone())).await.map(drop)
    }

    /// Detaches the group from its queue, and then deletes the rows of all detached groups. The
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
        let is_first = |it: &&'_ Message| it.chosen_id().is_none_or(|id| ids.insert(id.to_owned()));
        let unique: Vec<Message> = messages.iter().filter(is_first).cloned().collect();
        let repeated = (messages.len() - unique.len()) as u64;
        let request = Request::Send { queue: queue.to_owned(), messages: unique, repeated };
        let rows = self.routines.call(request).await?;
        self.wakeups.announce(queue, Called::Next(messages.len())).await;
        Ok(repeated + first_count(&rows)?)
    }

    fn send_bytes_max(&self) -> usize {
        self.routines.send_bytes_max()
    }

    async fn purge_replaced(&self, queue: &str, sent: &[&Message]) -> Result<u64, Error> {
        let ids =
            sent.iter().filter_map(|new| Some((new.id.clone()?, new.delay_slack()))).collect();
        let rows = self.routines.call(Request::Replace { queue: queue.to_owned(), ids }).await?;
        self.wakeups.announce(queue, Called::Next(sent.len())).await;
        first_count(&rows)
    }

    async fn subscribe(
        &self,
        group: &GroupName,
        settings: &ConsumerSettings,
    ) -> Result<Arc<dyn Subscription>, Error> {
        self.create_group(group).await?;
        Ok(Arc::new(Consumer::new(&self.routines, &self.wakeups, group, settings)))
    }

    /// The totals give the sum of ready and delayed messages, so only the fewer are counted.
    async fn counts(&self, group: &GroupName) -> Result<Option<Counts>, Error> {
        let (mut limit, growth) = COUNT_LIMIT_AND_GROWTH;
        loop {
            let rows = self.routines.call_on(group, GroupRequest::Counts { limit }).await?;
            let Some(row) = rows.first() else { return Ok(None) };
            let counts = read_counts(row)?;
            if counts.delayed < limit {
                return Ok(Some(counts));
            }

            let ready = row.count(8)?;
            if ready < limit {
                let delayed = (counts.ready + counts.delayed).saturating_sub(ready);
                return Ok(Some(Counts { ready, delayed, ..counts }));
            }
            limit = limit.saturating_mul(growth);
        }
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
            // The routines would treat an empty ID as "all messages".
            Some("") => return Ok(0),
            Some(id) => Replay::Id(id.to_owned()),
            None => Replay::After(0),
        };
        let mut total = 0;
        loop {
            let rows = self.change(group, GroupRequest::Replay(replay)).await?;
            let count = first_count(&rows)?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
            replay = Replay::After(rows[0].number(1)?);
        }
    }

    /// Skips the messages that are sent during the call, so that the purge ends under any load.
    async fn purge(&self, group: &GroupName, what: Purge) -> Result<u64, Error> {
        let Some(Counts { sent, .. }) = self.counts(group).await? else { return Ok(0) };
        let request = GroupRequest::Purge { what, last: sent };
        let mut total = 0;
        loop {
            let count = first_count(&self.change(group, request.clone()).await?)?;
            total += count;
            if count < BATCH_MESSAGES_MAX as u64 {
                return Ok(total);
            }
        }
    }

    async fn peek(
        &self,
        group: &GroupName,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let after = Cursor::decode(after)?;
        let limit = limit.min(BATCH_MESSAGES_MAX);
        let peeked = |row| take_peeked(row, stage);
        let rows = self.routines.call_on(group, GroupRequest::Peek { stage, after, limit }).await?;
        let sorted = rows.into_iter().map(peeked).collect::<Result<BTreeMap<_, _>, Error>>()?;
        Ok(sorted.into_values().collect())
    }

    async fn is_unfinished(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        let request = GroupRequest::IsUnfinished(id.to_owned());
        Ok(!self.routines.call_on(group, request).await?.is_empty())
    }

    async fn retries(&self, group: &GroupName, limit: usize) -> Result<Vec<Peeked>, Error> {
        let rows = self.routines.call_on(group, GroupRequest::Retries(limit)).await?;
        rows.into_iter().map(|row| Ok(take_peeked(row, Stage::Delayed)?.1)).collect()
    }

    async fn find(&self, group: &GroupName, id: &str) -> Result<Option<Found>, Error> {
        let mut rows = self.routines.call_on(group, GroupRequest::Find(id.to_owned())).await?;
        let Some(row) = rows.pop() else { return Ok(None) };
        let state = row.text(9)?;
        Ok(Some(match Stage::ALL.into_iter().find(|it| it.name() == state) {
            Some(stage) => Found::Stored(stage, take_peeked(row, stage)?.1.into()),
            None => Found::Done,
        }))
    }

    async fn hasten(&self, group: &GroupName, delayed: &[Peeked]) -> Result<u64, Error> {
        first_count(&self.change(group, GroupRequest::Hasten(Cursor::of_each(delayed)?)).await?)
    }

    async fn hasten_retries(&self, group: &GroupName) -> Result<u64, Error> {
        if !self.routines.indexes_all_retries() {
            return Err(Error::new(ErrorKind::Unsupported, "it cannot list all retries"));
        }

        let mut claimed_before = 0;
        let mut total = 0;
        loop {
            let rows = self.change(group, GroupRequest::HastenRetries(claimed_before)).await?;
            match first_count(&rows)? {
                0 => return Ok(total),
                count => total += count,
            }
            claimed_before = rows[0].number(1)?;
        }
    }

    async fn cancel(&self, group: &GroupName, id: &str) -> Result<bool, Error> {
        Ok(first_count(&self.change(group, GroupRequest::Cancel(id.to_owned())).await?)? > 0)
    }

    async fn discard(&self, group: &GroupName, dead: &[Peeked]) -> Result<u64, Error> {
        let positions = Cursor::positions(dead)?.into_iter().map(signed).collect();
        first_count(&self.routines.call_on(group, GroupRequest::Discard(positions)).await?)
    }

    async fn control(&self, group: &GroupName) -> Result<Option<Control>, Error> {
        Ok(self.status(group).await?.map(|status| status.control))
    }

    async fn status(&self, group: &GroupName) -> Result<Option<Status>, Error> {
        let rows = self.routines.call_on(group, GroupRequest::Control).await?;
        let Some(row) = rows.first() else { return Ok(None) };

        let mut status = Status::new(Control::new(row.number(0)? != 0, &row.text(1)?));
        let totals = [row.count(3)?, row.count(4)?, row.count(5)?, row.count(6)?, row.count(7)?];
        status.paused_for = Some(row.duration(2)?).filter(|rest| !rest.is_zero());
        status.totals = Some(totals.into());
        Ok(Some(status))
    }

    async fn pause_for(&self, group: &GroupName, time: Duration) -> Result<bool, Error> {
        Ok(!self.routines.call_on(group, GroupRequest::PauseFor(time)).await?.is_empty())
    }

    fn unrelayed(&self) -> Option<&dyn Unrelayed> {
        Some(&self.outbox)
    }

    async fn set_paused(&self, group: &GroupName, is_paused: bool) -> Result<bool, Error> {
        Ok(!self.change(group, GroupRequest::Pause(is_paused)).await?.is_empty())
    }

    async fn set_policy(&self, group: &GroupName, policy: &Policy) -> Result<bool, Error> {
        Ok(!self.change(group, GroupRequest::SetPolicy(policy.encode())).await?.is_empty())
    }
}
