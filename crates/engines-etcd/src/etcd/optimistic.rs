//! Optimistic transactions: reads record each key's revision, and the buffered writes commit
//! atomically if none of those keys has changed.
//!
//! Each transaction also writes a *commit marker* key, from which any process can learn its
//! outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::Error;
use althing_etcd_api::etcdserverpb::range_request::SortOrder;
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::{Compare, RangeRequest};
use althing_etcd_client::Retry;
use althing_macros::compile_once;

use super::connection::client_from_url;
use super::leases::{grant, parse_lease_id};
use super::store::{
    Store, create_revision_is, delete, get_key, get_prefix, mod_revision_is, put, sort_by_creation,
};
use super::{errors, keys};

/// Optimistic access to the keys under one prefix.
#[derive(Debug)]
pub struct OptimisticStore {
    store: Store,
    prefix: String,
}

/// The read set and the write set of a transaction.
#[derive(Debug, Default)]
pub struct ReadWriteSet {
    /// The mod revision of each key that was read; zero if the key was absent.
    pub read: BTreeMap<String, i64>,
    /// The new value of each written key; `None` deletes the key.
    pub written: BTreeMap<String, Option<Vec<u8>>>,
}

/// The value of a commit marker whose transaction has committed.
const MARKER_COMMITTED: &[u8] = b"committed";
/// The value of a commit marker that prevents its transaction from committing.
const MARKER_FENCED: &[u8] = b"forbidden";

impl OptimisticStore {
    /// Connects to the cluster of a URL. Fails immediately if the user may not write commit
    /// markers.
    #[compile_once]
    pub async fn open(url: &mut EngineUrl) -> Result<Self, Error> {
        let prefix = keys::take_prefix(url);
        let keys = Self { store: Store::new(&client_from_url(url)?), prefix };
        keys.fence_and_check_committed("nothing").await.map_err(errors::unknown_to_unreachable)?;
        Ok(keys)
    }

    /// Returns the value and the mod revision of a key. The revision is zero if the key is absent.
    #[compile_once]
    pub async fn get(&self, key: &str) -> Result<(Option<Vec<u8>>, i64), Error> {
        let found = self.store.range(get_key(&self.key(key))).await?;
        let found = found.kvs.into_iter().next();
        Ok(found.map_or((None, 0), |found| (Some(found.value.to_vec()), found.mod_revision)))
    }

    /// Returns whether every key of the read set still has its recorded revision.
    #[compile_once]
    pub async fn is_read_set_unchanged(&self, changes: &ReadWriteSet) -> Result<bool, Error> {
        let read_set_conditions = self.read_set_conditions(changes);
        Ok(self.store.transact(Retry::Safe, read_set_conditions, vec![], vec![]).await?.succeeded)
    }

    /// Applies the write set unless the read set has changed, and returns whether it did. After
    /// `false` or an error, a delayed request can still commit until
    /// [`Self::fence_and_check_committed`] is called.
    #[compile_once]
    pub async fn commit(&self, name: &str, changes: &ReadWriteSet) -> Result<bool, Error> {
        let marker = self.marker_key(name);
        let conditions = self.read_set_conditions(changes).chain([create_revision_is(&marker, 0)]);
        let write = |(key, value): (&String, &Option<Vec<u8>>)| match value {
            Some(value) => put(&self.key(key), value, 0),
            None => delete(&self.key(key)),
        };
        let writes = changes.written.iter().map(write).chain([put(&marker, MARKER_COMMITTED, 0)]);
        let done = self.store.transact(Retry::Safe, conditions, writes.collect(), vec![]);
        Ok(done.await?.succeeded)
    }

    /// Returns whether the named transaction has committed. If not, prevents it from ever
    /// committing.
    #[compile_once]
    pub async fn fence_and_check_committed(&self, name: &str) -> Result<bool, Error> {
        let marker = self.marker_key(name);
        let is_absent = [create_revision_is(&marker, 0)];
        let forbid = vec![put(&marker, MARKER_FENCED, 0)];
        let read = vec![Operation::RequestRange(get_key(&marker))];
        let done = self.store.transact(Retry::Safe, is_absent, forbid, read).await?;
        let mut found = done.ranges.iter().flat_map(|range| &range.kvs);
        Ok(found.any(|found| found.value.starts_with(MARKER_COMMITTED)))
    }

    /// Deletes one batch of commit markers that are at least `hours` old. Returns whether more may
    /// remain.
    ///
    /// The cluster measures the time, because a client with a wrong clock would delete markers that
    /// are still needed. The `hourglass` key has a one-hour lease, and the `milestone` key counts
    /// how often that lease has expired. After enough hours, every key created up to the milestone
    /// is old enough, including the milestone. One long lease would not work, because etcd restarts
    /// every TTL when the leader changes.
    #[compile_once]
    pub async fn prune_markers(&self, hours: u32) -> Result<bool, Error> {
        /// Maximum number of deletions per transaction, within etcd's limit of operations.
        const BATCH_MAX: i64 = 100;
        const HOUR: Duration = Duration::from_secs(60 * 60);
        let hourglass = self.marker_key("hourglass");
        let milestone = self.marker_key("milestone");
        let hour_has_passed = || Some(create_revision_is(&hourglass, 0));
        let read = vec![Operation::RequestRange(get_key(&milestone))];
        let seen = self.store.transact(Retry::Safe, hour_has_passed(), read, vec![]).await?;
        if !seen.succeeded {
            return Ok(false);
        }
        let started = seen.ranges.iter().flat_map(|range| &range.kvs).next();
        let elapsed_hours = started.map_or(0, |milestone| 1 + parse_hours(&milestone.value));
        let is_unchanged =
            mod_revision_is(&milestone, started.map_or(0, |milestone| milestone.mod_revision));
        let Some(started) = started.filter(|_| elapsed_hours >= hours) else {
            let lease = parse_lease_id(&grant(&self.store.connection, HOUR, 0).await?)?;
            let elapsed_hours = elapsed_hours.to_string();
            let next_hour =
                vec![put(&hourglass, b"", lease), put(&milestone, elapsed_hours.as_bytes(), 0)];
            let conditions = hour_has_passed().into_iter().chain([is_unchanged]);
            self.store.transact(Retry::Safe, conditions, next_hour, vec![]).await?;
            return Ok(false);
        };
        let old = RangeRequest {
            limit: BATCH_MAX,
            keys_only: true,
            max_create_revision: started.create_revision,
            ..sort_by_creation(SortOrder::Ascend, get_prefix(&self.marker_key("")))
        };
        let old = self.store.range(old).await?;
        let deletes = old.kvs.iter().map(|found| delete(&String::from_utf8_lossy(&found.key)));
        self.store.transact(Retry::Safe, None, deletes.collect(), vec![]).await?;
        Ok(old.more)
    }

    fn read_set_conditions(&self, changes: &ReadWriteSet) -> impl Iterator<Item = Compare> {
        changes.read.iter().map(|(key, revision)| mod_revision_is(&self.key(key), *revision))
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn marker_key(&self, name: &str) -> String {
        format!("{}althing/transactions/{name}", self.prefix)
    }
}

fn parse_hours(value: &[u8]) -> u32 {
    str::from_utf8(value).ok().and_then(|value| value.parse().ok()).unwrap_or(0)
}
