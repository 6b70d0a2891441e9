//! The routines of message queues. Each runs in one transaction, and writers take turns, so the
//! row of a group needs no lock. Times come from the wall clock, because delays outlast a reboot.

use std::time::Duration;

use althing_engine_api::queue::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, GroupName, LEASE_EXPIRED_REASON, Listing, Message,
    Outcome, Purge, Receipt,
};
use rusqlite::types::{Null, ValueRef};
use rusqlite::{CachedStatement, Connection, OptionalExtension as _, Params, Result, params};

use super::format;
use super::operating::page;
use super::room::require_room;
use super::routines::unix_micros;
use crate::sql::message_requests::{GroupRequest, Replay, Request, signed};
use crate::sql::{Row, Value, microseconds};

pub(super) const ROWS_MAX: i64 = BATCH_MESSAGES_MAX as i64;

/// The columns of the groups that a file without a format number can lack.
const ADDED_COLUMNS: [(&str, &str); 8] = [
    ("is_paused", "INTEGER NOT NULL DEFAULT 0"),
    ("policy", "TEXT NOT NULL DEFAULT ''"),
    ("last_turn", "INTEGER NOT NULL DEFAULT 0"),
    ("booked_turn", "INTEGER NOT NULL DEFAULT 0"),
    ("paused_until", "INTEGER NOT NULL DEFAULT 0"),
    ("expired", "INTEGER NOT NULL DEFAULT 0"),
    ("replaced", "INTEGER NOT NULL DEFAULT 0"),
    ("discarded", "INTEGER NOT NULL DEFAULT 0"),
];

/// Creates the tables, or migrates those without a format number.
pub(super) fn install(connection: &Connection, prefix: &str) -> Result<()> {
    if format::read(connection, prefix, format::QUEUES)?.is_some() {
        return Ok(());
    }
    connection.execute_batch(&include_str!("messages.sql").replace("{prefix}", prefix))?;

    let groups = format!("{prefix}_queue_groups");
    let mut find = connection.prepare("SELECT name FROM pragma_table_info(?)")?;
    let present: Vec<String> =
        find.query_map([&groups], |row| row.get(0))?.collect::<Result<_>>()?;
    for (name, kind) in ADDED_COLUMNS {
        if !present.iter().any(|column| column == name) {
            connection.execute_batch(&format!("ALTER TABLE {groups} ADD COLUMN {name} {kind}"))?;
        }
    }
    format::write(connection, prefix, format::QUEUES)
}

/// Returns whether a request often has nothing to write. See [`run_if_read_only`].
pub(super) const fn may_be_read_only(request: &Request) -> bool {
    use GroupRequest::{Claim, Control, Counts, Find, Forget, IsUnfinished, List, Peek, Retries};
    matches!(
        request,
        Request::Names
            | Request::Group(
                _,
                Claim { .. }
                    | Control
                    | Counts { .. }
                    | Find(_)
                    | Forget
                    | IsUnfinished(_)
                    | List { .. }
                    | Peek { .. }
                    | Retries(_)
            )
    )
}

/// Returns whether a request must survive a machine crash. Leases need not, because their holders
/// run on this machine.
pub(super) const fn needs_sync(request: &Request) -> bool {
    !may_be_read_only(request) && !matches!(request, Request::Group(_, GroupRequest::Renew { .. }))
}

/// Runs a request unless it has something to write, so idle consumers never take the write lock.
pub(super) fn run_if_read_only(
    connection: &Connection,
    prefix: &str,
    request: &Request,
) -> Result<Option<Vec<Row>>> {
    let (name, states): (_, &[&str]) = match request {
        Request::Group(name, GroupRequest::Claim { .. }) => (name, &["waiting", "leased"]),
        Request::Group(name, GroupRequest::Forget) => (name, &["done"]),
        _ => return run(connection, prefix, request).map(Some),
    };
    let tables = Tables { connection, prefix, now: unix_micros() };
    let Some(group) = tables.group(name)? else { return Ok(Some(Vec::new())) };
    if let Request::Group(_, GroupRequest::Claim { running_max, .. }) = request
        && group.room(*running_max)? <= 0
    {
        return Ok(Some(Vec::new()));
    }
    for state in states {
        if !group.due(state, 1)?.is_empty() {
            return Ok(None);
        }
    }
    Ok(Some(Vec::new()))
}

pub(super) fn run(connection: &Connection, prefix: &str, request: &Request) -> Result<Vec<Row>> {
    let tables = Tables { connection, prefix, now: unix_micros() };
    match request {
        Request::Names => {
            tables.rows("SELECT queue, name FROM {groups} WHERE queue IS NOT NULL", [])
        }
        Request::Sweep => tables.sweep(),
        Request::Create(name) => tables.create(name.queue(), name.group()),
        Request::Send { queue, messages, repeated } => tables.send(queue, messages, *repeated),
        Request::Replace { queue, ids } => tables.purge_replaced(queue, ids),
        Request::Group(name, request) => {
            tables.group(name)?.map_or(Ok(Vec::new()), |group| group.run(request))
        }
    }
}

/// Returns the handle and the token.
pub(super) fn columns(receipt: &Receipt) -> (i64, i64) {
    (signed(receipt.handle), signed(receipt.token.number()))
}

pub(super) fn numbers<const COUNT: usize>(numbers: [i64; COUNT]) -> Row {
    Row(numbers.map(Value::Number).into())
}

pub(super) fn read_row(row: &rusqlite::Row<'_>) -> Result<Row> {
    let value = |column| {
        Ok(match row.get_ref(column)? {
            ValueRef::Integer(number) => Value::Number(number),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Value::Bytes(bytes.to_vec()),
            ValueRef::Null | ValueRef::Real(_) => Value::Null,
        })
    };
    (0..row.as_ref().column_count()).map(value).collect::<Result<_>>().map(Row)
}

/// Returns the total length of the strings in a row.
pub(super) fn size(row: &Row) -> usize {
    row.0.iter().map(|value| if let Value::Bytes(bytes) = value { bytes.len() } else { 0 }).sum()
}

#[derive(Clone, Copy)]
pub(super) struct Tables<'a> {
    connection: &'a Connection,
    prefix: &'a str,
    pub(super) now: i64,
}

impl<'a> Tables<'a> {
    /// Prepares a statement. `{by}NAME` stands for the messages, read through the index of that
    /// name, so that no plan depends on statistics.
    pub(super) fn statement(&self, sql: &str) -> Result<CachedStatement<'a>> {
        let sql = sql.replace("{by}", "{messages} INDEXED BY {prefix}_queue_by_");
        let sql = sql.replace("{messages}", "{prefix}_queue_messages");
        let sql = sql.replace("{groups}", "{prefix}_queue_groups");
        self.connection.prepare_cached(&sql.replace("{prefix}", self.prefix))
    }

    pub(super) fn rows(&self, sql: &str, parameters: impl Params) -> Result<Vec<Row>> {
        self.statement(sql)?.query_map(parameters, read_row)?.collect()
    }

    pub(super) fn execute(&self, sql: &str, parameters: impl Params) -> Result<i64> {
        Ok(self.statement(sql)?.execute(parameters)?.try_into().unwrap_or(i64::MAX))
    }

    fn group(self, name: &GroupName) -> Result<Option<Group<'a>>> {
        let mut find = self.statement("SELECT id FROM {groups} WHERE queue = ? AND name = ?")?;
        find.query_row([name.queue(), name.group()], |row| {
            Ok(Group { tables: self, id: row.get(0)? })
        })
        .optional()
    }

    fn create(&self, queue: &str, name: &str) -> Result<Vec<Row>> {
        self.rows("INSERT OR IGNORE INTO {groups} (queue, name) VALUES (?, ?)", [queue, name])
    }

    fn sweep(&self) -> Result<Vec<Row>> {
        let mut find = self.statement("SELECT id FROM {groups} WHERE queue IS NULL LIMIT 1")?;
        let Some(id) = find.query_row([], |row| row.get(0)).optional()? else { return Ok(vec![]) };
        let delete = "DELETE FROM {messages}
                       WHERE handle IN (SELECT handle FROM {by}due WHERE group_id = ? LIMIT ?)";
        if self.execute(delete, [id, ROWS_MAX])? < ROWS_MAX {
            self.execute("DELETE FROM {groups} WHERE id = ?", [id])?;
        }
        Ok(vec![numbers([id])])
    }

    fn send(self, queue: &str, messages: &[Message], repeated: u64) -> Result<Vec<Row>> {
        require_room(self.connection, messages.iter().map(Message::size).sum())?;
        let mut select = self.statement("SELECT id, sent FROM {groups} WHERE queue = ?")?;
        if !select.exists([queue])? {
            self.create(queue, GroupName::DEFAULT)?;
        }
        let groups = select.query_map([queue], |row| <(i64, i64)>::try_from(row))?;
        let mut forget = self.statement(
            "DELETE FROM {by}id WHERE group_id = ? AND id = ? AND state = 'done' AND due <= ?",
        )?;
        let mut first = self.statement(SELECT_FIRST_OF_KEY)?;
        let mut insert = self.statement(
            "INSERT OR IGNORE INTO {messages}
                    (group_id, position, state, ready_at, due, id, key, headers, body)
             VALUES (?1, ?2, ?3, ?4, ?4, ?5, ?6, ?7, ?8)",
        )?;
        let mut is_stored = vec![false; messages.len()];
        for (group, mut sent) in groups.collect::<Result<Vec<_>>>()? {
            let mut duplicates = signed(repeated);
            for (message, is_stored) in messages.iter().zip(&mut is_stored) {
                let id = &message.id;
                let key = &message.key;
                let ready_at = self.now + microseconds(message.delay);
                if message.chosen_id().is_some() {
                    forget.execute(params![group, id, self.now])?;
                }
                let is_blocked = key.is_some() && first.exists(params![group, key])?;
                let state = if is_blocked { "blocked" } else { "waiting" };
                let headers = message.encode_headers();
                let body = &message.body;
                let row = params![group, sent + 1, state, ready_at, id, key, headers, body];
                match insert.execute(row)? {
                    0 => duplicates += 1,
                    _ => (sent, *is_stored) = (sent + 1, true),
                }
            }
            let count = "UPDATE {groups} SET sent = ?, duplicates = duplicates + ? WHERE id = ?";
            self.execute(count, [sent, duplicates, group])?;
        }
        Ok(vec![numbers([is_stored.iter().map(|is_stored| i64::from(!is_stored)).sum()])])
    }
}

const SELECT_FIRST_OF_KEY: &str = "
  SELECT handle FROM {by}key WHERE group_id = ? AND key = ? AND state <> 'dead' AND state <> 'done'
   ORDER BY position LIMIT 1";

/// The dead messages of group `?1` after position `?2`, at most `?3`.
pub(super) const DEAD_AFTER: &str = "
  {by}due WHERE group_id = ?1 AND state = 'dead' AND due IS NULL AND position > ?2
  ORDER BY position LIMIT ?3";

/// Restricts a statement to one current delivery.
pub(super) const IS_HELD: &str =
    "WHERE handle = ?1 AND token = ?2 AND group_id = ?3 AND state = 'leased'";

/// One existing group.
pub(super) struct Group<'a> {
    pub(super) tables: Tables<'a>,
    pub(super) id: i64,
}

impl Group<'_> {
    fn run(&self, request: &GroupRequest) -> Result<Vec<Row>> {
        let Self { tables, id } = self;
        match request {
            GroupRequest::Detach => {
                tables.rows("UPDATE {groups} SET queue = NULL WHERE id = ?", [id])
            }
            GroupRequest::Counts { limit } => self.counts(signed(*limit)),
            GroupRequest::Forget => {
                let delete = "DELETE FROM {messages} WHERE handle IN (SELECT handle FROM {by}due
                               WHERE group_id = ? AND state = 'done' AND due <= ? LIMIT ?)";
                Ok(vec![numbers([tables.execute(delete, [*id, tables.now, ROWS_MAX])?])])
            }
            GroupRequest::Claim { limit, lease, attempts_max, running_max, pace } => {
                let limit = signed(*limit).min(self.room(*running_max)?).max(0);
                let claim = |limit| self.claim(limit, microseconds(*lease), signed(*attempts_max));
                self.claim_in_turn(*pace, limit, claim)
            }
            GroupRequest::Expire(receipts) => self.expire(receipts),
            GroupRequest::Renew { lease, receipts } => self.renew(microseconds(*lease), receipts),
            GroupRequest::RecordAttempts(records) => self.record_attempts(records),
            GroupRequest::IsUnfinished(sought) => self.is_unfinished(sought),
            GroupRequest::Settle { retention, outcomes, is_counted } => self.settle(
                *retention,
                *is_counted,
                outcomes.iter().map(|(it, outcome)| (columns(it), outcome)),
            ),
            GroupRequest::List { listing, after, limit } => {
                self.list(*listing, signed(*after), signed(*limit))
            }
            GroupRequest::Replay(replay) => self.replay(replay),
            GroupRequest::Purge { what, last } => self.purge(*what == Purge::Dead, signed(*last)),
            GroupRequest::Peek { stage, after, limit } => self.peek(*stage, *after, signed(*limit)),
            GroupRequest::Retries(limit) => self.retries(signed(*limit)),
            GroupRequest::Find(sought) => self.find(sought),
            GroupRequest::Hasten(cursors) => self.hasten(cursors),
            GroupRequest::Cancel(id) => self.cancel(id),
            GroupRequest::Discard(positions) => self.discard(positions),
            GroupRequest::HastenRetries(claimed_before) => self.hasten_retries(*claimed_before),
            GroupRequest::Control => self.status(),
            GroupRequest::PauseFor(time) => self.pause_for(*time),
            GroupRequest::Pause(is_paused) => self.set("is_paused", is_paused),
            GroupRequest::SetPolicy(policy) => self.set("policy", policy),
        }
    }

    /// Returns the oldest messages in `state` whose time has come.
    fn due(&self, state: &str, limit: i64) -> Result<Vec<i64>> {
        let mut select = self.tables.statement(
            "SELECT handle FROM {by}due WHERE group_id = ? AND state = ? AND due <= ?
              ORDER BY due, position LIMIT ?",
        )?;
        let parameters = params![self.id, state, self.tables.now, limit];
        select.query_map(parameters, |row| row.get(0))?.collect()
    }

    fn claim(&self, limit: i64, lease: i64, attempts_max: i64) -> Result<Vec<Row>> {
        let Self { tables, .. } = self;
        let mut read = tables.statement(
            "SELECT handle, max(token + 1, ?2), attempts + 1, id, key, headers, body, token
               FROM {messages} WHERE handle = ?1",
        )?;
        let mut update = tables.statement(
            "UPDATE {messages} SET state = 'leased', due = ?3, token = max(token + 1, ?2),
                    attempts = attempts + 1 WHERE handle = ?1",
        )?;
        let expired = self.due("leased", limit)?;
        let waiting = self.due("waiting", limit - i64::try_from(expired.len()).unwrap_or(limit))?;
        let mut claimed = Vec::new();
        let mut exhausted = Vec::new();
        let mut bytes = 0;
        let mut buried = Vec::new();
        for (index, &handle) in expired.iter().chain(&waiting).enumerate() {
            let read_all = |row: &rusqlite::Row<'_>| Ok((read_row(row)?, row.get(2)?, row.get(7)?));
            let (mut row, attempt, token): (_, i64, _) =
                read.query_row([handle, tables.now], read_all)?;
            if index < expired.len() && attempt > attempts_max {
                exhausted.push((handle, token));
                row.0[1..3].clone_from_slice(&[Value::Number(0), Value::Number(attempt - 1)]);
                row.0.truncate(4);
                buried.push(row);
                continue;
            }
            bytes += size(&row);
            if bytes > BATCH_BYTES_MAX && !claimed.is_empty() {
                break;
            }
            update.execute([handle, tables.now, tables.now + lease])?;
            claimed.push(row);
        }
        if !exhausted.is_empty() {
            let dead = Outcome::Dead { reason: LEASE_EXPIRED_REASON.to_owned(), result: None };
            self.settle(Duration::ZERO, true, exhausted.into_iter().map(|it| (it, &dead)))?;
        }
        claimed.append(&mut buried);
        Ok(claimed)
    }

    fn renew(&self, lease: i64, receipts: &[Receipt]) -> Result<Vec<Row>> {
        let update = format!("UPDATE {{messages}} SET due = ?4 {IS_HELD}");
        let mut update = self.tables.statement(&update)?;
        let mut held = Vec::new();
        for (handle, token) in receipts.iter().map(columns) {
            if update.execute([handle, token, self.id, self.tables.now + lease])? > 0 {
                held.push(numbers([handle, token]));
            }
        }
        Ok(held)
    }

    fn settle<'o>(
        &self,
        retention: Duration,
        is_counted: bool,
        outcomes: impl Iterator<Item = ((i64, i64), &'o Outcome)>,
    ) -> Result<Vec<Row>> {
        let Self { tables, id } = self;
        let has_id = format!("ifnull(id NOT GLOB '{}*', 0)", Message::GENERATED_ID_PREFIX);
        let find = format!("SELECT {has_id}, key, ready_at FROM {{messages}} {IS_HELD}");
        let mut find = tables.statement(&find)?;
        let delete = format!("DELETE FROM {{messages}} {IS_HELD} AND NOT {has_id} AND key IS ?4");
        let mut delete = tables.statement(&delete)?;
        let mut finish = tables.statement(
            "UPDATE {messages} SET state = ?2, due = ?3, completion = ?4, reason = ?5, result = ?6,
                    headers = iif(?4, headers, ''), body = iif(?4, body, x''), ready_at = ?7
              WHERE handle = ?1",
        )?;
        let mut offer = tables.statement(
            "UPDATE {messages} SET state = 'waiting', ready_at = ?2, due = ?2,
                    attempts = attempts - ?3 WHERE handle = ?1",
        )?;
        let mut counters = tables.statement("SELECT completions FROM {groups} WHERE id = ?")?;
        let mut completions: i64 = counters.query_row([id], |row| row.get(0))?;
        let mut held = Vec::new();
        let mut done = 0;
        let mut dead = 0;
        for ((handle, token), outcome) in outcomes {
            let is_plain = matches!(outcome, Outcome::Done { result: None });
            // The most common case takes one statement.
            if is_plain && delete.execute(params![handle, token, id, Null])? > 0 {
                held.push(numbers([handle, token]));
                done += 1;
                continue;
            }
            let found = find.query_row([handle, token, *id], |row| row.try_into()).optional()?;
            let Some((has_id, key, ready_at)): Option<(bool, Option<String>, i64)> = found else {
                continue;
            };
            held.push(numbers([handle, token]));
            let (reason, result) = match outcome {
                Outcome::Retry { delay } => {
                    offer.execute([
                        handle,
                        tables.now + microseconds(*delay),
                        (!is_counted).into(),
                    ])?;
                    continue;
                }
                Outcome::Release => {
                    offer.execute([handle, ready_at, 1])?;
                    continue;
                }
                Outcome::Done { result } => (None, result),
                Outcome::Dead { reason, result } => (Some(reason), result),
            };
            let is_dead = reason.is_some();
            if is_plain && !has_id {
                delete.execute(params![handle, token, id, key])?;
            } else {
                completions += 1;
                let completion = (!is_plain).then_some(completions);
                let state = if is_dead { "dead" } else { "done" };
                let due = (!is_dead).then_some(tables.now + microseconds(retention));
                finish
                    .execute(params![handle, state, due, completion, reason, result, tables.now])?;
            }
            (done, dead) = (done + i64::from(!is_dead), dead + i64::from(is_dead));
            self.unblock(key.as_deref())?;
        }
        let count = "UPDATE {groups} SET done = done + ?, dead = dead + ?, completions = ?
                      WHERE id = ?";
        tables.execute(count, [done, dead, completions, *id]).map(|_| held)
    }

    /// Offers the next message of a key whose current one has finished.
    pub(super) fn unblock(&self, key: Option<&str>) -> Result<()> {
        let Some(key) = key else { return Ok(()) };
        let update = "UPDATE {messages} SET state = 'waiting' WHERE handle = ";
        let update = format!("{update}({SELECT_FIRST_OF_KEY})");
        self.tables.execute(&update, params![self.id, key]).map(drop)
    }

    fn list(&self, listing: Listing, after: i64, limit: i64) -> Result<Vec<Row>> {
        let columns = "attempts, id, key, headers, body, reason, result";
        let results = |order: &str| {
            format!(
                "SELECT {order}, {columns} FROM {{by}}{order}
                  WHERE group_id = ?1 AND completion IS NOT NULL AND {order} > ?2
                  ORDER BY {order} LIMIT ?3"
            )
        };
        let mut select = self.tables.statement(&match listing {
            Listing::Dead => format!("SELECT position, {columns} FROM {DEAD_AFTER}"),
            Listing::ResultsByPosition => results("position"),
            Listing::ResultsByCompletion => results("completion"),
        })?;
        page(select.query_map([self.id, after, limit], read_row)?)
    }

    fn replay(&self, replay: &Replay) -> Result<Vec<Row>> {
        let Self { tables, id: group } = self;
        let (source, second): (_, &dyn rusqlite::ToSql) = match replay {
            Replay::After(position) => (DEAD_AFTER, position),
            Replay::Id(id) => {
                ("{by}id WHERE group_id = ?1 AND id = ?2 AND state = 'dead' LIMIT ?3", id)
            }
        };
        let mut select =
            tables.statement(&format!("SELECT handle, key, position FROM {source}"))?;
        let dead = select.query_map(params![group, second, ROWS_MAX], |row| row.try_into())?;
        let dead: Vec<(i64, Option<String>, i64)> = dead.collect::<Result<_>>()?;
        let mut first = tables.statement(SELECT_FIRST_OF_KEY)?;
        let mut update = tables.statement(
            "UPDATE {messages} SET state = ?2, ready_at = ?3, due = ?3, attempts = 0,
                    completion = NULL, reason = NULL, result = NULL WHERE handle = ?1",
        )?;
        let mut count = 0;
        let mut last = 0;
        for (handle, key, position) in dead {
            let state = if first.exists(params![group, key])? { "blocked" } else { "waiting" };
            update.execute(params![handle, state, tables.now])?;
            (count, last) = (count + 1, position);
        }
        tables.execute("UPDATE {groups} SET dead = dead - ? WHERE id = ?", [count, *group])?;
        Ok(vec![numbers([count, last])])
    }
}
