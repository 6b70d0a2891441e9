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

use super::head::Head;
use super::layout::{Keys, Stored, Tail, numbers, text_of_key};
use super::migration::FORMAT;
use super::totals::tallied;
use crate::etcd::keys::prefix_end;
use crate::etcd::store::{
    Store, TxnResult, delete, get_key, get_key_only, get_prefix, mod_revision_is, put,
};

/// etcd's default limit of operations in one transaction.
pub(super) const OPERATIONS_MAX: usize = 128;
/// The most operations that the change of one message needs, plus those of the totals.
const OPERATIONS_RESERVED: usize = 20;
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
    /// The number of operations that are added last.
    reserved: usize,
    bytes: usize,
}

impl Change {
    pub(super) fn is_full(&self) -> bool {
        let count = self.operations.len().max(self.conditions.len()) + self.reserved;
        count + OPERATIONS_RESERVED > OPERATIONS_MAX || self.bytes > BYTES_FULL
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub(super) const fn reserve(&mut self, operations: usize, bytes: usize) {
        self.reserved += operations;
        self.bytes += bytes;
    }

    /// Returns how many branches with all reserved operations fit, which is at least one.
    pub(super) fn room_for_copies(&self, bytes: usize) -> usize {
        let by_count = OPERATIONS_MAX.saturating_sub(self.operations.len() + self.reserved);
        let by_size = 1 + BYTES_FULL.saturating_sub(self.bytes) / bytes.max(1);
        by_count.min(by_size).max(1)
    }

    pub(super) fn into_operations(self) -> Vec<Operation> {
        self.operations
    }

    pub(super) fn require(&mut self, condition: Compare) {
        self.conditions.push(condition);
    }

    /// Fails the change if somebody has written or deleted this key, as a claim does.
    pub(super) fn require_unchanged(&mut self, pair: &KeyValue) {
        self.require(mod_revision_is(&text_of_key(pair), pair.mod_revision));
    }

    pub(super) fn put(&mut self, key: &str, value: &[u8]) {
        self.put_leased(key, value, 0);
    }

    pub(super) fn put_leased(&mut self, key: &str, value: &[u8], lease: i64) {
        self.bytes += key.len() + value.len();
        self.push(put(key, value, lease));
    }

    pub(super) fn delete_prefix(&mut self, prefix: &str) {
        let key = prefix.to_owned().into();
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
    pub(super) fn set_head(&mut self, keys: &Keys, head: &Head) {
        self.conditions.push(mod_revision_is(&keys.at("head"), head.revision));
        self.put(&keys.at("head"), head.encode().as_bytes());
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

        // A message can keep its slot, and the cluster refuses a transaction that both deletes and
        // puts one key.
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

    /// Runs a few reads at one revision, and returns that too.
    pub(super) async fn read_at_once(
        &self,
        ranges: Vec<RangeRequest>,
    ) -> Result<(Vec<RangeResponse>, i64), Error> {
        let reads = ranges.into_iter().map(Operation::RequestRange).collect();
        let result = self.store.transact(Retry::Safe, Vec::new(), reads, Vec::new()).await?;
        Ok((result.ranges, result.revision))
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
    pub(super) async fn state(
        &self,
        more: Vec<RangeRequest>,
    ) -> Result<Option<(Head, Tail, Vec<RangeResponse>)>, Error> {
        let keys = &self.keys;
        let mut reads = vec![get_key(&keys.at("head")), get_key(&keys.tail)];
        reads.extend([get_key(&keys.at("format")), get_prefix(&keys.at("tally/"))]);
        reads.extend(more);

        let mut conflicts = Conflicts::default();
        loop {
            let (mut ends, read_at) = self.read_at_once(reads.clone()).await?;
            let more = ends.split_off(4);
            let (Some(head), Some(tail)) = (ends[0].kvs.first(), ends[1].kvs.first()) else {
                return Ok(None);
            };

            if let Some(format) = ends[2].kvs.first() {
                FORMAT.check(keys.name(), numbers::<1>(&format.value)?[0] as u32)?;
                if let Some(head) = Head::decode(&head.value, head.mod_revision)? {
                    let head = Head { tallied: tallied(&ends[3].kvs)?, read_at, ..head };
                    return Ok(Some((head, Tail::decode(&tail.value, tail.mod_revision)?, more)));
                }
            }
            Box::pin(self.migrate_some(&mut conflicts)).await?;
        }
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
        let result = self.try_commit(change).await?;
        match result {
            Some(_) => *conflicts = Conflicts::default(),
            None => conflicts.pause().await?,
        }
        Ok(result)
    }

    /// Like [`Self::commit`], without the pause.
    pub(super) async fn try_commit(&self, change: Change) -> Result<Option<TxnResult>, Error> {
        let Change { conditions, operations, .. } = change;
        // A resent change would fail its condition, and look like a conflict that had no effect.
        let result = self.store.transact(Retry::Never, conditions, operations, Vec::new()).await?;
        Ok(result.succeeded.then_some(result))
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
