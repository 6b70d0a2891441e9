//! The buckets, keys and messages of etcd's database. Names and field numbers are etcd's.

use althing_etcd_api::authpb::{Permission, UserAddOptions};
use althing_etcd_api::mvccpb;
use althing_keyspace::{KeyValue, StoredWrite};

/// Maps a [`revision_key`] to a `KeyValue`.
pub(crate) const KEYS: &str = "key";
/// Maps a big-endian lease ID to a [`Lease`].
pub(crate) const LEASES: &str = "lease";
/// Maps a name to a [`User`].
pub(crate) const USERS: &str = "authUsers";
/// Maps a name to a [`Role`].
pub(crate) const ROLES: &str = "authRoles";

/// Maps a hexadecimal member ID to JSON.
pub(crate) const MEMBERS: &str = "members";

pub(crate) const AUTH: &str = "auth";
/// One byte, 1 or 0.
pub(crate) const AUTH_ENABLED: &str = "authEnabled";
/// A big-endian number.
pub(crate) const AUTH_REVISION: &str = "authRevision";

pub(crate) const META: &str = "meta";
/// The last applied log index, big-endian.
pub(crate) const CONSISTENT_INDEX: &str = "consistent_index";
/// The [`revision_key`] of the last compaction that has dropped all its writes.
pub(crate) const FINISHED_COMPACTION: &str = "finishedCompactRev";
/// The [`revision_key`] of the last compaction that was requested.
pub(crate) const SCHEDULED_COMPACTION: &str = "scheduledCompactRev";

/// The byte after the [`revision_key`] of a delete.
pub(crate) const TOMBSTONE: u8 = b't';
/// Size of the SHA-256 at the end of a snapshot file.
pub(crate) const CHECKSUM_SIZE: u64 = 32;

/// Encodes a revision and a sub-revision so that the byte order is the order of the writes.
pub(crate) fn revision_key(revision: i64, sub: u32) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &i64::from(sub).to_be_bytes()].concat()
}

/// Returns the revision, the sub-revision and whether the key marks a delete.
pub(crate) fn parse_revision_key(key: &[u8]) -> Option<(i64, u32, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let sub = u32::try_from(i64::from_be_bytes(*sub)).ok()?;
    matches!(mark, [] | [TOMBSTONE]).then(|| (i64::from_be_bytes(*revision), sub, !mark.is_empty()))
}

/// Converts a pair of etcd's database or of its watch events.
pub fn stored_write(kv: &mvccpb::KeyValue, sub: u32, is_delete: bool) -> StoredWrite {
    let mvccpb::KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    let key = kv.key[..].into();
    let value = kv.value[..].into();
    let kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
    StoredWrite { kv, sub, is_delete }
}

#[derive(prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// The remaining seconds at the last checkpoint, or zero without one.
    #[prost(int64, tag = "3")]
    pub(crate) remaining: i64,
}

#[derive(prost::Message)]
#[prost(skip_debug)]
pub(crate) struct User {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) password_hash: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    pub(crate) options: Option<UserAddOptions>,
}

#[derive(prost::Message)]
pub(crate) struct Role {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) permissions: Vec<Permission>,
}
