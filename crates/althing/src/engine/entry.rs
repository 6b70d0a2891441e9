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
