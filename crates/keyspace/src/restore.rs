//! Rebuilds and validates a keyspace from a snapshot stream.

use std::sync::Arc;

use althing_core::Entry;
use althing_core::codec::{DecodeError, Reader};

use crate::alarms::ALARMS_MAX;
use crate::auth::{decode_role, decode_user};
use crate::changes::Change;
use crate::command::{decode_alarm, decode_member};
use crate::digest::Digest;
use crate::history::{History, Version};
use crate::keyspace::{CHANGE_SIZE, Keyspace, key_size, version_size};
use crate::snapshot::{FORMAT_VERSION, MAGIC, Tag};
use crate::tree::Edit;
use crate::{AuthState, Key, LEASE_SECONDS_MAX, Snapshot, Value};

/// Maximum record size in bytes: the largest value plus its fields. A longer length is treated as
/// corruption and fails immediately.
const RECORD_SIZE_MAX: usize = Entry::PAYLOAD_SIZE_MAX + 1024;

/// Incrementally builds a keyspace from the output of [`crate::Snapshot::write`].
///
/// Buffers less than one record between calls. Validates lengths, order and completeness of the
/// stream.
#[derive(Debug)]
pub struct SnapshotDecoder {
    stage: Stage,
    /// The received part of an incomplete record.
    pending: Vec<u8>,
    digest: Digest,
    keyspace: Keyspace,
    /// The key whose versions are being read.
    key: Option<(Key, Option<History>)>,
    /// The writes since the compacted revision, in key order. `finish` sorts them by revision.
    changes: Vec<Change>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Header,
    Members,
    Auth,
    Leases,
    Keys,
    Done,
    Failed(RestoreError),
}

/// The reason why a snapshot stream is invalid. None of its data is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The stream is not a snapshot, or its format version is not supported.
    #[error("not a snapshot, or an unsupported snapshot format")]
    UnknownFormat,
    /// The stream ends before the end record.
    #[error("the snapshot is truncated")]
    Truncated,
    /// A record cannot be decoded.
    #[error("cannot decode the snapshot: {0}")]
    Decode(DecodeError),
    /// The records contradict one another.
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    /// The checksum in the end record does not match the data.
    #[error("the snapshot is corrupt: checksum mismatch")]
    ChecksumMismatch,
}

impl From<DecodeError> for RestoreError {
    fn from(error: DecodeError) -> Self {
        Self::Decode(error)
    }
}

impl Default for SnapshotDecoder {
    fn default() -> Self {
        Self::new()
    }
}

impl SnapshotDecoder {
    /// Creates a decoder that expects the start of a stream.
    pub fn new() -> Self {
        Self {
            stage: Stage::Header,
            pending: Vec::new(),
            digest: Digest::new(),
            keyspace: Keyspace::new(),
            key: None,
            changes: Vec::new(),
        }
    }

    /// Returns whether no bytes were fed. A witness receives such an empty snapshot.
    pub fn is_blank(&self) -> bool {
        self.stage == Stage::Header && self.pending.is_empty()
    }

    /// Consumes the next bytes of the stream, which may be split at any position.
    ///
    /// # Errors
    /// The data is not part of a valid snapshot. All later calls return the same error.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        if let Stage::Failed(error) = self.stage {
            return Err(error);
        }
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        match self.restore_complete_records(&pending) {
            Ok(taken) => {
                pending.drain(..taken);
                self.pending = pending;
                Ok(())
            }
            Err(error) => {
                self.stage = Stage::Failed(error);
                Err(error)
            }
        }
    }

    /// Returns the restored keyspace.
    ///
    /// # Errors
    /// The stream is incomplete, or [`Self::feed`] failed earlier.
    pub fn finish(mut self) -> Result<Keyspace, RestoreError> {
        match self.stage {
            Stage::Done => {}
            Stage::Failed(error) => return Err(error),
            Stage::Header | Stage::Members | Stage::Auth | Stage::Leases | Stage::Keys => {
                return Err(RestoreError::Truncated);
            }
        }
        self.changes.sort_unstable_by_key(|change| (change.revision, change.sub));
        if !self
            .changes
            .is_sorted_by(|one, next| (one.revision, one.sub) < (next.revision, next.sub))
        {
            return Err(RestoreError::Inconsistent("two writes with the same sub-revision"));
        }
        self.keyspace.size += CHANGE_SIZE * self.changes.len() as u64;
        for change in self.changes {
            self.keyspace.changes.push(change);
        }
        Ok(self.keyspace)
    }

    /// Processes all complete records at the start of `bytes`. Returns the number of bytes
    /// consumed.
    fn restore_complete_records(&mut self, bytes: &[u8]) -> Result<usize, RestoreError> {
        let mut rest = bytes;
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            if self.stage == Stage::Done {
                break;
            }
            let length = u32::from_le_bytes(*length) as usize;
            if length > RECORD_SIZE_MAX {
                return Err(match self.stage {
                    Stage::Header => RestoreError::UnknownFormat,
                    _ => DecodeError::TooLong { length, max: RECORD_SIZE_MAX }.into(),
                });
            }
            let Some((record, after)) = after.split_at_checked(length) else { break };
            self.restore_record(record)?;
            rest = after;
        }
        if self.stage == Stage::Done && !rest.is_empty() {
            return Err(RestoreError::Inconsistent("data after the end record"));
        }
        Ok(bytes.len() - rest.len())
    }

    fn restore_record(&mut self, record: &[u8]) -> Result<(), RestoreError> {
        let hash = self.digest.value();
        self.digest.write_bytes(record);
        let mut reader = Reader::new(record);
        let tag = reader.u8()?;
        match (self.stage, tag) {
            (Stage::Header, tag) if tag == Tag::Header as u8 => self.restore_header(&mut reader)?,
            (Stage::Header, _) => return Err(RestoreError::UnknownFormat),
            (Stage::Members, tag) if tag == Tag::Member as u8 => {
                self.restore_member(&mut reader)?
            }
            (Stage::Members, tag) if tag == Tag::Auth as u8 => self.restore_auth(&mut reader)?,
            (Stage::Auth, tag) if tag == Tag::User as u8 => self.restore_user(&mut reader)?,
            (Stage::Auth, tag) if tag == Tag::Role as u8 => self.restore_role(&mut reader)?,
            (Stage::Members | Stage::Auth, tag) if tag == Tag::Alarm as u8 => {
                self.restore_alarm(&mut reader)?;
            }
            (Stage::Members | Stage::Auth | Stage::Leases, tag) if tag == Tag::Lease as u8 => {
                self.restore_lease(&mut reader)?;
            }
            (_, tag) if tag == Tag::Key as u8 => self.begin_key(&mut reader)?,
            (Stage::Keys, tag) if tag == Tag::Version as u8 => self.restore_version(&mut reader)?,
            (_, tag) if tag == Tag::End as u8 => self.verify_end_record(hash, &mut reader)?,
            (_, tag) => return Err(DecodeError::UnknownTag { what: "record", tag }.into()),
        }
        Ok(reader.finish()?)
    }

    fn restore_header(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let is_ours = reader.take(MAGIC.len()) == Ok(&MAGIC);
        if !is_ours || reader.u8() != Ok(FORMAT_VERSION) {
            return Err(RestoreError::UnknownFormat);
        }
        self.keyspace.state.revision = reader.i64()?;
        self.keyspace.state.compacted = reader.i64()?;
        self.keyspace.state.applied = reader.index()?;
        self.keyspace.state.applied_hash = reader.u64()?;
        let Snapshot { revision, compacted, .. } = self.keyspace.state;
        if revision < 1 || compacted < -1 || compacted > revision {
            return Err(RestoreError::Inconsistent("invalid revision or compacted revision"));
        }
        self.stage = Stage::Members;
        Ok(())
    }

    fn restore_member(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let member = decode_member(reader)?;
        if self.keyspace.state.members.insert(member.id, member).is_some() {
            return Err(RestoreError::Inconsistent("duplicate member"));
        }
        Ok(())
    }

    fn restore_auth(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let auth = AuthState::from_parts(reader.bool()?, reader.u64()?);
        self.keyspace.state.auth = Arc::new(auth);
        self.stage = Stage::Auth;
        Ok(())
    }

    fn restore_user(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let (name, user) = decode_user(reader)?;
        match Arc::make_mut(&mut self.keyspace.state.auth).set_user(name, user) {
            true => Ok(()),
            false => Err(RestoreError::Inconsistent("duplicate user")),
        }
    }

    fn restore_role(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let (name, role) = decode_role(reader)?;
        match Arc::make_mut(&mut self.keyspace.state.auth).set_role(name, role) {
            true => Ok(()),
            false => Err(RestoreError::Inconsistent("duplicate role")),
        }
    }

    fn restore_alarm(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let alarm = decode_alarm(reader)?;
        let alarms = &mut self.keyspace.state.alarms;
        if alarms.last().is_some_and(|last| *last >= alarm) || alarms.len() >= ALARMS_MAX {
            return Err(RestoreError::Inconsistent("alarms out of order, or too many"));
        }
        alarms.insert(alarm);
        Ok(())
    }

    fn restore_lease(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let id = reader.i64()?;
        let ttl = reader.i64()?;
        let remaining = reader.i64()?;
        let leases = &self.keyspace.state.leases;
        if leases.get_max().is_some_and(|(last, _)| *last >= id) {
            return Err(RestoreError::Inconsistent("leases out of order"));
        }
        if id == 0 || !(1..=LEASE_SECONDS_MAX).contains(&ttl) || !(1..=ttl).contains(&remaining) {
            return Err(RestoreError::Inconsistent("invalid lease ID or TTL"));
        }
        self.keyspace.insert_lease(id, ttl, remaining);
        self.stage = Stage::Leases;
        Ok(())
    }

    fn begin_key(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let key: Key = reader.bytes(Entry::PAYLOAD_SIZE_MAX)?.into();
        let before = self.key.as_ref().map_or(&[][..], |(key, _)| key.as_bytes());
        if key.as_bytes() <= before {
            return Err(RestoreError::Inconsistent("keys out of order"));
        }
        self.insert_current_key()?;
        self.key = Some((key, None));
        self.stage = Stage::Keys;
        Ok(())
    }

    fn restore_version(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let version = Version {
            mod_revision: reader.i64()?,
            sub: reader.u32()?,
            create_revision: reader.i64()?,
            version: reader.i64()?,
            lease: reader.i64()?,
            value: if reader.bool()? {
                Some(Value::from(reader.bytes(Entry::PAYLOAD_SIZE_MAX)?))
            } else {
                None
            },
        };
        let (key, history) = self.key.as_mut().expect("a key record precedes its versions");
        let compacted = self.keyspace.state.compacted;
        if version.mod_revision > self.keyspace.state.revision
            || !is_valid_successor(&version, history.as_ref().map(History::latest), compacted)
        {
            return Err(RestoreError::Inconsistent("invalid version sequence for a key"));
        }
        self.keyspace.size += version_size(&version);
        if version.mod_revision >= compacted {
            let (revision, sub) = version.revision_and_sub();
            self.changes.push(Change { revision, sub, key: key.clone() });
        }
        match history {
            Some(history) => history.push(version),
            None => *history = Some(History::new(version)),
        }
        Ok(())
    }

    fn verify_end_record(
        &mut self,
        hash: u64,
        reader: &mut Reader<'_>,
    ) -> Result<(), RestoreError> {
        self.insert_current_key()?;
        if reader.u64()? != self.keyspace.state.keys.summary().stored as u64 {
            return Err(RestoreError::Inconsistent("key count does not match the end record"));
        }
        if reader.u64()? != hash {
            return Err(RestoreError::ChecksumMismatch);
        }
        self.stage = Stage::Done;
        Ok(())
    }

    /// Inserts the current key after all of its versions are read.
    fn insert_current_key(&mut self) -> Result<(), RestoreError> {
        let Some((key, history)) = self.key.take() else { return Ok(()) };
        let history = history.ok_or(RestoreError::Inconsistent("a key without versions"))?;
        self.keyspace.size += key_size(&key);
        let new_lease = history.latest().lease;
        if new_lease != 0 && !self.keyspace.state.leases.contains_key(&new_lease) {
            return Err(RestoreError::Inconsistent("a key is attached to an unknown lease"));
        }
        self.keyspace.move_key_between_leases(&key, 0, new_lease);
        self.keyspace.state.keys.edit(&key, |_| Edit::Insert(history));
        Ok(())
    }
}

/// Returns whether `version` can follow `before` in a key's history. A tombstone at exactly the
/// compacted revision may come first, because watches still see it after the deleted version is
/// gone.
pub(crate) fn is_valid_successor(
    version: &Version,
    before: Option<&Version>,
    compacted: i64,
) -> bool {
    if version.mod_revision < 2
        || before.is_some_and(|before| before.revision_and_sub() >= version.revision_and_sub())
    {
        return false;
    }
    if version.is_tombstone() {
        let Version { create_revision, version, lease, mod_revision: at, .. } = *version;
        let deleted_something = match before {
            Some(before) => !before.is_tombstone(),
            None => at == compacted,
        };
        return (create_revision, version, lease) == (0, 0, 0) && deleted_something;
    }
    let written = (version.create_revision, version.version);
    match before {
        Some(before) if !before.is_tombstone() => {
            written == (before.create_revision, before.version + 1)
        }
        Some(_) => written == (version.mod_revision, 1),
        None => (2..=version.mod_revision).contains(&written.0) && written.1 >= 1,
    }
}
