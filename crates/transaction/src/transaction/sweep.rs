//! The recovery sweep: resolves branches left prepared by a coordinator crash or a database
//! timeout.
//!
//! Sweeps run repeatedly, alongside live transactions, because a delayed prepare can complete at
//! any time. Safety depends on the order of reads: prepared branches, then active transactions,
//! then the decision log. A transaction that is neither active nor committed by then can never
//! commit, because only active transactions commit. The log tells which transactions may be active
//! in other managers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::Error;
use althing_engine_api::sync::Mutex;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, StreamExt as _};

use super::connection::StatementError;
use super::database::{DecisionSource, Prepared, Resolver};
use super::id::{BranchId, TransactionId};
use super::log::BranchDatabases;
use super::manager::ManagerState;
use super::metrics;

/// Days for which commit markers are kept.
const MARKER_RETENTION_DAYS: u32 = 30;

/// The result of a recovery sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// Number of branches that the sweep committed.
    pub committed: u64,
    /// Number of branches that the sweep rolled back.
    pub rolled_back: u64,
    /// The branches that the sweep could not resolve.
    pub doubts: Vec<InDoubt>,
}

/// A branch that a sweep could not resolve, or a database that it could not query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// The name of the database.
    pub database: String,
    /// The name of the prepared transaction. Empty if the database could not be listed.
    pub branch: String,
    /// Time since the branch was prepared, if known.
    pub age: Option<Duration>,
    /// Why the branch is unresolved.
    pub kind: InDoubtReason,
}

/// Why a sweep could not resolve a branch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InDoubtReason {
    /// A database request failed with this message, or reached another database than the one that
    /// the log knows. The next sweep retries.
    Unreachable(String),
    /// Another decision log or another program owns the branch. It holds its locks until its owner
    /// resolves it.
    Foreign,
    /// The transaction is committed, but the database has neither the prepared branch nor its
    /// commit marker. The server was restored to an earlier state, or the branch was rolled back
    /// manually. Its writes are missing while the other databases have theirs, so an operator must
    /// repair the data.
    Lost,
    /// The branch's database, or its last agent, is not registered with the manager.
    NoDatabase,
}

/// Maximum batches of expired markers that one sweep deletes per database.
const DELETE_BATCHES_MAX: usize = 20;

/// Maximum branches resolved concurrently.
const CONCURRENT_BRANCHES_MAX: usize = 16;

/// Runs one sweep over all databases.
pub(super) async fn sweep(shared: &ManagerState) -> Result<SweepReport, Error> {
    // Concurrent sweeps would mistake each other's work for that of a crashed coordinator.
    let mut previous = shared.lock_last_unresolved().await;
    let mut sweep =
        Sweep { shared, unresponsive: Mutex::default(), report: SweepReport::default() };

    // The order of these reads matters: see the module documentation.
    let prepared = sweep.list_prepared().await;
    let mut active: BTreeSet<TransactionId> = shared.lock_active().by_id.keys().copied().collect();
    let unfinished = shared.log().unfinished().await?;
    // A transaction can begin and be decided while the log is read.
    active.extend(shared.lock_active().by_id.keys());
    let is_active = |id| active.contains(&id) || unfinished.is_active_elsewhere(id);
    let mut committed = unfinished.committed.clone();
    committed.retain(|id, _| !is_active(*id));

    let mut orphans = Vec::new();
    for (database, found) in prepared {
        match found.branch {
            Ok(branch) if branch.transaction.log_id == shared.log().log_id() => {
                let id = branch.transaction;
                if !is_active(id) && !committed.contains_key(&id) {
                    orphans.push((database, branch, found.age));
                }
            }
            _ => sweep.record_in_doubt(
                database.name(),
                found.name(),
                found.age,
                InDoubtReason::Foreign,
            ),
        }
    }

    sweep.resolve_orphans(orphans).await;
    for id in sweep.commit_logged(&committed).await {
        shared.log().end(id);
    }

    if sweep.report.doubts.iter().all(|doubt| doubt.kind == InDoubtReason::Foreign) {
        shared.bind_names().await;
    }

    // Expired markers are deleted only if no branch stays in doubt, because resolving it may need
    // them. A foreign branch is ignored if it is new: the last sweep was complete and did not see
    // it.
    let is_new = |doubt: &InDoubt| {
        let is_other = |earlier: &InDoubt| {
            let is_same = earlier.database == doubt.database && earlier.branch == doubt.branch;
            earlier.kind == InDoubtReason::Foreign && !is_same
        };
        doubt.kind == InDoubtReason::Foreign
            && previous.as_ref().is_some_and(|previous| previous.iter().all(is_other))
    };
    if sweep.report.doubts.iter().all(is_new) {
        let delete_markers = async |database: &dyn Resolver| {
            // Bounded, so that cleanup does not delay recovery. The next sweep continues.
            for _ in 0..DELETE_BATCHES_MAX {
                if !matches!(database.delete_old_markers(MARKER_RETENTION_DAYS).await, Ok(true)) {
                    break;
                }
            }
        };
        join_all(shared.databases().values().map(|database| delete_markers(&**database))).await;
    }

    *previous = Some(sweep.report.doubts.clone());
    metrics::record_sweep(&sweep.report);
    *shared.lock_sweep_report() = sweep.report.clone();
    Ok(sweep.report)
}

struct Sweep<'a> {
    shared: &'a ManagerState,
    /// Databases that did not respond. This sweep skips them from then on, so that they do not
    /// delay the recovery of other databases.
    unresponsive: Mutex<BTreeMap<String, StatementError>>,
    report: SweepReport,
}

/// A prepared branch without an active transaction: its database, ID and age.
type OrphanedBranch = (Arc<dyn Resolver>, BranchId, Option<Duration>);

/// Concurrent per-branch operations. Each returns its branch and its result.
type BranchTasks<'a, P, T> = Vec<BoxFuture<'a, (P, Result<T, InDoubtReason>)>>;

impl Sweep<'_> {
    /// Lists the prepared transactions of all databases.
    async fn list_prepared(&mut self) -> Vec<(Arc<dyn Resolver>, Prepared)> {
        let databases = self.shared.databases().values();
        let lists = join_all(databases.clone().map(|database| {
            self.request_unless_unresponsive(&**database, database.list_prepared())
        }))
        .await;

        let mut all = Vec::new();
        for (database, list) in databases.zip(lists) {
            match list {
                Ok(list) => all.extend(list.into_iter().map(|found| (database.clone(), found))),
                Err(error) => {
                    let kind = InDoubtReason::Unreachable(error.to_string());
                    self.record_in_doubt(database.name(), String::new(), None, kind);
                }
            }
        }
        all
    }

    /// Runs a request, unless the database has already failed to respond in this sweep.
    async fn request_unless_unresponsive<T>(
        &self,
        database: &dyn Resolver,
        future: impl Future<Output = Result<T, StatementError>>,
    ) -> Result<T, StatementError> {
        let unresponsive = || self.unresponsive.lock();
        if let Some(error) = unresponsive().get(database.name()) {
            return Err(error.clone());
        }
        let response = future.await;
        if let Err(error @ StatementError { code: None, .. }) = &response {
            unresponsive().insert(database.name().to_owned(), error.clone());
        }
        response
    }

    /// Resolves branches that have no record in the log. They are aborted unless a last agent or
    /// another branch has committed.
    async fn resolve_orphans(&mut self, orphans: Vec<OrphanedBranch>) {
        let mut tasks: BranchTasks<'_, OrphanedBranch, Option<bool>> = Vec::new();
        for (database, branch, age) in orphans {
            let this = &*self;
            tasks.push(Box::pin(async move {
                let done = this.resolve_orphan(&*database, &branch).await;
                ((database, branch, age), done)
            }));
        }

        let done: Vec<_> =
            stream::iter(tasks).buffer_unordered(CONCURRENT_BRANCHES_MAX).collect().await;
        let mut unclaimed = BTreeMap::new();
        let mut claimed = BTreeSet::new();
        for ((database, branch, age), done) in done {
            if !matches!(done, Ok(None)) {
                claimed.insert(branch.marker());
            }
            match done {
                Ok(Some(true)) => self.report.committed += 1,
                Ok(Some(false)) => self.report.rolled_back += 1,
                Ok(None) => drop(unclaimed.insert(branch.marker(), (database, branch, age))),
                Err(kind) => self.record_in_doubt(database.name(), branch.gid(), age, kind),
            }
        }

        unclaimed.retain(|marker, _| !claimed.contains(marker));
        for (database, branch, age) in unclaimed.into_values() {
            // The branch has finished since it was listed, or is in an unregistered database.
            let prepared = self
                .request_unless_unresponsive(&*database, database.list_prepared())
                .await
                .unwrap_or_default();
            if prepared.iter().any(|found| found.is_branch(&branch)) {
                self.record_in_doubt(database.name(), branch.gid(), age, InDoubtReason::NoDatabase);
            }
        }
    }

    /// Resolves one branch. Returns whether it was committed, or `None` if it was not found.
    async fn resolve_orphan(
        &self,
        database: &dyn Resolver,
        branch: &BranchId,
    ) -> Result<Option<bool>, InDoubtReason> {
        let unreachable = |error: StatementError| InDoubtReason::Unreachable(error.to_string());
        let decider = self
            .request_unless_unresponsive(database, database.decision_source(branch))
            .await
            .map_err(unreachable)?;

        let is_commit = match &decider {
            None => return Ok(None),
            Some(DecisionSource::Log) => self.was_committed_elsewhere(branch.transaction).await,
            Some(DecisionSource::LastAgent(name)) => {
                let decider = self.shared.databases().get(name).ok_or(InDoubtReason::NoDatabase)?;
                let asked = self
                    .request_unless_unresponsive(
                        &**decider,
                        decider.fence_and_check_last_agent(branch.transaction),
                    )
                    .await;
                let is_commit = asked.map_err(unreachable)?;
                if !is_commit {
                    let same = self.shared.check_same_database(branch.transaction, &**decider);
                    same.await.map_err(|error| InDoubtReason::Unreachable(error.to_string()))?;
                }
                is_commit
            }
        };

        let done = self
            .request_unless_unresponsive(database, database.finish_prepared(branch, is_commit))
            .await;
        let done = done.map_err(unreachable)?;
        if done && is_commit && decider == Some(DecisionSource::Log) {
            let transaction = branch.transaction;
            logging::warn!(
                %transaction,
                "a committed transaction is missing from the decision log"
            );
        }
        Ok(done.then_some(is_commit))
    }

    /// Returns whether any database has a commit marker for a transaction that is missing from the
    /// log. That happens if the log was restored from an older copy. It is rare, so unreachable
    /// databases are skipped instead of blocking recovery.
    async fn was_committed_elsewhere(&self, transaction: TransactionId) -> bool {
        let markers = transaction.possible_markers();
        let databases = self.shared.databases().values();
        let asked = databases.map(|database| {
            self.request_unless_unresponsive(&**database, database.has_any_marker(&markers))
        });
        join_all(asked).await.into_iter().any(|found| found.unwrap_or(false))
    }

    /// Commits all branches of these transactions. Returns those that are now fully committed.
    async fn commit_logged(
        &mut self,
        committed: &BTreeMap<TransactionId, BranchDatabases>,
    ) -> Vec<TransactionId> {
        let mut tasks: BranchTasks<'_, (BranchId, &str), bool> = Vec::new();
        for (transaction, databases) in committed {
            for (branch, database_name) in databases {
                let branch = BranchId { transaction: *transaction, branch: *branch, decider: None };
                let this = &*self;
                tasks.push(Box::pin(async move {
                    let done = this.ensure_committed(&branch, database_name).await;
                    ((branch, &**database_name), done)
                }));
            }
        }

        let done: Vec<_> =
            stream::iter(tasks).buffer_unordered(CONCURRENT_BRANCHES_MAX).collect().await;
        let mut complete: BTreeSet<TransactionId> = committed.keys().copied().collect();
        for ((branch, database_name), done) in done {
            match done {
                Ok(is_new) => self.report.committed += u64::from(is_new),
                Err(kind) => {
                    complete.remove(&branch.transaction);
                    self.record_in_doubt(database_name, branch.gid(), None, kind);
                }
            }
        }
        complete.into_iter().collect()
    }

    /// Ensures that a branch is committed. Returns `false` if it already was.
    async fn ensure_committed(
        &self,
        branch: &BranchId,
        database_name: &str,
    ) -> Result<bool, InDoubtReason> {
        let unreachable = |error: StatementError| InDoubtReason::Unreachable(error.to_string());
        let database =
            self.shared.databases().get(database_name).ok_or(InDoubtReason::NoDatabase)?;

        if self
            .request_unless_unresponsive(&**database, database.finish_prepared(branch, true))
            .await
            .map_err(unreachable)?
        {
            return Ok(true);
        }

        let has_committed = self
            .request_unless_unresponsive(&**database, database.has_any_marker(&[branch.marker()]))
            .await;
        if has_committed.map_err(unreachable)? { Ok(false) } else { Err(InDoubtReason::Lost) }
    }

    fn record_in_doubt(
        &mut self,
        database: &str,
        branch: String,
        age: Option<Duration>,
        kind: InDoubtReason,
    ) {
        let database = database.to_owned();
        self.report.doubts.push(InDoubt { database, branch, age, kind });
    }
}
