//! The engine's routines as SQL statements. The first parameter of each statement is the current
//! time; the others are the call's arguments.

use std::time::{SystemTime, UNIX_EPOCH};

use althing_engine_api::clock;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::sql::{Row, Value, microseconds};

const SELECT_BLOCKERS: &str = "
  SELECT token FROM {prefix}_places
   WHERE kind = ?2 AND name = ?3 AND token < ?4 AND NOT (?5 AND is_shared)
   ORDER BY token DESC LIMIT ?6";

/// Returns whether a routine is read-only, apart from deleting expired rows.
pub(super) fn is_read_only(routine: &str) -> bool {
    ["look", "rest", "line", "lines", "list", "tokens"].contains(&routine)
}

/// Returns whether a routine's result must survive a machine crash: tokens and entries.
pub(super) fn needs_sync(routine: &str) -> bool {
    ["enter", "write"].contains(&routine)
}

/// Returns whether any lease or entry has expired. A concurrent write can cause a false positive.
pub(super) fn has_expired_rows(connection: &Connection, prefix: &str) -> rusqlite::Result<bool> {
    let call = RoutineContext { connection, prefix, arguments: &[] };
    let leases = "SELECT 1 FROM {prefix}_leases WHERE ends <= ?1 OR begins > ?1 LIMIT 1";
    let entries = "SELECT 1 FROM {prefix}_entries WHERE ends <= ?1 LIMIT 1";
    Ok(!call.query_at_time(lease_clock_micros(), leases)?.is_empty()
        || !call.query_at_time(unix_micros(), entries)?.is_empty())
}

/// Deletes expired leases and entries, and leases whose start time shows that they predate a
/// reboot.
pub(super) fn delete_expired_rows(connection: &Connection, prefix: &str) -> rusqlite::Result<()> {
    let call = RoutineContext { connection, prefix, arguments: &[] };
    call.query_at_time(
        lease_clock_micros(),
        "DELETE FROM {prefix}_leases WHERE ends <= ?1 OR begins > ?1",
    )?;
    call.query_at_time(unix_micros(), "DELETE FROM {prefix}_entries WHERE ends <= ?1").map(|_| ())
}

/// Runs a routine. Expired rows must already be deleted.
pub(super) fn run(
    connection: &Connection,
    prefix: &str,
    routine: &str,
    arguments: &[Value],
) -> rusqlite::Result<Vec<Row>> {
    let call = RoutineContext { connection, prefix, arguments };
    let statement = match routine {
        "enter" => return enqueue_claim(&call),
        "look" => return read_claim_position(&call),
        "list" => return call.query_at_time(unix_micros(), SELECT_ENTRIES),
        "write" => return write_entry(&call),
        "grant" => "INSERT INTO {prefix}_leases VALUES (?2, ?1, ?1 + ?3)",
        "renew" => {
            "UPDATE {prefix}_leases SET begins = ?1, ends = ?1 + ?3 WHERE id = ?2 RETURNING id"
        }
        "revoke" => "DELETE FROM {prefix}_leases WHERE id = ?2",
        "rest" => SELECT_REMAINING_TIME,
        "leave" => {
            "DELETE FROM {prefix}_places
              WHERE claim = ?4 AND kind = ?2 AND name = ?3 RETURNING token"
        }
        "say" => {
            "UPDATE {prefix}_places SET payload = ?5
              WHERE claim = ?4 AND kind = ?2 AND name = ?3 RETURNING token"
        }
        "line" => SELECT_MEMBERS,
        "lines" => "SELECT DISTINCT kind, name FROM {prefix}_places",
        "tokens" => "SELECT token FROM {prefix}_places",
        other => unreachable!("there is no routine `{other}`"),
    };
    call.query_at_time(lease_clock_micros(), statement)
}

const SELECT_REMAINING_TIME: &str = "
  SELECT min(ends) - ?1 FROM {prefix}_places JOIN {prefix}_leases ON id = lease
   WHERE kind = ?2 AND name = ?3 AND token IN (SELECT value FROM json_each('[' || ?4 || ']'))
  HAVING count(*) = json_array_length('[' || ?4 || ']')";

const SELECT_MEMBERS: &str = "
  SELECT token, is_shared, payload, ?1 - since, ends - ?1
    FROM {prefix}_places JOIN {prefix}_leases ON id = lease
   WHERE kind = ?2 AND name = ?3 ORDER BY token";

const SELECT_ENTRIES: &str = "
  SELECT key, revision, ends - ?1, iif(?4, value, NULL) FROM {prefix}_entries
   WHERE key BETWEEN ?2 AND ?3 ORDER BY key";

/// Appends a claim to its queue. Returns its token and its blockers, no rows if it is refused, or 0
/// if its lease is gone.
fn enqueue_claim(call: &RoutineContext<'_>) -> rusqlite::Result<Vec<Row>> {
    let [kind, name, claim, lease, shares, permits, waits, payload] = call.arguments else {
        unreachable!("`enter` takes eight arguments")
    };
    if call
        .query_with_arguments(&[lease], "SELECT id FROM {prefix}_leases WHERE id = ?2")?
        .is_empty()
    {
        return Ok(vec![Row(vec![Value::Number(0)])]);
    }
    let key = [kind, name, claim, shares, permits].map(Clone::clone);
    let there = read_claim_position(&RoutineContext { arguments: &key, ..*call })?;
    if !there.is_empty() {
        return Ok(there);
    }
    let below = Value::Number(i64::MAX);
    let ahead =
        call.query_with_arguments(&[kind, name, &below, shares, permits], SELECT_BLOCKERS)?;
    let admits = |permits: i64| permits == 0 || ahead.len() < usize::try_from(permits).unwrap_or(0);
    if *waits == Value::Flag(false) && !matches!(permits, Value::Number(most) if admits(*most)) {
        return Ok(Vec::new());
    }
    let mut rows = call.query_with_arguments(&[], INCREMENT_SEQUENCE)?;
    let own = &rows[0].0[0];
    call.query_with_arguments(
        &[kind, name, own, claim, lease, shares, payload],
        "INSERT INTO {prefix}_places VALUES (?2, ?3, ?4, ?5, ?6, ?7, ?8, ?1)",
    )?;
    rows.extend(ahead);
    Ok(rows)
}

const INCREMENT_SEQUENCE: &str = "UPDATE {prefix}_numbers SET last = last + 1 RETURNING last";

/// Returns a claim's token and its blockers, or no rows if it is not in the queue.
fn read_claim_position(call: &RoutineContext<'_>) -> rusqlite::Result<Vec<Row>> {
    let [kind, name, claim, shares, permits] = call.arguments else {
        unreachable!("`look` takes five arguments")
    };
    let own = "SELECT token FROM {prefix}_places WHERE claim = ?4 AND kind = ?2 AND name = ?3";
    let mut rows = call.query_with_arguments(&[kind, name, claim], own)?;
    if let [own] = &rows[..] {
        rows.extend(call.query_with_arguments(
            &[kind, name, &own.0[0].clone(), shares, permits],
            SELECT_BLOCKERS,
        )?);
    }
    Ok(rows)
}

/// Applies a conditional write. Returns the new revision, or no rows if the condition fails.
fn write_entry(call: &RoutineContext<'_>) -> rusqlite::Result<Vec<Row>> {
    let [key, expected, value, ttl] = call.arguments else {
        unreachable!("`write` takes four arguments")
    };
    let found =
        call.query_with_arguments(&[key], "SELECT revision FROM {prefix}_entries WHERE key = ?2")?;
    let found = found.first().map_or(&Value::Number(0), |row| &row.0[0]);
    if *expected != Value::Number(-1) && expected != found {
        return Ok(Vec::new());
    }
    let next = call.query_with_arguments(&[], INCREMENT_SEQUENCE)?;
    if *value == Value::Null {
        call.query_with_arguments(&[key], "DELETE FROM {prefix}_entries WHERE key = ?2")?;
    } else {
        let arguments = [key, value, &next[0].0[0], ttl].map(Clone::clone);
        let call = RoutineContext { arguments: &arguments, ..*call };
        call.query_at_time(
            unix_micros(),
            "REPLACE INTO {prefix}_entries VALUES (?2, ?3, ?4, ?1 + ?5)",
        )?;
    }
    Ok(next)
}

/// The connection, table prefix and arguments of one routine call.
#[derive(Clone, Copy)]
struct RoutineContext<'a> {
    connection: &'a Connection,
    prefix: &'a str,
    arguments: &'a [Value],
}

impl RoutineContext<'_> {
    /// Runs a statement with the lease clock's time and these arguments.
    fn query_with_arguments(
        &self,
        arguments: &[&Value],
        statement: &str,
    ) -> rusqlite::Result<Vec<Row>> {
        let arguments: Vec<Value> = arguments.iter().map(|value| (*value).clone()).collect();
        RoutineContext { arguments: &arguments, ..*self }
            .query_at_time(lease_clock_micros(), statement)
    }

    /// Runs a statement with `time` and all of the call's arguments.
    fn query_at_time(&self, time: i64, statement: &str) -> rusqlite::Result<Vec<Row>> {
        let statement = statement.replace("{prefix}", self.prefix);
        let mut statement = self.connection.prepare_cached(&statement)?;
        let time = Value::Number(time);
        let parameters = std::iter::once(&time).chain(self.arguments);
        for (index, value) in (1..=statement.parameter_count()).zip(parameters) {
            match value {
                Value::Null => statement.raw_bind_parameter(index, rusqlite::types::Null)?,
                Value::Flag(flag) => statement.raw_bind_parameter(index, flag)?,
                Value::Number(number) => statement.raw_bind_parameter(index, number)?,
                Value::Text(text) => statement.raw_bind_parameter(index, text)?,
                Value::Bytes(bytes) => statement.raw_bind_parameter(index, bytes)?,
                Value::Numbers(_) | Value::Texts(_) | Value::Blobs(_) => {
                    unreachable!("the routines of locks take no lists")
                }
            }
        }
        let columns = statement.column_count();
        let mut rows = statement.raw_query();
        let mut found = Vec::new();
        while let Some(row) = rows.next()? {
            let value = |column| row.get_ref(column).map(to_value);
            found.push(Row((0..columns).map(value).collect::<Result<_, _>>()?));
        }
        Ok(found)
    }
}

fn to_value(value: ValueRef<'_>) -> Value {
    match value {
        // No statement returns a floating-point number.
        ValueRef::Null | ValueRef::Real(_) => Value::Null,
        ValueRef::Integer(number) => Value::Number(number),
        ValueRef::Text(text) => Value::Text(String::from_utf8_lossy(text).into_owned()),
        ValueRef::Blob(bytes) => Value::Bytes(bytes.to_vec()),
    }
}

/// Returns the lease clock, in microseconds since boot. A writer reads it under the write lock, so
/// no lease of this boot starts later.
fn lease_clock_micros() -> i64 {
    microseconds(clock::now())
}

/// Returns the Unix time in microseconds. Entries use it because they survive reboots.
pub(super) fn unix_micros() -> i64 {
    microseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
