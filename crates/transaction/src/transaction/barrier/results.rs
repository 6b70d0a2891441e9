//! The statements that keep the result of a call for its repeats, and that prune both tables.
//!
//! A result is JSON. It travels in hexadecimal, because a connection takes no arguments.

use std::time::Duration;

use super::Barrier;
use crate::transaction::dialect::{
    BARRIER_POSTDATING_DAYS, DELETE_BATCH_SIZE, MARKER_TABLE, marker_table_sql,
};
use crate::transaction::{Connection, Dialect, StatementError};

const RESULT_TABLE: &str = "althing_call_results";
const DAY: Duration = Duration::from_hours(24);
/// The dates of MySQL begin in 1970.
const AGE_MAX: Duration = Duration::from_hours(50 * 365 * 24);

pub(super) const fn schema(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => concat!(
            marker_table_sql!(Postgres),
            "; CREATE TABLE IF NOT EXISTS althing_call_results (\
             id varchar(120) PRIMARY KEY, result bytea NOT NULL, \
             written timestamptz NOT NULL DEFAULT now()); \
             CREATE INDEX IF NOT EXISTS althing_call_results_written \
             ON althing_call_results (written)"
        ),
        Dialect::MySql => concat!(
            marker_table_sql!(MySql),
            "; CREATE TABLE IF NOT EXISTS althing_call_results (\
             id VARCHAR(120) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY, \
             result LONGBLOB NOT NULL, \
             written TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, INDEX (written)) \
             ENGINE=InnoDB"
        ),
        Dialect::Sqlite => concat!(
            marker_table_sql!(Sqlite),
            "; CREATE TABLE IF NOT EXISTS althing_call_results (\
             id TEXT PRIMARY KEY, result BLOB NOT NULL, \
             written TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP); \
             CREATE INDEX IF NOT EXISTS althing_call_results_written \
             ON althing_call_results (written)"
        ),
    }
}

#[doc(hidden)]
impl Barrier {
    /// Returns the statement that stores a result, unless that is `null`.
    pub fn result_insert(&self, dialect: Dialect, json: &str) -> Option<String> {
        let hex = hex::encode(json);
        let bytes = match dialect {
            Dialect::Postgres => format!("decode('{hex}', 'hex')"),
            Dialect::MySql | Dialect::Sqlite => format!("X'{hex}'"),
        };
        let row = self.row(&self.operation);
        (json != "null")
            .then(|| format!("INSERT INTO {RESULT_TABLE} (id, result) VALUES ('{row}', {bytes})"))
    }

    /// Returns the query for [`Self::parse_result`]. It also runs after the work, to show that the
    /// transaction still stands: PostgreSQL answers the commit of a failed one without an error.
    pub fn result_query(&self, dialect: Dialect) -> String {
        let hex = match dialect {
            Dialect::Postgres => "encode(result, 'hex')",
            Dialect::MySql | Dialect::Sqlite => "hex(result)",
        };
        let row = self.row(&self.operation);
        format!(
            "SELECT coalesce({hex}, '') FROM {MARKER_TABLE} LEFT JOIN {RESULT_TABLE} USING (id) \
             WHERE id = '{row}'"
        )
    }

    /// Takes the one value that the query has found, and returns the JSON.
    pub fn parse_result(found: Option<&str>) -> Result<Vec<u8>, StatementError> {
        match found {
            Some("") => Ok(b"null".to_vec()),
            Some(digits) => hex::decode(digits).map_err(unusable_error),
            None => {
                let message = "the transaction of the call was rolled back, or is out of date";
                Err(StatementError { code: None, message: message.to_owned() })
            }
        }
    }

    /// Returns the statements that delete one batch of old results, and one of old calls.
    pub fn prunings(dialect: Dialect, age: Duration) -> Result<[String; 2], StatementError> {
        if age < DAY {
            let message = "the age must be a day or more, because an undo needs its step's record";
            return Err(StatementError { code: None, message: message.to_owned() });
        }

        let seconds = -age.min(AGE_MAX).as_secs().cast_signed();
        let postdating = (BARRIER_POSTDATING_DAYS * DAY).as_secs().cast_signed();
        Ok([
            delete_batch_sql(dialect, RESULT_TABLE, seconds),
            delete_batch_sql(dialect, MARKER_TABLE, seconds + postdating),
        ])
    }
}

pub(super) async fn delete_in_batches<C: Connection>(
    connection: &mut C,
    delete: &str,
) -> Result<u64, StatementError> {
    let counting = match C::DIALECT {
        Dialect::Postgres => {
            format!("WITH gone AS ({delete} RETURNING 1) SELECT count(*) FROM gone")
        }
        Dialect::MySql => format!("{delete}; SELECT ROW_COUNT()"),
        Dialect::Sqlite => format!("{delete}; SELECT changes()"),
    };

    let mut total = 0;
    loop {
        let rows = connection.run(&counting).await?;
        match rows.concat().first().and_then(|count| count.parse::<u64>().ok()) {
            Some(count @ 1..) => total += count,
            _ => return Ok(total),
        }
    }
}

pub(super) fn unusable_error(cause: impl std::fmt::Display) -> StatementError {
    let message = format!("the result of the call does not fit JSON or its type: {cause}");
    StatementError { code: None, message }
}

/// Deletes calls that are dated before now plus `seconds`. The markers of two-phase commit stay,
/// whose IDs have no slash.
fn delete_batch_sql(dialect: Dialect, table: &str, seconds: i64) -> String {
    let is_old_call = match dialect {
        Dialect::Postgres => {
            format!("written < now() + interval '{seconds} seconds' AND strpos(id, '/') > 0")
        }
        Dialect::MySql => {
            format!("written < NOW() + INTERVAL {seconds} SECOND AND instr(id, '/') > 0")
        }
        Dialect::Sqlite => {
            format!("written < datetime('now', '{seconds} seconds') AND instr(id, '/') > 0")
        }
    };
    // MySQL takes a limit only in a derived table.
    let batch = format!("SELECT id FROM {table} WHERE {is_old_call} LIMIT {DELETE_BATCH_SIZE}");
    format!("DELETE FROM {table} WHERE id IN (SELECT id FROM ({batch}) batch)")
}
