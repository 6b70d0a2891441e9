//! Key-value entries and conditional writes.

use std::time::Duration;

/// A key with its value and revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key: 1 to 512 bytes without control characters.
    pub key: String,
    /// The stored bytes.
    pub value: Vec<u8>,
    /// Increases with every write of this key, even across a deletion.
    pub revision: u64,
}

/// A key without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedKey {
    /// See [`Entry::key`].
    pub key: String,
    /// See [`Entry::revision`].
    pub revision: u64,
    /// Whether the key has a TTL, or a lease of etcd. A write without a TTL removes that.
    pub expires: bool,
}

/// A put or delete of one key, with an optional condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The key: 1 to 512 bytes without control characters.
    pub key: String,
    /// The new value; `None` deletes the key.
    pub value: Option<Vec<u8>>,
    /// The precondition. If it fails, nothing is written.
    pub condition: Condition,
    /// Time until the entry expires; `None` if it never does.
    pub ttl: Option<Duration>,
}

impl Write {
    /// Creates an unconditional put.
    pub fn put(key: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let value = Some(value.as_ref().to_vec());
        Self { key: key.into(), value, condition: Condition::Any, ttl: None }
    }

    /// Creates an unconditional delete.
    pub fn delete(key: impl Into<String>) -> Self {
        Self { key: key.into(), value: None, condition: Condition::Any, ttl: None }
    }

    /// Applies the write only if the key does not exist.
    #[must_use]
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::Absent;
        self
    }

    /// Applies the write only if the entry has this revision.
    #[must_use]
    pub fn if_revision(mut self, revision: u64) -> Self {
        self.condition = Condition::Revision(revision);
        self
    }

    /// Makes the entry expire after `ttl`.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The write is unconditional.
    Any,
    /// The key must not exist.
    Absent,
    /// The entry must have this revision, which is never 0.
    Revision(u64),
}

/// The outcome of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The write succeeded with this new revision. After a deletion the number is meaningless.
    Done(u64),
    /// The condition failed. Nothing was written.
    Refused,
}
