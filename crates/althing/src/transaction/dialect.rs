//! The SQL statements and error codes for two-phase commit in each database.
//!
//! Every branch that writes inserts a row, its *commit marker*, as part of its transaction. If a
//! database no longer lists a prepared branch, the marker distinguishes "already committed" from
//! "lost". A server restored from a backup, or a promoted standby that lagged, has neither the
//! branch nor its marker.

use super::connection::Refusal;
use super::id::{BranchId, TransactionId};
use super::xid::{FORMAT, RECOVER, Xid};
use crate::{Error, ErrorKind};

/// The table of commit markers, in the connection's default schema or database.
pub(super) const TABLE: &str = "althing_transactions";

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
pub(super) const SESSION_RESET: &str = "26000";

/// Maximum markers deleted per statement, so that inserts are not blocked for long.
pub(super) const FORGOTTEN_AT_ONCE: usize = 1000;

/// Hint for a transaction that writes to several participants that cannot prepare.
pub(super) const ONLY_ONE: &str =
    "a transaction can write to at most one participant that cannot prepare";

impl Dialect {
    /// Initializes a dedicated PostgreSQL session. The statements fail in any other session.
    pub(super) fn set_up(self) -> String {
        format!(
            "SELECT current_setting('althing.session'); \
             PREPARE althing_witness(text) AS INSERT INTO {TABLE} (id) VALUES ({})",
            witness_of("$1", true)
        )
    }

    /// Begins a read-write branch.
    ///
    /// The PostgreSQL setting and the SQLite savepoint end with the transaction, so they show later
    /// whether the application has ended it. `DEFERRABLE` serves the same purpose: it has no effect
    /// on a read-write transaction and costs less than a setting. However, it survives `COMMIT AND
    /// CHAIN`.
    pub(super) fn begin(self, branch: &BranchId, is_own: bool) -> String {
        match self {
            Self::Postgres if is_own => "BEGIN READ WRITE, DEFERRABLE".to_owned(),
            Self::Postgres => "BEGIN; SET LOCAL althing.branch = 'open'".to_owned(),
            Self::MySql => format!("XA START {}", xid(branch)),
            // Other branches depend on this commit, so `extra` also syncs the directory.
            Self::Sqlite => {
                "PRAGMA synchronous = extra; BEGIN IMMEDIATE; SAVEPOINT althing".to_owned()
            }
        }
    }

    /// Begins a read-only branch.
    pub(super) const fn begin_reading(self) -> &'static str {
        match self {
            Self::Postgres => "BEGIN READ ONLY",
            Self::MySql => "START TRANSACTION READ ONLY",
            Self::Sqlite => "PRAGMA query_only = on; BEGIN",
        }
    }

    /// Ends a read-only branch.
    pub(super) const fn end_reading(self) -> &'static str {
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
    pub(super) fn prepare(self, branch: &BranchId, is_own: bool) -> String {
        let witness = self.write_witness(branch, &branch.witness(), is_own);
        match self {
            Self::Postgres => format!("{witness}; PREPARE TRANSACTION '{}'", branch.global()),
            Self::MySql => format!("{witness}; XA END {0}; XA PREPARE {0}", xid(branch)),
            Self::Sqlite => unreachable!("it is never asked to prepare"),
        }
    }

    /// Inserts the last agent's commit marker and commits in one phase.
    pub(super) fn commit_last(self, branch: &BranchId, is_own: bool) -> String {
        let witness = self.write_witness(branch, &branch.transaction.last_witness(), is_own);
        match self {
            Self::Postgres => format!("{witness}; COMMIT"),
            Self::MySql => format!("{witness}; XA END {0}; XA COMMIT {0} ONE PHASE", xid(branch)),
            Self::Sqlite => format!("RELEASE althing; {witness}; COMMIT"),
        }
    }

    fn write_witness(self, branch: &BranchId, witness: &str, is_own: bool) -> String {
        match self {
            Self::Postgres if is_own => format!("EXECUTE althing_witness('{witness}')"),
            Self::Postgres => {
                let witness = witness_of(&format!("'{witness}'"), false);
                format!("INSERT INTO {TABLE} (id) VALUES ({witness})")
            }
            Self::MySql => format!(
                "INSERT INTO {TABLE} (id, session, decider) \
                 VALUES ('{witness}', CONNECTION_ID(), '{}')",
                branch.decider.as_deref().unwrap_or_default()
            ),
            Self::Sqlite => format!("INSERT INTO {TABLE} (id) VALUES ('{witness}')"),
        }
    }

    /// Queries the decider of a prepared MySQL branch, and the session that prepared it, which may
    /// have to be killed. An XA name is fixed before the decider is known, so only the uncommitted
    /// marker row has it. Returns `None` for other dialects: PostgreSQL has the decider in the
    /// branch name.
    pub(super) fn look_up(self, branch: &BranchId) -> Option<String> {
        let witness = branch.witness();
        (self == Self::MySql).then(|| {
            format!(
                "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
                 SELECT decider, session FROM {TABLE} WHERE id = '{witness}'"
            )
        })
    }

    /// Commits or rolls back a prepared branch.
    pub(super) fn finish(self, branch: &BranchId, is_commit: bool) -> String {
        let verb = if is_commit { "COMMIT" } else { "ROLLBACK" };
        match self {
            Self::Postgres => format!("{verb} PREPARED {}", literal(&branch.global())),
            Self::MySql => format!("XA {verb} {}", xid(branch)),
            // SQLite has no prepared branches. This fails with the code that means "not found".
            Self::Sqlite => "ROLLBACK".to_owned(),
        }
    }

    /// Rolls back an unprepared branch. Run the statements separately, because the first may fail.
    pub(super) fn undo(self, branch: &BranchId) -> Vec<String> {
        match self {
            Self::Postgres | Self::Sqlite => vec!["ROLLBACK".to_owned()],
            Self::MySql => {
                vec![format!("XA END {}", xid(branch)), format!("XA ROLLBACK {}", xid(branch))]
            }
        }
    }

    /// Lists the settings that let a machine crash undo a prepared or committed branch.
    pub(super) const fn list_forgetful(self) -> &'static str {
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

    /// Lists all prepared transactions. PostgreSQL's list is filtered to the current database,
    /// because a session cannot resolve those of other databases.
    pub(super) const fn list(self) -> &'static str {
        match self {
            Self::Postgres => {
                "SELECT gid, floor(1000 * extract(epoch FROM clock_timestamp() - prepared)) \
                 FROM pg_prepared_xacts WHERE database = current_database()"
            }
            Self::MySql => RECOVER,
            Self::Sqlite => "SELECT '' WHERE false",
        }
    }

    /// Parses a row of `list_prepared` into the branch ID (or the raw name, if another program
    /// prepared it) and its age in milliseconds, if known.
    pub(super) fn read(self, row: &[String]) -> (Result<BranchId, String>, Option<u64>) {
        let column = |place: usize| row.get(place).map_or("", String::as_str);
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
    pub(super) fn find(self, witnesses: &[String]) -> String {
        let names = witnesses.join("', '");
        let select = format!(
            "SELECT id FROM {TABLE} WHERE id IN ('{names}') AND outcome = 'commit' LIMIT 1"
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
    pub(super) fn forbid(self, transaction: TransactionId) -> String {
        let id = transaction.last_witness();
        let insert = format!(
            "INSERT INTO {TABLE} (id, outcome) VALUES ('{id}', 'abort') ON CONFLICT DO NOTHING"
        );
        match self {
            Self::Postgres => format!("SET LOCAL lock_timeout = '5s'; {insert}"),
            Self::Sqlite => insert,
            Self::MySql => {
                format!("INSERT IGNORE INTO {TABLE} (id, outcome) VALUES ('{id}', 'abort')")
            }
        }
    }

    /// Inserts a barrier row unless it exists. The row is postdated to outlast commit markers by
    /// eleven months, because a compensation can arrive for as long as it is retried.
    pub(super) fn claim(self, id: &str) -> String {
        const LONGER_DAYS: u32 = 335;
        let written = match self {
            Self::Postgres => format!("now() + interval '{LONGER_DAYS} days'"),
            Self::Sqlite => format!("datetime('now', '{LONGER_DAYS} days')"),
            Self::MySql => format!("NOW() + INTERVAL {LONGER_DAYS} DAY"),
        };
        let row = format!("INTO {TABLE} (id, written) VALUES ('{id}', {written})");
        match self {
            Self::Postgres | Self::Sqlite => {
                format!("INSERT {row} ON CONFLICT DO NOTHING RETURNING id")
            }
            Self::MySql => format!("INSERT IGNORE {row}; SELECT ROW_COUNT()"),
        }
    }

    /// Returns whether the result of `insert_barrier` shows a new row.
    pub(super) fn has_claimed(self, rows: &[Vec<String>]) -> bool {
        let first = rows.first().and_then(|row| row.first());
        first.is_some_and(|first| self != Self::MySql || first == "1")
    }

    /// Commits or rolls back a prepared transaction by its listed name. Returns `None` if the name
    /// is invalid in this dialect.
    pub(super) fn finish_named(self, name: &str, is_commit: bool) -> Option<String> {
        if let Some(branch) = BranchId::parse(name) {
            return Some(self.finish(&branch, is_commit));
        }
        let verb = if is_commit { "COMMIT" } else { "ROLLBACK" };
        match self {
            Self::Postgres => Some(format!("{verb} PREPARED {}", literal(name))),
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
    pub(super) fn alone(self, statements: &str) -> String {
        match self {
            Self::Postgres => format!("SET transaction_read_only = off; {statements}"),
            Self::MySql | Self::Sqlite => statements.to_owned(),
        }
    }

    /// Creates the table of commit markers.
    pub(super) const fn install(self) -> &'static str {
        match self {
            Self::Postgres => {
                "CREATE TABLE IF NOT EXISTS althing_transactions (\
                 id varchar(120) PRIMARY KEY, outcome varchar(8) NOT NULL DEFAULT 'commit', \
                 written timestamptz NOT NULL DEFAULT now()); \
                 CREATE INDEX IF NOT EXISTS althing_transactions_written \
                 ON althing_transactions (written)"
            }
            Self::MySql => {
                "CREATE TABLE IF NOT EXISTS althing_transactions (\
                 id VARCHAR(120) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY, \
                 outcome VARCHAR(8) NOT NULL DEFAULT 'commit', session BIGINT UNSIGNED, \
                 decider VARCHAR(24) CHARACTER SET ascii NOT NULL DEFAULT '', \
                 written TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP, INDEX (written)) \
                 ENGINE=InnoDB"
            }
            Self::Sqlite => {
                "CREATE TABLE IF NOT EXISTS althing_transactions (\
                 id TEXT PRIMARY KEY, outcome TEXT NOT NULL DEFAULT 'commit', \
                 written TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP) WITHOUT ROWID; \
                 CREATE INDEX IF NOT EXISTS althing_transactions_written \
                 ON althing_transactions (written)"
            }
        }
    }

    /// Deletes one batch of markers older than `days`, and selects their count.
    pub(super) fn forget(self, days: u32) -> String {
        const MAX: usize = FORGOTTEN_AT_ONCE;
        match self {
            Self::Postgres => format!(
                "WITH gone AS (DELETE FROM {TABLE} WHERE id IN (SELECT id FROM {TABLE} \
                 WHERE written < now() - interval '{days} days' LIMIT {MAX}) RETURNING id) \
                 SELECT count(*) FROM gone"
            ),
            Self::MySql => format!(
                "DELETE FROM {TABLE} WHERE written < NOW() - INTERVAL {days} DAY LIMIT {MAX}; \
                 SELECT ROW_COUNT()"
            ),
            Self::Sqlite => format!(
                "DELETE FROM {TABLE} WHERE id IN (SELECT id FROM {TABLE} \
                 WHERE written < datetime('now', '-{days} days') LIMIT {MAX}); SELECT changes()"
            ),
        }
    }

    /// Returns the hint for a database that must prepare but cannot.
    pub(super) const fn hint_to_prepare(self) -> &'static str {
        match self {
            Self::Postgres => {
                "set max_prepared_transactions in postgresql.conf to at least max_connections, \
                 and restart the server"
            }
            Self::MySql | Self::Sqlite => ONLY_ONE,
        }
    }

    /// Removes the code from connection-level errors, which marks the outcome as unknown. Servers
    /// and proxies can return these errors for a commit that succeeded.
    pub(super) fn judge(self, refusal: Refusal) -> Refusal {
        let code = refusal.code.as_deref().unwrap_or_default();
        let is_of_connection = match self {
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
        if is_of_connection { Refusal { code: None, ..refusal } } else { refusal }
    }

    /// Returns whether the error means that the prepared branch does not exist.
    pub(super) fn is_not_found(self, refusal: &Refusal) -> bool {
        match self {
            Self::Postgres => refusal.is("42704"),
            // 1402: MariaDB has rolled back a branch that wrote nothing.
            Self::MySql => refusal.is("1397") || refusal.is("1402"),
            Self::Sqlite => refusal.is("1"),
        }
    }

    /// Converts a failed prepare or commit into an `Aborted` error with a hint.
    pub(super) fn explain(self, place: &str, refusal: &Refusal) -> Error {
        const ENDED_BY_HAND: &str =
            "the transaction was ended by a COMMIT or ROLLBACK from the application";
        let said = format!("{place} could not prepare its branch: {refusal}");
        let hint = match refusal.code.as_deref().unwrap_or_default() {
            "25P02" => "an earlier statement failed; check its error",
            "23502" | "25006" => ENDED_BY_HAND,
            SESSION_RESET => {
                "the session was reset by a DISCARD or DEALLOCATE from the application"
            }
            "55000" | "53200" if self == Self::Postgres => {
                "raise max_prepared_transactions in postgresql.conf, and restart the server"
            }
            "0A000" => {
                "a branch can use neither temporary tables nor LISTEN, NOTIFY or cursors WITH HOLD"
            }
            "1" if refusal.message.contains("savepoint") => ENDED_BY_HAND,
            "5" => "another connection locked the SQLite file for too long; retry the transaction",
            "42P01" | "1146" => {
                "the table althing_transactions is missing; reopen the database to create it"
            }
            _ => "",
        };
        let error = Error::new(ErrorKind::Aborted, said).caused_by(refusal.clone());
        if hint.is_empty() { error } else { error.hint(hint) }
    }
}

/// Returns the SQL expression for a PostgreSQL marker ID. It is NULL, which the table rejects, if
/// the current transaction is not the one that Althing began. It also turns `synchronous_commit` on
/// if it is off, because other branches depend on this commit. Other values of that setting are
/// kept.
fn witness_of(name: &str, is_own: bool) -> String {
    let is_same = match is_own {
        true => "current_setting('transaction_deferrable') = 'on'",
        false => "current_setting('althing.branch', true) = 'open'",
    };
    format!(
        "CASE WHEN {is_same} THEN CASE current_setting('synchronous_commit') WHEN 'off' \
         THEN left(set_config('synchronous_commit', 'on', true), 0) || {name} ELSE {name} END END"
    )
}

/// Returns a PostgreSQL string literal that does not depend on `standard_conforming_strings`.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn xid(branch: &BranchId) -> String {
    format!("'{}','{}',{FORMAT}", branch.transaction, branch.branch)
}
