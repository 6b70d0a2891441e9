//! Reads keys, leases, users and roles from etcd's database.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::FileExt as _;

use althing_etcd_api::authpb::permission::Type;
use althing_etcd_api::mvccpb;
use althing_keyspace::{
    Access, AuthState, Grant, Imported, Importer, PAIR_SIZE_MAX, PasswordHash, Role, StoredLease,
    User,
};
use bytes::Bytes;
use ring::digest::{Context, SHA256};

use crate::Error;
use crate::bolt::{Bucket, Reader};
use crate::schema::{self, CHECKSUM_SIZE, parse_revision_key, stored_write};

const INVALID_RECORD: Error = Error::Damaged("a record cannot be decoded");

/// An open snapshot file or database of etcd.
#[derive(Debug)]
pub struct Database {
    reader: Reader,
    buckets: BTreeMap<Vec<u8>, Bucket>,
}

impl Database {
    /// Opens a snapshot file and verifies its checksum.
    ///
    /// # Errors
    /// The file is unreadable or damaged, has no checksum, or etcd is running on it.
    pub fn open(file: File) -> Result<Self, Error> {
        Self::open_with(file, true)
    }

    /// Opens a database, or a snapshot file without regard to its checksum. Damage can then give
    /// wrong data instead of an error.
    ///
    /// # Errors
    /// The file is unreadable or visibly damaged, or etcd is running on it.
    pub fn open_unverified(file: File) -> Result<Self, Error> {
        Self::open_with(file, false)
    }

    fn open_with(file: File, verifies: bool) -> Result<Self, Error> {
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            let reason = "an etcd snapshot cannot be read from a pipe; save it to a file first";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason).into());
        }
        // etcd holds an exclusive lock. A file system without locks cannot run etcd.
        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(Error::InUse);
        }
        let size = match metadata.len() % 512 {
            0 if verifies => return Err(Error::NoChecksum),
            0 => metadata.len(),
            CHECKSUM_SIZE if verifies => verify_checksum(&file, metadata.len() - CHECKSUM_SIZE)?,
            CHECKSUM_SIZE => metadata.len() - CHECKSUM_SIZE,
            _ => return Err(Error::Damaged("the last page is incomplete")),
        };
        let reader = Reader::new(file, size)?;
        let buckets = reader.buckets()?;
        if !buckets.contains_key(schema::KEYS.as_bytes()) {
            return Err(Error::Damaged("the bucket of etcd's keys is missing"));
        }
        Ok(Self { reader, buckets })
    }

    /// Reads the whole state.
    ///
    /// # Errors
    /// The file is unreadable, damaged or inconsistent.
    pub fn load(&self) -> Result<Imported, Error> {
        Ok(self.keys()?.finish(&self.leases()?, self.auth()?)?)
    }

    /// Reads the keys with their history.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn keys(&self) -> Result<Importer, Error> {
        let mut importer = Importer::new(self.compacted_revision()?);
        self.for_each(schema::KEYS, |key, value| {
            let (mod_revision, sub, is_delete) = parse_revision_key(key).ok_or(INVALID_RECORD)?;
            // A delete has its revision only in the bucket's key.
            let kv = mvccpb::KeyValue { mod_revision, ..decode(value)? };
            // A restore with `--bump-revision` leaves a record without a key, at its revision.
            if kv.key.is_empty() {
                importer.advance_to(mod_revision);
                return Ok(());
            }
            if kv.key.len() + kv.value.len() > PAIR_SIZE_MAX {
                return Err(Error::PairTooLarge(kv.key[..].into()));
            }
            Ok(importer.push(stored_write(&kv, sub, is_delete))?)
        })?;
        Ok(importer)
    }

    /// Returns the number of members of the cluster, or zero if the file lists none.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn member_count(&self) -> Result<usize, Error> {
        let mut count = 0;
        self.for_each(schema::MEMBERS, |_, _| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    /// Returns the peer URLs of all members.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn peer_urls(&self) -> Result<Vec<String>, Error> {
        let mut urls = Vec::new();
        self.for_each(schema::MEMBERS, |_, record| {
            let member: serde_json::Value = serde_json::from_slice(&record).unwrap_or_default();
            let listed = member["peerURLs"].as_array().into_iter().flatten();
            urls.extend(listed.filter_map(|url| url.as_str().map(str::to_owned)));
            Ok(())
        })?;
        Ok(urls)
    }

    pub(crate) fn compacted_revision(&self) -> Result<Option<i64>, Error> {
        let mut compacted = None;
        // A restarted etcd completes a scheduled compaction, so it counts too.
        for name in [schema::FINISHED_COMPACTION, schema::SCHEDULED_COMPACTION] {
            if let Some(key) = self.get(schema::META, name)? {
                compacted = compacted.max(Some(parse_revision_key(&key).ok_or(INVALID_RECORD)?.0));
            }
        }
        Ok(compacted)
    }

    pub(crate) fn leases(&self) -> Result<Vec<StoredLease>, Error> {
        let mut leases = Vec::new();
        self.for_each(schema::LEASES, |_, value| {
            let schema::Lease { id, ttl, remaining } = decode(value)?;
            leases.push(StoredLease { id, ttl, remaining });
            Ok(())
        })?;
        Ok(leases)
    }

    /// Reads the users, the roles, and whether authentication is enabled.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn auth(&self) -> Result<AuthState, Error> {
        let revision = self.number(schema::AUTH, schema::AUTH_REVISION)?.max(1);
        let mut auth = AuthState::from_parts(self.is_auth_enabled()?, revision);
        self.for_each(schema::ROLES, |_, value| {
            let stored: schema::Role = decode(value)?;
            auth.set_role(stored.name.as_str().into(), role(&stored)?);
            Ok(())
        })?;
        self.for_each(schema::USERS, |_, value| {
            let schema::User { name, password_hash, roles, options } = decode(value)?;
            let has_password =
                !password_hash.is_empty() && !options.is_some_and(|it| it.no_password);
            let password = has_password.then(|| PasswordHash::new(password_hash));
            let roles = roles.into_iter().map(Into::into).collect();
            auth.set_user(name.into(), User::from_parts(password, revision, roles));
            Ok(())
        })?;
        if auth.is_oversize() { Err(Error::AuthTooLarge) } else { Ok(auth) }
    }

    pub(crate) fn is_auth_enabled(&self) -> Result<bool, Error> {
        Ok(self.get(schema::AUTH, schema::AUTH_ENABLED)?.as_deref() == Some(&[1]))
    }

    /// Returns the index of the last log entry that the database records as applied.
    pub(crate) fn applied_index(&self) -> Result<u64, Error> {
        self.number(schema::META, schema::CONSISTENT_INDEX)
    }

    /// Returns a big-endian number, or zero if it is missing.
    fn number(&self, bucket: &str, name: &str) -> Result<u64, Error> {
        let Some(bytes) = self.get(bucket, name)? else { return Ok(0) };
        bytes[..].try_into().map(u64::from_be_bytes).map_err(|_| INVALID_RECORD)
    }

    /// Scans a small bucket for one key.
    fn get(&self, bucket: &str, name: &str) -> Result<Option<Bytes>, Error> {
        let mut found = None;
        self.for_each(bucket, |key, value| {
            if key == name.as_bytes() {
                found = Some(value);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Visits the entries of a bucket. A missing bucket is empty.
    fn for_each(
        &self,
        bucket: &str,
        visitor: impl FnMut(&[u8], Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match self.buckets.get(bucket.as_bytes()) {
            Some(bucket) => self.reader.for_each(bucket, visitor),
            None => Ok(()),
        }
    }
}

fn decode<M: prost::Message + Default>(bytes: Bytes) -> Result<M, Error> {
    M::decode(bytes).map_err(|_| INVALID_RECORD)
}

/// Converts a role. etcd can hold several permissions on one range, and allows their union.
fn role(stored: &schema::Role) -> Result<Role, Error> {
    let mut ranges = BTreeMap::new();
    for permission in &stored.permissions {
        let access = match Type::try_from(permission.perm_type).map_err(|_| INVALID_RECORD)? {
            Type::Read => Access::Read,
            Type::Write => Access::Write,
            Type::Readwrite => Access::ReadWrite,
        };
        let union =
            ranges.entry((&permission.key[..], &permission.range_end[..])).or_insert(access);
        if *union != access {
            *union = Access::ReadWrite;
        }
    }
    Ok(Role::of(ranges.into_iter().map(|((key, range_end), access)| Grant {
        key: key.into(),
        range_end: range_end.into(),
        access,
    })))
}

/// Compares the SHA-256 of the first `size` bytes with the bytes after them. Returns `size`.
fn verify_checksum(file: &File, size: u64) -> Result<u64, Error> {
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    for offset in (0..size).step_by(buffer.len()) {
        let length = (size - offset).min(buffer.len() as u64) as usize;
        file.read_exact_at(&mut buffer[..length], offset)?;
        digest.update(&buffer[..length]);
    }
    let mut stored = [0; CHECKSUM_SIZE as usize];
    file.read_exact_at(&mut stored, size)?;
    match digest.finish().as_ref() == stored {
        true => Ok(size),
        false => Err(Error::Damaged("checksum mismatch")),
    }
}
