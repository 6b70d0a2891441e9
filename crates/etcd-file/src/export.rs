//! Writes a keyspace as an etcd snapshot file.

use std::io::{self, Write};

use althing_etcd_api::authpb::permission::Type;
use althing_etcd_api::authpb::{Permission, UserAddOptions};
use althing_keyspace::{Access, AuthState, Grant, Snapshot, StoredWrite, StoredWrites};
use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, int64};

use crate::bolt::{Layout, Writer};
use crate::schema::{self, revision_key};

/// A keyspace in the layout of etcd's database, ready to be written.
///
/// Members and alarms are left out, because a restore starts a new cluster. Password hashes are
/// written as they are, so Althing restores all of them, and etcd those that it created.
#[derive(Debug)]
pub struct Export<'a> {
    snapshot: &'a Snapshot,
    writes: StoredWrites<'a>,
    layout: Layout,
}

impl<'a> Export<'a> {
    /// Sorts the writes and computes the layout. Reads the whole state.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        Self::with_pauses(snapshot, &mut || {})
    }

    /// Like [`Self::new`], but calls `pause` between small steps, so that it can be slowed down.
    pub fn with_pauses(snapshot: &'a Snapshot, pause: &mut dyn FnMut()) -> Self {
        let writes = snapshot.writes_with_pauses(pause);
        let mut export = Self { snapshot, writes, layout: Layout::default() };
        export.layout = export.write_pages(&mut PausingSink(pause)).expect("a sink does not fail");
        export
    }

    /// Returns the size of the database in bytes, a multiple of 512.
    pub const fn size(&self) -> u64 {
        self.layout.size()
    }

    /// Writes the database. A snapshot file also needs the SHA-256 of these bytes at its end.
    ///
    /// # Errors
    /// Returns the first error of `target`.
    pub fn write(&self, target: &mut dyn Write) -> io::Result<()> {
        let layout = self.write_pages(target)?;
        assert_eq!(layout, self.layout, "both passes write the same pages");
        Ok(())
    }

    fn write_pages(&self, target: &mut dyn Write) -> io::Result<Layout> {
        let mut file = Writer::new(target, self.layout)?;
        file.end_bucket("alarm")?;
        write_auth(self.snapshot.auth(), &mut file)?;
        file.end_bucket("cluster")?;
        let mut value = Vec::new();
        for write in self.writes.iter() {
            let mut key = revision_key(write.kv.mod_revision, write.sub);
            key.extend(write.is_delete.then_some(schema::TOMBSTONE));
            value.clear();
            encode_write(&write, &mut value);
            file.put(&key, &value)?;
        }
        file.end_bucket(schema::KEYS)?;
        self.write_leases(&mut file)?;
        file.end_bucket("members")?;
        file.end_bucket("members_removed")?;
        file.put(schema::CONSISTENT_INDEX.as_bytes(), &self.snapshot.applied().0.to_be_bytes())?;
        if let Some(revision) = self.snapshot.compaction() {
            for name in [schema::FINISHED_COMPACTION, schema::SCHEDULED_COMPACTION] {
                file.put(name.as_bytes(), &revision_key(revision, 0))?;
            }
        }
        // etcd refuses a version above its own, and before 3.6 it reads none.
        file.put(b"storageVersion", b"3.6.0")?;
        file.end_bucket(schema::META)?;
        file.finish()
    }

    fn write_leases(&self, file: &mut Writer<'_>) -> io::Result<()> {
        let mut leases: Vec<_> = self.snapshot.stored_leases().collect();
        // In byte order, negative IDs come last.
        leases.sort_by_key(|lease| lease.id.to_be_bytes());
        for lease in leases {
            let remaining = if lease.remaining < lease.ttl { lease.remaining } else { 0 };
            let stored = schema::Lease { id: lease.id, ttl: lease.ttl, remaining };
            file.put(&lease.id.to_be_bytes(), &stored.encode_to_vec())?;
        }
        file.end_bucket(schema::LEASES)
    }
}

struct PausingSink<'a>(&'a mut dyn FnMut());

impl Write for PausingSink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encodes an `mvccpb.KeyValue`. The generated type would need a copy of the key and the value.
fn encode_write(StoredWrite { kv, is_delete, .. }: &StoredWrite, buffer: &mut Vec<u8>) {
    let bytes = |tag, bytes: &[u8], buffer: &mut Vec<u8>| {
        if !bytes.is_empty() {
            encode_key(tag, WireType::LengthDelimited, buffer);
            encode_varint(bytes.len() as u64, buffer);
            buffer.extend_from_slice(bytes);
        }
    };
    bytes(1, kv.key.as_bytes(), buffer);
    if *is_delete {
        return;
    }
    int64::encode(2, &kv.create_revision, buffer);
    int64::encode(3, &kv.mod_revision, buffer);
    int64::encode(4, &kv.version, buffer);
    bytes(5, kv.value.as_bytes(), buffer);
    if kv.lease != 0 {
        int64::encode(6, &kv.lease, buffer);
    }
}

fn write_auth(auth: &AuthState, file: &mut Writer<'_>) -> io::Result<()> {
    file.put(schema::AUTH_ENABLED.as_bytes(), &[auth.is_enabled().into()])?;
    file.put(schema::AUTH_REVISION.as_bytes(), &auth.revision().to_be_bytes())?;
    file.end_bucket(schema::AUTH)?;
    for (name, role) in auth.all_roles() {
        let permissions = role.grants().map(permission).collect();
        let role = schema::Role { name: name.to_string(), permissions };
        file.put(name.as_bytes(), &role.encode_to_vec())?;
    }
    file.end_bucket(schema::ROLES)?;
    for (name, user) in auth.all_users() {
        let user = schema::User {
            name: name.to_string(),
            password_hash: user.password().map_or("", |hash| hash.expose()).to_owned(),
            roles: user.roles().map(str::to_owned).collect(),
            options: Some(UserAddOptions { no_password: user.password().is_none() }),
        };
        file.put(name.as_bytes(), &user.encode_to_vec())?;
    }
    file.end_bucket(schema::USERS)
}

fn permission(grant: Grant) -> Permission {
    let kind = match grant.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    Permission {
        perm_type: kind.into(),
        key: Bytes::copy_from_slice(grant.key.as_bytes()),
        range_end: Bytes::copy_from_slice(grant.range_end.as_bytes()),
    }
}
