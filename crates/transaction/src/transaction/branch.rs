//! The interface of a transaction participant, and its implementation for SQL databases.

use std::any::Any;
use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use tokio::time::timeout;

use super::connection::{Connection, StatementError, check_in_sync};
use super::database::{Database, DatabaseState, Resolver};
use super::dialect::SQLSTATE_SESSION_RESET;
use super::id::{BranchId, TransactionId};
use super::overdue::REQUEST_TIMEOUT;

/// One SQL database's branch of a transaction, with its connection.
pub(super) struct SqlBranch<C: Connection> {
    inner: Arc<DatabaseState<C>>,
    /// `None` after a failure or release. Both happen only in `begin`, commit or rollback.
    connection: Option<C>,
    id: BranchId,
    is_read_only: bool,
    /// Whether the connection has a transaction that is neither prepared nor ended.
    is_open: bool,
}

/// The result of preparing a branch, or of committing it in one phase.
#[derive(Debug)]
pub(super) enum BranchResult {
    Done,
    /// The branch failed and is rolled back.
    Refused(Error),
    /// No response arrived, so the request may have succeeded.
    Unknown(Error),
}

/// A branch of a transaction in a SQL database or a keyspace.
#[async_trait]
pub(super) trait Participant: Send + Sync {
    fn id(&self) -> &BranchId;

    /// Returns the handle for resolving this branch without its connection.
    fn resolver(&self) -> Arc<dyn Resolver>;

    fn is_read_only(&self) -> bool;

    /// Returns whether the database supports prepared transactions.
    fn can_prepare(&self) -> bool;

    /// Returns whether the branch has reads that only its own commit can validate atomically.
    fn has_unvalidated_reads(&self) -> bool {
        false
    }

    /// Prepares the branch. A read-only branch commits instead.
    async fn prepare(&mut self, decider: Option<String>) -> BranchResult;

    /// Commits in one phase as the last agent, which decides the whole transaction.
    async fn commit_as_last_agent(&mut self) -> BranchResult;

    /// Commits or rolls back the prepared branch. Returns whether that succeeded.
    async fn finish_prepared(&mut self, is_commit: bool) -> bool;

    /// Rolls back the branch if it is still open, and returns its connection to the pool.
    async fn rollback_if_open_and_release(&mut self);

    /// Returns the connection, for downcasting to the type that the branch was begun with.
    fn connection(&self) -> &dyn Any;

    fn connection_mut(&mut self) -> &mut dyn Any;
}

impl<C: Connection> SqlBranch<C> {
    /// Begins a branch. Retries once on a new connection if the pooled one turns out to be dead.
    pub(super) async fn begin(
        database: &Database<C>,
        transaction: TransactionId,
        number: u64,
        is_read_only: bool,
    ) -> Result<Self, Error> {
        let id = BranchId { transaction, branch: number, decider: None };
        let statements = if is_read_only {
            C::DIALECT.begin_read_only_sql().to_owned()
        } else {
            C::DIALECT.begin_sql(&id, database.0.is_dedicated())
        };

        let inner = &database.0;
        let begin = async || {
            if let Err(blocked) = inner.check_not_blocked().await {
                return Ok(Err(blocked));
            }
            let (mut connection, is_alive) = inner.take_connection().await?;
            let can_pipeline = is_alive && !is_read_only && inner.is_dedicated();
            let is_sent = can_pipeline && connection.send(&statements);
            let inner = inner.clone();
            let id = id.clone();
            let connection = Some(connection);
            let mut branch = Self { inner, connection, id, is_read_only, is_open: true };
            let begun = if is_sent { Ok(()) } else { branch.run(&statements).await };
            Ok::<_, Error>(begun.map(|()| branch))
        };

        let mut begun = begin().await?;
        if matches!(begun, Err(StatementError { code: None, .. })) {
            inner.close_idle();
            begun = begin().await?;
        }

        begun.map_err(|error| {
            let message = format!("cannot begin a transaction on {}: {error}", inner.name());
            let is_unreachable = error.code.is_none();
            let kind = if is_unreachable { ErrorKind::Unreachable } else { ErrorKind::Server };
            Error::new(kind, message).with_source(error)
        })
    }

    async fn run(&mut self, statements: &str) -> Result<(), StatementError> {
        let database = self.inner.clone();
        let response =
            database.overdue.run_with_timeout(self.connection_or_error()?.run(statements)).await;
        let response = response.map_err(|error| C::DIALECT.strip_code_if_outcome_unknown(error));

        if response
            .as_ref()
            .is_err_and(|error| error.code.is_none() || error.has_code(SQLSTATE_SESSION_RESET))
        {
            self.discard_connection();
        }
        response.map(|_| ())
    }

    fn connection_or_error(&mut self) -> Result<&mut C, StatementError> {
        let closed =
            || StatementError { code: None, message: "the connection is closed".to_owned() };
        self.connection.as_mut().ok_or_else(closed)
    }

    /// Verifies the connection, on which the application may have cancelled a statement. A
    /// connection that is out of sync is closed, and the server rolls the branch back.
    async fn verify_in_sync_or_discard(&mut self) -> Result<(), StatementError> {
        let checked = timeout(REQUEST_TIMEOUT, check_in_sync(self.connection_or_error()?)).await;
        checked
            .unwrap_or_else(|_| Err(StatementError::timed_out()))
            .inspect_err(|_| self.discard_connection())
    }

    /// Discards the connection, so that the server rolls back its open transaction.
    fn discard_connection(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.abandon();
        }
    }

    async fn prepare_or_commit(&mut self, statements: &str) -> BranchResult {
        if let Err(error) = self.verify_in_sync_or_discard().await {
            return BranchResult::Refused(C::DIALECT.abort_error(self.inner.name(), &error));
        }

        let Err(error) = self.run(statements).await else {
            self.is_open = false;
            return BranchResult::Done;
        };

        let is_unknown = error.code.is_none();
        let error = C::DIALECT.abort_error(self.inner.name(), &error);
        if is_unknown {
            return BranchResult::Unknown(error);
        }
        self.rollback().await;
        BranchResult::Refused(error)
    }

    async fn rollback(&mut self) {
        self.is_open = false;
        let statements = if self.is_read_only {
            vec![C::DIALECT.end_read_only_sql().to_owned()]
        } else {
            C::DIALECT.rollback_sql(&self.id)
        };

        let mut rolled_back = self.verify_in_sync_or_discard().await;
        for statement in statements {
            // Only the last result matters: `XA END` fails if the branch has already ended.
            rolled_back = self.run(&statement).await;
        }
        if rolled_back.is_err() {
            self.discard_connection();
        }
    }
}

impl<C: Connection> Drop for SqlBranch<C> {
    fn drop(&mut self) {
        self.discard_connection();
    }
}

#[async_trait]
#[prove_send_once]
impl<C: Connection> Participant for SqlBranch<C> {
    fn id(&self) -> &BranchId {
        &self.id
    }

    fn resolver(&self) -> Arc<dyn Resolver> {
        self.inner.clone()
    }

    fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    fn can_prepare(&self) -> bool {
        self.inner.can_prepare()
    }

    async fn prepare(&mut self, decider: Option<String>) -> BranchResult {
        if self.is_read_only {
            return self.prepare_or_commit(C::DIALECT.end_read_only_sql()).await;
        }

        if !self.can_prepare() {
            self.rollback().await;
            let name = self.inner.name();
            let message = format!(
                "{name} cannot prepare its branch, and another participant decides the outcome"
            );
            let error = Error::new(ErrorKind::Aborted, message);
            return BranchResult::Refused(error.with_hint(C::DIALECT.cannot_prepare_hint()));
        }

        self.id.decider = decider;
        self.prepare_or_commit(&C::DIALECT.prepare_sql(&self.id, self.inner.is_dedicated())).await
    }

    async fn commit_as_last_agent(&mut self) -> BranchResult {
        self.prepare_or_commit(
            &C::DIALECT.commit_as_last_agent_sql(&self.id, self.inner.is_dedicated()),
        )
        .await
    }

    async fn finish_prepared(&mut self, is_commit: bool) -> bool {
        let finished = self.run(&C::DIALECT.finish_prepared_sql(&self.id, is_commit)).await;
        // After an error the prepared branch may still be attached to the connection.
        finished.inspect_err(|_| self.discard_connection()).is_ok()
    }

    async fn rollback_if_open_and_release(&mut self) {
        if self.is_open {
            self.rollback().await;
        }
        if let Some(connection) = self.connection.take() {
            self.inner.return_connection(connection);
        }
    }

    fn connection(&self) -> &dyn Any {
        self.connection.as_ref().expect("only commit and rollback take the connection")
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        self.connection.as_mut().expect("only commit and rollback take the connection")
    }
}
