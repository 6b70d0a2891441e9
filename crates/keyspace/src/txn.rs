//! Executes puts, deletes and transactions atomically.

use std::cell::Cell;
use std::cmp::Ordering;

use crate::history::Version;
use crate::keyspace::Keyspace;
use crate::planted::{Bug, planted};
use crate::range::key_value;
use crate::tree::Span;
use crate::{
    Compare, CompareResult, CompareTarget, DeleteRange, DeleteRangeReply, Key, KeyValue, Operation,
    OperationReply, Put, PutReply, Range, Rejection, Snapshot, Txn, TxnReply, Value,
    validate_txn_within,
};

/// The writes of one revision, which are committed or rolled back together.
pub(crate) struct Transaction<'a> {
    keyspace: &'a mut Keyspace,
    /// The running hash before the first write, restored on rollback.
    hash_before: u64,
    /// Number of writes so far.
    writes: u32,
    /// The total size of the values that the command stores.
    value_bytes: usize,
}

/// The remaining size budget, in bytes, for the reads in a transaction's reply.
///
/// Without it, a transaction that reads the whole store many times could exhaust the memory of
/// every member that applies the entry, and again on each log replay.
pub(crate) struct ReadBudget(usize);

impl Default for ReadBudget {
    fn default() -> Self {
        /// Larger than any legitimate reply.
        const BYTES: usize = 512 << 20;
        Self(BYTES)
    }
}

impl ReadBudget {
    pub(crate) const fn exhausted() -> Self {
        Self(0)
    }

    /// Reads the range unless the budget is used up. The last read may exceed the budget, just as a
    /// standalone read has no limit.
    fn read_or_skip(
        &mut self,
        state: &Snapshot,
        range: &Range,
        current: i64,
    ) -> Result<OperationReply, Rejection> {
        if self.0 == 0 {
            state.resolve_revision(range.revision, current)?;
            return Ok(OperationReply::Skipped);
        }
        /// Bytes charged per counted key, because counting costs time even if it returns nothing.
        const BYTES_PER_COUNTED_KEY: usize = 32;
        let reply = state.range_at(range, current)?;
        let counted = usize::try_from(reply.count).unwrap_or(usize::MAX);
        let bytes = |kv: &KeyValue| {
            size_of::<KeyValue>() + kv.key.as_bytes().len() + kv.value.as_bytes().len()
        };
        let read = reply.kvs.iter().map(bytes).sum::<usize>();
        self.0 = self
            .0
            .saturating_sub(counted.saturating_mul(BYTES_PER_COUNTED_KEY).saturating_add(read));
        Ok(OperationReply::Range(reply))
    }
}

/// The branch that each transaction takes, in depth-first order from the outermost. Computed before
/// the first write.
type ChosenBranches = std::vec::IntoIter<bool>;

impl Keyspace {
    /// Runs a read-only transaction.
    ///
    /// # Errors
    /// The transaction is invalid, or reads a revision that is compacted or in the future.
    ///
    /// # Panics
    /// The transaction is not [read-only](Txn::is_read_only).
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, Rejection> {
        self.state.read_txn(txn)
    }
}

impl Snapshot {
    /// Like [`Keyspace::read_txn`], but reads the snapshot.
    ///
    /// # Errors
    /// See [`Keyspace::read_txn`].
    ///
    /// # Panics
    /// See [`Keyspace::read_txn`].
    pub fn read_txn(&self, txn: &Txn) -> Result<TxnReply, Rejection> {
        assert!(txn.is_read_only(), "a transaction that writes goes through the log");
        validate_txn_within(txn, usize::MAX)?;
        let (succeeded, operations) = self.choose_branch(txn);
        let ranges = operations.iter().filter_map(|operation| match operation {
            Operation::Range(range) => Some(range),
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => None,
        });
        for range in ranges.clone() {
            self.check_range_revision(range)?;
        }
        let mut budget = ReadBudget::default();
        let replies = ranges
            .map(|range| budget.read_or_skip(self, range, self.revision))
            .collect::<Result<_, _>>()?;
        Ok(TxnReply { revision: self.revision, succeeded, replies })
    }

    fn choose_branch<'a>(&self, txn: &'a Txn) -> (bool, &'a [Operation]) {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let succeeded = succeeded || planted(Bug::ComparesNothing);
        (succeeded, if succeeded { &txn.success } else { &txn.failure })
    }

    fn holds(&self, compare: &Compare) -> bool {
        if compare.range_end.is_empty() {
            let found = self.live_version(&compare.key);
            if planted(Bug::MissesAbsence) && found.is_none() {
                return false;
            }
            return compare.holds(found.map(|(_, version)| version));
        }
        let Some(span) = Span::new(&compare.key, &compare.range_end) else {
            return compare.holds(None);
        };
        let mut found = self.keys.live(span).peekable();
        if found.peek().is_none() {
            return compare.holds(None);
        }
        found.all(|(_, version)| compare.holds(Some(version)))
    }

    /// Runs etcd's up-front check of a read in a transaction. Unlike in a standalone read, a
    /// negative revision can be rejected as compacted.
    fn check_range_revision(&self, range: &Range) -> Result<(), Rejection> {
        if range.revision > self.revision {
            return Err(Rejection::FutureRevision);
        }
        if range.revision != 0 && range.revision < self.compacted {
            return Err(Rejection::Compacted);
        }
        Ok(())
    }

    /// Runs etcd's up-front check of a put in a transaction.
    fn check_put(&self, put: &Put) -> Result<(), Rejection> {
        let keeps = put.ignore_value || put.ignore_lease;
        if keeps && self.live_version(&put.key).is_none() {
            return Err(Rejection::KeyNotFound);
        }
        self.check_lease(put)
    }

    /// Returns the latest version of `key`, unless it is missing or deleted.
    fn live_version(&self, key: &Key) -> Option<(&Key, &Version)> {
        let stored = self.keys.get(key)?;
        Some((stored.key(), stored.live()?))
    }

    fn check_lease(&self, put: &Put) -> Result<(), Rejection> {
        let exists = put.lease == 0 || self.leases.contains_key(&put.lease);
        if exists { Ok(()) } else { Err(Rejection::LeaseNotFound) }
    }
}

impl Compare {
    fn holds(&self, found: Option<&Version>) -> bool {
        let number = |field: fn(&Version) -> i64, given: i64| found.map_or(0, field).cmp(&given);
        let ordering = match &self.target {
            CompareTarget::Version(given) => number(|found| found.version, *given),
            CompareTarget::CreateRevision(given) => number(|found| found.create_revision, *given),
            CompareTarget::ModRevision(given) => number(|found| found.mod_revision, *given),
            CompareTarget::Lease(given) => number(|found| found.lease, *given),
            CompareTarget::Value(given) => {
                let Some(value) = found.and_then(|found| found.value.as_ref()) else {
                    return false;
                };
                value.cmp(given)
            }
        };
        match self.result {
            CompareResult::Equal => ordering == Ordering::Equal,
            CompareResult::Greater => ordering == Ordering::Greater,
            CompareResult::Less => ordering == Ordering::Less,
            CompareResult::NotEqual => ordering != Ordering::Equal,
        }
    }
}

impl<'a> Transaction<'a> {
    fn begin(keyspace: &'a mut Keyspace) -> Self {
        Self { hash_before: keyspace.state.applied_hash, keyspace, writes: 0, value_bytes: 0 }
    }

    /// Executes a standalone put.
    pub(crate) fn standalone_put(
        keyspace: &'a mut Keyspace,
        put: Put,
    ) -> Result<PutReply, Rejection> {
        keyspace.state.check_lease(&put)?;
        let mut transaction = Self { value_bytes: put.value.len(), ..Self::begin(keyspace) };
        let reply = transaction.put(put)?;
        transaction.commit();
        Ok(reply)
    }

    /// Executes a standalone delete.
    pub(crate) fn standalone_delete(
        keyspace: &'a mut Keyspace,
        delete: &DeleteRange,
    ) -> DeleteRangeReply {
        let mut transaction = Self::begin(keyspace);
        let reply = transaction.delete(delete);
        transaction.commit();
        reply
    }

    /// Deletes the keys in order at one revision. All of them must exist.
    pub(crate) fn delete_all(keyspace: &'a mut Keyspace, keys: impl IntoIterator<Item = Key>) {
        let mut transaction = Self::begin(keyspace);
        for key in keys {
            transaction.write(key, None, 0);
        }
        transaction.commit();
    }

    /// Executes a top-level transaction.
    pub(crate) fn run(
        keyspace: &'a mut Keyspace,
        txn: Txn,
        mut budget: ReadBudget,
    ) -> Result<TxnReply, Rejection> {
        let mut path = Vec::new();
        choose_branches(&keyspace.state, &txn, &mut path);
        let check = |check: &dyn Fn(&Operation) -> Result<(), Rejection>| {
            check_chosen_operations(&txn, &mut path.iter().copied(), check)
        };
        let value_bytes = Cell::new(0);
        // Check all puts before all reads, as etcd does. The order decides which error a request
        // with two problems gets.
        check(&|operation| match operation {
            Operation::Put(put) => {
                value_bytes.update(|bytes| bytes + put.value.len());
                keyspace.state.check_put(put)
            }
            Operation::Range(_) | Operation::DeleteRange(_) | Operation::Txn(_) => Ok(()),
        })?;
        check(&|operation| match operation {
            Operation::Range(range) => keyspace.state.check_range_revision(range),
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => Ok(()),
        })?;

        let mut transaction = Self { value_bytes: value_bytes.get(), ..Self::begin(keyspace) };
        match transaction.execute_chosen_branch(txn, &mut path.into_iter(), &mut budget) {
            Ok(mut reply) => {
                reply.revision = transaction.visible_revision();
                transaction.commit();
                Ok(reply)
            }
            Err(rejection) => {
                transaction.undo();
                Err(rejection)
            }
        }
    }

    fn execute_chosen_branch(
        &mut self,
        txn: Txn,
        path: &mut ChosenBranches,
        budget: &mut ReadBudget,
    ) -> Result<TxnReply, Rejection> {
        let succeeded = path.next().expect("a branch was chosen for every transaction");
        let operations = if succeeded { txn.success } else { txn.failure };
        let mut replies = Vec::with_capacity(operations.len());
        for operation in operations {
            replies.push(match operation {
                Operation::Range(range) => {
                    budget.read_or_skip(&self.keyspace.state, &range, self.visible_revision())?
                }
                Operation::Put(put) => OperationReply::Put(self.put(put)?),
                Operation::DeleteRange(delete) => OperationReply::DeleteRange(self.delete(&delete)),
                Operation::Txn(txn) => {
                    OperationReply::Txn(self.execute_chosen_branch(txn, path, budget)?)
                }
            });
        }
        Ok(TxnReply { revision: 0, succeeded, replies })
    }

    /// Returns the revision that reads see. After the first write, this is the new revision.
    fn visible_revision(&self) -> i64 {
        self.keyspace.state.revision + i64::from(self.writes > 0)
    }

    /// # Errors
    /// The put keeps the value or lease of a missing key. The up-front check cannot rule this out,
    /// because an earlier delete in the transaction can remove the key (etcd 3.4 crashes here).
    fn put(&mut self, put: Put) -> Result<PutReply, Rejection> {
        let Put { key, mut value, mut lease, ignore_value, ignore_lease, prev_kv } = put;
        let mut previous = None;
        if ignore_value || ignore_lease || prev_kv {
            let latest = self.keyspace.state.live_version(&key);
            if (ignore_value || ignore_lease) && latest.is_none() {
                return Err(Rejection::KeyNotFound);
            }
            previous = latest.map(|(key, version)| key_value(key, version, false));
        }
        if value.wastes_buffer(self.value_bytes) {
            value.detach();
        }
        if let Some(previous) = &previous {
            if ignore_value {
                value = previous.value.clone();
            }
            if ignore_lease {
                lease = previous.lease;
            }
        }
        let previous = previous.filter(|_| prev_kv);
        self.write(key, Some(value), lease);
        Ok(PutReply { revision: self.visible_revision(), previous })
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteRangeReply {
        let mut reply = DeleteRangeReply::default();
        let mut report = |key: &Key, last: &Version| {
            reply.deleted += 1;
            reply.previous.extend(delete.prev_kv.then(|| key_value(key, last, false)));
        };
        let state = &self.keyspace.state;
        let span = Span::new(&delete.key, &delete.range_end);
        let single = delete.range_end.is_empty().then(|| state.live_version(&delete.key)).flatten();
        if planted(Bug::DeletesNothing) {
            let keys = span.into_iter().flat_map(|span| state.keys.live(span));
            keys.chain(single).for_each(|(key, last)| report(key, last));
        } else if let Some((key, last)) = single {
            report(key, last);
            self.write(key.clone(), None, 0);
        } else if let Some(span) = span {
            self.keyspace.delete_span(span, (state.revision + 1, self.writes), report);
            self.writes += reply.deleted as u32;
        }
        reply.revision = self.visible_revision();
        reply
    }

    fn write(&mut self, key: Key, value: Option<Value>, lease: i64) {
        let revision = self.keyspace.state.revision + 1;
        let version = match value {
            // The fields of a new key. `Keyspace::write` corrects them for an existing one.
            value @ Some(_) => Version {
                mod_revision: revision,
                create_revision: revision,
                version: 1,
                lease,
                value,
                sub: self.writes,
            },
            None => Version::tombstone(revision, self.writes),
        };
        self.keyspace.write(key, version);
        self.writes += 1;
    }

    fn commit(self) {
        if planted(Bug::FreezesRevision) {
            return;
        }
        self.keyspace.state.revision = self.visible_revision();
    }

    fn undo(self) {
        for _ in 0..self.writes {
            self.keyspace.undo_write();
        }
        self.keyspace.state.applied_hash = self.hash_before;
    }
}

fn choose_branches(state: &Snapshot, txn: &Txn, path: &mut Vec<bool>) {
    let (succeeded, operations) = state.choose_branch(txn);
    path.push(succeeded);
    for operation in operations {
        if let Operation::Txn(txn) = operation {
            choose_branches(state, txn, path);
        }
    }
}

fn check_chosen_operations(
    txn: &Txn,
    path: &mut dyn Iterator<Item = bool>,
    check: &dyn Fn(&Operation) -> Result<(), Rejection>,
) -> Result<(), Rejection> {
    let succeeded = path.next().expect("a branch was chosen for every transaction");
    for operation in if succeeded { &txn.success } else { &txn.failure } {
        match operation {
            Operation::Txn(txn) => check_chosen_operations(txn, path, check)?,
            Operation::Range(_) | Operation::Put(_) | Operation::DeleteRange(_) => {
                check(operation)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_beyond_the_budget_are_skipped_but_writes_are_applied() {
        let mut keyspace = Keyspace::new();
        let put = || Operation::Put(Put::new("a", "1"));
        let read = || Operation::Range(Range::key("a"));
        let txn = Txn { success: vec![put(), read(), read(), put()], ..Txn::default() };
        let reply =
            Transaction::run(&mut keyspace, txn, ReadBudget(1)).expect("the transaction is valid");
        let read: Vec<_> = reply.replies.iter().map(|it| *it != OperationReply::Skipped).collect();
        assert_eq!((read, reply.revision), (vec![true, true, false, true], 2));
        assert_eq!(keyspace.state.live_version(&"a".into()).expect("the key exists").1.version, 2);
    }
}
