//! Converts between keyspace keys, values and replies and the numbers in a history.

use althing_keyspace::{KeyValue, OperationReply, Reply as KeyspaceReply};

use crate::linearizability::{KeyVersion, Observed};
use crate::shared::Reply;

/// Returns the stored key for a key number.
pub(crate) fn key_name(key: u32) -> String {
    format!("key-{key}")
}

/// Returns the key that is attached to a lease.
pub(crate) fn lease_key(lease: i64) -> String {
    format!("lease-{lease}")
}

/// Returns the stored text for a value: the number, padded to `bytes` bytes.
pub(crate) fn padded_value_text(value: u64, bytes: usize) -> String {
    let number = format!("{value} ");
    let rest = ".".repeat(bytes.saturating_sub(number.len()));
    number + &rest
}

/// Converts a revision to the unsigned type that histories use.
pub(crate) fn unsigned_revision(revision: i64) -> u64 {
    u64::try_from(revision).expect("revisions are positive")
}

/// Parses a key-value pair into its value number and modification revision.
pub(crate) fn to_key_version(found: &KeyValue) -> KeyVersion {
    let text = std::str::from_utf8(found.value.as_bytes()).unwrap_or_default();
    let number = text.split(' ').next().and_then(|number| number.parse().ok());
    KeyVersion { value: number.unwrap_or(u64::MAX), written: unsigned_revision(found.mod_revision) }
}

/// Converts a keyspace reply into the response that a client records.
pub(crate) fn to_client_reply(reply: KeyspaceReply) -> Reply {
    match reply {
        KeyspaceReply::Put(put) => {
            Reply::Done(Observed::Put { revision: unsigned_revision(put.revision) })
        }
        KeyspaceReply::DeleteRange(delete) => Reply::Done(Observed::Delete {
            revision: unsigned_revision(delete.revision),
            deleted: delete.deleted > 0,
        }),
        KeyspaceReply::Txn(txn) if txn.succeeded => {
            Reply::Done(Observed::Swapped { revision: unsigned_revision(txn.revision) })
        }
        KeyspaceReply::Txn(txn) => {
            let found = match txn.replies.first() {
                Some(OperationReply::Range(range)) => range.kvs.first().map(to_key_version),
                _ => None,
            };
            Reply::Done(Observed::SwapFailed { revision: unsigned_revision(txn.revision), found })
        }
        KeyspaceReply::Compact { .. }
        | KeyspaceReply::PublishMember
        | KeyspaceReply::LeaseGrant { .. }
        | KeyspaceReply::LeaseRevoke { .. }
        | KeyspaceReply::LeaseExpire { .. }
        | KeyspaceReply::LeaseCheckpoint { .. }
        | KeyspaceReply::Auth { .. }
        | KeyspaceReply::SignIn { .. }
        | KeyspaceReply::Alarm { .. } => Reply::DoneUnobserved,
    }
}
