//! An Althing or etcd cluster as a participant. Its writes are buffered and applied in one etcd
//! transaction. It cannot prepare, so it acts as the last agent.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};
use althing_engines_etcd::etcd::optimistic::{self, ReadWriteSet};
use althing_macros::{compile_once, prove_send_once};
use async_trait::async_trait;

use super::branch::{BranchResult, Participant};
use super::connection::StatementError;
use super::database::{DecisionSource, Prepared, Resolver, validate_database_name};
use super::dialect::ONE_UNPREPARED_WRITER_HINT;
use super::id::{BranchId, TransactionId};

/// The keyspace of an Althing or etcd cluster. Clones share its connections.
#[derive(Clone)]
pub struct Keyspace(pub(super) Arc<KeyspaceState>);

/// The shared state of a [`Keyspace`].
pub(super) struct KeyspaceState {
    name: String,
    keys: optimistic::OptimisticStore,
}

/// A transaction's view of a [`Keyspace`]. It tracks reads and buffers writes.
#[derive(Debug)]
pub struct Keys {
    cluster: Arc<KeyspaceState>,
    changes: ReadWriteSet,
}

impl Keyspace {
    /// Returns the name given to [`Keyspace::connect`].
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Connects to a cluster, such as `etcd://a,b,c`. See [`Database::open`](super::Database::open)
    /// for the rules on `name`. The URL option `prefix` is prepended to every key.
    ///
    /// # Errors
    /// The name or URL is invalid, the cluster is unreachable, or the user may not write keys under
    /// `althing/transactions/`.
    #[compile_once]
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let name = validate_database_name(name)?;
        let keys = optimistic::OptimisticStore::open(&mut url.parse()?).await?;
        Ok(Self(Arc::new(KeyspaceState { name, keys })))
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyspace").field(&self.0.name).finish()
    }
}

althing_engine_api::debug_fields!(KeyspaceState, name);

impl Keys {
    pub(super) const fn new(cluster: Arc<KeyspaceState>) -> Self {
        Self { cluster, changes: ReadWriteSet { read: BTreeMap::new(), written: BTreeMap::new() } }
    }

    /// Returns the value of a key, or `None` if it does not exist.
    ///
    /// The transaction aborts if another client writes the key before the commit. The cluster acts
    /// as the last agent, so this check is atomic with the commit. If another participant must be
    /// the last agent because it cannot prepare, the key is checked just before that one commits.
    ///
    /// # Errors
    /// The cluster is unreachable.
    #[compile_once]
    pub async fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        if let Some(value) = self.changes.written.get(key) {
            return Ok(value.clone());
        }

        let (value, revision) = self.cluster.keys.get(key).await?;
        // Keeps the first revision, so that a transaction that saw two values aborts.
        self.changes.read.entry(key.to_owned()).or_insert(revision);
        Ok(value)
    }

    /// Sets a key when the transaction commits.
    pub fn put(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        self.changes.written.insert(key.to_owned(), Some(value.into()));
    }

    /// Deletes a key when the transaction commits.
    pub fn delete(&mut self, key: &str) {
        self.changes.written.insert(key.to_owned(), None);
    }
}

/// A cluster's branch of a transaction.
pub(super) struct KeyspaceBranch {
    id: BranchId,
    keys: Keys,
}

impl KeyspaceBranch {
    pub(super) fn begin(keyspace: &Keyspace, transaction: TransactionId, number: u64) -> Self {
        let id = BranchId { transaction, branch: number, decider: None };
        Self { id, keys: Keys::new(keyspace.0.clone()) }
    }

    fn abort_error(&self, why: impl fmt::Display) -> Error {
        let name = &self.keys.cluster.name;
        Error::new(ErrorKind::Aborted, format!("the branch on {name} failed: {why}"))
    }

    fn conflict(&self) -> BranchResult {
        let error = self.abort_error("a key was modified after the transaction read it");
        BranchResult::Refused(error.with_hint("retry the transaction"))
    }
}

#[async_trait]
#[prove_send_once]
impl Participant for KeyspaceBranch {
    fn id(&self) -> &BranchId {
        &self.id
    }

    fn resolver(&self) -> Arc<dyn Resolver> {
        self.keys.cluster.clone()
    }

    fn is_read_only(&self) -> bool {
        self.keys.changes.written.is_empty()
    }

    fn can_prepare(&self) -> bool {
        false
    }

    fn has_unvalidated_reads(&self) -> bool {
        !self.keys.changes.read.is_empty()
    }

    async fn prepare(&mut self, _: Option<String>) -> BranchResult {
        if !self.is_read_only() {
            let error =
                self.abort_error("it cannot prepare, and another participant decides the outcome");
            return BranchResult::Refused(error.with_hint(ONE_UNPREPARED_WRITER_HINT));
        }
        match self.keys.cluster.keys.is_read_set_unchanged(&self.keys.changes).await {
            Ok(true) => BranchResult::Done,
            Ok(false) => self.conflict(),
            Err(error) => BranchResult::Refused(self.abort_error(&error).with_source(error)),
        }
    }

    async fn commit_as_last_agent(&mut self) -> BranchResult {
        let keys = &self.keys.cluster.keys;
        let name = self.id.transaction.last_agent_marker();
        let failed = match keys.commit(&name, &self.keys.changes).await {
            Ok(true) => return BranchResult::Done,
            Ok(false) => self.conflict(),
            Err(error) => BranchResult::Refused(self.abort_error(&error).with_source(error)),
        };

        // The request may still arrive. This query fences it and returns the final outcome.
        match keys.fence_and_check_committed(&name).await {
            Ok(true) => BranchResult::Done,
            Ok(false) => failed,
            Err(error) => BranchResult::Unknown(self.abort_error(&error).with_source(error)),
        }
    }

    async fn finish_prepared(&mut self, _: bool) -> bool {
        // A keyspace branch is never prepared.
        true
    }

    async fn rollback_if_open_and_release(&mut self) {}

    fn connection(&self) -> &dyn Any {
        &self.keys
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        &mut self.keys
    }
}

#[async_trait]
#[prove_send_once]
impl Resolver for KeyspaceState {
    fn name(&self) -> &str {
        &self.name
    }

    async fn list_prepared(&self) -> Result<Vec<Prepared>, StatementError> {
        Ok(Vec::new())
    }

    async fn decision_source(
        &self,
        _: &BranchId,
    ) -> Result<Option<DecisionSource>, StatementError> {
        Ok(None)
    }

    async fn finish_prepared(&self, _: &BranchId, _: bool) -> Result<bool, StatementError> {
        Ok(false)
    }

    async fn has_any_marker(&self, _: &[String]) -> Result<bool, StatementError> {
        Ok(false)
    }

    async fn fence_and_check_any_committed(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError> {
        self.fence_and_check_last_agent(transaction).await
    }

    async fn fence_and_check_last_agent(
        &self,
        transaction: TransactionId,
    ) -> Result<bool, StatementError> {
        self.keys
            .fence_and_check_committed(&transaction.last_agent_marker())
            .await
            .map_err(connection_error)
    }

    async fn add_lasting_marker(&self, marker: &str) -> Result<(), StatementError> {
        let written = [(lasting_marker_key(marker), Some(Vec::new()))].into();
        let changes = ReadWriteSet { written, ..ReadWriteSet::default() };
        // Only an earlier attempt with the same marker can conflict.
        self.keys.commit(marker, &changes).await.map(drop).map_err(connection_error)
    }

    async fn has_lasting_marker(&self, marker: &str) -> Result<bool, StatementError> {
        Ok(self.keys.get(&lasting_marker_key(marker)).await.map_err(connection_error)?.0.is_some())
    }

    async fn delete_old_markers(&self, days: u32) -> Result<bool, StatementError> {
        self.keys.prune_markers(24 * days).await.map_err(connection_error)
    }
}

/// Every key under `althing/transactions/` expires.
fn lasting_marker_key(marker: &str) -> String {
    format!("althing/bindings/{marker}")
}

fn connection_error(error: Error) -> StatementError {
    StatementError { code: None, message: error.to_string() }
}
