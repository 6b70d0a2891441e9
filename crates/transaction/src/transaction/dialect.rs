//! The SQL statements and error codes for two-phase commit in each database.
//!
//! Every branch that writes inserts a row, its *commit marker*, as part of its transaction. If a
//! database no longer lists a prepared branch, the marker distinguishes "already committed" from
//! "lost". A server restored from a backup, or a promoted standby that lagged, has neither the
//! branch nor its marker.

use althing_engine_api::{Error, ErrorKind};

use super::connection::StatementError;
use super::id::{BranchId, TransactionId};
use super::xid::{FORMAT_ID, XA_RECOVER_QUERY, Xid};

/// The table of commit markers, in the connection's default schema or database.
pub(super) const MARKER_TABLE: &str = "althing_transactions";

/// The definition of that table, as a literal, because the barrier's schema continues it.
macro_rules! marker_table_sql {
    (Postgres) => {
        "CREATE TABLE IF NOT EXISTS althing_transactions (\
         id varchar(120) PRIMARY KEY, outcome varchar(8) NOT NULL DEFAULT 'commit', \
         written timestamptz NOT NULL DEFAULT now()); \
         CREATE INDEX IF NOT EXISTS althing_transactions_written \
         ON althing_transactions (written)"
    };
    (MySql) => {
        "CREATE TABLE IF NOT EXISTS althing_transactions (\
         id VARCHAR(120) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY, \
         outcome VARCHAR(8) NOT NULL DEFAULT 'commit', session BIGINT UNSIGNED, \
         decider VARCHAR(24) CHARACTER SET ascii NOT NULL DEFAULT '', \
         written TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, INDEX (written)) \
         ENGINE=InnoDB"
    };
    (Sqlite) => {
        "CREATE TABLE IF NOT EXISTS althing_transactions (\
         id TEXT PRIMARY KEY, outcome TEXT NOT NULL DEFAULT 'commit', \
         written TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP) WITHOUT ROWID; \
         CREATE INDEX IF NOT EXISTS althing_transactions_written \
         ON althing_transactions (written)"
    };
}
pub(super) use marker_table_sql;

/// The rows of a barrier outlast commit markers by eleven months, because a compensation can arrive
/// for as long as it is retried.
pub(super) const BARRIER_POSTDATING_DAYS: u32 = 335;

/// The SQL dialect of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL, which uses `PREPARE TRANSACTION`.
    Postgres,
    /// MySQL and MariaDB, which use `XA`.
    MySql,
    /// SQLite, which cannot prepare transactions.
    Sqlite,
}

/// SQLSTATE for an unknown prepared statement: the application has reset the session.
pub(super) const SQLSTATE_SESSION_RESET: &str = "26000";

pub(super) const SQLSTATE_NO_PRIVILEGE: &str = "42501";

/// Makes a PostgreSQL transaction wait for the disk, and only briefly for a lock.
pub(super) const POSTGRES_DURABLE_WRITE: &str = "SET LOCAL lock_timeout = '4s'; \
    SELECT 1 WHERE CASE current_setting('synchronous_commit') \
    WHEN 'off' THEN set_config('synchronous_commit', 'on', true) = '' END";

/// Maximum markers deleted per statement, so that inserts are not blocked for long.
pub(super) const DELETE_BATCH_SIZE: usize = 1000;

/// Hint for a transaction that writes to several participants that cannot prepare.
pub(super) const ONE_UNPREPARED_WRITER_HINT: &str =
    "a transaction can write to at most one participant that cannot prepare";

impl Dialect {
    /// Initializes a dedicated PostgreSQL session. The statements fail in any other session.
    pub(super) fn init_dedicated_session_sql(self) -> String {
        format!(
            "SELECT current_setting('althing.session'); \
             PREPARE althing_witness(text) AS INSERT INTO {MARKER_TABLE} (id) VALUES ({})",
            marker_expression("$1", true)
        )
    }

    /// Begins a read-write branch.
    ///
    /// The PostgreSQL setting and the SQLite savepoint end with the transaction, so they show later
    /// whether the application has ended it. `DEFERRABLE` serves the same purpose: it has no effect
    /// on a read-write transaction and costs less than a setting. However, it survives `COMMIT AND
    /// CHAIN`.
    pub(super) fn begin_sql(self, branch: &BranchId, is_dedicated: bool) -> String {
        match self {
            Self::Postgres if is_dedicated => "BEGIN READ WRITE, DEFERRABLE".to_owned(),
            Self::Postgres => "BEGIN; SET LOCAL althing.branch = 'open'".to_owned(),
            Self::MySql => format!("XA START {}", xid_literal(branch)),
            // Other branches depend on this commit, so `extra` also syncs the directory.
            Self::Sqlite => {
                "PRAGMA synchronous = extra; BEGIN IMMEDIATE; SAVEPOINT althing".to_owned()
            }
        }
    }

    /// Begins a read-only branch.
    pub(super) const fn begin_read_only_sql(self) -> &'static str {
        match self {
            Self::Postgres => "BEGIN READ ONLY",
            Self::MySql => "START TRANSACTION READ ONLY",
            Self::Sqlite => "PRAGMA query_only = on; BEGIN",
        }
    }

    /// Ends a read-only branch.
    pub(super) const fn end_read_only_sql(self) -> &'static str {
        match self {
            Self::Postgres | Self::MySql => "COMMIT",
            Self::Sqlite => "PRAGMA query_only = off; COMMIT",
        }
    }

    /// Inserts the commit marker and prepares the branch.
    ///
    /// The insert comes first, in the same request. In a failed transaction, PostgreSQL's `PREPARE
    /// TRANSACTION` rolls back but reports success; the insert fails there instead. The insert also
    /// fails if the application has ended the transaction: the marker is then NULL, or the session
    /// is read-only.
    pub(super) fn prepare_sql(self, branch: &BranchId, is_dedicated: bool) -> String {
        let marker = self.insert_marker_sql(branch, &branch.marker(), is_dedicated);
        match self {
            Self::Postgres => format!("{marker}; PREPARE TRANSACTION '{}'", branch.gid()),
            Self::MySql => format!("{marker}; XA END {0}; XA PREPARE {0}", xid_literal(branch)),
            Self::Sqlite => unreachable!("it is never asked to prepare"),
        }
    }

    /// Inserts the last agent's commit marker and commits in one phase.
    pub(super) fn commit_as_last_agent_sql(self, branch: &BranchId, is_dedicated: bool) -> String {
        let marker =
            self.insert_marker_sql(branch, &branch.transaction.last_agent_marker(), is_dedicated);
        match self {
            Self::Postgres => format!("{marker}; COMMIT"),
            Self::MySql => {
                format!("{marker}; XA END {0}; XA COMMIT {0} ONE PHASE", xid_literal(branch))
            }
            Self::Sqlite => format!("RELEASE althing; {marker}; COMMIT"),
        }
    }

    fn insert_marker_sql(self, branch: &BranchId, marker: &str, is_dedicated: bool) -> String {
        match self {
            Self::Postgres if is_dedicated => format!("EXECUTE althing_witness('{marker}')"),
            Self::Postgres => {
                let marker = marker_expression(&format!("'{marker}'"), false);
                format!("INSERT INTO {MARKER_TABLE} (id) VALUES ({marker})")
            }
            Self::MySql => format!(
                "INSERT INTO {MARKER_TABLE} (id, session, decider) \
                 VALUES ('{marker}', CONNECTION_ID(), '{}')",
                branch.decider.as_deref().unwrap_or_default()
            ),
            Self::Sqlite => format!("INSERT INTO {MARKER_TABLE} (id) VALUES ('{marker}')"),
        }
    }

    /// Queries the decider of a prepared MySQL branch, and the session that prepared it, which may
    /// have to be killed. An XA name is fixed before the decider is known, so only the uncommitted
    /// marker row has it. Returns `None` for other dialects: PostgreSQL has the decider in the
    /// branch name.
    pub(super) fn select_decider_sql(self, branch: &BranchId) -> Option<String> {
        let marker = branch.marker();
        (self == Self::MySql).then(|| {
            format!(
                "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
                 SELECT decider, session FROM {MARKER_TABLE} WHERE id = '{marker}'"
            )
        })
    }

    /// Commits or rolls back a prepared branch.
    pub(super) fn finish_prepared_sql(self, branch: &BranchId, is_commit: bool) -> String {
        let verb = if is_commit { "COMMIT" } else { "ROLLBACK" };
        match self {
            Self::Postgres => format!("{verb} PREPARED {}", postgres_literal(&branch.gid())),
            Self::MySql => format!("XA {verb} {}", xid_literal(branch)),
            // SQLite has no prepared branches. This fails with the code that means "not found".
            Self::Sqlite => "ROLLBACK".to_owned(),
        }
    }

    /// Rolls back an unprepared branch. Run the statements separately, because the first may fail.
    pub(super) fn rollback_sql(self, branch: &BranchId) -> Vec<String> {
        match self {
            Self::Postgres | Self::Sqlite => vec!["ROLLBACK".to_owned()],
            Self::MySql => {
                vec![
                    format!("XA END {}", xid_literal(branch)),
                    format!("XA ROLLBACK {}", xid_literal(branch)),
                ]
            }
        }
    }

    /// Lists the settings that let a machine crash undo a prepared or committed branch.
    pub(super) const fn list_non_durable_settings_sql(self) -> &'static str {
        match self {
            Self::Postgres => {
                "SELECT name FROM pg_settings WHERE name = 'fsync' AND setting = 'off'"
            }
            Self::MySql => {
                "SELECT 'innodb_flush_log_at_trx_commit' FROM DUAL \
                 WHERE @@innodb_flush_log_at_trx_commit NOT IN (1, 3) \
                 UNION SELECT 'sync_binlog' FROM DUAL WHERE @@log_bin AND @@sync_binlog <> 1"
            }
            // Each branch sets `synchronous` itself.
            Self::Sqlite => "SELECT '' WHERE false",
        }
    }

    /// Selects a row if the server is not a primary.
    pub(super) const fn is_replica_sql(self) -> &'static str {
        match self {
            Self::Postgres => "SELECT 1 WHERE pg_is_in_recovery()",
            Self::MySql => "SELECT 1 FROM DUAL WHERE CONCAT(@@read_only) NOT IN ('0', 'OFF')",
            Self::Sqlite => "SELECT '' WHERE false",
        }
    }

    /// Lists all prepared transactions. PostgreSQL's list is filtered to the current database,
    /// because a session cannot resolve those of other databases.
    pub(super) const fn list_prepared_sql(self) -> &'static str {
        match self {
            Self::Postgres => {
                "SELECT gid, floor(1000 * extract(epoch FROM clock_timestamp() - prepared)) \
                 FROM pg_prepared_xacts WHERE database = current_database()"
            }
            Self::MySql => XA_RECOVER_QUERY,
            Self::Sqlite => "SELECT '' WHERE false",
        }
    }

    /// Parses a row of `list_prepared_sql` into the branch ID (or the raw name, if another program
    /// prepared it) and its age in milliseconds, if known.
    pub(super) fn parse_prepared(self, row: &[String]) -> (Result<BranchId, String>, Option<u64>) {
        let column = |index: usize| row.get(index).map_or("", String::as_str);
        match self {
            Self::Postgres | Self::Sqlite => {
                let branch = BranchId::parse(column(0)).ok_or_else(|| column(0).to_owned());
                (branch, column(1).parse().ok())
            }
            Self::MySql => match Xid::parse(row) {
                Some(xid) => (xid.branch().ok_or_else(|| xid.to_string()), None),
                None => (Err(column(3).to_owned()), None),
            },
        }
    }

    /// Selects one of these commit markers, if any exists.
    pub(super) fn find_marker_sql(self, markers: &[String]) -> String {
        let names = markers.join("', '");
        let select = format!(
            "SELECT id FROM {MARKER_TABLE} WHERE id IN ('{names}') AND outcome = 'commit' LIMIT 1"
        );
        match self {
            Self::Postgres | Self::Sqlite => select,
            // With READ UNCOMMITTED as the default, markers of prepared branches would show.
            Self::MySql => format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {select}"),
        }
    }

    /// Inserts an abort marker, which prevents the last agent from committing unless it already
    /// has. A commit in progress blocks the insert. The wait is limited, so that an abandoned query
    /// does not occupy a connection; the caller retries.
    pub(super) fn fence_last_agent_sql(self, transaction: TransactionId) -> String {
        let id = transaction.last_agent_marker();
        let insert = format!(
            "INSERT INTO {MARKER_TABLE} (id, outcome) VALUES ('{id}', 'abort') \
             ON CONFLICT DO NOTHING"
        );
        match self {
            Self::Postgres => format!("SET LOCAL lock_timeout = '5s'; {insert}"),
            Self::Sqlite => insert,
            Self::MySql => {
                format!("INSERT IGNORE INTO {MARKER_TABLE} (id, outcome) VALUES ('{id}', 'abort')")
            }
        }
    }

    /// Inserts a barrier row unless it exists.
    pub(super) fn insert_barrier_sql(self, id: &str) -> String {
        let written = match self {
            Self::Postgres => format!("now() + interval '{BARRIER_POSTDATING_DAYS} days'"),
            Self::Sqlite => format!("datetime('now', '{BARRIER_POSTDATING_DAYS} days')"),
            Self::MySql => format!("NOW() + INTERVAL {BARRIER_POSTDATING_DAYS} DAY"),
        };
        self.insert_dated_marker_sql(id, &written)
    }

    /// Inserts a marker that no sweep deletes. MySQL's timestamps end in 2038.
    pub(super) fn insert_lasting_marker_sql(self, id: &str) -> String {
        let insert = |date| self.insert_dated_marker_sql(id, date);
        match self {
            Self::Postgres => format!("{POSTGRES_DURABLE_WRITE}; {}", insert("'9999-01-01'")),
            Self::MySql => insert("'2038-01-01'"),
            Self::Sqlite => format!("PRAGMA synchronous = extra; {}", insert("'9999-01-01'")),
        }
    }

    fn insert_dated_marker_sql(self, id: &str, written: &str) -> String {
        let row = format!("INTO {MARKER_TABLE} (id, written) VALUES ('{id}', {written})");
        match self {
            Self::Postgres | Self::Sqlite => format!("INSERT {row} ON CONFLICT DO NOTHING"),
            Self::MySql => format!("INSERT IGNORE {row}"),
        }
    }

    /// Makes the result of `insert_barrier_sql` show whether its row is new.
    pub(super) fn report_inserted_row_sql(self, insert: &str) -> String {
        match self {
            Self::Postgres | Self::Sqlite => format!("{insert} RETURNING id"),
            Self::MySql => format!("{insert}; SELECT ROW_COUNT()"),
        }
    }

    /// Returns whether the result of `counting_barrier_sql` shows a new row.
    pub(super) fn was_barrier_inserted(self, rows: &[Vec<String>]) -> bool {
        let first = rows.first().and_then(|row| row.first());
        first.is_some_and(|first| self != Self::MySql || first == "1")
    }

    /// Commits or rolls back a prepared transaction by its listed name. Returns `None` if the name
    /// is invalid in this dialect.
    pub(super) fn finish_named_sql(self, name: &str, is_commit: bool) -> Option<String> {
        if let Some(branch) = BranchId::parse(name) {
            return Some(self.finish_prepared_sql(&branch, is_commit));
        }
        let verb = if is_commit { "COMMIT" } else { "ROLLBACK" };
        match self {
            Self::Postgres => Some(format!("{verb} PREPARED {}", postgres_literal(name))),
            Self::MySql => {
                let is_plain =
                    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"',".contains(&byte));
                let is_xid = name.starts_with("X'") && name.matches(',').count() == 2 && is_plain;
                is_xid.then(|| format!("XA {verb} {name}"))
            }
            Self::Sqlite => None,
        }
    }

    /// Lets statements write outside an explicit transaction, even in a read-only session.
    pub(super) fn allow_writes_sql(self, statements: &str) -> String {
        match self {
            Self::Postgres => format!("SET transaction_read_only = off; {statements}"),
            Self::MySql | Self::Sqlite => statements.to_owned(),
        }
    }

    /// Creates the table of commit markers.
    pub(super) const fn create_table_sql(self) -> &'static str {
        match self {
            Self::Postgres => marker_table_sql!(Postgres),
            Self::MySql => marker_table_sql!(MySql),
            Self::Sqlite => marker_table_sql!(Sqlite),
        }
    }

    /// Lists one batch of MySQL's markers older than `days`, in hexadecimal. A `DELETE` that
    /// searched for them would wait for the marker of a prepared branch, and block new markers
    /// meanwhile. Returns `None` for other dialects.
    pub(super) fn list_old_markers_sql(self, days: u32) -> Option<String> {
        (self == Self::MySql).then(|| {
            format!(
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
                 SELECT HEX(id) FROM {MARKER_TABLE} \
                 WHERE written < NOW() - INTERVAL {days} DAY LIMIT {DELETE_BATCH_SIZE}"
            )
        })
    }

    /// Deletes one batch of markers older than `days`, and selects their count. `listed` is the
    /// result of `list_old_markers_sql`.
    pub(super) fn delete_old_markers_sql(self, days: u32, listed: &[String]) -> String {
        match self {
            Self::Postgres => format!(
                "WITH gone AS (DELETE FROM {MARKER_TABLE} WHERE id IN \
                 (SELECT id FROM {MARKER_TABLE} \
                 WHERE written < now() - interval '{days} days' LIMIT {DELETE_BATCH_SIZE}) \
                 RETURNING id) \
                 SELECT count(*) FROM gone"
            ),
            Self::MySql => format!(
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
                 DELETE {MARKER_TABLE} FROM {MARKER_TABLE} FORCE INDEX (PRIMARY) \
                 WHERE id IN (_ascii X'{}') AND written < NOW() - INTERVAL {days} DAY; \
                 SELECT ROW_COUNT()",
                listed.join("', _ascii X'")
            ),
            Self::Sqlite => format!(
                "DELETE FROM {MARKER_TABLE} WHERE id IN (SELECT id FROM {MARKER_TABLE} \
                 WHERE written < datetime('now', '-{days} days') LIMIT {DELETE_BATCH_SIZE}); \
                 SELECT changes()"
            ),
        }
    }

    /// Returns the hint for a database that must prepare but cannot.
    pub(super) const fn cannot_prepare_hint(self) -> &'static str {
        match self {
            Self::Postgres => {
                "set max_prepared_transactions in postgresql.conf to at least max_connections, \
                 and restart the server"
            }
            Self::MySql | Self::Sqlite => ONE_UNPREPARED_WRITER_HINT,
        }
    }

    /// Removes the code from connection-level errors, which marks the outcome as unknown. Servers
    /// and proxies can return these errors for a commit that succeeded.
    pub(super) fn strip_code_if_outcome_unknown(self, error: StatementError) -> StatementError {
        let code = error.code.as_deref().unwrap_or_default();
        let is_connection_error = match self {
            // Class 08 is connection exception, and class 57 is operator intervention.
            Self::Postgres => code.starts_with("08") || code.starts_with("57"),
            // Server shutdown, network errors, a killed statement or session, and a failed binary
            // log write, after which recovery may still commit. XAER_RMERR (1401) leaves the state
            // of the branch undefined.
            Self::MySql => [
                "1053", "1158", "1159", "1160", "1161", "1317", "1401", "1598", "1927", "2006",
                "2013",
            ]
            .contains(&code),
            Self::Sqlite => false,
        };
        if is_connection_error { StatementError { code: None, ..error } } else { error }
    }

    /// Returns whether the error means that the prepared branch does not exist.
    pub(super) fn is_not_found(self, error: &StatementError) -> bool {
        match self {
            Self::Postgres => error.has_code("42704"),
            // 1402: MariaDB has rolled back a branch that wrote nothing.
            Self::MySql => error.has_code("1397") || error.has_code("1402"),
            Self::Sqlite => error.has_code("1"),
        }
    }

    /// Converts a failed prepare or commit into an `Aborted` error with a hint.
    pub(super) fn abort_error(self, database: &str, error: &StatementError) -> Error {
        const ENDED_BY_APPLICATION_HINT: &str =
            "the transaction was ended by a COMMIT or ROLLBACK from the application";
        let message = format!("{database} could not prepare its branch: {error}");
        let hint = match error.code.as_deref().unwrap_or_default() {
            "25P02" => "an earlier statement failed; check its error",
            "23502" | "25006" => ENDED_BY_APPLICATION_HINT,
            SQLSTATE_SESSION_RESET => {
                "the session was reset by a DISCARD or DEALLOCATE from the application"
            }
            "55000" | "53200" if self == Self::Postgres => {
                "raise max_prepared_transactions in postgresql.conf, and restart the server"
            }
            "0A000" => {
                "a branch can use neither temporary tables nor LISTEN, NOTIFY or cursors WITH HOLD"
            }
            "1" if error.message.contains("savepoint") => ENDED_BY_APPLICATION_HINT,
            "5" => "another connection locked the SQLite file for too long; retry the transaction",
            "42P01" | "1146" => {
                "the table althing_transactions is missing; reopen the database to create it"
            }
            _ => "",
        };
        let error = Error::new(ErrorKind::Aborted, message).with_source(error.clone());
        if hint.is_empty() { error } else { error.with_hint(hint) }
    }
}

/// Returns the SQL expression for a PostgreSQL marker ID. It is NULL, which the table rejects, if
/// the current transaction is not the one that Althing began. It also turns `synchronous_commit` on
/// if it is off, because other branches depend on this commit. Other values of that setting are
/// kept.
fn marker_expression(name: &str, is_dedicated: bool) -> String {
    let is_same = if is_dedicated {
        "current_setting('transaction_deferrable') = 'on'"
    } else {
        "current_setting('althing.branch', true) = 'open'"
    };
    format!(
        "CASE WHEN {is_same} THEN CASE current_setting('synchronous_commit') WHEN 'off' \
         THEN left(set_config('synchronous_commit', 'on', true), 0) || {name} ELSE {name} END END"
    )
}

/// Returns a PostgreSQL string literal that does not depend on `standard_conforming_strings`.
fn postgres_literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Selects the role that has prepared a branch on PostgreSQL.
pub(super) fn select_owning_role_sql(name: &str) -> String {
    format!("SELECT owner FROM pg_prepared_xacts WHERE gid = {}", postgres_literal(name))
}

fn xid_literal(branch: &BranchId) -> String {
    format!("'{}','{}',{FORMAT_ID}", branch.transaction, branch.branch)
}
