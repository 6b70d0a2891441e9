//! The replicated state machine: a multi-version key-value store with revisions, transactions and
//! compaction. It follows the semantics of etcd v3 (3.4).
//!
//! A [`Keyspace`] is a deterministic function of the log. [`Keyspace::apply`] takes the next entry
//! and returns a reply. Nodes that applied the same entries hold the same state, which they can
//! compare with [`Keyspace::hash`]. The crate uses no clock, thread or file. The server translates
//! the wire protocol, and consensus orders the commands.
//!
//! ```
//! use althing_core::Index;
//! use althing_keyspace::{Command, Keyspace, Put, Range, Reply};
//!
//! let mut keyspace = Keyspace::new();
//! let mut entry = Vec::new();
//! Command::Put(Put::new("greeting", "hello")).encode(&mut entry);
//! let reply = keyspace.apply(Index(1), &entry).expect("a plain put is not rejected");
//! assert!(matches!(reply, Reply::Put(reply) if reply.revision == 2));
//!
//! let found = keyspace.range(&Range::key("greeting")).expect("a read of the present");
//! assert_eq!(found.kvs[0].value.as_bytes(), b"hello");
//! ```
//!
//! A server calls:
//! - [`validate()`] and [`Keyspace::would_exceed_quota`] before it proposes a command,
//! - [`Keyspace::apply`] for each committed command, and [`Keyspace::skip_entry`] for other
//!   entries,
//! - [`Keyspace::range`] and [`Keyspace::read_txn`] for reads,
//! - [`Keyspace::sweep`] when it is idle,
//! - [`Keyspace::snapshot`], and then [`Snapshot::write`] on another thread while writes continue.
//!
//! Watches read [`Keyspace::events_since`]. The leader runs [`LeaseTimers`] to expire leases. Users
//! and permissions are part of the state: a server proposes an [`AuthorizedCommand`] command, which
//! only [`Keyspace::authorize`] creates, and serves reads from a [`View`].

mod alarms;
mod auth;
mod bounded;
mod bytes;
mod changes;
mod command;
mod compact;
mod digest;
mod event;
mod history;
mod import;
mod keyspace;
mod lease;
mod lease_commands;
mod lease_timers;
mod new_cluster;
pub mod planted;
mod range;
mod rejection;
mod reply;
mod restore;
mod snapshot;
mod tree;
mod txn;
mod validate;

pub use alarms::{Alarm, AlarmKind};
pub use auth::{
    Access, AccessRequest, AuthChange, AuthState, AuthorizedCommand, Grant, PasswordHash,
    Principal, ROOT, Role, SignIn, User, View,
};
pub use bytes::{Key, Value, prefix_end};
pub use command::{
    Command, Compare, CompareResult, CompareTarget, DeleteRange, Member, NESTING_MAX,
    OPERATIONS_MAX, Operation, Put, Txn,
};
pub use event::{Event, EventRef, KeyRange};
pub use import::{
    Imported, Importer, InvalidHistory, PAIR_SIZE_MAX, StoredLease, StoredWrite, StoredWrites,
};
pub use keyspace::{Keyspace, Members};
pub use lease::{LEASE_SECONDS_MAX, LEASES_PER_COMMAND_MAX, Lease};
pub use lease_timers::{LeaseTimers, LeaseTtl};
pub use range::{Range, SortOrder, SortTarget};
pub use rejection::{Rejection, RejectionKind};
pub use reply::{
    DeleteRangeReply, KeyValue, OperationReply, PutReply, RangeReply, Reply, TxnReply,
};
pub use restore::{RestoreError, SnapshotDecoder};
pub use snapshot::{BLOCK_SIZE_MAX, HashOfKeys, Snapshot};
pub use validate::{validate, validate_range, validate_txn, validate_txn_within};
