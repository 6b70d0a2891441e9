//! The transaction manager and its builder.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::future::join_all;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::active::ActiveTransactions;
use super::binding::{self, DatabaseBindings};
use super::connection::Connection;
use super::database::{Database, Resolver};
use super::handle::{Protocol, Transaction};
use super::id::TransactionId;
#[cfg(feature = "etcd")]
use super::keyspace::Keyspace;
use super::log::{self, DecisionLog};
use super::sweep::{InDoubt, SweepReport, sweep};

/// The transaction manager: coordinates transactions across databases, and recovers unfinished ones
/// in the background. Clones share their state.
#[derive(Clone, Debug)]
pub struct Transactions {
    shared: Arc<ManagerState>,
    _sweeper: Arc<SweepTaskGuard>,
}

/// Configures and opens [`Transactions`]. Created by [`Transactions::with_log`].
#[must_use = "a builder does nothing until `open` is called"]
pub struct TransactionsBuilder {
    log: String,
    databases: Vec<Arc<dyn Resolver>>,
    interval: Duration,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The transaction is committed. Some databases may not show it yet.
    Committed,
    /// The transaction has no effect in any database.
    Aborted,
    /// The transaction is still in progress, or another manager of the same SQL log has not
    /// reported its end yet.
    Undecided,
}

/// State shared by the manager, its transactions and the sweep.
pub(super) struct ManagerState {
    log: Box<dyn DecisionLog>,
    databases: BTreeMap<String, Arc<dyn Resolver>>,
    bindings: DatabaseBindings,
    active: Arc<Mutex<ActiveTransactions>>,
    commit_permits: Arc<Semaphore>,
    /// Wakes the background sweep when a transaction leaves unresolved branches.
    sweep_needed: Notify,
    report: Mutex<SweepReport>,
    /// The unresolved branches of the last sweep; `None` before the first. The lock also serializes
    /// sweeps.
    last_unresolved: tokio::sync::Mutex<Option<Vec<InDoubt>>>,
}

impl Transactions {
    /// Maximum concurrent commits. Further commits wait.
    const CONCURRENT_COMMITS_MAX: usize = 1024;

    /// Returns a builder for a manager with this decision log:
    ///
    /// - `file:FOLDER`: a local folder, for one process.
    /// - `postgres://USER@HOST/DB` or `mysql://USER@HOST/DB`: a table that running processes share.
    ///   The URL option `log` names the log (default: `default`). If a process is silent for
    ///   `lease_seconds` (default: 10), the others finish its transactions.
    /// - `etcd://HOST/NAME`: an Althing or etcd cluster, so that another process can take over.
    ///   Opening this log fences the process that had it open.
    pub fn with_log(log: impl Into<String>) -> TransactionsBuilder {
        TransactionsBuilder {
            log: log.into(),
            databases: Vec::new(),
            interval: Duration::from_secs(10),
        }
    }

    /// Begins a transaction. Does not contact any database yet.
    pub fn begin(&self, protocol: Protocol) -> Transaction {
        let id = self.shared.lock_active().begin(self.shared.log.log_id());
        Transaction::new(protocol, ActiveTransactionGuard { id, shared: self.shared.clone() })
    }

    /// Looks up the outcome of a transaction, typically after a commit failed with
    /// [`ErrorKind::Unknown`].
    ///
    /// The databases keep the record of a commit for 30 days. After that a committed transaction is
    /// reported as [`Outcome::Aborted`].
    ///
    /// # Errors
    /// The transaction belongs to another decision log, or the log or a database is unreachable.
    /// The outcome can be in a database that only another manager of the SQL log has registered.
    #[compile_once]
    pub async fn outcome(&self, id: TransactionId) -> Result<Outcome, Error> {
        if id.log_id != self.shared.log.log_id() {
            let message = format!("transaction {id} belongs to another decision log");
            return Err(Error::new(ErrorKind::Input, message));
        }

        if let Some(is_committed) = self.shared.lock_active().by_id.get(&id) {
            return Ok(if *is_committed { Outcome::Committed } else { Outcome::Undecided });
        }

        let unfinished = self.shared.log.unfinished().await?;
        if unfinished.committed.contains_key(&id) {
            return Ok(Outcome::Committed);
        }

        let is_active = unfinished.is_active_elsewhere(id);
        for (name, database) in &self.shared.databases {
            // A fence would abort a transaction that another manager is still working on.
            let found = if is_active {
                database.has_any_marker(&id.possible_markers()).await
            } else {
                database.fence_and_check_any_committed(id).await
            };
            let found = found.map_err(|error| {
                let message = format!("cannot query {name} for the outcome of {id}: {error}");
                Error::new(ErrorKind::Unreachable, message).with_source(error)
            })?;
            if found {
                return Ok(Outcome::Committed);
            }
        }

        if is_active {
            return Ok(Outcome::Undecided);
        }

        // The only marker can be in a database that this manager lacks.
        for name in self.shared.log.possible_databases(id).await? {
            self.shared.check_registered(&name)?;
        }
        for database in self.shared.databases.values() {
            self.shared.check_same_database(id, &**database).await?;
        }
        Ok(Outcome::Aborted)
    }

    /// Removes a transaction with a [`Lost`](super::InDoubtReason::Lost) branch from the decision
    /// log. Call this after repairing the data manually.
    pub fn forget(&self, id: TransactionId) {
        self.shared.log.end(id);
    }

    /// Runs a recovery sweep now: resolves the prepared branches of transactions that are no longer
    /// in progress.
    ///
    /// # Errors
    /// The decision log cannot be read.
    #[compile_once]
    pub async fn sweep(&self) -> Result<SweepReport, Error> {
        sweep(&self.shared).await
    }

    /// Returns the report of the last sweep.
    pub fn last_sweep(&self) -> SweepReport {
        self.shared.lock_sweep_report().clone()
    }

    /// Waits up to `at_most` for all transactions in progress to finish, and returns whether they
    /// did. Use it for graceful shutdown.
    #[compile_once]
    pub async fn wait_idle(&self, at_most: Duration) -> bool {
        let settled = async {
            while !self.shared.lock_active().by_id.is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(at_most, settled).await.is_ok()
    }
}

impl TransactionsBuilder {
    /// Registers a database. Register every database that was ever used with this log, or its
    /// prepared branches are not recovered.
    pub fn database<C: Connection>(mut self, database: &Database<C>) -> Self {
        self.databases.push(database.0.clone());
        self
    }

    /// Registers a keyspace. The rule for [`database`](Self::database) applies.
    #[cfg(feature = "etcd")]
    pub fn keyspace(mut self, keyspace: &Keyspace) -> Self {
        self.databases.push(keyspace.0.clone());
        self
    }

    /// Sets the interval between background recovery sweeps. Default: 10 seconds.
    pub const fn sweep_interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Opens the decision log and starts background recovery.
    ///
    /// # Errors
    /// The log is in use, damaged or unreachable, or two databases have the same name.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[compile_once]
    pub async fn open(self) -> Result<Transactions, Error> {
        let mut databases = BTreeMap::new();
        for database in self.databases {
            let name = database.name().to_owned();
            if databases.insert(name.clone(), database).is_some() {
                let message = format!("two databases have the name `{name}`");
                return Err(Error::new(ErrorKind::Input, message));
            }
        }

        let active = Arc::new(Mutex::new(ActiveTransactions::new()));
        let names = Vec::from_iter(databases.keys().map(String::as_str));
        let log = log::open(&self.log, active.clone(), &names).await?;
        let bindings = DatabaseBindings::new();
        // The other managers recover this one's transactions, so all need the same databases.
        if log.is_shared() {
            for database in databases.values() {
                bindings.bind_name(&*log, &**database, &names).await;
                binding::check_binding(&*log, &**database).await?;
            }
        }

        let shared = Arc::new(ManagerState {
            log,
            bindings,
            databases,
            active,
            commit_permits: Arc::new(Semaphore::new(Transactions::CONCURRENT_COMMITS_MAX)),
            sweep_needed: Notify::new(),
            report: Mutex::default(),
            last_unresolved: tokio::sync::Mutex::default(),
        });
        let sweeper =
            althing_spawn::task(sweep_periodically(shared.clone(), self.interval)).abort_handle();
        Ok(Transactions { shared, _sweeper: Arc::new(SweepTaskGuard(sweeper)) })
    }
}

async fn sweep_periodically(shared: Arc<ManagerState>, interval: Duration) {
    loop {
        if let Err(error) = sweep(&shared).await {
            logging::warn!(%error, "cannot resolve in-doubt transactions");
        }
        // Minimum pause, even with unresolved branches: a failed server needs time to recover.
        tokio::time::sleep(interval / 10).await;
        let _ = timeout(interval, shared.sweep_needed.notified()).await;
    }
}

/// Stops the background sweep when the last clone of [`Transactions`] is dropped.
#[derive(Debug)]
struct SweepTaskGuard(AbortHandle);

impl Drop for SweepTaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ManagerState {
    pub(super) fn log(&self) -> &dyn DecisionLog {
        &*self.log
    }

    pub(super) const fn databases(&self) -> &BTreeMap<String, Arc<dyn Resolver>> {
        &self.databases
    }

    pub(super) fn lock_active(&self) -> MutexGuard<'_, ActiveTransactions> {
        self.active.lock()
    }

    /// Marks an active transaction as committed, for [`Transactions::outcome`].
    pub(super) fn mark_committed(&self, id: TransactionId) {
        if let Some(is_committed) = self.lock_active().by_id.get_mut(&id) {
            *is_committed = true;
        }
    }

    pub(super) fn lock_sweep_report(&self) -> MutexGuard<'_, SweepReport> {
        self.report.lock()
    }

    /// Waits for any running sweep to finish, and returns the branches that it left unresolved.
    pub(super) async fn lock_last_unresolved(
        &self,
    ) -> tokio::sync::MutexGuard<'_, Option<Vec<InDoubt>>> {
        self.last_unresolved.lock().await
    }

    /// Waits until the limit on concurrent commits allows another one.
    pub(super) async fn acquire_commit_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.commit_permits.clone().acquire_owned().await.ok()
    }

    /// Ties the names to their databases. No branch may be in doubt.
    pub(super) async fn bind_names(&self) {
        let names = Vec::from_iter(self.databases.keys().map(String::as_str));
        let databases = self.databases.values();
        join_all(databases.map(|it| self.bindings.bind_name(self.log(), &**it, &names))).await;
    }

    /// Fails if the transaction has used another database under this name. A missing marker proves
    /// nothing then.
    pub(super) async fn check_same_database(
        &self,
        id: TransactionId,
        database: &dyn Resolver,
    ) -> Result<(), Error> {
        let is_own = self.lock_active().run == id.run;
        if is_own { Ok(()) } else { binding::check_binding(self.log(), database).await }
    }

    /// Rejects an unregistered database, because no sweep would recover its branches.
    pub(super) fn check_registered(&self, name: &str) -> Result<(), Error> {
        if self.databases.contains_key(name) {
            return Ok(());
        }
        let message =
            format!("the database `{name}` is not registered with the transaction manager");
        Err(Error::new(ErrorKind::Input, message)
            .with_hint("add it to the builder before calling `open`"))
    }
}

althing_engine_api::debug_fields!(ManagerState, log);

impl fmt::Debug for TransactionsBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The parsed URL hides the password.
        let log = self.log.parse::<EngineUrl>().ok();
        f.debug_struct("TransactionsBuilder").field("log", &log).finish_non_exhaustive()
    }
}

/// Marks a transaction as in progress until dropped, so that sweeps skip it.
pub(super) struct ActiveTransactionGuard {
    id: TransactionId,
    shared: Arc<ManagerState>,
}

impl ActiveTransactionGuard {
    pub(super) const fn id(&self) -> TransactionId {
        self.id
    }

    pub(super) fn manager(&self) -> &ManagerState {
        &self.shared
    }

    /// Marks the transaction as no longer in progress, and triggers a sweep if branches are
    /// unresolved.
    pub(super) fn end(self, is_complete: bool) {
        let shared = self.shared.clone();
        drop(self);
        if !is_complete {
            shared.sweep_needed.notify_one();
        }
    }
}

impl Drop for ActiveTransactionGuard {
    fn drop(&mut self) {
        self.shared.lock_active().by_id.remove(&self.id);
    }
}
