//! One open transaction: beginning branches, accessing their connections, commit and rollback.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use althing_core::NodeId;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::future::try_join;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::branch::{Participant, SqlBranch};
use super::commit::{CommitDriver, CommitResult};
use super::connection::Connection;
use super::database::Database;
use super::id::TransactionId;
#[cfg(feature = "etcd")]
use super::keyspace::{self, Keys, Keyspace};
use super::manager::ActiveTransactionGuard;
use super::trace_stage;

/// Where the commit decision is made. Both variants are forms of two-phase commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// One database decides by committing after all others have prepared: the one that cannot
    /// prepare, or else the last one begun. This is the fastest protocol. If that database fails
    /// during its commit, the others hold their locks until it is back.
    #[default]
    LastAgent,
    /// The decision log decides after all branches have prepared, so the failure of one database
    /// never blocks the others. A last agent still decides if only one branch writes, if a
    /// participant cannot prepare, or if a keyspace was read.
    TwoPhase,
}

/// An open transaction across several databases.
///
/// Dropping it closes its connections, and the databases roll back. [`Transaction::rollback`] keeps
/// the connections for reuse.
///
/// A `mysql_async` statement that is cancelled, for example by a timeout, aborts the transaction.
/// Roll back immediately: that driver returns wrong results for later statements of the branch.
pub struct Transaction {
    id: TransactionId,
    protocol: Protocol,
    active: ActiveTransactionGuard,
    participants: Vec<Box<dyn Participant>>,
}

/// Identifies a branch of one [`Transaction`]. Get its connection with `transaction[handle]` or
/// [`Transaction::connection`].
pub struct BranchHandle<C> {
    transaction: TransactionId,
    position: usize,
    connection: PhantomData<fn() -> C>,
}

impl<C> Clone for BranchHandle<C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C> Copy for BranchHandle<C> {}

impl<C> fmt::Debug for BranchHandle<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BranchHandle({})", self.position)
    }
}

impl Transaction {
    /// Maximum wait for a decision, after which `commit` reports an unknown outcome.
    const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

    pub(super) fn new(protocol: Protocol, active: ActiveTransactionGuard) -> Self {
        Self { id: active.id(), protocol, active, participants: Vec::new() }
    }

    /// Returns the ID, which [`Transactions::outcome`](super::Transactions::outcome) accepts.
    pub const fn id(&self) -> TransactionId {
        self.id
    }

    /// Begins a read-write branch in a database.
    ///
    /// # Errors
    /// The database is unreachable or not registered with the [`Transactions`], or the transaction
    /// already has 64 branches.
    ///
    /// [`Transactions`]: super::Transactions
    pub async fn on<C: Connection>(
        &mut self,
        database: &Database<C>,
    ) -> Result<BranchHandle<C>, Error> {
        self.begin_and_add_branch(database, false).await
    }

    /// Begins a read-only branch, in which the database rejects writes. It needs no disk sync and
    /// ends in the prepare phase.
    ///
    /// # Errors
    /// As [`Transaction::on`].
    pub async fn on_read_only<C: Connection>(
        &mut self,
        database: &Database<C>,
    ) -> Result<BranchHandle<C>, Error> {
        self.begin_and_add_branch(database, true).await
    }

    /// Begins read-write branches in two databases concurrently.
    ///
    /// # Errors
    /// As [`Transaction::on`]. After an error, neither branch is begun.
    pub async fn on_both<C: Connection, D: Connection>(
        &mut self,
        one: &Database<C>,
        other: &Database<D>,
    ) -> Result<(BranchHandle<C>, BranchHandle<D>), Error> {
        let next = self.next_branch_number(2)?;
        let participants = try_join(
            self.begin_branch(one, next, false),
            self.begin_branch(other, next + 1, false),
        );
        let (one, other) = participants.await?;
        Ok((self.add_participant(one), self.add_participant(other)))
    }

    async fn begin_and_add_branch<C: Connection>(
        &mut self,
        database: &Database<C>,
        is_read_only: bool,
    ) -> Result<BranchHandle<C>, Error> {
        let participant =
            self.begin_branch(database, self.next_branch_number(1)?, is_read_only).await?;
        Ok(self.add_participant(participant))
    }

    async fn begin_branch<C: Connection>(
        &self,
        database: &Database<C>,
        number: u64,
        is_read_only: bool,
    ) -> Result<SqlBranch<C>, Error> {
        self.active.manager().check_registered(database.name())?;
        SqlBranch::begin(database, self.id, number, is_read_only).await
    }

    /// Begins a branch in a keyspace. Does not contact the cluster yet.
    ///
    /// # Errors
    /// The keyspace is not registered with the [`Transactions`](super::Transactions), or the
    /// transaction already has 64 branches.
    #[cfg(feature = "etcd")]
    pub fn on_keys(&mut self, keyspace: &Keyspace) -> Result<BranchHandle<Keys>, Error> {
        self.active.manager().check_registered(keyspace.name())?;
        let number = self.next_branch_number(1)?;
        Ok(self.add_participant(keyspace::KeyspaceBranch::begin(keyspace, self.id, number)))
    }

    /// Returns the next branch number. Fails if `count` more branches would exceed the limit.
    fn next_branch_number(&self, count: u64) -> Result<u64, Error> {
        let existing = self.participants.len() as u64;
        if existing + count > TransactionId::BRANCHES_MAX {
            let message =
                format!("a transaction has at most {} branches", TransactionId::BRANCHES_MAX);
            return Err(Error::new(ErrorKind::Input, message));
        }
        Ok(existing + 1)
    }

    fn add_participant<C>(&mut self, participant: impl Participant + 'static) -> BranchHandle<C> {
        self.participants.push(Box::new(participant));
        trace_stage(self.id, "a part has begun");
        BranchHandle {
            transaction: self.id,
            position: self.participants.len() - 1,
            connection: PhantomData,
        }
    }

    /// Returns the connection of a branch, or `None` if the handle belongs to another transaction.
    ///
    /// A broken connection is returned too. Its statements fail, and so does the commit.
    pub fn connection<C: 'static>(&self, branch: BranchHandle<C>) -> Option<&C> {
        let participant = self.participants.get(branch.position)?;
        participant.connection().downcast_ref().filter(|_| branch.transaction == self.id)
    }

    /// Like [`Transaction::connection`], but returns a mutable reference.
    pub fn connection_mut<C: 'static>(&mut self, branch: BranchHandle<C>) -> Option<&mut C> {
        let participant = self.participants.get_mut(branch.position)?;
        participant.connection_mut().downcast_mut().filter(|_| branch.transaction == self.id)
    }

    /// Commits all branches atomically. Once started, the commit continues in the background even
    /// if this future is dropped.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`]: the transaction had no effect. [`ErrorKind::Unknown`]: query
    /// [`Transactions::outcome`](super::Transactions::outcome) later.
    #[compile_once]
    pub async fn commit(self) -> Result<Committed, Error> {
        let Self { id, protocol, active, participants } = self;
        let last_agent = select_last_agent(protocol, &participants);

        let (response, outcome) = oneshot::channel();
        let (done, completed) = oneshot::channel();
        let participants = (1..).filter_map(NodeId::new).zip(participants).collect();
        let driver = CommitDriver {
            id,
            participants,
            last_agent,
            response: Some(response),
            first_error: None,
        };

        let commit_permit = active.manager().acquire_commit_permit().await;
        althing_spawn::task(async move {
            let CommitResult { is_complete, unreported_error } = driver.run(active.manager()).await;
            active.end(is_complete);
            drop(commit_permit);
            // The caller may have stopped waiting.
            if let Some((response, error)) = unreported_error {
                let _ = response.send(Err(error));
            }
            let _ = done.send(is_complete);
        });

        match timeout(Self::COMMIT_TIMEOUT, outcome).await {
            Ok(Ok(outcome)) => outcome.map(|()| Committed { id, completed }),
            Ok(Err(_)) | Err(_) => {
                let message = format!("the outcome of transaction {id} is not known yet");
                let hint = "query it later with `Transactions::outcome`";
                Err(Error::new(ErrorKind::Unknown, message).with_hint(hint))
            }
        }
    }

    /// Rolls back all branches and returns their connections to the pools.
    #[compile_once]
    pub async fn rollback(mut self) {
        for participant in &mut self.participants {
            participant.rollback_if_open_and_release().await;
        }
    }
}

/// Selects the last agent, or `None` if the decision log decides. A writer that cannot prepare, or
/// the only writer, is the last agent under either protocol.
fn select_last_agent(protocol: Protocol, participants: &[Box<dyn Participant>]) -> Option<NodeId> {
    let writers = || (1..).zip(participants).filter(|(_, participant)| !participant.is_read_only());
    let cannot_prepare = writers().find(|(_, participant)| !participant.can_prepare());
    // Only the last agent can validate its reads atomically with the decision.
    let reader =
        || (1..).zip(participants).find(|(_, participant)| participant.has_unvalidated_reads());
    let reader = || reader().filter(|_| writers().next().is_some());
    let is_decided = writers().count() == 1 || protocol == Protocol::LastAgent;
    let last = || writers().last().filter(|_| is_decided);
    let (number, _) = cannot_prepare.or_else(reader).or_else(last)?;
    NodeId::new(number)
}

/// A committed transaction. Some databases may not show it yet.
#[derive(Debug)]
pub struct Committed {
    id: TransactionId,
    completed: oneshot::Receiver<bool>,
}

impl Committed {
    /// Returns the ID of the transaction.
    pub const fn id(&self) -> TransactionId {
        self.id
    }

    /// Waits until every database has committed its branch.
    ///
    /// # Errors
    /// A database is unreachable. The transaction is still committed, and a sweep completes that
    /// branch later.
    #[compile_once]
    pub async fn wait_for_all(self) -> Result<(), Error> {
        if self.completed.await.unwrap_or(false) {
            return Ok(());
        }
        let message =
            format!("transaction {} is committed, but not yet applied in every database", self.id);
        Err(Error::new(ErrorKind::Unreachable, message)
            .with_hint("a recovery sweep completes it when the database is reachable again"))
    }
}

impl<C: 'static> Index<BranchHandle<C>> for Transaction {
    type Output = C;

    /// Returns the connection of a branch. See [`Transaction::connection`].
    ///
    /// # Panics
    /// If the handle belongs to another transaction. A broken connection does not cause a panic.
    fn index(&self, branch: BranchHandle<C>) -> &C {
        self.connection(branch).expect("the branch handle belongs to this transaction")
    }
}

impl<C: 'static> IndexMut<BranchHandle<C>> for Transaction {
    /// Returns the connection of a branch. See [`Transaction::connection_mut`].
    ///
    /// # Panics
    /// If the handle belongs to another transaction. A broken connection does not cause a panic.
    fn index_mut(&mut self, branch: BranchHandle<C>) -> &mut C {
        self.connection_mut(branch).expect("the branch handle belongs to this transaction")
    }
}

althing_engine_api::debug_fields!(Transaction, id);

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use futures_util::future::FutureExt as _;

    use super::*;
    use crate::transaction::{Sqlite, Transactions};

    async fn open(folder: &tempfile::TempDir) -> (Sqlite, Transactions) {
        let folder = folder.path().display();
        let url = format!("sqlite:{folder}/data.db");
        let database = Sqlite::connect("data", &url).await.expect("a database");
        let builder = Transactions::with_log(format!("file:{folder}/log")).database(&database);
        (database, builder.open().await.expect("a decision log"))
    }

    #[tokio::test]
    async fn a_handle_of_another_transaction_is_rejected() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (database, transactions) = open(&folder).await;
        let [mut first, mut second] = [(); 2].map(|()| transactions.begin(Protocol::LastAgent));
        let foreign = first.on_read_only(&database).await.expect("a branch");
        assert!(second.connection(foreign).is_none());

        // This branch has the same position and connection type as the foreign one.
        let own = second.on_read_only(&database).await.expect("a branch");
        assert!(second.connection(own).is_some() && second.connection_mut(own).is_some());
        assert!(second.connection(foreign).is_none() && second.connection_mut(foreign).is_none());
        assert!(catch_unwind(AssertUnwindSafe(|| _ = &second[foreign])).is_err());
    }

    #[tokio::test]
    async fn a_broken_connection_fails_the_commit_without_a_panic() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (database, transactions) = open(&folder).await;
        let mut transaction = transactions.begin(Protocol::LastAgent);
        let branch = transaction.on(&database).await.expect("a branch");
        // Cancelling a statement closes a SQLite connection.
        while transaction[branch].run("SELECT 1").now_or_never().is_some() {}
        assert!(transaction[branch].is_closed());
        assert!(transaction[branch].run("SELECT 1").await.is_err());
        let error = transaction.commit().await.expect_err("the branch is rolled back");
        assert_eq!(error.kind(), ErrorKind::Aborted, "{error}");
    }
}
