//! Point-in-time copies of the state, their hashes and their stream format.

use std::collections::BTreeSet;
use std::sync::Arc;

use althing_core::Index;
use althing_core::codec::Writer;

use crate::auth::{encode_role, encode_user};
use crate::command::{encode_alarm, encode_member};
use crate::digest::Digest;
use crate::history::Version;
use crate::keyspace::{Members, hash_member, hash_version};
use crate::lease::Leases;
use crate::planted::{Bug, planted};
use crate::tree::KeyTree;
use crate::{Alarm, AuthState, Rejection};

/// Maximum size in bytes of a block that [`Snapshot::write`] passes to its sink.
pub const BLOCK_SIZE_MAX: usize = 64 << 10;

/// The format of the keyspace within a snapshot or a backup.
pub(crate) const FORMAT_VERSION: u8 = 3;
/// The first field of a snapshot's header record.
pub(crate) const MAGIC: [u8; 8] = *b"althkeys";

/// The type of a snapshot record. A record is a four-byte length, this tag, and the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    /// Magic, format, revision, compacted, applied, applied hash.
    Header = 1,
    /// One record per member.
    Member = 2,
    /// The authentication switch and the auth revision. At most one record, after the members and
    /// before the users and roles.
    Auth = 7,
    /// One record per user.
    User = 8,
    /// One record per role.
    Role = 9,
    /// One record per alarm, in ascending order, after the roles.
    Alarm = 10,
    /// One record per lease, in ascending order, after the alarms.
    Lease = 6,
    /// One record per key, in ascending order.
    Key = 3,
    /// A version of the preceding key. At least one per key, in ascending order.
    Version = 4,
    /// The number of keys, and the hash of all records before this one.
    End = 5,
}

/// A copy-on-write view of the state at one index. Another thread can read or write it out while
/// the keyspace changes. Shared data is freed when its last owner drops it.
///
/// The written stream excludes unswept garbage, so it is identical on all nodes at the same index.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) keys: KeyTree,
    pub(crate) revision: i64,
    /// The compacted revision, or -1 before the first compaction. As in etcd, compacting to zero
    /// therefore succeeds exactly once.
    pub(crate) compacted: i64,
    pub(crate) applied: Index,
    pub(crate) applied_hash: u64,
    pub(crate) members: Members,
    pub(crate) leases: Leases,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) alarms: BTreeSet<Alarm>,
}

/// The result of [`Snapshot::hash_of_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashOfKeys {
    /// The hash of all keys and versions up to the requested revision.
    pub hash: u64,
    /// The compacted revision, or zero for none. Hashes are comparable only if it is equal.
    pub compacted: i64,
}

impl Snapshot {
    /// Returns the index of the last applied entry.
    pub const fn applied(&self) -> Index {
        self.applied
    }

    /// Returns the revision of the last write.
    pub const fn revision(&self) -> i64 {
        self.revision
    }

    /// Hashes the whole readable state. See [`crate::Keyspace::hash`].
    pub fn hash(&self) -> u64 {
        let mut digest = Digest::new();
        digest.write_i64(self.revision);
        digest.write_i64(self.compacted);
        digest.write_u64(self.applied.0);
        for member in self.members.values() {
            hash_member(&mut digest, member);
        }
        self.auth.hash_into(&mut digest);
        self.alarms.iter().for_each(|alarm| alarm.hash_into(&mut digest));
        for (id, lease) in &self.leases {
            lease.hash_into(*id, &mut digest);
        }
        for stored in self.keys.iter() {
            let mut versions = stored.surviving_compaction(self.compacted).peekable();
            if versions.peek().is_some() {
                digest.write_bytes(stored.key().as_bytes());
            }
            for version in versions {
                hash_version(&mut digest, &version);
            }
        }
        digest.value()
    }

    /// Hashes all keys and versions up to `revision`. Zero or less means the current revision.
    /// Nodes with the same compacted revision get the same hash, regardless of later writes.
    ///
    /// # Errors
    /// The revision is compacted or in the future.
    pub fn hash_of_keys(&self, revision: i64) -> Result<HashOfKeys, Rejection> {
        let revision = self.resolve_revision(revision, self.revision)?;
        let compacted = self.compacted.max(0);
        let mut digest = Digest::new();
        digest.write_i64(compacted);
        for stored in self.keys.iter() {
            let versions = stored.surviving_compaction(self.compacted);
            let mut versions = versions.filter(|it| it.mod_revision <= revision).peekable();
            if versions.peek().is_some() {
                digest.write_bytes(stored.key().as_bytes());
            }
            for version in versions {
                hash_version(&mut digest, &version);
            }
        }
        Ok(HashOfKeys { hash: digest.value(), compacted })
    }

    /// Streams the state to `sink` in blocks of at most [`BLOCK_SIZE_MAX`] bytes. Block boundaries
    /// have no meaning, so a reader may split the stream differently.
    ///
    /// # Errors
    /// Stops at the sink's first error and returns it.
    pub fn write<E>(self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut stream = RecordWriter { sink, buffer: Vec::new(), digest: Digest::new() };
        stream.record(Tag::Header, |writer| {
            writer.0.extend_from_slice(&MAGIC);
            writer.u8(FORMAT_VERSION);
            writer.i64(self.revision);
            writer.i64(self.compacted);
            writer.index(self.applied);
            writer.u64(self.applied_hash);
        })?;
        for member in self.members.values() {
            stream.record(Tag::Member, |writer| encode_member(member, writer))?;
        }
        self.write_auth(&mut stream)?;
        for alarm in &self.alarms {
            stream.record(Tag::Alarm, |writer| encode_alarm(*alarm, writer))?;
        }
        for (id, lease) in &self.leases {
            stream.record(Tag::Lease, |writer| {
                writer.i64(*id);
                writer.i64(lease.ttl());
                writer.i64(lease.remaining());
            })?;
        }
        let mut keys = 0_u64;
        for stored in self.keys.iter() {
            let mut versions = stored.surviving_compaction(self.compacted).peekable();
            if versions.peek().is_none() {
                continue;
            }
            keys += 1;
            stream.record(Tag::Key, |writer| writer.bytes(stored.key().as_bytes()))?;
            for version in versions {
                stream.record(Tag::Version, |writer| encode_version(&version, writer))?;
            }
        }
        let hash = stream.digest.value();
        stream.record(Tag::End, |writer| {
            writer.u64(keys);
            writer.u64(hash);
        })?;
        stream.finish()
    }
}

impl Snapshot {
    /// Writes the auth records. The default auth state needs none.
    fn write_auth<E>(&self, stream: &mut RecordWriter<'_, E>) -> Result<(), E> {
        let auth = &self.auth;
        if **auth == AuthState::default() {
            return Ok(());
        }
        stream.record(Tag::Auth, |writer| {
            writer.bool(auth.is_enabled());
            writer.u64(auth.revision());
        })?;
        for (name, user) in auth.all_users() {
            stream.record(Tag::User, |writer| encode_user(name, user, writer))?;
        }
        for (name, role) in auth.all_roles() {
            stream.record(Tag::Role, |writer| encode_role(name, role, writer))?;
        }
        Ok(())
    }
}

fn encode_version(version: &Version, writer: &mut Writer<'_>) {
    writer.i64(version.mod_revision);
    writer.u32(version.sub);
    let mut create_revision = version.create_revision;
    if planted(Bug::SnapshotsForgetCreation) && !version.is_tombstone() {
        create_revision = version.mod_revision;
    }
    writer.i64(create_revision);
    writer.i64(version.version);
    writer.i64(version.lease);
    writer.bool(version.value.is_some());
    if let Some(value) = &version.value {
        writer.bytes(value.as_bytes());
    }
}

/// Frames records and cuts them into blocks.
struct RecordWriter<'a, E> {
    sink: &'a mut dyn FnMut(&[u8]) -> Result<(), E>,
    /// Holds less than one block between records.
    buffer: Vec<u8>,
    digest: Digest,
}

impl<E> RecordWriter<'_, E> {
    fn record(&mut self, tag: Tag, fields: impl FnOnce(&mut Writer<'_>)) -> Result<(), E> {
        let start = self.buffer.len();
        let mut writer = Writer(&mut self.buffer);
        // Placeholder for the length, patched below.
        writer.u32(0);
        writer.u8(tag as u8);
        fields(&mut writer);
        let (length, payload) =
            self.buffer[start..].split_first_chunk_mut::<4>().expect("the length was just written");
        let payload_size =
            u32::try_from(payload.len()).expect("the entry size limits every record");
        *length = payload_size.to_le_bytes();
        self.digest.write_bytes(payload);

        let full = self.buffer.len() - self.buffer.len() % BLOCK_SIZE_MAX;
        for block in self.buffer[..full].chunks(BLOCK_SIZE_MAX) {
            (self.sink)(block)?;
        }
        self.buffer.drain(..full);
        Ok(())
    }

    fn finish(self) -> Result<(), E> {
        if self.buffer.is_empty() { Ok(()) } else { (self.sink)(&self.buffer) }
    }
}
