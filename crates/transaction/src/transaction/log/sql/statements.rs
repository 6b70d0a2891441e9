//! The table and the statements of a SQL log.
//!
//! | `kind` | `id` | `content` |
//! |---|---|---|
//! | `log` | `id` | the ID of the log |
//! | `run` | the run of a manager | its [`ActiveNumbers`] |
//! | `database` | a [`DatabaseSetHash`] and a name in it | that name |
//! | `bound` | the name of a database | the token in its lasting marker |
//! | `commit` | a transaction | the databases of its branches |
//!
//! There is one table, so that the decisions cannot be dropped while the ID of the log stays. Each
//! request is a whole transaction: it works through a pooler, and ends even if its sender pauses.

use std::time::Duration;

use super::databases::DatabaseSetHash;
use crate::transaction::active::ActiveNumbers;
use crate::transaction::dialect::POSTGRES_DURABLE_WRITE;

const TABLE: &str = "althing_decisions";

/// Builds the requests for one log. All values are numbers or validated names.
#[derive(Debug)]
pub(super) struct Statements {
    pub(super) is_postgres: bool,
    pub(super) name: String,
    pub(super) lease: Duration,
}

impl Statements {
    /// `version` makes each update a real write: MySQL skips one that changes nothing.
    pub(super) fn create_table(&self) -> String {
        let options = if self.is_postgres {
            ""
        } else {
            " ENGINE=InnoDB CHARACTER SET ascii COLLATE ascii_bin"
        };
        format!(
            "CREATE TABLE IF NOT EXISTS {TABLE} (log_name varchar(24), kind varchar(8), \
             id varchar(64), content text NOT NULL, expires_ms bigint NOT NULL, \
             version bigint NOT NULL DEFAULT 0, PRIMARY KEY (log_name, kind, id)){options}"
        )
    }

    /// Gives the log this ID unless it has one, and selects its ID.
    pub(super) fn set_and_select_log_id(&self, log_id: u64) -> String {
        let insert = self.insert("log", &format!("'id', '{log_id:016x}', 0"));
        self.in_durable_transaction(&format!(
            "{insert}; SELECT content FROM {TABLE} WHERE {}",
            self.log_row_condition()
        ))
    }

    /// Adds the names of a manager's databases.
    pub(super) fn register_databases(&self, set: DatabaseSetHash, names: &[&str]) -> String {
        let prefix = set.row_id_prefix();
        let insert = |name| self.insert("database", &format!("'{prefix}{name}', '{name}', 0"));
        let statements = [self.touch_log()].into_iter().chain(names.iter().map(insert));
        self.in_durable_transaction(&Vec::from_iter(statements).join("; "))
    }

    pub(super) fn bind_database(&self, name: &str, token: &str) -> String {
        self.in_durable_transaction(&self.insert("bound", &format!("'{name}', '{token}', 0")))
    }

    pub(super) fn find_binding(&self, name: &str) -> String {
        self.in_durable_transaction(&format!(
            "SELECT content FROM {TABLE} WHERE {}",
            self.row_condition("bound", name)
        ))
    }

    pub(super) fn select_databases(&self, set: DatabaseSetHash) -> String {
        self.in_durable_transaction(&format!(
            "SELECT content FROM {TABLE} \
             WHERE log_name = '{}' AND kind = 'database' AND id LIKE '{}%'",
            self.name,
            set.row_id_prefix()
        ))
    }

    /// Adds a run and selects it, if the log still has this ID.
    pub(super) fn start_run(&self, log_id: u64, run: u64) -> String {
        let row = format!(
            "'{run:016x}', '1', {} FROM {TABLE} AS own WHERE {} AND content = '{log_id:016x}'",
            self.expiry(),
            self.log_row_condition()
        );
        let insert = self.insert("run", &row);
        self.in_durable_transaction(&format!(
            "{}; {insert}; {}",
            self.touch_log(),
            self.find_run(run)
        ))
    }

    /// Renews a run and selects it, unless it is fenced.
    pub(super) fn renew_run(&self, run: u64, progress: &ActiveNumbers) -> String {
        let touch = self.touch_run(run, &format!("'{progress}'"));
        self.in_durable_transaction(&format!("{touch}; {}", self.find_run(run)))
    }

    /// Inserts decisions and selects their run, unless it is fenced.
    pub(super) fn insert_decisions(&self, run: u64, entries: &[(String, String)]) -> String {
        let row = |(key, value): &(String, String)| format!("SELECT '{key}' AS k, '{value}' AS v");
        let batch = Vec::from_iter(entries.iter().map(row)).join(" UNION ALL ");
        let is_run = self.run_row_condition(run);
        let rows = format!("k, v, 0 FROM ({batch}) AS batch, {TABLE} AS own WHERE {is_run}");
        let lock = self.touch_run(run, "content");
        let insert = self.insert("commit", &rows);
        self.in_durable_transaction(&format!("{lock}; {insert}; {}", self.find_run(run)))
    }

    /// Deletes decisions.
    pub(super) fn delete_decisions(&self, keys: &[String]) -> String {
        let is_ended = self.row_condition("commit", &keys.join("', '"));
        self.in_durable_transaction(&format!("DELETE FROM {TABLE} WHERE {is_ended}"))
    }

    /// Selects all rows of the log in one snapshot.
    pub(super) fn touch_and_select_all(&self) -> String {
        self.in_durable_transaction(&format!(
            "{}; SELECT kind, id, content, CASE WHEN expires_ms < {} THEN 'expired' END \
             FROM {TABLE} WHERE log_name = '{}' ORDER BY kind, id",
            self.touch_log(),
            self.server_time_ms(),
            self.name
        ))
    }

    /// Deletes those of the runs that are still expired. Each has its own statement, because MySQL
    /// may scan for a list, and then waits for other rows.
    pub(super) fn delete_expired_runs(&self, runs: &[u64]) -> String {
        let now = self.server_time_ms();
        let delete = |run: &u64| {
            format!(
                "DELETE FROM {TABLE} WHERE {} AND expires_ms < {now}",
                self.run_row_condition(*run)
            )
        };
        self.in_durable_transaction(&Vec::from_iter(runs.iter().map(delete)).join("; "))
    }

    /// Wraps statements in a durable transaction that does not depend on the server's defaults.
    /// Lock waits end before the client's timeout, so that blocked requests do not pile up.
    pub(super) fn in_durable_transaction(&self, statements: &str) -> String {
        let begin = if self.is_postgres {
            &format!("BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; {POSTGRES_DURABLE_WRITE}")
        } else {
            "SET SESSION innodb_lock_wait_timeout = 4, lock_wait_timeout = 4, \
             sql_mode = 'STRICT_ALL_TABLES', completion_type = 'NO_CHAIN', sql_safe_updates = 0, \
             sql_select_limit = 18446744073709551615, sql_big_selects = 1; \
             SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION"
        };
        format!("{begin}; {statements}; COMMIT")
    }

    /// Inserts the rows that are missing. `rows` selects `id`, `content` and `expires_ms`.
    fn insert(&self, kind: &str, rows: &str) -> String {
        let keep = if self.is_postgres {
            "ON CONFLICT DO NOTHING".to_owned()
        } else {
            // `INSERT IGNORE` would hide other errors too.
            format!("ON DUPLICATE KEY UPDATE {TABLE}.kind = '{kind}'")
        };
        format!(
            "INSERT INTO {TABLE} (log_name, kind, id, content, expires_ms) \
             SELECT '{}', '{kind}', {rows} {keep}",
            self.name
        )
    }

    fn touch_log(&self) -> String {
        format!("UPDATE {TABLE} SET version = version + 1 WHERE {}", self.log_row_condition())
    }

    fn touch_run(&self, run: u64, content: &str) -> String {
        format!(
            "UPDATE {TABLE} SET version = version + 1, content = {content}, expires_ms = {} \
             WHERE {}",
            self.expiry(),
            self.run_row_condition(run)
        )
    }

    fn find_run(&self, run: u64) -> String {
        format!("SELECT id FROM {TABLE} WHERE {}", self.run_row_condition(run))
    }

    fn log_row_condition(&self) -> String {
        self.row_condition("log", "id")
    }

    fn run_row_condition(&self, run: u64) -> String {
        self.row_condition("run", &format!("{run:016x}"))
    }

    fn row_condition(&self, kind: &str, ids: &str) -> String {
        format!("log_name = '{}' AND kind = '{kind}' AND id IN ('{ids}')", self.name)
    }

    fn expiry(&self) -> String {
        format!("{} + {}", self.server_time_ms(), self.lease.as_millis())
    }

    /// The server's time in milliseconds. The clocks of the managers need not agree.
    const fn server_time_ms(&self) -> &'static str {
        if self.is_postgres {
            "(1000 * extract(epoch FROM clock_timestamp()))::bigint"
        } else {
            "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000"
        }
    }
}
