//! The interface of a transaction participant, and its implementation for SQL databases.

use std::any::Any;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::timeout;

use super::connection::{Connection, Refusal, check_in_sync};
use super::database::{Database, Home, PATIENCE, Resolver};
use super::dialect::SESSION_RESET;
use super::id::{BranchId, TransactionId};
use crate::{Error, ErrorKind};

/// One SQL database's branch of a transaction, with its connection.
pub(super) struct Branch<C: Connection> {
    home: Arc<Home<C>>,
    /// `None` after a failure or release. Both happen only in `begin`, commit or rollback.
    connection: Option<C>,
    id: BranchId,
    only_reads: bool,
    /// Whether the connection has a transaction that is neither prepared nor ended.
    is_open: bool,
}

/// The result of preparing a branch, or of committing it in one phase.
#[derive(Debug)]
pub(super) enum Reply {
    Done,
    /// The branch failed and is rolled back.
    Refused(Error),
    /// No response arrived, so the request may have succeeded.
    Unknown(Error),
}

/// A branch of a transaction in a SQL database or a keyspace.
#[async_trait]
pub(super) trait Part: Send + Sync {
    fn id(&self) -> &BranchId;

    /// Returns the handle for resolving this branch without its connection.
    fn resolver(&self) -> Arc<dyn Resolver>;

    fn only_reads(&self) -> bool;

    /// Returns whether the database supports prepared transactions.
    fn prepares(&self) -> bool;

    /// Returns whether the branch has reads that only its own commit can validate atomically.
    fn can_be_overtaken(&self) -> bool {
        false
    }

    /// Prepares the branch. A read-only branch commits instead.
    async fn prepare(&mut self, decider: Option<String>) -> Reply;

    /// Commits in one phase as the last agent, which decides the whole transaction.
    async fn commit_last(&mut self) -> Reply;

    /// Commits or rolls back the prepared branch. Returns whether that succeeded.
    async fn finish(&mut self, is_commit: bool) -> bool;

    /// Rolls back the branch if it is still open, and returns its connection to the pool.
    async fn leave(&mut self);

    /// Returns the connection, for downcasting to the type that the branch was begun with.
    fn connection(&self) -> &dyn Any;

    fn connection_mut(&mut self) -> &mut dyn Any;
}

impl<C: Connection> Branch<C> {
    /// Begins a branch. Retries once on a new connection if the pooled one turns out to be dead.
    pub(super) async fn begin(
        database: &Database<C>,
        transaction: TransactionId,
        number: u64,
        only_reads: bool,
    ) -> Result<Self, Error> {
        let id = BranchId { transaction, branch: number, decider: None };
        let statements = match only_reads {
            true => C::DIALECT.begin_reading().to_owned(),
            false => C::DIALECT.begin(&id, database.0.is_own()),
        };
        let home = &database.0;
        let begin = async || {
            let (mut connection, is_alive) = home.connection().await?;
            let may_follow = is_alive && !only_reads && home.is_own();
            let is_sent = may_follow && connection.send(&statements);
            let (home, id, connection) = (home.clone(), id.clone(), Some(connection));
            let mut branch = Self { home, connection, id, only_reads, is_open: true };
            let begun = if is_sent { Ok(()) } else { branch.run(&statements).await };
            Ok::<_, Error>(begun.map(|()| branch))
        };
        let mut begun = begin().await?;
        if matches!(begun, Err(Refusal { code: None, .. })) {
            home.forget_idle();
            begun = begin().await?;
        }
        begun.map_err(|refusal| {
            let message = format!("cannot begin a transaction on {}: {refusal}", home.name());
            let is_silent = refusal.code.is_none();
            let kind = if is_silent { ErrorKind::Unreachable } else { ErrorKind::Server };
            Error::new(kind, message).caused_by(refusal)
        })
    }

    async fn run(&mut self, statements: &str) -> Result<(), Refusal> {
        let answer = timeout(PATIENCE, self.open_connection()?.run(statements)).await;
        let answer = answer.unwrap_or_else(|_| Err(Refusal::timed_out()));
        let answer = answer.map_err(|refusal| C::DIALECT.judge(refusal));
        if answer.as_ref().is_err_and(|it| it.code.is_none() || it.is(SESSION_RESET)) {
            self.abandon();
        }
        answer.map(|_| ())
    }

    fn open_connection(&mut self) -> Result<&mut C, Refusal> {
        let gone = || Refusal { code: None, message: "the connection is closed".to_owned() };
        self.connection.as_mut().ok_or_else(gone)
    }

    /// Verifies the connection, on which the application may have cancelled a statement. A
    /// connection that is out of sync is closed, and the server rolls the branch back.
    async fn reclaim(&mut self) -> Result<(), Refusal> {
        let checked = timeout(PATIENCE, check_in_sync(self.open_connection()?)).await;
        checked.unwrap_or_else(|_| Err(Refusal::timed_out())).inspect_err(|_| self.abandon())
    }

    /// Discards the connection, so that the server rolls back its open transaction.
    fn abandon(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.abandon();
        }
    }

    async fn reply(&mut self, statements: &str) -> Reply {
        if let Err(refusal) = self.reclaim().await {
            return Reply::Refused(C::DIALECT.explain(self.home.name(), &refusal));
        }
        let Err(refusal) = self.run(statements).await else {
            self.is_open = false;
            return Reply::Done;
        };
        let error = C::DIALECT.explain(self.home.name(), &refusal);
        if refusal.code.is_none() {
            return Reply::Unknown(error);
        }
        self.undo().await;
        Reply::Refused(error)
    }

    async fn undo(&mut self) {
        self.is_open = false;
        let statements = match self.only_reads {
            true => vec![C::DIALECT.end_reading().to_owned()],
            false => C::DIALECT.undo(&self.id),
        };
        let mut undone = self.reclaim().await;
        for statement in statements {
            // Only the last result matters: `XA END` fails if the branch has already ended.
            undone = self.run(&statement).await;
        }
        if undone.is_err() {
            self.abandon();
        }
    }
}

impl<C: Connection> Drop for Branch<C> {
    fn drop(&mut self) {
        self.abandon();
    }
}

#[async_trait]
impl<C: Connection> Part for Branch<C> {
    fn id(&self) -> &BranchId {
        &self.id
    }

    fn resolver(&self) -> Arc<dyn Resolver> {
        self.home.clone()
    }

    fn only_reads(&self) -> bool {
        self.only_reads
    }

    fn prepares(&self) -> bool {
        self.home.prepares()
    }

    async fn prepare(&mut self, decider: Option<String>) -> Reply {
        if self.only_reads {
            return self.reply(C::DIALECT.end_reading()).await;
        }
        if !self.prepares() {
            self.undo().await;
            let name = self.home.name();
            let message = format!(
                "{name} cannot prepare its branch, and another participant decides the outcome"
            );
            let error = Error::new(ErrorKind::Aborted, message);
            return Reply::Refused(error.hint(C::DIALECT.hint_to_prepare()));
        }
        self.id.decider = decider;
        self.reply(&C::DIALECT.prepare(&self.id, self.home.is_own())).await
    }

    async fn commit_last(&mut self) -> Reply {
        self.reply(&C::DIALECT.commit_last(&self.id, self.home.is_own())).await
    }

    async fn finish(&mut self, is_commit: bool) -> bool {
        let finished = self.run(&C::DIALECT.finish(&self.id, is_commit)).await;
        // After an error the prepared branch may still be attached to the connection.
        finished.inspect_err(|_| self.abandon()).is_ok()
    }

    async fn leave(&mut self) {
        if self.is_open {
            self.undo().await;
        }
        if let Some(connection) = self.connection.take() {
            self.home.give_back(connection);
        }
    }

    fn connection(&self) -> &dyn Any {
        self.connection.as_ref().expect("only commit and rollback take the connection")
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        self.connection.as_mut().expect("only commit and rollback take the connection")
    }
}
