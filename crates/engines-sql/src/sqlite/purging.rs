//! The routines that delete messages which are not done.

use std::time::Duration;

use althing_engine_api::queue::{Message, REPLACED_RETENTION, Receipt};
use rusqlite::{OptionalExtension as _, Result, params};

use super::messages::{Group, IS_HELD, ROWS_MAX, Tables, columns, numbers};
use crate::sql::{Row, microseconds};

impl Tables<'_> {
    pub(super) fn purge_replaced(
        self,
        queue: &str,
        ids: &[(String, Option<Duration>)],
    ) -> Result<Vec<Row>> {
        let mut select = self.statement("SELECT id FROM {groups} WHERE queue = ?")?;
        let groups =
            select.query_map([queue], |row| Ok(Group { tables: self, id: row.get(0)? }))?;
        let mut total = 0;
        for group in groups.collect::<Result<Vec<_>>>()? {
            for (id, slack) in ids {
                total += group.purge_replaced(id, *slack, ROWS_MAX - total)?;
            }
        }
        Ok(vec![numbers([total])])
    }
}

impl Group<'_> {
    /// Deletes some messages up to a position, and returns their number. Blocked messages go first,
    /// so that none is offered.
    pub(super) fn purge(&self, is_dead: bool, last: i64) -> Result<Vec<Row>> {
        let Self { tables, id } = self;
        let mut delete = tables.statement(
            "DELETE FROM {messages} WHERE handle IN (SELECT handle FROM {by}due
              WHERE group_id = ? AND state = ? AND position <= ? LIMIT ?) RETURNING key",
        )?;
        let mut total = 0;
        let mut freed = Vec::new();
        for state in if is_dead { &["dead"][..] } else { &["blocked", "waiting", "leased"] } {
            let parameters = params![id, state, last, ROWS_MAX - total];
            for key in delete.query_map(parameters, |row| row.get::<_, Option<String>>(0))? {
                total += 1;
                freed.extend(key?.filter(|_| ["waiting", "leased"].contains(state)));
            }
        }
        freed.iter().try_for_each(|key| self.unblock(Some(key)))?;
        self.count_purged(total, is_dead)
    }

    pub(super) fn cancel(&self, id: &str) -> Result<Vec<Row>> {
        let mut delete = self.tables.statement(
            "DELETE FROM {by}id WHERE group_id = ? AND id = ? AND state <> 'done'
             RETURNING state = 'dead', iif(state IN ('waiting', 'leased'), key, NULL)",
        )?;
        let deleted = delete.query_row(params![self.id, id], |row| row.try_into()).optional()?;
        let Some((is_dead, freed)): Option<(bool, Option<String>)> = deleted else {
            return Ok(vec![]);
        };
        self.unblock(freed.as_deref())?;
        self.count_purged(1, is_dead)
    }

    pub(super) fn discard(&self, positions: &[i64]) -> Result<Vec<Row>> {
        let delete = "DELETE FROM {by}due
                       WHERE group_id = ? AND state = 'dead' AND due IS NULL AND position = ?";
        let counts = positions.iter().map(|it| self.tables.execute(delete, [self.id, *it]));
        let total = counts.sum::<Result<_>>()?;
        self.count_cause("discarded", total)?;
        self.count_purged(total, true)
    }

    pub(super) fn expire(&self, receipts: &[Receipt]) -> Result<Vec<Row>> {
        let mut delete =
            self.tables.statement(&format!("DELETE FROM {{messages}} {IS_HELD} RETURNING key"))?;
        let mut held = Vec::new();
        for (handle, token) in receipts.iter().map(columns) {
            let deleted =
                delete.query_row([handle, token, self.id], |row| row.get(0)).optional()?;
            let Some(key): Option<Option<String>> = deleted else { continue };
            self.unblock(key.as_deref())?;
            held.push(numbers([handle, token]));
        }

        self.count_cause("expired", held.len() as i64)?;
        self.count_purged(held.len() as i64, false).map(|_| held)
    }

    /// The offered message of the key goes last, so that no replaced one is offered.
    ///
    /// With a `slack`, the message takes over the earliest `ready_at` of those that it replaces,
    /// and is due at most that much later.
    fn purge_replaced(&self, by_id: &str, slack: Option<Duration>, limit: i64) -> Result<i64> {
        let Self { tables, id: group } = self;
        let mut find = tables.statement(
            "SELECT key, position FROM {by}id WHERE group_id = ? AND id = ? AND state = 'blocked'",
        )?;
        let own = find.query_row(params![group, by_id], |row| row.try_into()).optional()?;
        let Some((key, position)): Option<(String, i64)> = own else { return Ok(0) };
        let mut select = tables.statement(
            "SELECT handle, id, ready_at, state = 'waiting' FROM {by}key
              WHERE group_id = ? AND key = ? AND state <> 'dead' AND state <> 'done'
                AND state <> 'leased' AND position < ? ORDER BY position DESC LIMIT ?",
        )?;
        let earlier =
            select.query_map(params![group, key, position, limit], |row| row.try_into())?;
        let earlier: Vec<(i64, Option<String>, i64, bool)> = earlier.collect::<Result<_>>()?;
        if let Some((slack, first)) =
            slack.zip(earlier.iter().map(|(_, _, ready_at, _)| *ready_at).min())
        {
            let update = "UPDATE {by}id SET ready_at = min(ready_at, ?1),
                                 due = min(due, min(ready_at, ?1) + ?2)
                           WHERE group_id = ?3 AND id = ?4";
            tables.execute(update, params![first, microseconds(slack), group, by_id])?;
        }
        let keep_id = "UPDATE {messages} SET state = 'done', due = ?, headers = '', body = x''
                        WHERE handle = ?";
        let kept_until = tables.now + microseconds(REPLACED_RETENTION);
        let mut total = 0;
        for (handle, id, ..) in &earlier {
            total += match id.as_deref().is_none_or(Message::is_generated_id) {
                true => tables.execute("DELETE FROM {messages} WHERE handle = ?", [handle])?,
                false => tables.execute(keep_id, [kept_until, *handle])?,
            };
        }
        self.unblock(earlier.iter().any(|(.., is_offered)| *is_offered).then_some(&key))?;
        self.count_cause("replaced", total)?;
        self.count_purged(total, false).map(|_| total)
    }

    fn count_cause(&self, column: &str, count: i64) -> Result<()> {
        let add = format!("UPDATE {{groups}} SET {column} = {column} + ? WHERE id = ?");
        self.tables.execute(&add, [count, self.id]).map(drop)
    }

    fn count_purged(&self, total: i64, are_dead: bool) -> Result<Vec<Row>> {
        let add = "UPDATE {groups} SET purged = purged + ?1, dead = dead - ?1 * ?2 WHERE id = ?3";
        self.tables.execute(add, [total, are_dead.into(), self.id]).map(|_| vec![numbers([total])])
    }
}
