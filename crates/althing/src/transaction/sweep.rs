//! Resolves what nobody takes care of: the parts of transactions whose coordinator died, or whose
//! database did not answer in time.
//!
//! It runs beside live transactions, again and again, since a database may prepare something long
//! after it was asked to. What makes it safe is the order of its questions: what is prepared, who
//! is active, what was committed. A transaction that is neither active nor committed by then never
//! will be, for only an active one can commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, StreamExt as _};

use super::connection::Refusal;
use super::database::{Decider, Prepared, Resolver};
use super::id::{BranchId, TransactionId};
use super::log::Places;
use super::manager::Shared;
use crate::{Error, observe};

/// Witnesses are kept for so long after their transaction.
const WITNESS_DAYS: u32 = 30;

/// What a sweep has found and done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Parts that were committed.
    pub committed: u64,
    /// Parts that were rolled back.
    pub rolled_back: u64,
    /// What it could not resolve.
    pub doubts: Vec<Doubt>,
}

/// Something that a sweep left as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// The database, by its name.
    pub database: String,
    /// The name that the prepared transaction has there; or what there is no name for.
    pub branch: String,
    /// Prepared for so long, where the database knows it.
    pub age: Option<Duration>,
    /// What it is.
    pub kind: DoubtKind,
}

/// Why something was not resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DoubtKind {
    /// The database cannot be asked, or did not do it; why. The next sweep tries again.
    Unreachable(String),
    /// It was prepared under another decision log, or by somebody else. It holds its locks until
    /// they resolve it.
    Foreign,
    /// It has to be committed, and the database knows neither it nor that it ever was: the server
    /// was put back to an earlier state, or somebody rolled it back by hand. What it had written is
    /// missing there and stands in the other databases; a person has to decide.
    Lost,
    /// Its database is not among those that were opened.
    NoDatabase,
}

/// So often a sweep deletes some of them in each database.
const FORGETS_MAX: usize = 20;

/// So many parts are resolved at a time.
const AT_ONCE: usize = 16;

/// Goes through all databases once.
pub(super) async fn sweep(shared: &Shared) -> Result<Findings, Error> {
    // Two at once would take each other's work for that of a dead coordinator.
    let mut left = shared.left().await;
    let mut sweep = Sweep { shared, silent: Mutex::default(), findings: Findings::default() };
    // The order matters.
    let prepared = sweep.list().await;
    let mut active: BTreeSet<TransactionId> = shared.active().keys().copied().collect();
    let mut committed = shared.log().unfinished().await?;
    // A transaction can begin and be decided while the log is read.
    active.extend(shared.active().keys());
    committed.retain(|id, _| !active.contains(id));
    let mut leftovers = Vec::new();
    for (database, found) in prepared {
        match found.branch {
            Ok(branch) if branch.transaction.owner == shared.log().owner() => {
                let id = branch.transaction;
                if !active.contains(&id) && !committed.contains_key(&id) {
                    leftovers.push((database, branch, found.age));
                }
            }
            _ => sweep.doubt(database.name(), found.name(), found.age, DoubtKind::Foreign),
        }
    }
    sweep.resolve(leftovers).await;
    for id in sweep.commit(&committed).await {
        shared.log().end(id);
    }
    // What others have prepared comes and goes, and is new if the last sweep saw everything but
    // that. Where nobody is in doubt for long, nobody will ask for what is old.
    let is_new = |doubt: &Doubt| {
        let is_other = |it: &Doubt| {
            let is_same = it.database == doubt.database && it.branch == doubt.branch;
            it.kind == DoubtKind::Foreign && !is_same
        };
        doubt.kind == DoubtKind::Foreign
            && left.as_ref().is_some_and(|left| left.iter().all(is_other))
    };
    if sweep.findings.doubts.iter().all(is_new) {
        let forget = async |database: &dyn Resolver| {
            // What stays is deleted next time: others may wait for what they have left.
            for _ in 0..FORGETS_MAX {
                if !matches!(database.forget(WITNESS_DAYS).await, Ok(true)) {
                    break;
                }
            }
        };
        join_all(shared.databases().values().map(|database| forget(&**database))).await;
    }
    *left = Some(sweep.findings.doubts.clone());
    observe::record_sweep(&sweep.findings);
    *shared.findings() = sweep.findings.clone();
    Ok(sweep.findings)
}

struct Sweep<'a> {
    shared: &'a Shared,
    /// Databases that did not answer. They are not asked again in this sweep: what others have left
    /// must not wait for them.
    silent: Mutex<BTreeMap<String, Refusal>>,
    findings: Findings,
}

/// A part of a transaction, and in which database.
type Leftover = (Arc<dyn Resolver>, BranchId, Option<Duration>);

/// What is done with several parts at once: each with what became of it.
type Tasks<'a, P, T> = Vec<BoxFuture<'a, (P, Result<T, DoubtKind>)>>;

impl Sweep<'_> {
    /// What is prepared anywhere.
    async fn list(&mut self) -> Vec<(Arc<dyn Resolver>, Prepared)> {
        let databases = self.shared.databases().values();
        let lists = join_all(databases.clone().map(|it| self.ask(&**it, it.prepared()))).await;
        let mut all = Vec::new();
        for (database, list) in databases.zip(lists) {
            match list {
                Ok(list) => all.extend(list.into_iter().map(|found| (database.clone(), found))),
                Err(refusal) => {
                    let kind = DoubtKind::Unreachable(refusal.to_string());
                    self.doubt(database.name(), String::new(), None, kind);
                }
            }
        }
        all
    }

    /// Asks a database, unless it was silent before.
    async fn ask<T>(
        &self,
        database: &dyn Resolver,
        question: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let silent = || self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(refusal) = silent().get(database.name()) {
            return Err(refusal.clone());
        }
        let answer = question.await;
        if let Err(refusal @ Refusal { code: None, .. }) = &answer {
            silent().insert(database.name().to_owned(), refusal.clone());
        }
        answer
    }

    /// Resolves parts of which the log knows nothing: they were aborted, unless a last agent has
    /// committed.
    async fn resolve(&mut self, leftovers: Vec<Leftover>) {
        let mut tasks: Tasks<'_, Leftover, Option<bool>> = Vec::new();
        for (database, branch, age) in leftovers {
            let this = &*self;
            tasks.push(Box::pin(async move {
                let done = this.resolve_one(&*database, &branch).await;
                ((database, branch, age), done)
            }));
        }
        let done: Vec<_> = stream::iter(tasks).buffer_unordered(AT_ONCE).collect().await;
        let mut unclaimed = BTreeMap::new();
        let mut claimed = BTreeSet::new();
        for ((database, branch, age), done) in done {
            if !matches!(done, Ok(None)) {
                claimed.insert(branch.witness());
            }
            match done {
                Ok(Some(true)) => self.findings.committed += 1,
                Ok(Some(false)) => self.findings.rolled_back += 1,
                Ok(None) => drop(unclaimed.insert(branch.witness(), (database, branch, age))),
                Err(kind) => self.doubt(database.name(), branch.global(), age, kind),
            }
        }
        unclaimed.retain(|witness, _| !claimed.contains(witness));
        for (database, branch, age) in unclaimed.into_values() {
            // It has ended by itself since it was listed, or is of a database that nobody opened.
            let prepared = self.ask(&*database, database.prepared()).await.unwrap_or_default();
            if prepared.iter().any(|found| found.is(&branch)) {
                self.doubt(database.name(), branch.global(), age, DoubtKind::NoDatabase);
            }
        }
    }

    /// Whether it committed the part or rolled it back, if there was still something to do.
    async fn resolve_one(
        &self,
        database: &dyn Resolver,
        branch: &BranchId,
    ) -> Result<Option<bool>, DoubtKind> {
        let unreachable = |refusal: Refusal| DoubtKind::Unreachable(refusal.to_string());
        let decider = self.ask(database, database.decider(branch)).await.map_err(unreachable)?;
        let is_commit = match &decider {
            None => return Ok(None),
            Some(Decider::Log) => self.was_committed_elsewhere(branch.transaction).await,
            Some(Decider::Last(name)) => {
                let decider = self.shared.databases().get(name).ok_or(DoubtKind::NoDatabase)?;
                let asked = self.ask(&**decider, decider.ask_last(branch.transaction)).await;
                asked.map_err(unreachable)?
            }
        };
        let done = self.ask(database, database.finish(branch, is_commit)).await;
        let done = done.map_err(unreachable)?;
        if done && is_commit && decider == Some(Decider::Log) {
            let transaction = branch.transaction;
            tracing::warn!(
                %transaction,
                "a committed transaction is missing from the decision log"
            );
        }
        Ok(done.then_some(is_commit))
    }

    /// Whether another database has committed its part of what the log does not know. A log that
    /// was put back to an earlier state has forgotten its last decisions. Who does not answer does
    /// not count: as a rule nothing was forgotten, and nobody has to wait.
    async fn was_committed_elsewhere(&self, transaction: TransactionId) -> bool {
        let witnesses = transaction.witnesses();
        let databases = self.shared.databases().values();
        let asked = databases.map(|it| self.ask(&**it, it.has_witness(&witnesses)));
        join_all(asked).await.into_iter().any(|found| found.unwrap_or(false))
    }

    /// Commits all parts of these transactions; those of which all are committed now.
    async fn commit(&mut self, committed: &BTreeMap<TransactionId, Places>) -> Vec<TransactionId> {
        let mut tasks: Tasks<'_, (BranchId, &str), bool> = Vec::new();
        for (transaction, places) in committed {
            for (branch, place) in places {
                let branch = BranchId { transaction: *transaction, branch: *branch, decider: None };
                let this = &*self;
                tasks.push(Box::pin(async move {
                    let done = this.commit_one(&branch, place).await;
                    ((branch, &**place), done)
                }));
            }
        }
        let done: Vec<_> = stream::iter(tasks).buffer_unordered(AT_ONCE).collect().await;
        let mut complete: BTreeSet<TransactionId> = committed.keys().copied().collect();
        for ((branch, place), done) in done {
            match done {
                Ok(is_new) => self.findings.committed += u64::from(is_new),
                Err(kind) => {
                    complete.remove(&branch.transaction);
                    self.doubt(place, branch.global(), None, kind);
                }
            }
        }
        complete.into_iter().collect()
    }

    /// Makes sure that a part is committed; whether it was not before.
    async fn commit_one(&self, branch: &BranchId, place: &str) -> Result<bool, DoubtKind> {
        let unreachable = |refusal: Refusal| DoubtKind::Unreachable(refusal.to_string());
        let database = self.shared.databases().get(place).ok_or(DoubtKind::NoDatabase)?;
        if self.ask(&**database, database.finish(branch, true)).await.map_err(unreachable)? {
            return Ok(true);
        }
        let has_committed = self.ask(&**database, database.has_witness(&[branch.witness()])).await;
        if has_committed.map_err(unreachable)? { Ok(false) } else { Err(DoubtKind::Lost) }
    }

    fn doubt(&mut self, database: &str, branch: String, age: Option<Duration>, kind: DoubtKind) {
        let database = database.to_owned();
        self.findings.doubts.push(Doubt { database, branch, age, kind });
    }
}
