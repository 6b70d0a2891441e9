//! The keys of a cluster as a part of transactions. They are written all at once, in one request of
//! etcd's, and there is nothing like preparing: so the cluster decides for the others.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;

use super::branch::{Part, Reply};
use super::connection::Refusal;
use super::database::{Decider, Prepared, Resolver, check_name};
use super::dialect::ONLY_ONE;
use super::id::{BranchId, TransactionId};
use crate::engines::etcd::changes::{self, Changes};
use crate::{Error, ErrorKind};

/// The keys of a cluster of Althing or etcd. Clones share its connections.
#[derive(Clone)]
pub struct Keyspace(pub(super) Arc<Cluster>);

/// What a [`Keyspace`] is.
pub(super) struct Cluster {
    name: String,
    keys: changes::Keys,
}

/// What a part of a transaction reads and writes in a [`Keyspace`].
#[derive(Debug)]
pub struct Keys {
    cluster: Arc<Cluster>,
    changes: Changes,
}

impl Keyspace {
    /// Its name.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The cluster of a URL, as in `etcd://a,b,c`, under a name of our own; see
    /// [`Database::open`](super::Database::open). Of the options, `prefix` stands before every key.
    ///
    /// # Errors
    /// The name is none, the URL is wrong, the cluster cannot be reached, or the user may not write
    /// what begins with `althing/transactions/`.
    pub async fn connect(name: &str, url: &str) -> Result<Self, Error> {
        let name = check_name(name)?;
        let keys = changes::Keys::open(&mut url.parse()?).await?;
        Ok(Self(Arc::new(Cluster { name, keys })))
    }
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keyspace").field(&self.0.name).finish()
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Keys {
    pub(super) const fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, changes: Changes { read: BTreeMap::new(), written: BTreeMap::new() } }
    }

    /// What a key holds; `None` if there is no such key. If somebody else writes it before the
    /// transaction is committed, that is aborted: the cluster decides, so that nobody comes between
    /// the two. Where another database has to decide, because it cannot prepare what it writes, the
    /// key is looked at just before that.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub async fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        if let Some(value) = self.changes.written.get(key) {
            return Ok(value.clone());
        }
        let (value, revision) = self.cluster.keys.get(key).await?;
        // What was read first counts: who has seen two values must not go on.
        self.changes.read.entry(key.to_owned()).or_insert(revision);
        Ok(value)
    }

    /// Writes a key when the transaction is committed.
    pub fn put(&mut self, key: &str, value: impl Into<Vec<u8>>) {
        self.changes.written.insert(key.to_owned(), Some(value.into()));
    }

    /// Deletes a key when the transaction is committed.
    pub fn delete(&mut self, key: &str) {
        self.changes.written.insert(key.to_owned(), None);
    }
}

/// What a cluster has of one transaction.
pub(super) struct Branch {
    id: BranchId,
    keys: Keys,
}

impl Branch {
    pub(super) fn begin(keyspace: &Keyspace, transaction: TransactionId, number: u64) -> Self {
        let id = BranchId { transaction, branch: number, decider: None };
        Self { id, keys: Keys::new(keyspace.0.clone()) }
    }

    fn refused(&self, why: impl fmt::Display) -> Error {
        let name = &self.keys.cluster.name;
        Error::new(ErrorKind::Aborted, format!("the branch on {name} failed: {why}"))
    }

    fn has_changed(&self) -> Reply {
        let error = self.refused("a key was modified after the transaction read it");
        Reply::Refused(error.hint("retry the transaction"))
    }
}

#[async_trait]
impl Part for Branch {
    fn id(&self) -> &BranchId {
        &self.id
    }

    fn resolver(&self) -> Arc<dyn Resolver> {
        self.keys.cluster.clone()
    }

    fn only_reads(&self) -> bool {
        self.keys.changes.written.is_empty()
    }

    fn prepares(&self) -> bool {
        false
    }

    fn can_be_overtaken(&self) -> bool {
        !self.keys.changes.read.is_empty()
    }

    async fn prepare(&mut self, _: Option<String>) -> Reply {
        if !self.only_reads() {
            let error =
                self.refused("it cannot prepare, and another participant decides the outcome");
            return Reply::Refused(error.hint(ONLY_ONE));
        }
        match self.keys.cluster.keys.are_unchanged(&self.keys.changes).await {
            Ok(true) => Reply::Done,
            Ok(false) => self.has_changed(),
            Err(error) => Reply::Refused(self.refused(&error).caused_by(error)),
        }
    }

    async fn commit_last(&mut self) -> Reply {
        let keys = &self.keys.cluster.keys;
        let name = self.id.transaction.last_witness();
        let failed = match keys.commit(&name, &self.keys.changes).await {
            Ok(true) => return Reply::Done,
            Ok(false) => self.has_changed(),
            Err(error) => Reply::Refused(self.refused(&error).caused_by(error)),
        };
        // A request that seemed lost may still arrive, and must find that it is too late.
        match keys.has_committed(&name).await {
            Ok(true) => Reply::Done,
            Ok(false) => failed,
            Err(error) => Reply::Unknown(self.refused(&error).caused_by(error)),
        }
    }

    async fn finish(&mut self, _: bool) -> bool {
        // It was never prepared.
        true
    }

    async fn leave(&mut self) {}

    fn connection(&self) -> &dyn Any {
        &self.keys
    }

    fn connection_mut(&mut self) -> &mut dyn Any {
        &mut self.keys
    }
}

#[async_trait]
impl Resolver for Cluster {
    fn name(&self) -> &str {
        &self.name
    }

    async fn prepared(&self) -> Result<Vec<Prepared>, Refusal> {
        Ok(Vec::new())
    }

    async fn decider(&self, _: &BranchId) -> Result<Option<Decider>, Refusal> {
        Ok(None)
    }

    async fn finish(&self, _: &BranchId, _: bool) -> Result<bool, Refusal> {
        Ok(false)
    }

    async fn has_witness(&self, _: &[String]) -> Result<bool, Refusal> {
        Ok(false)
    }

    async fn knows_of(&self, transaction: TransactionId) -> Result<bool, Refusal> {
        self.ask_last(transaction).await
    }

    async fn ask_last(&self, transaction: TransactionId) -> Result<bool, Refusal> {
        self.keys.has_committed(&transaction.last_witness()).await.map_err(silent)
    }

    async fn forget(&self, days: u32) -> Result<bool, Refusal> {
        self.keys.forget(24 * days).await.map_err(silent)
    }
}

fn silent(error: Error) -> Refusal {
    Refusal { code: None, message: error.to_string() }
}
