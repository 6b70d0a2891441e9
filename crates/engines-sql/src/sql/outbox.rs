//! The outbox table in an application's database, as its relays and operators use it.
//!
//! A relay keeps no cursor. It reads the oldest rows and deletes exactly those, so it also finds a
//! row whose transaction commits after that of a later row.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, Message};
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;

use super::migrations::if_busy;
use super::outbox_row::read_content;
use super::{Driver, Effect, Lane, Pool, Row, Subscription, Value};

/// The channel of PostgreSQL on which a notification wakes the relays.
pub const CHANNEL: &str = "althing_outbox";

/// The outbox of one database.
#[derive(Clone, Debug)]
pub struct Table {
    pub(crate) database: Arc<dyn Statements>,
    pub(crate) dialect: Dialect,
    /// The header that a row needs in order to be read.
    pub(crate) store_header: Option<String>,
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

/// The queues whose rows a relay reads. Their names are valid.
#[derive(Clone, Copy, Debug)]
pub enum Selection<'a> {
    /// All but these.
    Except(&'a [&'a str]),
    /// One queue, and at most this number of its rows.
    Only(&'a str, usize),
}

/// The notifications of one outbox.
#[derive(Debug)]
pub struct Notifications(Subscription);

impl Notifications {
    /// Waits for the next notification. Returns immediately if one has arrived since the last call.
    pub async fn next(&self) {
        self.0.woken().await;
    }

    /// Returns whether notifications currently arrive.
    pub fn are_arriving(&self) -> bool {
        self.0.is_notified()
    }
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The name of the queue.
    pub queue: String,
    /// The number of rows that wait for a relay.
    pub pending: u64,
    /// The age of the oldest pending row.
    pub oldest: Option<Duration>,
    /// The number of rows that were set aside.
    pub refused: u64,
    /// The reason for one of the rows that were set aside.
    pub reason: Option<String>,
    /// Each reason, with its number of rows.
    pub reasons: BTreeMap<String, u64>,
}

/// Runs single statements, each in its own transaction.
#[async_trait]
pub(crate) trait Statements: fmt::Debug + Send + Sync + 'static {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error>;

    /// Subscribes to [`CHANNEL`], if the database has notifications.
    fn listen(&self) -> Option<Subscription> {
        None
    }
}

#[async_trait]
impl<D: Driver> Statements for Arc<Pool<D>> {
    async fn run(&self, statement: String, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        let is_look = statement.trim_start().starts_with("SELECT");
        let effect = if is_look { Effect::Look } else { Effect::Change };
        self.query(statement, arguments, Lane::Ordinary(effect)).await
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

    /// Returns the statements that make every transaction with a new row wake the relays.
    ///
    /// # Errors
    /// Only PostgreSQL has notifications.
    pub fn trigger(self) -> Result<&'static str, Error> {
        let refused =
            || Error::new(ErrorKind::Unsupported, "only PostgreSQL can notify the relays");
        (self == Self::Postgres)
            .then_some(include_str!("../postgres/outbox_trigger.sql"))
            .ok_or_else(refused)
    }

    /// Returns a query that finds a row if the table forbids NULL in an optional column, and the
    /// statements that change that. None of them rewrites the table of PostgreSQL or SQLite.
    const fn migration(self) -> (&'static str, &'static [&'static str]) {
        match self {
            Self::Postgres => (
                "SELECT FROM pg_attribute WHERE attrelid = 'althing_outbox'::regclass
                    AND attname = 'delay_ms' AND attnotnull",
                &[
                    "SET LOCAL lock_timeout = '1s';
                   ALTER TABLE althing_outbox ALTER id DROP NOT NULL, ALTER delay_ms DROP NOT NULL",
                ],
            ),
            Self::MySql => (
                "SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE()
                    AND table_name = 'althing_outbox' AND column_name = 'delay_ms'
                    AND is_nullable = 'NO'",
                &[
                    "SET SESSION lock_wait_timeout = 1",
                    "ALTER TABLE althing_outbox
                     MODIFY id VARBINARY(255) DEFAULT (UUID()), MODIFY delay_ms BIGINT DEFAULT 0",
                ],
            ),
            Self::Sqlite => (
                "SELECT 1 FROM pragma_table_info('althing_outbox')
                  WHERE name = 'delay_ms' AND [notnull]",
                &[
                    "ALTER TABLE althing_outbox ALTER id DROP NOT NULL",
                    "ALTER TABLE althing_outbox ALTER delay_ms DROP NOT NULL",
                ],
            ),
        }
    }

    /// Returns the statement that writes a row.
    #[doc(hidden)]
    pub const fn insertion(self) -> &'static str {
        match self {
            Self::Postgres => {
                "INSERT INTO althing_outbox (queue, body, id, order_key, headers, delay_ms)
                 VALUES ($1, $2, $3, $4, $5, $6)"
            }
            Self::MySql | Self::Sqlite => {
                "INSERT INTO althing_outbox (queue, body, id, order_key, headers, delay_ms)
                 VALUES (?, ?, ?, ?, ?, ?)"
            }
        }
    }

    /// Stands for the only argument of a statement.
    pub(super) const fn placeholder(self) -> &'static str {
        if matches!(self, Self::Postgres) { "$1" } else { "?" }
    }

    /// Returns an expression for the microseconds since `time`.
    fn age(self, time: &str) -> String {
        match self {
            Self::Postgres => format!("(date_part('epoch', now() - {time}) * 1e6::float8)::bigint"),
            Self::MySql => format!("TIMESTAMPDIFF(MICROSECOND, {time}, UTC_TIMESTAMP(6))"),
            Self::Sqlite => {
                format!("CAST((julianday('now') - julianday({time})) * 86400e6 AS INTEGER)")
            }
        }
    }

    /// Returns the condition for the rows of `selection` with this `header`, and their limit.
    pub(super) fn condition(
        self,
        selection: Selection<'_>,
        header: Option<&str>,
    ) -> (String, usize) {
        let quote = |name: &str| format!("'{}'", name.replace(['\'', '\\'], ""));
        let (is_wanted, rows) = match selection {
            Selection::Except([]) => ("refusal IS NULL".to_owned(), BATCH_MESSAGES_MAX),
            Selection::Except(names) => {
                let names = names.iter().map(|it| quote(it)).collect::<Vec<_>>().join(",");
                (format!("refusal IS NULL AND queue NOT IN ({names})"), BATCH_MESSAGES_MAX)
            }
            Selection::Only(name, rows) => {
                (format!("refusal IS NULL AND queue = {}", quote(name)), rows)
            }
        };
        let find = if self == Self::Postgres { "strpos" } else { "INSTR" };
        let has_header = header.map(|name| format!(" AND {find}(headers, {}) > 0", quote(name)));
        (is_wanted + &has_header.unwrap_or_default(), rows)
    }

    /// Returns the query for the oldest rows of a share, whose arguments are its count and index.
    /// On PostgreSQL, a third one lists rows to leave out.
    fn select_oldest(self, selection: Selection<'_>, header: Option<&str>) -> String {
        let bytes = BATCH_BYTES_MAX;
        let age = self.age("created_at");
        let (is_wanted, rows) = self.condition(selection, header);
        let (delay, created) = match self {
            // `extract` computes in decimal, which is slow, and only a row without an ID needs it.
            Self::Postgres => (
                "delay_ms",
                "CASE WHEN COALESCE(id, '') = ''
                      THEN (extract(epoch FROM created_at) * 1000)::bigint END",
            ),
            Self::MySql => {
                ("delay_ms", "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', created_at) DIV 1000")
            }
            // A column of SQLite holds values of any type.
            Self::Sqlite => (
                "iif(typeof(delay_ms) = 'real', CAST(delay_ms AS INTEGER), nullif(delay_ms, ''))",
                "CAST(unixepoch(created_at, 'subsec') * 1000 AS INTEGER)",
            ),
        };
        let size = match self {
            Self::MySql => "LENGTH(body) + COALESCE(LENGTH(headers), 0)",
            _ => "octet_length(body) + COALESCE(octet_length(headers), 0)",
        };
        let (filter, body) = match self {
            // The filter ends in `<> 0` because, without statistics, the planner assumes that few
            // rows pass `=`. It would then sort the whole table for each batch.
            Self::Postgres => {
                let part = "COALESCE(abs(hashtext(NULLIF(order_key, ''))::bigint), seq) % $1";
                // Uses `NOT IN`, because `<> ALL` scans the array for each row before version 15.
                let is_new = "seq NOT IN (SELECT unnest($3))";
                let is_own = format!("({is_wanted} AND {part} = $2 AND {is_new})::int <> 0");
                // The condition of the index `althing_outbox_pending`.
                (format!("(refusal IS NULL)::int <> 0 AND {is_own}"), "body")
            }
            Self::MySql => (
                format!("{is_wanted} AND COALESCE(CRC32(NULLIF(order_key, '')), seq) % ? = ?"),
                "body",
            ),
            // Share 0 gets all rows, because one relay keeps up with SQLite's single writer.
            Self::Sqlite => (format!("{is_wanted} AND ? > 0 AND ? = 0"), "CAST(body AS BLOB)"),
        };
        // MySQL joins the bodies last, or it would copy them into a temporary table on disk.
        let (columns, index, join) = match self {
            Self::MySql => (
                "seq AS found",
                "FORCE INDEX (PRIMARY)",
                "STRAIGHT_JOIN althing_outbox FORCE INDEX (PRIMARY) ON seq = found",
            ),
            _ => ("seq AS found, althing_outbox.*", "", ""),
        };
        format!(
            "SELECT seq, {age}, size, queue, id, order_key, {delay},
                    CASE WHEN size <= {bytes} THEN headers END,
                    CASE WHEN size <= {bytes} THEN {body} END, {created}
               FROM (SELECT oldest.*,
                            SUM(size) OVER (ORDER BY found ROWS UNBOUNDED PRECEDING) AS total
                       FROM (SELECT {columns}, {size} AS size FROM althing_outbox {index}
                              WHERE {filter} ORDER BY seq LIMIT {rows}) oldest) measured {join}
              WHERE total - size < {bytes}"
        )
    }
}

impl Table {
    /// Runs [`Dialect::schema`], and allows NULL in the optional columns of an older table.
    ///
    /// # Errors
    /// The database fails a statement. This holds for every method of this type.
    pub async fn create(&self) -> Result<(), Error> {
        for statement in self.dialect.schema().split_terminator(";\n") {
            self.database.run(statement.to_owned(), Vec::new()).await.map_err(if_busy)?;
        }
        let (find, statements) = self.dialect.migration();
        if !self.database.run(find.to_owned(), Vec::new()).await?.is_empty() {
            for statement in statements {
                self.database.run((*statement).to_owned(), Vec::new()).await.map_err(if_busy)?;
            }
        }
        Ok(())
    }

    /// Creates the trigger by which every transaction that writes a row wakes the relays.
    ///
    /// # Errors
    /// The database is not PostgreSQL. See also [`Self::create`].
    pub async fn create_trigger(&self) -> Result<(), Error> {
        self.database.run(self.dialect.trigger()?.to_owned(), Vec::new()).await.map(drop)
    }

    /// Returns whether the table has the enabled trigger that wakes the relays.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn has_trigger(&self) -> Result<bool, Error> {
        let query = "SELECT FROM pg_trigger WHERE tgrelid = 'althing_outbox'::regclass
                        AND tgname = 'althing_outbox_notify' AND tgenabled <> 'D'";
        Ok(self.dialect == Dialect::Postgres
            && !self.run(query.to_owned(), Vec::new()).await?.is_empty())
    }

    /// Listens to [`CHANNEL`] if the database has notifications.
    pub fn listen(&self) -> Option<Notifications> {
        self.database.listen().map(Notifications)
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

    /// Returns whether the table exists, without an error in the server's log.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn exists(&self) -> Result<bool, Error> {
        let query = match self.dialect {
            Dialect::Postgres => "SELECT 'yes' WHERE to_regclass('althing_outbox') IS NOT NULL",
            Dialect::MySql => {
                "SELECT 1 FROM information_schema.TABLES
                  WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'althing_outbox'"
            }
            Dialect::Sqlite => "SELECT 1 FROM sqlite_schema WHERE name = 'althing_outbox'",
        };
        Ok(!self.run(query.to_owned(), Vec::new()).await?.is_empty())
    }

    /// Returns one batch of the oldest rows of `share`, in order.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn oldest(
        &self,
        share: Share,
        selection: Selection<'_>,
    ) -> Result<Vec<Pending>, Error> {
        self.read(share, selection, Vec::new()).await
    }

    /// Returns what [`Self::oldest`] would return if the rows `sending` were deleted, or `None` on
    /// a database other than PostgreSQL.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn following(
        &self,
        share: Share,
        selection: Selection<'_>,
        sending: Vec<i64>,
    ) -> Result<Option<Vec<Pending>>, Error> {
        match self.dialect {
            Dialect::Postgres => self.read(share, selection, sending).await.map(Some),
            Dialect::MySql | Dialect::Sqlite => Ok(None),
        }
    }

    async fn read(
        &self,
        share: Share,
        selection: Selection<'_>,
        left_out: Vec<i64>,
    ) -> Result<Vec<Pending>, Error> {
        let mut arguments = vec![i64::from(share.count).into(), i64::from(share.index).into()];
        arguments.extend((self.dialect == Dialect::Postgres).then_some(Value::Numbers(left_out)));
        let rows = self
            .run(self.dialect.select_oldest(selection, self.store_header.as_deref()), arguments)
            .await?;
        let pending = |mut row: Row| {
            let sequence = row.number(0)?;
            let age = row.duration(1).unwrap_or_default();
            Ok(Pending { sequence, age, content: read_content(&mut row) })
        };
        let mut rows = rows.into_iter().map(pending).collect::<Result<Vec<_>, Error>>()?;
        rows.sort_by_key(|row| row.sequence);
        Ok(rows)
    }

    /// Returns the number of the newest row if it is above `mark`, and reads no older row.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn newest_after(&self, mark: i64) -> Result<Option<i64>, Error> {
        let placeholder = self.dialect.placeholder();
        let query = format!(
            "SELECT seq FROM althing_outbox WHERE seq > {placeholder} ORDER BY seq DESC LIMIT 1"
        );
        self.run(query, vec![mark.into()]).await?.first().map(|row| row.number(0)).transpose()
    }

    /// Deletes exactly these rows.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn delete(&self, sequences: &[i64]) -> Result<(), Error> {
        if sequences.is_empty() {
            return Ok(());
        }
        let list = || sequences.iter().map(i64::to_string).collect::<Vec<_>>().join(",");
        let mut arguments = Vec::new();
        let statement = match self.dialect {
            Dialect::Postgres => {
                arguments.push(Value::Numbers(sequences.to_vec()));
                "DELETE FROM althing_outbox WHERE seq = ANY ($1)".to_owned()
            }
            // Forces primary key lookups, because a scan would block on uncommitted rows.
            Dialect::MySql => format!(
                "DELETE althing_outbox
                   FROM JSON_TABLE('[{}]', '$[*]' COLUMNS (sent BIGINT PATH '$')) j
                   STRAIGHT_JOIN althing_outbox FORCE INDEX (PRIMARY) ON seq = sent",
                list()
            ),
            Dialect::Sqlite => format!("DELETE FROM althing_outbox WHERE seq IN ({})", list()),
        };
        self.run(statement, arguments).await.map(drop)
    }

    /// Keeps a row from the relays, and records why.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub async fn set_aside(&self, sequence: i64, reason: &str) -> Result<(), Error> {
        let placeholder = self.dialect.placeholder();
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
        let age = self.dialect.age("MIN(created_at)");
        // MySQL returns numbers as text unless the query has an argument.
        let placeholder = self.dialect.placeholder();
        let query = format!(
            "SELECT queue, refusal, COUNT(*), {age} FROM althing_outbox WHERE {placeholder}
              GROUP BY queue, refusal"
        );
        let mut backlogs = BTreeMap::new();
        for row in self.run(query, vec![Value::Flag(true)]).await? {
            let queue = row.text(0).unwrap_or_default();
            let count = row.count(2)?;
            let backlog = backlogs
                .entry(queue.clone())
                .or_insert_with(|| Backlog { queue, ..Backlog::default() });
            match row.optional_text(1)? {
                None => (backlog.pending, backlog.oldest) = (count, row.duration(3).ok()),
                Some(reason) => {
                    backlog.refused += count;
                    backlog.reason = backlog.reason.take().max(Some(reason.clone()));
                    backlog.reasons.insert(reason, count);
                }
            }
        }
        Ok(backlogs.into_values().collect())
    }

    /// Replaces the engine's hints, which concern its own tables.
    pub(super) async fn run(
        &self,
        statement: String,
        arguments: Vec<Value>,
    ) -> Result<Vec<Row>, Error> {
        self.database.run(statement, arguments).await.map_err(|error| {
            let mut tables = ["althing_outbox", "althing_inbox"].into_iter();
            let Some(table) = tables.find(|it| error.message().contains(it)) else { return error };
            match error.kind() {
                ErrorKind::Server => error.with_hint("create the table with `althing outbox init`"),
                ErrorKind::Denied => {
                    error.with_hint(format!("grant SELECT, UPDATE and DELETE on the table {table}"))
                }
                _ => error,
            }
        })
    }
}
