//! Bounds the statements that have timed out and still occupy a session of the database.
//!
//! The connections can belong to the application's pool, so the server does the counting.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::timeout;

use super::{Dialect, StatementError};

/// Timeout for Althing's own statements. It does not apply to the application's statements.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of overdue statements from which on no more are started.
const OVERDUE_STATEMENTS_MAX: usize = 3;

/// An upper bound of one database's overdue statements.
#[derive(Debug, Default)]
pub(super) struct OverdueStatements(AtomicUsize);

impl OverdueStatements {
    /// Awaits a statement, and counts it if it times out.
    pub(super) async fn run_with_timeout<T>(
        &self,
        statement: impl Future<Output = Result<T, StatementError>>,
    ) -> Result<T, StatementError> {
        timeout(REQUEST_TIMEOUT, statement).await.unwrap_or_else(|_| {
            self.0.fetch_add(1, Ordering::Relaxed);
            Err(StatementError::timed_out())
        })
    }

    /// Fails while too many statements are overdue. `run` runs a query that waits for no table.
    pub(super) async fn check_not_too_many<
        F: Future<Output = Result<Vec<Vec<String>>, StatementError>>,
    >(
        &self,
        dialect: Dialect,
        run: impl FnOnce(&'static str) -> F,
    ) -> Result<(), StatementError> {
        if self.0.load(Ordering::Relaxed) < OVERDUE_STATEMENTS_MAX {
            return Ok(());
        }

        let running = run(list_overdue_sql(dialect)).await?.len();
        self.0.fetch_min(running, Ordering::Relaxed);
        if running < OVERDUE_STATEMENTS_MAX {
            return Ok(());
        }
        let message = format!(
            "{running} earlier statements still wait, for example for a table lock or a \
             synchronous standby"
        );
        Err(StatementError { code: None, message })
    }
}

/// Lists the statements of transactions that have run for about [`REQUEST_TIMEOUT`] or longer.
const fn list_overdue_sql(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => {
            "SELECT pid::text FROM pg_stat_activity WHERE usename = session_user \
             AND state = 'active' AND query_start < now() - interval '9 s' \
             AND (wait_event = 'SyncRep' OR query ~ 'althing_(transactions|witness)')"
        }
        Dialect::MySql => {
            "SELECT STATE FROM information_schema.PROCESSLIST \
             WHERE TIME >= 9 AND (INFO LIKE '%althing_transactions%' OR INFO LIKE 'XA %')"
        }
        Dialect::Sqlite => "SELECT '' WHERE false",
    }
}
