//! Stateless request validation: the checks that etcd runs before proposing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::{
    Command, DeleteRange, Key, LEASE_SECONDS_MAX, OPERATIONS_MAX, Operation, Put, Range, Rejection,
    Txn,
};

/// Validates a command before it is proposed. [`crate::Keyspace::apply`] validates it again, so all
/// nodes reject an invalid command that skipped this check.
///
/// # Errors
/// Returns the first violation, in etcd's order of checks.
pub fn validate(command: &Command) -> Result<(), Rejection> {
    match command {
        Command::Put(put) => validate_put(put),
        Command::DeleteRange(delete) => validate_delete(delete),
        Command::Txn(txn) => validate_txn(txn),
        Command::LargeTxn(txn) => validate_txn_within(txn, usize::MAX),
        Command::LeaseGrant { id, ttl } => validate_grant(*id, *ttl),
        Command::Compact { .. }
        | Command::PublishMember(_)
        | Command::LeaseRevoke { .. }
        | Command::LeaseExpire { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::Auth(_)
        | Command::SignIn(_)
        | Command::Alarm { .. } => Ok(()),
    }
}

/// Validates a range read.
///
/// # Errors
/// The key is empty.
pub fn validate_range(range: &Range) -> Result<(), Rejection> {
    if range.key.is_empty() { Err(Rejection::KeyNotProvided) } else { Ok(()) }
}

/// Validates a transaction before it is proposed or, if read-only, executed.
///
/// # Errors
/// Returns the first violation, in etcd's order of checks.
pub fn validate_txn(txn: &Txn) -> Result<(), Rejection> {
    validate_txn_within(txn, OPERATIONS_MAX)
}

/// Like [`validate_txn`], with `operations_max` in place of [`OPERATIONS_MAX`].
///
/// # Errors
/// Returns the first violation, in etcd's order of checks.
pub fn validate_txn_within(txn: &Txn, operations_max: usize) -> Result<(), Rejection> {
    validate_operations(txn, operations_max)?;
    if count_scans(txn) > scans_max(operations_max) {
        return Err(Rejection::TooManyOperations);
    }
    WriteSet::of(&txn.success)?;
    WriteSet::of(&txn.failure)?;
    Ok(())
}

/// Maximum number of range scans in a transaction, including nested ones. A flat transaction can
/// reach exactly this number.
///
/// The per-list limit multiplies with nesting. Thousands of full scans would stall every member,
/// and again after each restart.
fn scans_max(operations_max: usize) -> usize {
    operations_max.max(OPERATIONS_MAX).saturating_mul(3)
}

pub(crate) fn is_large_txn(txn: &Txn) -> bool {
    validate_operations(txn, OPERATIONS_MAX) == Err(Rejection::TooManyOperations)
        || count_scans(txn) > scans_max(OPERATIONS_MAX)
}

fn count_scans(txn: &Txn) -> usize {
    // A range that ends at the key's immediate successor contains only that key.
    let scans = |key: &Key, end: &Key| {
        let is_single = end.is_empty() || end.as_bytes().strip_suffix(&[0]) == Some(key.as_bytes());
        usize::from(!is_single)
    };
    let compares = txn.compare.iter().map(|compare| scans(&compare.key, &compare.range_end));
    let operations = txn.success.iter().chain(&txn.failure).map(|operation| match operation {
        Operation::Range(Range { key, range_end, .. })
        | Operation::DeleteRange(DeleteRange { key, range_end, .. }) => scans(key, range_end),
        Operation::Put(_) => 0,
        Operation::Txn(txn) => count_scans(txn),
    });
    compares.chain(operations).sum()
}

fn validate_put(put: &Put) -> Result<(), Rejection> {
    if put.key.is_empty() {
        return Err(Rejection::KeyNotProvided);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(Rejection::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(Rejection::LeaseProvided);
    }
    Ok(())
}

fn validate_delete(delete: &DeleteRange) -> Result<(), Rejection> {
    if delete.key.is_empty() { Err(Rejection::KeyNotProvided) } else { Ok(()) }
}

fn validate_grant(id: i64, ttl: i64) -> Result<(), Rejection> {
    if id == 0 {
        return Err(Rejection::LeaseNotFound);
    }
    if ttl > LEASE_SECONDS_MAX { Err(Rejection::LeaseTooLong) } else { Ok(()) }
}

/// Charges the longest of the three lists against `allowed`. Nested transactions get the remainder.
fn validate_operations(txn: &Txn, allowed: usize) -> Result<(), Rejection> {
    let spent = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let left = allowed.checked_sub(spent).ok_or(Rejection::TooManyOperations)?;
    if txn.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Rejection::KeyNotProvided);
    }
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation {
            Operation::Range(range) => validate_range(range)?,
            Operation::Put(put) => validate_put(put)?,
            Operation::DeleteRange(delete) => validate_delete(delete)?,
            Operation::Txn(txn) => validate_operations(txn, left)?,
        }
    }
    Ok(())
}

/// The keys that a list of operations may write. No path through a transaction may put a key twice,
/// or both put and delete it.
///
/// etcd's check has gaps that clients may rely on, so this one has the same. It accepts a put in
/// one nested transaction followed by a delete of the key in a later one. It also accepts an
/// unbounded delete, whose range end is the smallest key and therefore looks like an empty range.
#[derive(Default)]
struct WriteSet<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Spans<'a>,
}

impl<'a> WriteSet<'a> {
    fn of(operations: &'a [Operation]) -> Result<Self, Rejection> {
        let mut writes = Self::default();
        for operation in operations {
            if let Operation::DeleteRange(delete) = operation {
                writes.deletes.insert_range(delete.key.as_bytes(), delete.range_end.as_bytes());
            }
        }
        for operation in operations {
            if let Operation::Txn(txn) = operation {
                writes.merge(Self::of(&txn.success)?, Self::of(&txn.failure)?)?;
            }
        }
        for operation in operations {
            if let Operation::Put(put) = operation {
                writes.put(put.key.as_bytes())?;
            }
        }
        Ok(writes)
    }

    /// Merges the two branches of a nested transaction. Only one of them runs, so both may write
    /// the same key.
    fn merge(&mut self, success: Self, failure: Self) -> Result<(), Rejection> {
        for key in &success.puts {
            self.put(key)?;
        }
        for key in failure.puts.difference(&success.puts) {
            self.put(key)?;
        }
        self.deletes.merge(success.deletes);
        self.deletes.merge(failure.deletes);
        Ok(())
    }

    fn put(&mut self, key: &'a [u8]) -> Result<(), Rejection> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(Rejection::DuplicateKey);
        }
        Ok(())
    }
}

/// A set of single keys and of disjoint key intervals with exclusive ends.
#[derive(Default)]
struct Spans<'a> {
    points: BTreeSet<&'a [u8]>,
    intervals: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Spans<'a> {
    fn insert_range(&mut self, start: &'a [u8], end: &'a [u8]) {
        if end.is_empty() {
            self.points.insert(start);
        } else {
            self.insert_interval(start, end);
        }
    }

    /// Merges the interval with those it touches, so that a lookup checks only one interval.
    fn insert_interval(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if start >= end {
            return;
        }
        while let Some((&other_start, &other_end)) = self.intervals.range(..=end).next_back() {
            if other_end < start {
                break;
            }
            self.intervals.remove(other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.intervals.insert(start, end);
    }

    fn merge(&mut self, other: Self) {
        self.points.extend(other.points);
        for (start, end) in other.intervals {
            self.insert_interval(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        let nearest = self.intervals.range::<[u8], _>(up_to_key).next_back();
        self.points.contains(key) || nearest.is_some_and(|(_, end)| key < *end)
    }
}
