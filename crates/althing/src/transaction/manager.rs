use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::connection::Connection;
use super::database::{Database, Resolver};
use super::id::TransactionId;
#[cfg(feature = "etcd")]
use super::keyspace::Keyspace;
use super::log::{self, DecisionLog};
use super::sweep::{Doubt, Findings, sweep};
use super::unit::{Protocol, Transaction};
use crate::{EngineUrl, Error, ErrorKind};

/// Coordinates transactions over several databases, and resolves what was left of earlier ones.
/// Clones share everything.
#[derive(Clone, Debug)]
pub struct Transactions {
    shared: Arc<Shared>,
    _sweeper: Arc<Sweeper>,
}

/// [`Transactions`] that are about to be opened.
#[must_use = "a builder does nothing until `open` is called"]
pub struct Opening {
    log: String,
    databases: Vec<Arc<dyn Resolver>>,
    every: Duration,
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It is committed, perhaps a moment before all databases show it.
    Committed,
    /// Nothing of it remains.
    Aborted,
    /// It is on its way.
    Undecided,
}

/// What all transactions have in common.
pub(super) struct Shared {
    log: Box<dyn DecisionLog>,
    databases: BTreeMap<String, Arc<dyn Resolver>>,
    run: u64,
    next: AtomicU64,
    /// Those that somebody takes care of, and whether they are committed already.
    active: Mutex<BTreeMap<TransactionId, bool>>,
    turns: Arc<Semaphore>,
    /// Something was left over.
    leftovers: Notify,
    findings: Mutex<Findings>,
    /// What the last sweep had left; nothing before the first. Whoever sweeps has it.
    left: tokio::sync::Mutex<Option<Vec<Doubt>>>,
}

impl Transactions {
    /// So many transactions are brought to their end at a time; others wait for their turn.
    const TURNS: usize = 1024;

    /// Transactions whose decisions are written to this log: `file:FOLDER` on this machine, for one
    /// process; or `etcd://HOST/NAME`, on a cluster of Althing or etcd, where another process can
    /// take over. Whoever opens a log there shuts out whoever had it.
    pub fn with_log(log: impl Into<String>) -> Opening {
        Opening { log: log.into(), databases: Vec::new(), every: Duration::from_secs(10) }
    }

    /// Begins a transaction. Nothing is sent to anybody yet.
    pub fn begin(&self, protocol: Protocol) -> Transaction {
        let number = self.shared.next.fetch_add(1, Ordering::Relaxed);
        let id = TransactionId { owner: self.shared.log.owner(), run: self.shared.run, number };
        self.shared.active().insert(id, false);
        Transaction::new(protocol, Active { id, shared: self.shared.clone() })
    }

    /// What became of a transaction whose outcome was unknown.
    ///
    /// The databases keep the record of a commit for 30 days. After that a committed transaction is
    /// reported as [`Outcome::Aborted`].
    ///
    /// # Errors
    /// It is of another decision log; or the log or a database cannot be asked now.
    pub async fn outcome(&self, id: TransactionId) -> Result<Outcome, Error> {
        if id.owner != self.shared.log.owner() {
            let message = format!("transaction {id} belongs to another decision log");
            return Err(Error::new(ErrorKind::Input, message));
        }
        if let Some(is_committed) = self.shared.active().get(&id) {
            return Ok(if *is_committed { Outcome::Committed } else { Outcome::Undecided });
        }
        if self.shared.log.unfinished().await?.contains_key(&id) {
            return Ok(Outcome::Committed);
        }
        for (name, database) in &self.shared.databases {
            let found = database.knows_of(id).await.map_err(|refusal| {
                let message = format!("cannot query {name} for the outcome of {id}: {refusal}");
                Error::new(ErrorKind::Unreachable, message).caused_by(refusal)
            })?;
            if found {
                return Ok(Outcome::Committed);
            }
        }
        Ok(Outcome::Aborted)
    }

    /// Ends a transaction of which a part is [`Lost`](super::DoubtKind::Lost), as it is: for
    /// whoever has looked at it, and has put right what was to be put right.
    pub fn forget(&self, id: TransactionId) {
        self.shared.log.end(id);
    }

    /// Looks through all databases now, and resolves what nobody takes care of.
    ///
    /// # Errors
    /// The decision log cannot be read, so that nothing can be resolved.
    pub async fn sweep(&self) -> Result<Findings, Error> {
        sweep(&self.shared).await
    }

    /// What the last sweep found.
    pub fn findings(&self) -> Findings {
        self.shared.findings().clone()
    }

    /// Waits until every transaction that was begun has ended, but no longer than this; whether all
    /// have. For a program that ends in good order.
    pub async fn settle(&self, at_most: Duration) -> bool {
        let settled = async {
            while !self.shared.active().is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(at_most, settled).await.is_ok()
    }
}

impl Opening {
    /// Adds a database. All that ever had a part in a transaction of this log have to be there, or
    /// what is left in them stays.
    pub fn database<C: Connection>(mut self, database: &Database<C>) -> Self {
        self.databases.push(database.0.clone());
        self
    }

    /// The same for the keys of a cluster.
    #[cfg(feature = "etcd")]
    pub fn keyspace(mut self, keyspace: &Keyspace) -> Self {
        self.databases.push(keyspace.0.clone());
        self
    }

    /// How often the databases are looked through, every ten seconds if not said.
    pub const fn sweeps_every(mut self, every: Duration) -> Self {
        self.every = every;
        self
    }

    /// Opens the log, and begins to resolve what earlier transactions have left.
    ///
    /// # Errors
    /// The log is in use, damaged, or cannot be reached; or two databases have the same name.
    ///
    /// # Panics
    /// There is no tokio runtime.
    pub async fn open(self) -> Result<Transactions, Error> {
        let mut databases = BTreeMap::new();
        for database in self.databases {
            let name = database.name().to_owned();
            if databases.insert(name.clone(), database).is_some() {
                let message = format!("two databases have the name `{name}`");
                return Err(Error::new(ErrorKind::Input, message));
            }
        }
        let shared = Arc::new(Shared {
            log: log::open(&self.log).await?,
            databases,
            run: rand::random(),
            next: AtomicU64::new(1),
            active: Mutex::default(),
            turns: Arc::new(Semaphore::new(Transactions::TURNS)),
            leftovers: Notify::new(),
            findings: Mutex::default(),
            left: tokio::sync::Mutex::default(),
        });
        let sweeper = tokio::spawn(sweep_for_ever(shared.clone(), self.every)).abort_handle();
        Ok(Transactions { shared, _sweeper: Arc::new(Sweeper(sweeper)) })
    }
}

async fn sweep_for_ever(shared: Arc<Shared>, every: Duration) {
    loop {
        if let Err(error) = sweep(&shared).await {
            tracing::warn!(%error, "cannot resolve in-doubt transactions");
        }
        // What was left over has to wait a moment too: a server that went away is not back at once.
        tokio::time::sleep(every / 10).await;
        let _ = timeout(every, shared.leftovers.notified()).await;
    }
}

/// Ends the sweeping with the last of the [`Transactions`].
#[derive(Debug)]
struct Sweeper(AbortHandle);

impl Drop for Sweeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Shared {
    pub(super) fn log(&self) -> &dyn DecisionLog {
        &*self.log
    }

    pub(super) const fn databases(&self) -> &BTreeMap<String, Arc<dyn Resolver>> {
        &self.databases
    }

    /// The transactions that somebody takes care of.
    pub(super) fn active(&self) -> MutexGuard<'_, BTreeMap<TransactionId, bool>> {
        self.active.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on whoever asks hears that it is committed.
    pub(super) fn note_commit(&self, id: TransactionId) {
        if let Some(is_committed) = self.active().get_mut(&id) {
            *is_committed = true;
        }
    }

    pub(super) fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until nobody else sweeps; what the last sweep had left.
    pub(super) async fn left(&self) -> tokio::sync::MutexGuard<'_, Option<Vec<Doubt>>> {
        self.left.lock().await
    }

    /// Waits until a transaction may be brought to its end.
    pub(super) async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        self.turns.clone().acquire_owned().await.ok()
    }

    /// Refuses a database in which nobody would look for what is left.
    pub(super) fn know(&self, name: &str) -> Result<(), Error> {
        if self.databases.contains_key(name) {
            return Ok(());
        }
        let message =
            format!("the database `{name}` is not registered with the transaction manager");
        Err(Error::new(ErrorKind::Input, message)
            .hint("add it to the builder before calling `open`"))
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").field("log", &self.log).finish_non_exhaustive()
    }
}

impl fmt::Debug for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The parsed URL is shown without its password.
        let log = self.log.parse::<EngineUrl>().ok();
        f.debug_struct("Opening").field("log", &log).finish_non_exhaustive()
    }
}

/// A transaction that somebody takes care of, so that no sweep touches it.
pub(super) struct Active {
    id: TransactionId,
    shared: Arc<Shared>,
}

impl Active {
    pub(super) const fn id(&self) -> TransactionId {
        self.id
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Leaves it, and to the next sweep what is left of it.
    pub(super) fn end(self, is_settled: bool) {
        let shared = self.shared.clone();
        drop(self);
        if !is_settled {
            shared.leftovers.notify_one();
        }
    }
}

impl Drop for Active {
    fn drop(&mut self) {
        self.shared.active().remove(&self.id);
    }
}
