//! The results of commands and reads.

use crate::{Key, SignIn, Value};

/// The result of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The result of a put.
    Put(PutReply),
    /// The result of a delete.
    DeleteRange(DeleteRangeReply),
    /// The result of a transaction.
    Txn(TxnReply),
    /// The history was compacted.
    Compact {
        /// The current revision. Compaction does not change it.
        revision: i64,
    },
    /// The member's name and URLs were stored.
    PublishMember,
    /// The lease was granted.
    LeaseGrant {
        /// The lease ID.
        id: i64,
        /// The granted TTL in seconds.
        ttl: i64,
        /// The current revision. A grant does not change it.
        revision: i64,
    },
    /// The lease was revoked.
    LeaseRevoke {
        /// The lease ID.
        id: i64,
        /// The revision afterwards. It increased only if the lease had keys.
        revision: i64,
    },
    /// The leases expired, or were already gone.
    LeaseExpire {
        /// The lease IDs.
        ids: Vec<i64>,
    },
    /// The remaining TTLs were checkpointed for the leases that still exist.
    LeaseCheckpoint {
        /// Pairs of lease ID and remaining seconds.
        remaining: Vec<(i64, i64)>,
    },
    /// The change to users or roles was applied.
    Auth {
        /// The current revision. An auth change does not change it.
        revision: i64,
    },
    /// The alarm was raised or cleared.
    Alarm {
        /// Whether the alarm's state changed.
        is_changed: bool,
        /// The current revision. An alarm does not change it.
        revision: i64,
    },
    /// The sign-in was accepted, because the checked password is still current.
    SignIn {
        /// The accepted sign-in.
        sign_in: SignIn,
        /// The current revision. A sign-in does not change it.
        revision: i64,
    },
}

/// A key with its value and metadata at some revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, never empty.
    pub key: Key,
    /// The revision that created the key, or re-created it after a delete.
    pub create_revision: i64,
    /// The revision that wrote this version.
    pub mod_revision: i64,
    /// The number of writes since the key was created, including this one.
    pub version: i64,
    /// The value. Empty if the request asked for keys only.
    pub value: Value,
    /// The ID of the attached lease, or zero for none.
    pub lease: i64,
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeReply {
    /// The current revision, even if the read was at an older one.
    pub revision: i64,
    /// The matching key-value pairs in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// The number of keys in the range at the read revision, before limit and filters.
    pub count: i64,
}

/// The result of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutReply {
    /// The revision of the write.
    pub revision: i64,
    /// The previous key-value pair, if it was requested and existed.
    pub previous: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteRangeReply {
    /// The revision afterwards. It increased only if a key was deleted.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted key-value pairs in key order, if they were requested.
    pub previous: Vec<KeyValue>,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnReply {
    /// The revision afterwards. Zero for a nested transaction, as in etcd.
    pub revision: i64,
    /// Whether every comparison held.
    pub succeeded: bool,
    /// One reply for each operation of the branch that was taken.
    pub replies: Vec<OperationReply>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationReply {
    /// The result of a range read.
    Range(RangeReply),
    /// The range read was skipped, because no client waits for the reply or the reply is too large.
    Skipped,
    /// The result of a put.
    Put(PutReply),
    /// The result of a delete.
    DeleteRange(DeleteRangeReply),
    /// The result of a nested transaction.
    Txn(TxnReply),
}
