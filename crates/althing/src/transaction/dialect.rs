//! The words in which a database is asked to take part, and what its answers mean.
//!
//! Every branch that is committed leaves a row behind, its *witness*, written in the branch itself.
//! It is what tells "committed earlier" from "lost" when the database no longer knows the name of a
//! prepared transaction: a server that was restored from a copy, or a standby that had not received
//! everything, knows neither.

use super::connection::Refusal;
use super::id::{BranchId, TransactionId};
use super::xid::{FORMAT, RECOVER, Xid};
use crate::{Error, ErrorKind};

/// The table of witnesses, in whatever schema or database the URL leads to.
pub(super) const TABLE: &str = "althing_transactions";

/// What a database understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL: `PREPARE TRANSACTION`.
    Postgres,
    /// MySQL and MariaDB: `XA`.
    MySql,
    /// SQLite, which can prepare nothing.
    Sqlite,
}

/// PostgreSQL does not know a statement with which the session was set up.
pub(super) const SESSION_RESET: &str = "26000";

/// So many old witnesses go at a time: others want to write theirs.
pub(super) const FORGOTTEN_AT_ONCE: usize = 1000;

/// What follows from a database that cannot prepare.
pub(super) const ONLY_ONE: &str =
    "a transaction can write to at most one participant that cannot prepare";

impl Dialect {
    /// Sets up a session of PostgreSQL that is ours alone, and fails where it is not.
    pub(super) fn set_up(self) -> String {
        format!(
            "SELECT current_setting('althing.session'); \
             PREPARE althing_witness(text) AS INSERT INTO {TABLE} (id) VALUES ({})",
            witness_of("$1", true)
        )
    }

    /// Begins a branch that will write.
    ///
    /// PostgreSQL forgets the setting with the transaction, and SQLite the savepoint, so that they
    /// tell later whether this is still the same one. `DEFERRABLE` means nothing to a transaction
    /// that writes, and costs less than a setting; but where the user chains one transaction to the
    /// next, it passes on.
    pub(super) fn begin(self, branch: &BranchId, is_own: bool) -> String {
        match self {
            Self::Postgres if is_own => "BEGIN READ WRITE, DEFERRABLE".to_owned(),
            Self::Postgres => "BEGIN; SET LOCAL althing.branch = 'open'".to_owned(),
            Self::MySql => format!("XA START {}", xid(branch)),
            // Others rely on its commit, so even the folder has to know of it when power is lost.
            Self::Sqlite => {
                "PRAGMA synchronous = extra; BEGIN IMMEDIATE; SAVEPOINT althing".to_owned()
            }
        }
    }

    /// Begins a branch in which the database refuses to write.
    pub(super) const fn begin_reading(self) -> &'static str {
        match self {
            Self::Postgres => "BEGIN READ ONLY",
            Self::MySql => "START TRANSACTION READ ONLY",
            Self::Sqlite => "PRAGMA query_only = on; BEGIN",
        }
    }

    /// Ends such a branch.
    pub(super) const fn end_reading(self) -> &'static str {
        match self {
            Self::Postgres | Self::MySql => "COMMIT",
            Self::Sqlite => "PRAGMA query_only = off; COMMIT",
        }
    }

    /// Makes sure that it can be committed, whatever happens.
    ///
    /// The witness comes first, in the same message. PostgreSQL answers `PREPARE TRANSACTION` with
    /// success when it has rolled back a transaction in which something had failed; but the insert
    /// fails there, and the preparing is not reached. If somebody has ended the transaction
    /// meanwhile, the setting is gone and the witness is null, which the table does not take; or
    /// nothing can be written any more.
    pub(super) fn prepare(self, branch: &BranchId, is_own: bool) -> String {
        let witness = self.write_witness(branch, &branch.witness(), is_own);
        match self {
            Self::Postgres => format!("{witness}; PREPARE TRANSACTION '{}'", branch.global()),
            Self::MySql => format!("{witness}; XA END {0}; XA PREPARE {0}", xid(branch)),
            Self::Sqlite => unreachable!("it is never asked to prepare"),
        }
    }

    /// Commits at once, for all: the row that says so is part of it.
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

    /// Finds out who decides about a prepared branch, and on which connection it was prepared, in
    /// case that has to be closed before others can resolve it. PostgreSQL needs neither, since the
    /// first is part of the name there. In MySQL the name is given before anybody knows, and only
    /// the witness has it, which is not committed yet.
    pub(super) fn look_up(self, branch: &BranchId) -> Option<String> {
        let witness = branch.witness();
        (self == Self::MySql).then(|| {
            format!(
                "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; \
                 SELECT decider, session FROM {TABLE} WHERE id = '{witness}'"
            )
        })
    }

    /// Does what was decided with a branch that is prepared.
    pub(super) fn finish(self, branch: &BranchId, is_commit: bool) -> String {
        let verb = if is_commit { "COMMIT" } else { "ROLLBACK" };
        match self {
            Self::Postgres => format!("{verb} PREPARED {}", literal(&branch.global())),
            Self::MySql => format!("XA {verb} {}", xid(branch)),
            // Nothing is prepared there that could be committed, and that is what it answers.
            Self::Sqlite => "ROLLBACK".to_owned(),
        }
    }

    /// Undoes a branch that is not prepared; one after the other, for the first may be done
    /// already.
    pub(super) fn undo(self, branch: &BranchId) -> Vec<String> {
        match self {
            Self::Postgres | Self::Sqlite => vec!["ROLLBACK".to_owned()],
            Self::MySql => {
                vec![format!("XA END {}", xid(branch)), format!("XA ROLLBACK {}", xid(branch))]
            }
        }
    }

    /// Names the settings by which a crash of the machine can undo what was prepared or committed.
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
            // Its own setting is made with each branch.
            Self::Sqlite => "SELECT '' WHERE false",
        }
    }

    /// Lists what is prepared here, by whomever. PostgreSQL lists all of the server, and resolves
    /// only what is of the same database.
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

    /// Reads a row of the list: the branch, or the name that somebody else gave; and its age in
    /// milliseconds, where the database knows it.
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

    /// Finds one of these witnesses, if there was a commit.
    pub(super) fn find(self, witnesses: &[String]) -> String {
        let names = witnesses.join("', '");
        let select = format!(
            "SELECT id FROM {TABLE} WHERE id IN ('{names}') AND outcome = 'commit' LIMIT 1"
        );
        match self {
            Self::Postgres | Self::Sqlite => select,
            // What is only prepared was written too, and some servers show that to everybody.
            Self::MySql => format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {select}"),
        }
    }

    /// Makes it impossible for the last agent to commit, unless it has. A commit that is on its way
    /// holds this up until it is known how it ends; for a while, and then it is to be asked again:
    /// a question that nobody waits for any more would keep a connection.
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

    /// Writes a row of a barrier, unless it is there. It stays for eleven months longer than a
    /// witness: what was done may have to be undone for as long as somebody tries.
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

    /// Whether it was not there.
    pub(super) fn has_claimed(self, rows: &[Vec<String>]) -> bool {
        let first = rows.first().and_then(|row| row.first());
        first.is_some_and(|first| self != Self::MySql || first == "1")
    }

    /// Does something by hand with whatever is prepared under a name, as the list shows it; `None`
    /// if there can be no such name.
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

    /// Lets statements write that have no transaction around them, where the session would not.
    pub(super) fn alone(self, statements: &str) -> String {
        match self {
            Self::Postgres => format!("SET transaction_read_only = off; {statements}"),
            Self::MySql | Self::Sqlite => statements.to_owned(),
        }
    }

    /// Makes the table of witnesses.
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

    /// Deletes a few witnesses that are so old that nobody can ask for them any more, and counts
    /// them.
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

    /// What to do where a database has to prepare and cannot.
    pub(super) const fn hint_to_prepare(self) -> &'static str {
        match self {
            Self::Postgres => {
                "set max_prepared_transactions in postgresql.conf to at least max_connections, \
                 and restart the server"
            }
            Self::MySql | Self::Sqlite => ONLY_ONE,
        }
    }

    /// Takes the code from what says that the connection has ended, or is about to: servers and the
    /// proxies before them say so of a commit, too, that was carried out.
    pub(super) fn judge(self, refusal: Refusal) -> Refusal {
        let code = refusal.code.as_deref().unwrap_or_default();
        let is_of_connection = match self {
            // Connection exceptions, and the interventions of an operator.
            Self::Postgres => code.starts_with("08") || code.starts_with("57"),
            // A server that stops, a network that fails, a statement or session that was killed,
            // and a binary log that cannot be written, after which the server may find it
            // committed. XAER_RMERR (1401) leaves the state of the branch undefined.
            Self::MySql => [
                "1053", "1158", "1159", "1160", "1161", "1317", "1401", "1598", "1927", "2006",
                "2013",
            ]
            .contains(&code),
            Self::Sqlite => false,
        };
        if is_of_connection { Refusal { code: None, ..refusal } } else { refusal }
    }

    /// Whether the database does not know a branch of this name.
    pub(super) fn is_not_found(self, refusal: &Refusal) -> bool {
        match self {
            Self::Postgres => refusal.is("42704"),
            // The second: MariaDB has rolled back what had written nothing.
            Self::MySql => refusal.is("1397") || refusal.is("1402"),
            Self::Sqlite => refusal.is("1"),
        }
    }

    /// Why a branch could not be prepared, in a sentence with a next step.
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

/// What PostgreSQL writes as a witness: nothing, which the table does not take, where the
/// transaction is not the one that was begun here. Others rely on its commit, so that must wait for
/// the disk, whatever the session does otherwise; who waits for a standby too still does.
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

/// A PostgreSQL string literal that does not depend on `standard_conforming_strings`.
fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn xid(branch: &BranchId) -> String {
    format!("'{}','{}',{FORMAT}", branch.transaction, branch.branch)
}
