//! Keys that are read first, and written later all at once if nobody else has written them since.
//!
//! Each such change leaves a key behind, its *witness*, by which anybody can tell whether it was
//! done.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_etcd_api::etcdserverpb::range_request::SortOrder;
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::{Compare, RangeRequest};
use althing_etcd_client::Retry;

use super::connection::client_from_url;
use super::leases::{grant, number};
use super::store::{Store, by_age, created_at, delete, one, put, under, written_at};
use super::{errors, keys};
use crate::Error;
use crate::url::EngineUrl;

/// The keys of a cluster under one prefix.
#[derive(Debug)]
pub(crate) struct Keys {
    store: Store,
    prefix: String,
}

/// What was read, and what is to be written.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// At which revision each key was written that was read; zero where there was none.
    pub(crate) read: BTreeMap<String, i64>,
    /// What each key is to hold; nothing where it is to be deleted.
    pub(crate) written: BTreeMap<String, Option<Vec<u8>>>,
}

/// What a witness begins with.
const COMMITTED: &[u8] = b"committed";
/// The same where the change must not be done any more.
const FORBIDDEN: &[u8] = b"forbidden";

impl Keys {
    /// The keys of the cluster that a URL names. Whoever may not write witnesses is told now.
    pub(crate) async fn open(url: &mut EngineUrl) -> Result<Self, Error> {
        let prefix = keys::prefix(url);
        let keys = Self { store: Store::new(&client_from_url(url)?), prefix };
        keys.has_committed("nothing").await.map_err(errors::while_connecting)?;
        Ok(keys)
    }

    /// What a key holds, and at which revision it was written; zero if there is none.
    pub(crate) async fn get(&self, key: &str) -> Result<(Option<Vec<u8>>, i64), Error> {
        let found = self.store.range(one(&self.key(key))).await?;
        let found = found.kvs.into_iter().next();
        Ok(found.map_or((None, 0), |found| (Some(found.value.to_vec()), found.mod_revision)))
    }

    /// Whether nobody has written what was read.
    pub(crate) async fn are_unchanged(&self, changes: &Changes) -> Result<bool, Error> {
        let unchanged = self.unchanged(changes);
        Ok(self.store.transact(Retry::Safe, unchanged, vec![], vec![]).await?.held)
    }

    /// Writes everything, unless a key was written since it was read; whether it did. If it did
    /// not, or there is an error, it may still do so until [`Self::has_committed`] was asked.
    pub(crate) async fn commit(&self, name: &str, changes: &Changes) -> Result<bool, Error> {
        let witness = self.witness(name);
        let conditions = self.unchanged(changes).chain([created_at(&witness, 0)]);
        let write = |(key, value): (&String, &Option<Vec<u8>>)| match value {
            Some(value) => put(&self.key(key), value, 0),
            None => delete(&self.key(key)),
        };
        let writes = changes.written.iter().map(write).chain([put(&witness, COMMITTED, 0)]);
        let done = self.store.transact(Retry::Safe, conditions, writes.collect(), vec![]);
        Ok(done.await?.held)
    }

    /// Whether the change of this name was done. If it was not it never will be.
    pub(crate) async fn has_committed(&self, name: &str) -> Result<bool, Error> {
        let witness = self.witness(name);
        let is_absent = [created_at(&witness, 0)];
        let forbid = vec![put(&witness, FORBIDDEN, 0)];
        let look = vec![Operation::RequestRange(one(&witness))];
        let done = self.store.transact(Retry::Safe, is_absent, forbid, look).await?;
        let mut found = done.found.iter().flat_map(|range| &range.kvs);
        Ok(found.any(|found| found.value.starts_with(COMMITTED)))
    }

    /// Deletes a few witnesses that are older than this; whether there may be more of them.
    ///
    /// The cluster measures the time, because a machine whose clock is wrong would delete what
    /// others still ask for. A key that ends with its lease is an hourglass, and another one a
    /// milestone that counts how often it ran out. After enough hours, whatever is no younger than
    /// the milestone is old enough, the milestone itself too. One long lease would not do: etcd
    /// gives each its whole time again whenever the leader changes.
    pub(crate) async fn forget(&self, hours: u32) -> Result<bool, Error> {
        /// As many operations as a member takes in one transaction.
        const AT_ONCE: i64 = 100;
        const HOUR: Duration = Duration::from_secs(60 * 60);
        let (hourglass, milestone) = (self.witness("hourglass"), self.witness("milestone"));
        let has_run_out = || Some(created_at(&hourglass, 0));
        let look = vec![Operation::RequestRange(one(&milestone))];
        let seen = self.store.transact(Retry::Safe, has_run_out(), look, vec![]).await?;
        if !seen.held {
            return Ok(false);
        }
        let set_up = seen.found.iter().flat_map(|range| &range.kvs).next();
        let passed = set_up.map_or(0, |milestone| 1 + count(&milestone.value));
        let is_as_seen =
            written_at(&milestone, set_up.map_or(0, |milestone| milestone.mod_revision));
        let Some(set_up) = set_up.filter(|_| passed >= hours) else {
            let lease = number(&grant(&self.store.calls, HOUR, 0).await?)?;
            let passed = passed.to_string();
            let turn = vec![put(&hourglass, b"", lease), put(&milestone, passed.as_bytes(), 0)];
            let conditions = has_run_out().into_iter().chain([is_as_seen]);
            self.store.transact(Retry::Safe, conditions, turn, vec![]).await?;
            return Ok(false);
        };
        let old = RangeRequest {
            limit: AT_ONCE,
            keys_only: true,
            max_create_revision: set_up.create_revision,
            ..by_age(SortOrder::Ascend, under(&self.witness("")))
        };
        let old = self.store.range(old).await?;
        let deletes = old.kvs.iter().map(|found| delete(&String::from_utf8_lossy(&found.key)));
        self.store.transact(Retry::Safe, None, deletes.collect(), vec![]).await?;
        Ok(old.more)
    }

    fn unchanged(&self, changes: &Changes) -> impl Iterator<Item = Compare> {
        changes.read.iter().map(|(key, revision)| written_at(&self.key(key), *revision))
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn witness(&self, name: &str) -> String {
        format!("{}althing/transactions/{name}", self.prefix)
    }
}

fn count(value: &[u8]) -> u32 {
    str::from_utf8(value).ok().and_then(|value| value.parse().ok()).unwrap_or(0)
}
