//! The outbox table in an application's database, as its relays and operators use it.
//!
//! A relay keeps no cursor. It reads the oldest rows and deletes exactly those, so it also finds a
//! row whose transaction commits after that of a later row.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, GroupName, Message};
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;

use super::{Driver, Pool, Row, Value};

/// The outbox of one database.
#[derive(Clone, Debug)]
pub struct Table {
    pub(crate) database: Arc<dyn Statements>,
    pub(crate) dialect: Dialect,
}

/// The kind of database that holds an outbox or an inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// MySQL and MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

/// One of several disjoint parts of an outbox. All rows with one key are in the same part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// The number of this part, from 0.
    pub index: u32,
    /// The number of parts.
    pub count: u32,
}

/// A row that waits for a relay.
#[derive(Debug)]
pub struct Pending {
    /// Identifies the row. Later rows have greater numbers.
    pub sequence: i64,
    /// The time since the row was written.
    pub age: Duration,
    /// The queue and the message, or why the row holds no valid message.
    pub content: Result<(String, Message), Error>,
}

/// The rows of an outbox for one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The name of the queue.
    pub queue: String,
    /// The number of rows that wait for a relay.
    pub pending: u64,
    /// The age of the oldest of them.
    pub oldest: Option<Duration>,
    /// The number of rows that were set aside.
    pub refused: u64,
    /// The reason for one of them.
    pub reason: Option<String>,
}

/// Runs single statements, each in its own transaction.
#[async_trait]
pub(crate) trait Statements: fmt::Debug + Send + Sync + 'static {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error>;
}

#[async_trait]
impl<D: Driver> Statements for Arc<Pool<D>> {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        self.query(statement, arguments, false).await
    }
}

impl Dialect {
    /// Returns the statements that create the tables of the outbox and the inbox if they are
    /// missing.
    pub const fn schema(self) -> &'static str {
        match self {
            Self::Postgres => include_str!("../postgres/outbox.sql"),
            Self::MySql => include_str!("../mysql/outbox.sql"),
            Self::Sqlite => include_str!("../sqlite/outbox.sql"),
        }
    }

    /// Returns an expression for the microseconds since `time`.
    fn age(self, time: &str) -> String {
        match self {
            Self::Postgres => format!("(extract(epoch FROM now() - {time}) * 1000000)::bigint"),
            Self::MySql => format!("TIMESTAMPDIFF(MICROSECOND, {time}, UTC_TIMESTAMP(6))"),
            Self::Sqlite => {
                format!("CAST((julianday('now') - julianday({time})) * 86400e6 AS INTEGER)")
            }
        }
    }

    /// Returns the query for the oldest rows of a share, whose arguments are its count and index.
    fn select_oldest(self) -> String {
        let (rows, bytes, age) = (BATCH_MESSAGES_MAX, BATCH_BYTES_MAX, self.age("created_at"));
        let size = match self {
            Self::MySql => "LENGTH(body) + COALESCE(LENGTH(headers), 0)",
            _ => "octet_length(body) + COALESCE(octet_length(headers), 0)",
        };
        let (filter, body) = match self {
            // Without statistics, the planner assumes that most rows pass `<>` and few pass `=`.
            // With few, it would sort the whole table for each batch.
            Self::Postgres => (
                "(refusal IS NULL
                  AND COALESCE(abs(hashtext(order_key)::bigint), seq) % $1 = $2)::int <> 0",
                "body",
            ),
            Self::MySql => ("refusal IS NULL AND COALESCE(CRC32(order_key), seq) % ? = ?", "body"),
            // One relay keeps up with the one writer of a file, so the others stand by.
            Self::Sqlite => ("refusal IS NULL AND ? > 0 AND ? = 0", "CAST(body AS BLOB)"),
        };
        // MySQL would copy the bodies into a temporary table on disk.
        let (columns, index, join) = match self {
            Self::MySql => (
                "seq AS found",
                "FORCE INDEX (PRIMARY)",
                "STRAIGHT_JOIN althing_outbox FORCE INDEX (PRIMARY) ON seq = found",
            ),
            _ => ("seq AS found, althing_outbox.*", "", ""),
        };
        format!(
            "SELECT seq, {age}, size, queue, id, order_key, delay_ms,
                    CASE WHEN size <= {bytes} THEN headers END,
                    CASE WHEN size <= {bytes} THEN {body} END
               FROM (SELECT oldest.*, SUM(size) OVER (ORDER BY found) AS total
                       FROM (SELECT {columns}, {size} AS size FROM althing_outbox {index}
                              WHERE {filter} ORDER BY seq LIMIT {rows}) oldest) measured {join}
              WHERE total - size < {bytes}"
        )
    }
}

impl Table {
    /// Runs [`Dialect::schema`].
    ///
    /// # Errors
    /// The database fails a statement. This holds for every method of this type.
    pub async fn create(&self) -> Result<(), Error> {
        for statement in self.dialect.schema().split_terminator(";\n") {
            self.database.run(statement.to_owned(), Vec::new()).await?;
        }
        Ok(())
    }

    /// Checks that the table exists. Returns a name that no other outbox in the database has.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn identify(&self) -> Result<String, Error> {
        self.run("SELECT seq, refusal FROM althing_outbox LIMIT 0".to_owned(), Vec::new()).await?;
        if self.dialect != Dialect::Postgres {
            return Ok("althing_outbox".to_owned());
        }
        let query = "SELECT relnamespace::regnamespace::text || '.althing_outbox' FROM pg_class
                      WHERE oid = 'althing_outbox'::regclass";
        self.run(query.to_owned(), Vec::new()).await?.iter().map(|row| row.text(0)).collect()
    }

    /// Returns one batch of the oldest rows of `share`, in order.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn oldest(&self, share: Share) -> Result<Vec<Pending>, Error> {
        let arguments = [share.count, share.index].map(|number| Value::Number(number.into()));
        let rows = self.run(self.dialect.select_oldest(), arguments.into()).await?;
        let pending = |mut row: Row| {
            let (sequence, age) = (row.number(0)?, row.duration(1).unwrap_or_default());
            Ok(Pending { sequence, age, content: read_content(&mut row) })
        };
        let mut rows = rows.into_iter().map(pending).collect::<Result<Vec<_>, Error>>()?;
        rows.sort_by_key(|row| row.sequence);
        Ok(rows)
    }

    /// Deletes exactly these rows.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn delete(&self, sequences: &[i64]) -> Result<(), Error> {
        let list = sequences.iter().map(i64::to_string).collect::<Vec<_>>().join(",");
        let statement = match self.dialect {
            // A scan would wait for the rows of open transactions.
            Dialect::MySql => format!(
                "DELETE althing_outbox
                   FROM JSON_TABLE('[{list}]', '$[*]' COLUMNS (sent BIGINT PATH '$')) j
                   STRAIGHT_JOIN althing_outbox FORCE INDEX (PRIMARY) ON seq = sent"
            ),
            _ => format!("DELETE FROM althing_outbox WHERE seq IN ({list})"),
        };
        self.run(statement, Vec::new()).await.map(drop)
    }

    /// Keeps a row from the relays, and records why.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn set_aside(&self, sequence: i64, reason: &str) -> Result<(), Error> {
        let placeholder = if self.dialect == Dialect::Postgres { "$1" } else { "?" };
        let update = format!("UPDATE althing_outbox SET refusal = {placeholder} WHERE seq = ");
        let reason: String = reason.chars().filter(|it| *it != '\0').take(500).collect();
        self.run(format!("{update}{sequence}"), vec![reason.into()]).await.map(drop)
    }

    /// Offers the rows that were set aside to the relays again.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn retry(&self) -> Result<(), Error> {
        let update = "UPDATE althing_outbox SET refusal = NULL WHERE refusal IS NOT NULL";
        self.run(update.to_owned(), Vec::new()).await.map(drop)
    }

    /// Counts the rows of each queue. This reads the whole table.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn backlogs(&self) -> Result<Vec<Backlog>, Error> {
        let age = self.dialect.age("MIN(CASE WHEN refusal IS NULL THEN created_at END)");
        // MySQL returns numbers as text unless the query has an argument.
        let placeholder = if self.dialect == Dialect::Postgres { "$1" } else { "?" };
        let query = format!(
            "SELECT queue, COUNT(*) - COUNT(refusal), {age}, COUNT(refusal), MAX(refusal)
               FROM althing_outbox WHERE {placeholder} GROUP BY queue ORDER BY queue"
        );
        let backlog = |row: &Row| {
            Ok(Backlog {
                queue: row.text(0).unwrap_or_default(),
                pending: row.count(1)?,
                oldest: row.duration(2).ok(),
                refused: row.count(3)?,
                reason: row.optional_text(4)?,
            })
        };
        self.run(query, vec![Value::Flag(true)]).await?.iter().map(backlog).collect()
    }

    /// Replaces the engine's hints, which concern its own tables.
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        self.database.run(statement, arguments).await.map_err(|error| {
            let is_about_table = error.message().contains("althing_outbox");
            match error.kind() {
                ErrorKind::Server if is_about_table => {
                    error.with_hint("create the table with `althing outbox init`")
                }
                ErrorKind::Denied if is_about_table => {
                    error.with_hint("grant SELECT, UPDATE and DELETE on the table althing_outbox")
                }
                _ => error,
            }
        })
    }
}

/// Any program can write a row, so nothing in it is trusted.
fn read_content(row: &mut Row) -> Result<(String, Message), Error> {
    let invalid = |message: String| Error::new(ErrorKind::Input, message);
    let text = |column, name: &str| {
        row.optional_text(column).map_err(|_| invalid(format!("the column {name} is not UTF-8")))
    };
    let (queue, headers) = (text(3, "queue")?.unwrap_or_default(), text(7, "headers")?);
    let (id, key, headers) = (text(4, "id")?, text(5, "order_key")?, headers.unwrap_or_default());
    GroupName::new(&queue, GroupName::DEFAULT)?;
    if headers.lines().any(|line| !line.is_empty() && !line.contains(':')) {
        return Err(invalid("the headers are not lines of the form name:value".to_owned()));
    }
    let delay = row.count(6).map_err(|_| invalid("delay_ms is not a natural number".to_owned()))?;
    let body = row.take_bytes(8).map_err(|_| invalid("the message exceeds 4 MiB".to_owned()))?;
    // The delay runs from the time of writing.
    let delay = Duration::from_millis(delay).saturating_sub(row.duration(1).unwrap_or_default());
    let mut message = Message::new(body).with_encoded_headers(&headers).delay(delay);
    (message.id, message.key) = (id, key);
    Ok((queue, message))
}
