//! Builds a keyspace from the writes of another store, with their original revisions.

use std::borrow::Cow;
use std::sync::Arc;

use althing_core::{Entry, Index};

use crate::changes::Change;
use crate::digest::Digest;
use crate::history::{History, Version};
use crate::keyspace::{CHANGE_SIZE, Keyspace, key_size, version_size};
use crate::range::key_value;
use crate::restore::is_valid_successor;
use crate::tree::{Edit, Span, StoredKey};
use crate::{AuthState, Key, KeyValue, LEASE_SECONDS_MAX, Snapshot};

/// Maximum size in bytes of a key with its value. A snapshot cannot hold a larger pair.
pub const PAIR_SIZE_MAX: usize = Entry::PAYLOAD_SIZE_MAX;

/// One stored write: a put, or the delete of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredWrite {
    /// The written pair. For a delete, only the key and the revision count.
    pub kv: KeyValue,
    /// The zero-based position among the writes of the same revision.
    pub sub: u32,
    /// `true` for a delete, `false` for a put.
    pub is_delete: bool,
}

/// A lease without its keys. Times are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLease {
    /// The lease ID, never zero.
    pub id: i64,
    /// The granted TTL.
    pub ttl: i64,
    /// The remaining time, or zero or less for the full TTL.
    pub remaining: i64,
}

/// Collects the writes of another store in revision order.
#[derive(Clone, Debug)]
pub struct Importer {
    /// Holds no leases, because a write can name a lease that the source reports later.
    keyspace: Keyspace,
    last: (i64, u32),
}

/// The result of [`Importer::finish`].
#[derive(Clone, Debug)]
pub struct Imported {
    /// The state, at applied index 1.
    pub keyspace: Keyspace,
    /// The keys whose lease does not exist. They never expire, as in the source.
    pub detached: Vec<Key>,
}

/// A key whose writes cannot come from a consistent store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the history of key {key:?} is inconsistent at revision {revision}")]
pub struct InvalidHistory {
    /// The key.
    pub key: Key,
    /// The revision of the first invalid write.
    pub revision: i64,
}

impl Importer {
    /// Starts an import from a store that is compacted at `compacted`, if at all.
    pub fn new(compacted: Option<i64>) -> Self {
        let mut keyspace = Keyspace::new();
        keyspace.state.compacted = compacted.unwrap_or(-1).max(-1);
        // Compaction can drop the delete that set the current revision.
        keyspace.state.revision = keyspace.state.compacted.max(1);
        Self { keyspace, last: (0, 0) }
    }

    /// Returns the revision of the store so far.
    pub const fn revision(&self) -> i64 {
        self.keyspace.revision()
    }

    /// Returns the compacted revision, or zero for none.
    pub fn compacted_revision(&self) -> i64 {
        self.keyspace.compacted_revision()
    }

    /// Adds the next write. Writes that an unfinished compaction left behind are allowed.
    ///
    /// # Errors
    /// The write has no key, or is not later than the previous write.
    pub fn push(&mut self, write: StoredWrite) -> Result<(), InvalidHistory> {
        let StoredWrite { kv, sub, is_delete } = write;
        let KeyValue { key, create_revision, mod_revision: revision, version, value, lease } = kv;
        if key.is_empty() || (revision, sub) <= self.last {
            return Err(InvalidHistory { key, revision });
        }
        self.last = (revision, sub);
        let version = match is_delete {
            true => Version::tombstone(revision, sub),
            false => {
                let value = Some(value);
                Version { mod_revision: revision, create_revision, version, lease, value, sub }
            }
        };
        let keyspace = &mut self.keyspace;
        keyspace.state.revision = keyspace.state.revision.max(revision);
        keyspace.size += version_size(&version);
        let mut stored_key = None;
        keyspace.state.keys.edit(&key, |found| {
            let Some((stored, history)) = found else { return Edit::Insert(History::new(version)) };
            stored_key = Some(stored.clone());
            history.push(version);
            Edit::Keep
        });
        let is_new = stored_key.is_none();
        let key = stored_key.unwrap_or(key);
        if is_new {
            keyspace.size += key_size(&key);
        }
        // No watch reads a compacted write, so only the sweep may need it.
        if revision >= keyspace.state.compacted || is_delete || !is_new {
            keyspace.size += CHANGE_SIZE;
            keyspace.changes.push(Change { revision, sub, key });
        }
        keyspace.sweep_small_batch();
        Ok(())
    }

    /// Raises the revision of the store without a write.
    pub fn advance_to(&mut self, revision: i64) {
        self.keyspace.state.revision = self.keyspace.state.revision.max(revision);
    }

    /// Follows a compaction of the source. Ignores a revision that is compacted or not yet written.
    pub fn compact(&mut self, revision: i64) {
        if self.keyspace.compact(revision).is_ok() {
            self.keyspace.sweep(usize::MAX);
        }
    }

    /// Returns the state with these leases, users and roles. The importer can continue afterwards.
    ///
    /// # Errors
    /// The history of a key has a gap or a contradiction.
    pub fn finish(
        &self,
        leases: &[StoredLease],
        auth: AuthState,
    ) -> Result<Imported, InvalidHistory> {
        let mut keyspace = self.keyspace.clone();
        keyspace.state.applied = Index(1);
        keyspace.state.applied_hash = Digest::new().value();
        keyspace.state.auth = Arc::new(auth);
        for lease in leases {
            if lease.id != 0 && keyspace.lease(lease.id).is_none() {
                let ttl = lease.ttl.clamp(1, LEASE_SECONDS_MAX);
                let remaining = if lease.remaining > 0 { lease.remaining.min(ttl) } else { ttl };
                keyspace.insert_lease(lease.id, ttl, remaining);
            }
        }
        let mut detached = Vec::new();
        for stored in self.keyspace.state.keys.iter() {
            validate_history(stored, keyspace.state.compacted)?;
            let key = stored.key();
            match stored.live().map_or(0, |version| version.lease) {
                0 => {}
                id if keyspace.lease(id).is_some() => keyspace.move_key_between_leases(key, 0, id),
                _ => {
                    keyspace.state.keys.edit(key, |found| {
                        found.expect("the key exists").1.detach_lease();
                        Edit::Keep
                    });
                    detached.push(key.clone());
                }
            }
        }
        Ok(Imported { keyspace, detached })
    }
}

/// Applies the rule of a snapshot's reader, so that no node fails to load an imported state.
fn validate_history(stored: StoredKey<'_>, compacted: i64) -> Result<(), InvalidHistory> {
    let mut before = None;
    for version in stored.surviving_compaction(compacted) {
        if !is_valid_successor(&version, before.as_deref(), compacted) {
            return Err(InvalidHistory {
                key: stored.key().clone(),
                revision: version.mod_revision,
            });
        }
        before = Some(version);
    }
    Ok(())
}

/// The writes of a [`Snapshot`] that survive its compaction, in revision order.
#[derive(Debug)]
pub struct StoredWrites<'a>(Vec<(&'a Key, VersionRef<'a>)>);

/// A version in less memory than a `Cow`, which has room for a whole one.
#[derive(Clone, Copy, Debug)]
enum VersionRef<'a> {
    Stored(&'a Version),
    Tombstone(i64, u32),
}

impl<'a> VersionRef<'a> {
    fn new(version: Cow<'a, Version>) -> Self {
        match version {
            Cow::Borrowed(version) => Self::Stored(version),
            Cow::Owned(tombstone) => Self::Tombstone(tombstone.mod_revision, tombstone.sub),
        }
    }

    const fn get(self) -> Cow<'a, Version> {
        match self {
            Self::Stored(version) => Cow::Borrowed(version),
            Self::Tombstone(revision, sub) => Cow::Owned(Version::tombstone(revision, sub)),
        }
    }
}

impl StoredWrites<'_> {
    /// Returns the writes. The values are shared with the snapshot.
    pub fn iter(&self) -> impl Iterator<Item = StoredWrite> {
        self.0.iter().map(|(key, version)| (key, version.get())).map(|(key, version)| StoredWrite {
            kv: key_value(key, &version, false),
            sub: version.sub,
            is_delete: version.is_tombstone(),
        })
    }
}

impl Snapshot {
    /// Sorts the stored writes by revision. Takes 24 bytes of memory per write.
    pub fn writes(&self) -> StoredWrites<'_> {
        self.writes_with_pauses(&mut || {})
    }

    /// Like [`Self::writes`], but calls `pause` between small steps, so that it can be slowed down.
    pub fn writes_with_pauses(&self, pause: &mut dyn FnMut()) -> StoredWrites<'_> {
        const STEPS_PER_PAUSE: u64 = 512;
        let mut steps = 0_u64;
        let mut step = || {
            steps += 1;
            if steps.is_multiple_of(STEPS_PER_PAUSE) {
                pause();
            }
        };
        let mut writes = Vec::new();
        for stored in self.keys.iter() {
            let versions = stored.surviving_compaction(self.compacted);
            writes.extend(versions.map(|version| (stored.key(), VersionRef::new(version))));
            step();
        }
        writes.sort_unstable_by_key(|(_, version)| {
            step();
            version.get().revision_and_sub()
        });
        StoredWrites(writes)
    }

    /// Returns the pairs at the current revision, in key order.
    pub fn current(&self) -> impl Iterator<Item = KeyValue> {
        self.keys.live(Span::ALL).map(|(key, version)| key_value(key, version, false))
    }

    /// Returns the compacted revision, or `None` before the first compaction.
    pub fn compaction(&self) -> Option<i64> {
        (self.compacted >= 0).then_some(self.compacted)
    }

    /// Returns the leases in ascending order of ID.
    pub fn stored_leases(&self) -> impl Iterator<Item = StoredLease> {
        let leases = self.leases.iter();
        leases.map(|(id, it)| StoredLease { id: *id, ttl: it.ttl(), remaining: it.remaining() })
    }

    /// Returns the users, the roles, and whether authentication is enabled.
    pub fn auth(&self) -> &AuthState {
        &self.auth
    }
}
