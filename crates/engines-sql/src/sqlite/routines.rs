//! The routines of locks and keys. The first parameter of each statement is the current time.

use std::time::{SystemTime, UNIX_EPOCH};

use althing_engine_api::clock;
use althing_engine_api::engine::{Claim, Resource, Write};
use rusqlite::{Connection, Result, ToSql, params};

use super::messages::read_row;
use crate::sql::requests::{join_tokens, ttl_micros};
use crate::sql::{Request, Row, Value, encode_condition, microseconds, permits_or_zero};

/// Returns whether a request is read-only, apart from deleting expired rows.
pub(super) const fn is_read_only(request: &Request) -> bool {
    use Request::{Claims, Keys, List, MemberCounts, Members, Position, Remaining, Resources};
    matches!(request, Position(_) | Remaining(..) | Members(_) | Resources | List { .. })
        || matches!(request, MemberCounts | Keys { .. } | Claims { .. })
}

/// Returns whether a request's result must survive a machine crash: tokens and entries.
pub(super) const fn needs_sync(request: &Request) -> bool {
    matches!(request, Request::Enter { .. } | Request::Write(_))
}

/// Returns whether an empty result means that the lease or the claim no longer exists.
pub(super) const fn is_about_lease(request: &Request) -> bool {
    use Request::{Leave, Position, Renew, Revoke, SetPayload};
    matches!(request, Renew { .. } | Revoke { .. } | Position(_) | Leave(_) | SetPayload(..))
}

/// The tables with one prefix, within one transaction.
#[derive(Clone, Copy)]
pub(super) struct Tables<'a> {
    pub(super) connection: &'a Connection,
    pub(super) prefix: &'a str,
}

impl Tables<'_> {
    /// Returns whether any lease or entry has expired. A concurrent write can cause a false
    /// positive.
    pub(super) fn has_expired_rows(self) -> Result<bool> {
        let leases = "SELECT 1 FROM {prefix}_leases WHERE ends <= ?1 OR begins > ?1 LIMIT 1";
        let entries = "SELECT 1 FROM {prefix}_entries WHERE ends <= ?1 LIMIT 1";
        Ok(!self.query(leases, &[])?.is_empty() || !self.query_entries(entries, &[])?.is_empty())
    }

    /// Deletes expired leases and entries, and leases whose start time shows that they predate a
    /// reboot.
    pub(super) fn delete_expired_rows(self) -> Result<()> {
        self.query("DELETE FROM {prefix}_leases WHERE ends <= ?1 OR begins > ?1", &[])?;
        self.query_entries("DELETE FROM {prefix}_entries WHERE ends <= ?1", &[]).map(drop)
    }

    /// Returns the tokens of all members.
    pub(super) fn tokens(self) -> Result<Vec<Row>> {
        self.query("SELECT token FROM {prefix}_places", &[])
    }

    /// Runs a request. Expired rows must already be deleted.
    pub(super) fn run(self, request: &Request) -> Result<Vec<Row>> {
        match request {
            Request::Grant { lease, ttl } => {
                let insert = "INSERT INTO {prefix}_leases VALUES (?2, ?1, ?1 + ?3)";
                self.query(insert, params![lease, microseconds(*ttl)])
            }
            Request::Renew { lease, ttl } => {
                let update = "UPDATE {prefix}_leases SET begins = ?1, ends = ?1 + ?3
                               WHERE id = ?2 RETURNING id";
                self.query(update, params![lease, microseconds(*ttl)])
            }
            Request::Claims { lease } => self.query(
                "SELECT kind, name, claim, is_shared FROM {prefix}_places WHERE lease = ?2",
                &[lease],
            ),
            Request::Revoke { lease } => {
                self.query("DELETE FROM {prefix}_leases WHERE id = ?2", &[lease])
            }
            Request::Enter { claim, lease } => self.enter(claim, *lease),
            Request::Position(claim) => self.position(claim),
            Request::Remaining(resource, members) => {
                self.query_resource(SELECT_REMAINING_TIME, resource, &[&join_tokens(members)])
            }
            Request::Leave(claim) => {
                let delete = "DELETE FROM {prefix}_places
                               WHERE claim = ?4 AND kind = ?2 AND name = ?3 RETURNING token";
                self.query_resource(delete, &claim.line, &[&claim.id.to_string()])
            }
            Request::SetPayload(claim, payload) => {
                let update = "UPDATE {prefix}_places SET payload = ?5
                               WHERE claim = ?4 AND kind = ?2 AND name = ?3 RETURNING token";
                self.query_resource(update, &claim.line, params![claim.id.to_string(), payload])
            }
            Request::Members(resource) => self.query_resource(SELECT_MEMBERS, resource, &[]),
            Request::Resources => {
                self.query("SELECT DISTINCT kind, name FROM {prefix}_places", &[])
            }
            Request::MemberCounts => {
                self.query("SELECT kind, name, count(*) FROM {prefix}_places GROUP BY 1, 2", &[])
            }
            Request::Keys { first, last, limit } => {
                self.query_entries(SELECT_KEYS, params![first, last, limit])
            }
            Request::List { first, last, with_values } => {
                self.query_entries(SELECT_ENTRIES, params![first, last, with_values])
            }
            Request::Write(write) => self.write(write),
        }
    }

    fn enter(self, claim: &Claim, lease: i64) -> Result<Vec<Row>> {
        if self.query("SELECT id FROM {prefix}_leases WHERE id = ?2", &[&lease])?.is_empty() {
            return Ok(vec![Row(vec![Value::Number(0)])]);
        }
        let known = self.position(claim)?;
        if !known.is_empty() {
            return Ok(known);
        }
        let ahead = self.blockers(claim, i64::MAX)?;
        if !claim.waits && claim.access.permits().is_some_and(|it| ahead.len() >= it.get() as usize)
        {
            return Ok(Vec::new());
        }
        let token = self.next_number()?;
        let id = claim.id.to_string();
        let insert = "INSERT INTO {prefix}_places VALUES (?2, ?3, ?4, ?5, ?6, ?7, ?8, ?1)";
        let columns = params![token, id, lease, claim.access.is_shared(), &*claim.payload];
        self.query_resource(insert, &claim.line, columns)?;
        Ok([Row(vec![token.into()])].into_iter().chain(ahead).collect())
    }

    fn position(self, claim: &Claim) -> Result<Vec<Row>> {
        let own = "SELECT token FROM {prefix}_places WHERE claim = ?4 AND kind = ?2 AND name = ?3";
        let mut rows = self.query_resource(own, &claim.line, &[&claim.id.to_string()])?;
        if let Some(token) = first_number(&rows) {
            rows.extend(self.blockers(claim, token)?);
        }
        Ok(rows)
    }

    fn blockers(self, claim: &Claim, below: i64) -> Result<Vec<Row>> {
        let more = params![below, claim.access.is_shared(), permits_or_zero(claim.access)];
        self.query_resource(SELECT_BLOCKERS, &claim.line, more)
    }

    fn write(self, write: &Write) -> Result<Vec<Row>> {
        let key = &write.key;
        let expected = encode_condition(write.condition);
        let found = self.query("SELECT revision FROM {prefix}_entries WHERE key = ?2", &[key])?;
        if expected != -1 && expected != first_number(&found).unwrap_or(0) {
            return Ok(Vec::new());
        }
        let revision = self.next_number()?;
        match &write.value {
            None => self.query("DELETE FROM {prefix}_entries WHERE key = ?2", &[key])?,
            Some(value) => self.query_entries(
                "REPLACE INTO {prefix}_entries VALUES (?2, ?3, ?4, ?1 + ?5)",
                params![key, value, revision, ttl_micros(write)],
            )?,
        };
        Ok(vec![Row(vec![revision.into()])])
    }

    /// Returns a new token or revision. It follows the wall clock, so it grows after a restore.
    fn next_number(self) -> Result<i64> {
        let draw = "UPDATE {prefix}_numbers SET last = max(last + 1, ?1) RETURNING last";
        let rows = self.query_at(unix_micros(), draw, &[])?;
        first_number(&rows).ok_or(rusqlite::Error::QueryReturnedNoRows)
    }

    /// Runs a statement by the lease clock, which counts from the boot. A writer reads it under the
    /// write lock, so no lease of this boot starts later.
    fn query(self, statement: &str, arguments: &[&dyn ToSql]) -> Result<Vec<Row>> {
        self.query_at(microseconds(clock::now()), statement, arguments)
    }

    /// Like [`Self::query`], with the kind and the name of `resource` as the first arguments.
    fn query_resource(
        self,
        statement: &str,
        resource: &Resource,
        more: &[&dyn ToSql],
    ) -> Result<Vec<Row>> {
        self.query(statement, &[params![resource.kind().word(), resource.name()], more].concat())
    }

    /// Runs a statement by the wall clock, because entries survive reboots.
    fn query_entries(self, statement: &str, arguments: &[&dyn ToSql]) -> Result<Vec<Row>> {
        self.query_at(unix_micros(), statement, arguments)
    }

    fn query_at(self, time: i64, statement: &str, arguments: &[&dyn ToSql]) -> Result<Vec<Row>> {
        let statement = statement.replace("{prefix}", self.prefix);
        let mut statement = self.connection.prepare_cached(&statement)?;
        let parameters = [&time as &dyn ToSql].into_iter().chain(arguments.iter().copied());
        for (index, value) in (1..=statement.parameter_count()).zip(parameters) {
            statement.raw_bind_parameter(index, value)?;
        }
        statement.raw_query().mapped(read_row).collect()
    }
}

const SELECT_BLOCKERS: &str = "
  SELECT token FROM {prefix}_places
   WHERE kind = ?2 AND name = ?3 AND token < ?4 AND NOT (?5 AND is_shared)
   ORDER BY token DESC LIMIT ?6";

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

const SELECT_KEYS: &str = "
  SELECT key, revision, ends FROM {prefix}_entries
   WHERE key BETWEEN ?2 AND ?3 ORDER BY key LIMIT ?4";

fn first_number(rows: &[Row]) -> Option<i64> {
    rows.first()?.number(0).ok()
}

pub(super) fn unix_micros() -> i64 {
    microseconds(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
