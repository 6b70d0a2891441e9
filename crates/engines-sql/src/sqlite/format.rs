//! The format number of each set of tables. SQLite's own `user_version` belongs to the application.

use althing_engine_api::support::format::Format;
use rusqlite::{Connection, OptionalExtension as _, Result};

/// The name of a set of tables, and its format.
pub(super) type Part = (&'static str, Format);

pub(super) const LOCKS: Part = ("locks", Format { subject: "the schema of locks in", number: 1 });
pub(super) const QUEUES: Part =
    ("queues", Format { subject: "the schema of queues in", number: 4 });

/// Returns `None` if the file has no number for the part.
pub(super) fn read(connection: &Connection, prefix: &str, (name, _): Part) -> Result<Option<u32>> {
    let table = format!("{prefix}_formats");
    if !connection.table_exists(None, table.as_str())? {
        return Ok(None);
    }
    let query = format!("SELECT format FROM {table} WHERE part = ?");
    connection.query_row(&query, [name], |row| row.get(0)).optional()
}

pub(super) fn write(connection: &Connection, prefix: &str, (name, format): Part) -> Result<()> {
    connection.execute_batch(&format!(
        "CREATE TABLE IF NOT EXISTS {prefix}_formats (
           part TEXT PRIMARY KEY, format INTEGER NOT NULL) STRICT, WITHOUT ROWID;
         INSERT OR REPLACE INTO {prefix}_formats VALUES ('{name}', {})",
        format.number
    ))
}
