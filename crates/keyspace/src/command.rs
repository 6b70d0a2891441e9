//! The commands that log entries carry.

mod codec;

pub(crate) use codec::{decode_alarm, decode_member, encode_alarm, encode_member};

use althing_core::NodeId;

use crate::validate::is_large_txn;
use crate::{Alarm, AuthChange, Key, Range, SignIn, Value};

/// Maximum number of comparisons, and of operations per branch, in a [`Command::Txn`] (the default
/// of etcd's `--max-txn-ops`). Nested transactions share the limit with the outer ones.
pub const OPERATIONS_MAX: usize = 128;

/// Maximum nesting depth of transactions, including the outermost. It follows from
/// [`OPERATIONS_MAX`], because every level except the innermost uses at least one operation.
pub const NESTING_MAX: usize = OPERATIONS_MAX + 1;

/// A change to the keyspace, replicated through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Writes one key.
    Put(Put),
    /// Deletes a key or a range of keys.
    DeleteRange(DeleteRange),
    /// Evaluates comparisons and runs one of two branches, atomically at one revision.
    Txn(Txn),
    /// Discards the versions that were superseded at or before a revision.
    Compact {
        /// The oldest revision that stays readable.
        revision: i64,
    },
    /// Publishes a member's name and URLs to the cluster.
    PublishMember(Member),
    /// Creates a lease.
    LeaseGrant {
        /// The lease ID. Must not be zero.
        id: i64,
        /// The TTL in seconds. Values below 1 become 1, and values above
        /// [`LEASE_SECONDS_MAX`](crate::LEASE_SECONDS_MAX) are rejected.
        ttl: i64,
    },
    /// Revokes a lease at a client's request and deletes its keys at one revision.
    LeaseRevoke {
        /// The lease ID.
        id: i64,
    },
    /// Removes leases that expired by the leader's clock, each at a separate revision. Skips leases
    /// that no longer exist. Only [`LeaseTimers`](crate::LeaseTimers)
    /// issues this command.
    LeaseExpire {
        /// The lease IDs, at most [`LEASES_PER_COMMAND_MAX`](crate::LEASES_PER_COMMAND_MAX).
        ids: Vec<i64>,
    },
    /// Checkpoints the remaining TTL of leases for the next leader. Skips leases that no longer
    /// exist.
    LeaseCheckpoint {
        /// Pairs of lease ID and remaining seconds, at most
        /// [`LEASES_PER_COMMAND_MAX`](crate::LEASES_PER_COMMAND_MAX).
        remaining: Vec<(i64, i64)>,
    },
    /// Changes users and roles.
    Auth(AuthChange),
    /// Announces a token after a server has checked a user's password. The keyspace does not
    /// change, because each server keeps its own token table. Only servers issue this command.
    SignIn(SignIn),
    /// Raises or clears an alarm. Idempotent.
    Alarm {
        /// The alarm to raise or clear.
        alarm: Alarm,
        /// `true` raises the alarm, `false` clears it.
        is_raised: bool,
    },
    /// A transaction that may exceed [`OPERATIONS_MAX`]. It is a command of its own, because older
    /// versions reject such a [`Self::Txn`], and a log must mean the same in every version.
    LargeTxn(Txn),
}

impl Command {
    /// Returns [`Self::Txn`] if the transaction is small enough, and [`Self::LargeTxn`] otherwise.
    pub fn of_txn(txn: Txn) -> Self {
        if is_large_txn(&txn) { Self::LargeTxn(txn) } else { Self::Txn(txn) }
    }
}

/// Writes one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    /// The key. Must not be empty.
    pub key: Key,
    /// The value. Must be empty if `ignore_value` is set.
    pub value: Value,
    /// The ID of the lease to attach the key to, or zero for none.
    pub lease: i64,
    /// Keeps the current value. The key must exist.
    pub ignore_value: bool,
    /// Keeps the current lease. The key must exist.
    pub ignore_lease: bool,
    /// Returns the previous key-value pair in the reply.
    pub prev_kv: bool,
}

impl Put {
    /// Creates a put without a lease or options.
    pub fn new(key: impl Into<Key>, value: impl Into<Value>) -> Self {
        Self { key: key.into(), value: value.into(), ..Self::default() }
    }
}

/// Deletes a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRange {
    /// The key, or the first key of the range. Must not be empty.
    pub key: Key,
    /// The exclusive end of the range. See [`Range::range_end`].
    pub range_end: Key,
    /// Returns the deleted key-value pairs in the reply.
    pub prev_kv: bool,
}

impl DeleteRange {
    /// Creates a delete of a single key.
    pub fn key(key: impl Into<Key>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }
}

/// A transaction: comparisons that select one of two branches of operations.
///
/// All comparisons, including those of nested transactions, see the state before the first write.
/// Operations run in order and see earlier writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions, combined with AND.
    pub compare: Vec<Compare>,
    /// The operations that run if all comparisons hold.
    pub success: Vec<Operation>,
    /// The operations that run if a comparison fails.
    pub failure: Vec<Operation>,
}

impl Txn {
    /// Returns whether the transaction only reads and can bypass the log. As in etcd, a nested
    /// transaction always counts as a write.
    pub fn is_read_only(&self) -> bool {
        self.operations().all(|operation| matches!(operation, Operation::Range(_)))
    }

    /// Returns whether all of its reads are serializable, that is, may use the node's local state.
    pub fn is_serializable(&self) -> bool {
        self.operations().all(|operation| match operation {
            Operation::Range(range) => range.serializable,
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) => true,
        })
    }

    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.success.iter().chain(&self.failure)
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a key or a range of keys.
    Range(Range),
    /// Writes one key.
    Put(Put),
    /// Deletes a key or a range of keys.
    DeleteRange(DeleteRange),
    /// Runs a nested transaction at the same revision.
    Txn(Txn),
}

/// A comparison of one key, or of every key in a range.
///
/// For a missing key, the revisions, the version and the lease are zero, and every value comparison
/// fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The key, or the first key of the range. Must not be empty.
    pub key: Key,
    /// The exclusive end of the range. See [`Range::range_end`].
    pub range_end: Key,
    /// The comparison operator.
    pub result: CompareResult,
    /// The field to compare, with the operand.
    pub target: CompareTarget,
}

/// The operator of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareResult {
    /// The stored field equals the operand.
    Equal,
    /// The stored field is greater than the operand.
    Greater,
    /// The stored field is less than the operand.
    Less,
    /// The stored field differs from the operand.
    NotEqual,
}

/// The field that a comparison reads, with the operand to compare it to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The number of writes since the key was created.
    Version(i64),
    /// The revision that created the key.
    CreateRevision(i64),
    /// The revision that last wrote the key.
    ModRevision(i64),
    /// The value, byte by byte.
    Value(Value),
    /// The key's lease.
    Lease(i64),
}

/// The published name and URLs of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member ID.
    pub id: NodeId,
    /// The human-readable name.
    pub name: String,
    /// Not used for connections, because the configuration holds the peers' URLs. A server lists
    /// here which of the newer commands it knows.
    pub peer_urls: Vec<String>,
    /// The URLs for client connections.
    pub client_urls: Vec<String>,
}
