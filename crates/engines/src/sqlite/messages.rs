//! The routines of message queues. Each runs in one transaction, and writers take turns, so the
//! row of a group needs no lock. Times come from the wall clock, because delays outlast a reboot.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::queue::{
    BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, GroupName, LEASE_EXPIRED_REASON, MessageQueues,
};
use async_trait::async_trait;
use rusqlite::types::{Null, ValueRef};
use rusqlite::{CachedStatement, Connection, OptionalExtension as _, Params, Result, params};

use super::file::File;
use super::routines::unix_micros;
use crate::sql::messages::{self, MessageRoutines, outcome};
use crate::sql::{Row, Value};

const ROWS_MAX: i64 = BATCH_MESSAGES_MAX as i64;

/// Creates the tables if they are missing.
pub(super) async fn open(file: Arc<File>) -> Result<Arc<dyn MessageQueues>, Error> {
    file.call_owned("queue_install", Vec::new()).await?;
    Ok(messages::open(Routines(file)))
}

#[derive(Debug)]
struct Routines(Arc<File>);

#[async_trait]
impl MessageRoutines for Routines {
    async fn call(&self, routine: &'static str, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        self.0.call_owned(routine, arguments).await
    }
}

/// Returns whether `routine` belongs to this module.
pub(super) fn has_routine(routine: &str) -> bool {
    routine.starts_with("queue_")
}

/// Returns whether a routine often has nothing to write. See [`run_if_read_only`].
pub(super) fn may_be_read_only(routine: &str) -> bool {
    ["queue_names", "queue_counts", "queue_list", "queue_claim", "queue_forget"].contains(&routine)
}

/// Returns whether a routine must survive a machine crash. Leases need not, because their holders
/// run on this machine.
pub(super) fn needs_sync(routine: &str) -> bool {
    has_routine(routine) && !may_be_read_only(routine) && routine != "queue_renew"
}

/// Runs a routine unless it has something to write, so idle consumers never take the write lock.
pub(super) fn run_if_read_only(
    connection: &Connection,
    prefix: &str,
    routine: &str,
    arguments: &[Value],
) -> Result<Option<Vec<Row>>> {
    let states: &[&str] = match routine {
        "queue_claim" => &["waiting", "leased"],
        "queue_forget" => &["done"],
        _ => return run(connection, prefix, routine, arguments).map(Some),
    };
    let tables = Tables { connection, prefix, now: unix_micros() };
    let Some(group) = tables.group(arguments)? else { return Ok(Some(Vec::new())) };
    for state in states {
        if !group.due(state, 1)?.is_empty() {
            return Ok(None);
        }
    }
    Ok(Some(Vec::new()))
}

/// Runs a routine.
pub(super) fn run(
    connection: &Connection,
    prefix: &str,
    routine: &str,
    arguments: &[Value],
) -> Result<Vec<Row>> {
    let tables = Tables { connection, prefix, now: unix_micros() };
    match (routine, arguments) {
        ("queue_install", []) => {
            let schema = include_str!("messages.sql").replace("{prefix}", prefix);
            connection.execute_batch(&schema).map(|()| Vec::new())
        }
        ("queue_names", []) => {
            tables.rows("SELECT queue, name FROM {groups} WHERE queue IS NOT NULL", [])
        }
        ("queue_sweep", []) => tables.sweep(),
        ("queue_create", [Value::Text(queue), Value::Text(name)]) => tables.create(queue, name),
        ("queue_send", _) => tables.send(arguments),
        _ => match tables.group(arguments)? {
            Some(group) => group.run(routine, &arguments[2..]),
            None => Ok(Vec::new()),
        },
    }
}

fn numbers<const COUNT: usize>(numbers: [i64; COUNT]) -> Row {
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
fn size(row: &Row) -> usize {
    row.0.iter().map(|value| if let Value::Bytes(bytes) = value { bytes.len() } else { 0 }).sum()
}

#[derive(Clone, Copy)]
struct Tables<'a> {
    connection: &'a Connection,
    prefix: &'a str,
    now: i64,
}

impl<'a> Tables<'a> {
    /// Prepares a statement. `{by}NAME` stands for the messages, read through the index of that
    /// name, so that no plan depends on statistics.
    fn statement(&self, sql: &str) -> Result<CachedStatement<'a>> {
        let sql = sql.replace("{by}", "{messages} INDEXED BY {prefix}_queue_by_");
        let sql = sql.replace("{messages}", "{prefix}_queue_messages");
        let sql = sql.replace("{groups}", "{prefix}_queue_groups");
        self.connection.prepare_cached(&sql.replace("{prefix}", self.prefix))
    }

    fn rows(&self, sql: &str, parameters: impl Params) -> Result<Vec<Row>> {
        self.statement(sql)?.query_map(parameters, read_row)?.collect()
    }

    fn execute(&self, sql: &str, parameters: impl Params) -> Result<i64> {
        Ok(self.statement(sql)?.execute(parameters)?.try_into().unwrap_or(i64::MAX))
    }

    /// Finds the group that the first two arguments name.
    fn group(self, arguments: &[Value]) -> Result<Option<Group<'a>>> {
        let [Value::Text(queue), Value::Text(name), ..] = arguments else {
            unreachable!("the arguments start with a group");
        };
        let mut find = self.statement("SELECT id FROM {groups} WHERE queue = ? AND name = ?")?;
        find.query_row([queue, name], |row| Ok(Group { tables: self, id: row.get(0)? })).optional()
    }

    fn create(&self, queue: &str, name: &str) -> Result<Vec<Row>> {
        self.rows("INSERT OR IGNORE INTO {groups} (queue, name) VALUES (?, ?)", [queue, name])
    }

    /// Deletes some rows of a detached group. Returns no row if there is no such group.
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

    /// Returns the number of messages that every group knew.
    fn send(self, arguments: &[Value]) -> Result<Vec<Row>> {
        use Value::{Blobs, Number, Numbers, Text, Texts};
        let [Text(queue), Number(repeated), _, Numbers(delays), Blobs(bodies), rest @ ..] =
            arguments
        else {
            unreachable!("these are the arguments of `queue_send`");
        };
        let [Texts(headers), Texts(ids), Texts(keys)] = rest else { unreachable!("so are these") };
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
        let mut is_stored = vec![false; delays.len()];
        for (group, mut sent) in groups.collect::<Result<Vec<_>>>()? {
            let mut duplicates = *repeated;
            for (index, is_stored) in is_stored.iter_mut().enumerate() {
                let (id, key, ready_at) = (&ids[index], &keys[index], self.now + delays[index]);
                if id.is_some() {
                    forget.execute(params![group, id, self.now])?;
                }
                let is_blocked = key.is_some() && first.exists(params![group, key])?;
                let state = if is_blocked { "blocked" } else { "waiting" };
                let (headers, body) = (&headers[index], &bodies[index]);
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

const SELECT_COUNTS: &str = "
  SELECT sent, done, dead, purged, duplicates,
         (SELECT count(*) FROM {by}due WHERE group_id = ?1 AND state = 'leased' AND due > ?2),
         (SELECT count(*) FROM {by}due
           WHERE group_id = ?1 AND state IN ('blocked', 'waiting') AND due > ?2),
         (SELECT ?2 - min(due) FROM (
            SELECT min(due) AS due FROM {by}due WHERE group_id = ?1 AND state = 'waiting'
             UNION ALL
            SELECT min(due) FROM {by}due WHERE group_id = ?1 AND state = 'leased') WHERE due <= ?2)
    FROM {groups} WHERE id = ?1";

/// The dead messages of group `?1` after position `?2`, at most `?3`.
const DEAD_AFTER: &str = "
  {by}due WHERE group_id = ?1 AND state = 'dead' AND due IS NULL AND position > ?2
  ORDER BY position LIMIT ?3";

/// Restricts a statement to one current delivery.
const IS_HELD: &str = "WHERE handle = ?1 AND token = ?2 AND group_id = ?3 AND state = 'leased'";

/// The end of one delivery.
struct Ending<'a> {
    handle: i64,
    token: i64,
    kind: i64,
    delay: i64,
    reason: Option<&'a str>,
    result: Option<&'a [u8]>,
}

/// One existing group.
struct Group<'a> {
    tables: Tables<'a>,
    id: i64,
}

impl Group<'_> {
    fn run(&self, routine: &str, arguments: &[Value]) -> Result<Vec<Row>> {
        use Value::{Blobs, Flag, Number, Numbers, Text, Texts};
        let Self { tables, id } = self;
        match (routine, arguments) {
            ("queue_detach", []) => {
                tables.rows("UPDATE {groups} SET queue = NULL WHERE id = ?", [id])
            }
            ("queue_counts", []) => tables.rows(SELECT_COUNTS, [*id, tables.now]),
            ("queue_forget", []) => {
                let delete = "DELETE FROM {messages} WHERE handle IN (SELECT handle FROM {by}due
                               WHERE group_id = ? AND state = 'done' AND due <= ? LIMIT ?)";
                Ok(vec![numbers([tables.execute(delete, [*id, tables.now, ROWS_MAX])?])])
            }
            ("queue_claim", [Number(limit), Number(lease), Number(attempts_max)]) => {
                self.claim(*limit, *lease, *attempts_max)
            }
            ("queue_renew", [Number(lease), Numbers(handles), Numbers(tokens)]) => {
                self.renew(*lease, handles, tokens)
            }
            ("queue_settle", [Number(retention), Numbers(handles), Numbers(tokens), rest @ ..]) => {
                let [Numbers(kinds), Numbers(delays), Texts(reasons), Blobs(results)] = rest else {
                    unreachable!("these are the arguments of `queue_settle`");
                };
                let ending = |index: usize| Ending {
                    handle: handles[index],
                    token: tokens[index],
                    kind: kinds[index],
                    delay: delays[index],
                    reason: reasons[index].as_deref(),
                    result: results[index].as_deref(),
                };
                self.settle(*retention, (0..handles.len()).map(ending))
            }
            ("queue_list", [Text(listing), Number(after), Number(limit)]) => {
                self.list(listing, *after, *limit)
            }
            ("queue_replay", [Text(id), Number(after)]) => self.replay(id, *after),
            ("queue_purge", [Flag(is_dead), Number(last)]) => self.purge(*is_dead, *last),
            _ => unreachable!("there is no routine `{routine}` with these arguments"),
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
        let (mut claimed, mut exhausted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (index, &handle) in expired.iter().chain(&waiting).enumerate() {
            let read_all = |row: &rusqlite::Row<'_>| Ok((read_row(row)?, row.get(2)?, row.get(7)?));
            let (row, attempt, token): (_, i64, _) =
                read.query_row([handle, tables.now], read_all)?;
            if index < expired.len() && attempt > attempts_max {
                let (kind, reason) = (outcome::DEAD, Some(LEASE_EXPIRED_REASON));
                exhausted.push(Ending { handle, token, kind, delay: 0, reason, result: None });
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
            self.settle(0, exhausted)?;
        }
        Ok(claimed)
    }

    /// Returns the receipts that are held.
    fn renew(&self, lease: i64, handles: &[i64], tokens: &[i64]) -> Result<Vec<Row>> {
        let update = format!("UPDATE {{messages}} SET due = ?4 {IS_HELD}");
        let (mut update, mut held) = (self.tables.statement(&update)?, Vec::new());
        for (&handle, &token) in handles.iter().zip(tokens) {
            if update.execute([handle, token, self.id, self.tables.now + lease])? > 0 {
                held.push(numbers([handle, token]));
            }
        }
        Ok(held)
    }

    /// Returns the receipts that were held.
    fn settle<'e>(
        &self,
        retention: i64,
        endings: impl IntoIterator<Item = Ending<'e>>,
    ) -> Result<Vec<Row>> {
        let Self { tables, id } = self;
        let find = format!("SELECT id IS NOT NULL, key, ready_at FROM {{messages}} {IS_HELD}");
        let mut find = tables.statement(&find)?;
        let delete = format!("DELETE FROM {{messages}} {IS_HELD} AND id IS NULL AND key IS ?4");
        let mut delete = tables.statement(&delete)?;
        let mut finish = tables.statement(
            "UPDATE {messages} SET state = ?2, due = ?3, completion = ?4, reason = ?5, result = ?6,
                    headers = iif(?4, headers, ''), body = iif(?4, body, x'') WHERE handle = ?1",
        )?;
        let mut offer = tables.statement(
            "UPDATE {messages} SET state = 'waiting', ready_at = ?2, due = ?2,
                    attempts = attempts - ?3 WHERE handle = ?1",
        )?;
        let mut counters = tables.statement("SELECT completions FROM {groups} WHERE id = ?")?;
        let mut completions: i64 = counters.query_row([id], |row| row.get(0))?;
        let (mut held, mut done, mut dead) = (Vec::new(), 0, 0);
        for Ending { handle, token, kind, delay, reason, result } in endings {
            // The most common case takes one statement.
            if kind == outcome::DONE && delete.execute(params![handle, token, id, Null])? > 0 {
                held.push(numbers([handle, token]));
                done += 1;
                continue;
            }
            let found = find.query_row([handle, token, *id], |row| row.try_into()).optional()?;
            let Some((has_id, key, ready_at)): Option<(bool, Option<String>, i64)> = found else {
                continue;
            };
            held.push(numbers([handle, token]));
            let is_dead = kind == outcome::DEAD;
            match kind {
                outcome::RETRY => offer.execute([handle, tables.now + delay, 0])?,
                outcome::RELEASE => offer.execute([handle, ready_at, 1])?,
                outcome::DONE if !has_id => delete.execute(params![handle, token, id, key])?,
                _ => {
                    completions += 1;
                    let completion = (kind != outcome::DONE).then_some(completions);
                    let state = if is_dead { "dead" } else { "done" };
                    let due = (!is_dead).then_some(tables.now + retention);
                    finish.execute(params![handle, state, due, completion, reason, result])?
                }
            };
            if !matches!(kind, outcome::RETRY | outcome::RELEASE) {
                (done, dead) = (done + i64::from(!is_dead), dead + i64::from(is_dead));
                self.unblock(key.as_deref())?;
            }
        }
        let count = "UPDATE {groups} SET done = done + ?, dead = dead + ?, completions = ?
                      WHERE id = ?";
        tables.execute(count, [done, dead, completions, *id]).map(|_| held)
    }

    /// Offers the next message of a key whose current one has finished.
    fn unblock(&self, key: Option<&str>) -> Result<()> {
        let Some(key) = key else { return Ok(()) };
        let update = "UPDATE {messages} SET state = 'waiting' WHERE handle = ";
        let update = format!("{update}({SELECT_FIRST_OF_KEY})");
        self.tables.execute(&update, params![self.id, key]).map(drop)
    }

    fn list(&self, listing: &str, after: i64, limit: i64) -> Result<Vec<Row>> {
        let columns = "attempts, id, key, headers, body, reason, result";
        let mut select = self.tables.statement(&match listing {
            "dead" => format!("SELECT position, {columns} FROM {DEAD_AFTER}"),
            order => format!(
                "SELECT {order}, {columns} FROM {{by}}{order}
                  WHERE group_id = ?1 AND completion IS NOT NULL AND {order} > ?2
                  ORDER BY {order} LIMIT ?3"
            ),
        })?;
        let mut bytes = 0;
        let rows = select.query_map([self.id, after, limit], read_row)?.take_while(|row| {
            bytes += row.as_ref().map_or(0, size);
            bytes <= BATCH_BYTES_MAX
        });
        rows.collect()
    }

    /// Replays the dead message `id` or, if that is empty, some after a position. Returns their
    /// number and the last position.
    fn replay(&self, id: &str, after: i64) -> Result<Vec<Row>> {
        let Self { tables, id: group } = self;
        let source = match id {
            "" => DEAD_AFTER,
            _ => "{by}id WHERE group_id = ?1 AND id = ?2 AND state = 'dead' LIMIT ?3",
        };
        let mut select =
            tables.statement(&format!("SELECT handle, key, position FROM {source}"))?;
        let second: &dyn rusqlite::ToSql = if id.is_empty() { &after } else { &id };
        let dead = select.query_map(params![group, second, ROWS_MAX], |row| row.try_into())?;
        let dead: Vec<(i64, Option<String>, i64)> = dead.collect::<Result<_>>()?;
        let mut first = tables.statement(SELECT_FIRST_OF_KEY)?;
        let mut update = tables.statement(
            "UPDATE {messages} SET state = ?2, ready_at = ?3, due = ?3, attempts = 0,
                    completion = NULL, reason = NULL, result = NULL WHERE handle = ?1",
        )?;
        let (mut count, mut last) = (0, after);
        for (handle, key, position) in dead {
            let state = if first.exists(params![group, key])? { "blocked" } else { "waiting" };
            update.execute(params![handle, state, tables.now])?;
            (count, last) = (count + 1, position);
        }
        tables.execute("UPDATE {groups} SET dead = dead - ? WHERE id = ?", [count, *group])?;
        Ok(vec![numbers([count, last])])
    }

    /// Deletes some messages up to a position, and returns their number. Blocked messages go first,
    /// so that none is offered.
    fn purge(&self, is_dead: bool, last: i64) -> Result<Vec<Row>> {
        let Self { tables, id } = self;
        let mut delete = tables.statement(
            "DELETE FROM {messages} WHERE handle IN (SELECT handle FROM {by}due
              WHERE group_id = ? AND state = ? AND position <= ? LIMIT ?) RETURNING key",
        )?;
        let (mut total, mut freed) = (0, Vec::new());
        for state in if is_dead { &["dead"][..] } else { &["blocked", "waiting", "leased"] } {
            let parameters = params![id, state, last, ROWS_MAX - total];
            for key in delete.query_map(parameters, |row| row.get::<_, Option<String>>(0))? {
                total += 1;
                freed.extend(key?.filter(|_| ["waiting", "leased"].contains(state)));
            }
        }
        freed.iter().try_for_each(|key| self.unblock(Some(key)))?;
        let count = "UPDATE {groups} SET purged = purged + ?1, dead = dead - ?1 * ?2 WHERE id = ?3";
        tables.execute(count, [total, is_dead.into(), *id]).map(|_| vec![numbers([total])])
    }
}
