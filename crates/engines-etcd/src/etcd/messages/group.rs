//! Reads one group and changes it in conditional transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_api::etcdserverpb::{Compare, DeleteRangeRequest, RangeRequest, RangeResponse};
use althing_etcd_api::mvccpb::KeyValue;
use althing_etcd_client::Retry;
use futures_util::future::try_join_all;

use super::head::{Head, Writes};
use super::layout::{Keys, Stored, Tail};
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{
    Store, TxnResult, delete, get_key, get_key_only, get_prefix, mod_revision_is, put,
};

/// etcd's default limit of operations in one transaction.
const OPERATIONS_MAX: usize = 128;
/// The most operations that the change of one message needs, plus head, journal and tail.
const OPERATIONS_RESERVED: usize = 14;
/// A transaction takes no further message above this size. That leaves room for two of the largest
/// messages, a result and the head below etcd's default limit of 1.5 MiB.
const BYTES_FULL: usize = 300 << 10;

/// One group on a cluster.
#[derive(Clone)]
pub(super) struct Group {
    pub(super) store: Arc<Store>,
    pub(super) keys: Keys,
}

/// The writes of one transaction, and the revisions on which they depend.
#[derive(Default)]
pub(super) struct Change {
    conditions: Vec<Compare>,
    operations: Vec<Operation>,
    bytes: usize,
}

impl Change {
    pub(super) fn is_full(&self) -> bool {
        self.operations.len() + OPERATIONS_RESERVED > OPERATIONS_MAX || self.bytes > BYTES_FULL
    }

    pub(super) fn put(&mut self, key: &str, value: &[u8]) {
        self.put_leased(key, value, 0);
    }

    pub(super) fn put_leased(&mut self, key: &str, value: &[u8], lease: i64) {
        self.bytes += key.len() + value.len();
        self.push(put(key, value, lease));
    }

    pub(super) fn delete_prefix(&mut self, prefix: &str) {
        self.delete_from(prefix.to_owned(), prefix);
    }

    /// Deletes `first` and the later keys that start with `prefix`.
    fn delete_from(&mut self, first: String, prefix: &str) {
        let key = first.into();
        let range_end = prefix_end(prefix).into();
        self.push(Operation::RequestDeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
        }));
    }

    pub(super) fn push(&mut self, operation: Operation) {
        self.operations.push(operation);
    }

    /// Writes the head, if it is still the one that was read.
    pub(super) fn set_head(&mut self, keys: &Keys, head: &mut Head) {
        self.conditions.push(mod_revision_is(&keys.at("head"), head.revision));
        let Writes { head, segment, obsolete_from } = head.take_writes();
        self.put(&keys.at("head"), head.as_bytes());
        if let Some((number, value)) = segment {
            self.put(&keys.segment(number), value.as_bytes());
        }
        if let Some(number) = obsolete_from {
            self.delete_from(keys.segment(number), &keys.at("claims/"));
        }
    }

    /// Writes the tail, if it is still the one that was read.
    pub(super) fn set_tail(&mut self, keys: &Keys, tail: &Tail) {
        self.conditions.push(mod_revision_is(&keys.tail, tail.revision));
        self.put(&keys.tail, tail.encode().as_bytes());
    }

    /// Adds an unfinished message. It is blocked if its key is in `active`, which gains the key.
    pub(super) fn insert(&mut self, keys: &Keys, stored: &Stored, active: &mut BTreeSet<String>) {
        if let Some(id) = stored.message.chosen_id() {
            self.put(&keys.id("unfinished", id), b"");
        }
        match &stored.message.key {
            Some(key) if !active.insert(key.clone()) => {
                self.put(&keys.blocked(key, stored.position), &stored.encode());
            }
            _ => self.offer(keys, stored),
        }
    }

    /// Stores a message that no earlier one blocks.
    pub(super) fn offer(&mut self, keys: &Keys, stored: &Stored) {
        if let Some(key) = &stored.message.key {
            self.put(&keys.active(key), stored.slot().encode().as_bytes());
        }

        // A message that is postponed by no time keeps its slot, and the cluster refuses a
        // transaction that both deletes and puts one key.
        let waiting = keys.waiting(stored.slot());
        let deletion = delete(&waiting);
        self.operations.retain(|operation| *operation != deletion);
        self.put(&waiting, &stored.encode());
    }

    /// Offers the `next` message of a key whose current one has finished.
    pub(super) fn unblock(&mut self, keys: &Keys, key: &str, next: Option<Stored>) {
        let Some(next) = next else { return self.push(delete(&keys.active(key))) };
        self.push(delete(&keys.blocked(key, next.position)));
        self.offer(keys, &next);
    }
}

impl Group {
    /// Runs the reads in transactions of up to 126. Each transaction sees one revision.
    pub(super) async fn read(
        &self,
        ranges: Vec<RangeRequest>,
    ) -> Result<Vec<RangeResponse>, Error> {
        let transactions = ranges.chunks(OPERATIONS_MAX - 2).map(|ranges| {
            let reads = ranges.iter().cloned().map(Operation::RequestRange).collect();
            self.store.transact(Retry::Safe, Vec::new(), reads, Vec::new())
        });
        Ok(try_join_all(transactions).await?.into_iter().flat_map(|it| it.ranges).collect())
    }

    /// Returns the first pair of each range.
    pub(super) async fn first_of_each(
        &self,
        ranges: impl IntoIterator<Item = RangeRequest>,
    ) -> Result<Vec<Option<KeyValue>>, Error> {
        let responses = self.read(ranges.into_iter().collect()).await?;
        Ok(responses.into_iter().map(|response| response.kvs.into_iter().next()).collect())
    }

    /// Reads the head, the tail and `more` at one revision. Returns `None` if the group is missing.
    /// If all of `more` is serializable, so is the whole read.
    pub(super) async fn state(
        &self,
        more: Vec<RangeRequest>,
    ) -> Result<Option<(Head, Tail, Vec<RangeResponse>)>, Error> {
        let serializable = more.first().is_some_and(|it| it.serializable);
        let segments = get_prefix(&self.keys.at("claims/"));
        let ends = [get_key(&self.keys.at("head")), get_key(&self.keys.tail), segments];
        let ends = ends.map(|read| RangeRequest { serializable, ..read }).to_vec();
        let mut ends = self.read([ends, more].concat()).await?;
        let more = ends.split_off(3);
        let (Some(head), Some(tail)) = (ends[0].kvs.first(), ends[1].kvs.first()) else {
            return Ok(None);
        };
        let head = Head::decode(head, &ends[2].kvs)?;
        Ok(Some((head, Tail::decode(&tail.value, tail.mod_revision)?, more)))
    }

    /// Returns those of `keys` that have an unfinished message.
    pub(super) async fn active_among<'a>(
        &self,
        keys: impl Iterator<Item = &'a String>,
    ) -> Result<BTreeSet<String>, Error> {
        let keys: BTreeSet<&String> = keys.collect();
        let reads: Vec<_> = keys.iter().map(|key| get_key_only(&self.keys.active(key))).collect();
        let found = self.first_of_each(reads).await?;
        Ok(keys.into_iter().zip(found).filter_map(|(key, it)| it.map(|_| key.clone())).collect())
    }

    /// Commits a change. Returns `None`, after a random pause, if another client came first.
    pub(super) async fn commit(
        &self,
        change: Change,
        conflicts: &mut Conflicts,
    ) -> Result<Option<TxnResult>, Error> {
        let Change { conditions, operations, .. } = change;
        // A resent change would fail its condition, and look like a conflict that had no effect.
        let result = self.store.transact(Retry::Never, conditions, operations, Vec::new()).await?;
        if result.succeeded {
            *conflicts = Conflicts::default();
            return Ok(Some(result));
        }
        conflicts.pause().await.map(|()| None)
    }
}

/// Counts the consecutive conflicts of one request.
#[derive(Default)]
pub(super) struct Conflicts(u32);

impl Conflicts {
    const COUNT_MAX: u32 = 200;

    pub(super) async fn pause(&mut self) -> Result<(), Error> {
        self.0 += 1;
        if self.0 > Self::COUNT_MAX {
            return Err(Error::new(
                ErrorKind::Unknown,
                "too many clients change this queue at the same time",
            )
            .with_hint("use fewer processes with larger batches, or a database"));
        }
        pause_after_conflicts(self.0).await;
        Ok(())
    }
}

/// Returns a read of the keys in `start..end`.
pub(super) fn between(start: String, end: impl Into<Vec<u8>>, limit: usize) -> RangeRequest {
    let key = start.into();
    let range_end = end.into().into();
    RangeRequest { key, range_end, limit: limit as i64, ..RangeRequest::default() }
}
