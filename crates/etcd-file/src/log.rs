//! Reads etcd's write-ahead log, as far as needed to tell whether it changes the store.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use althing_etcd_api::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message as _;

/// Maximum size of a log record in bytes. A larger length is taken for a torn write.
const RECORD_SIZE_MAX: u64 = 1 << 30;
/// The [`Record::kind`] with the IDs of the member and its cluster.
const METADATA_RECORD: i64 = 1;
/// The [`Record::kind`] of a log entry.
const ENTRY_RECORD: i64 = 2;
/// The [`Record::kind`] that notes a snapshot, taken locally or received from the leader.
const SNAPSHOT_RECORD: i64 = 5;

/// The segments of a log in order, each with the index at which it was begun.
pub(crate) struct Log(Vec<(u64, PathBuf)>);

/// An entry, or the note of a snapshot.
pub(crate) struct Item {
    pub(crate) index: u64,
    /// The checksum of the whole log up to this item.
    pub(crate) checksum: u32,
    pub(crate) effect: Effect,
    /// The encoded request of an entry.
    pub(crate) request: Bytes,
}

/// A change in etcd's log. etcd logs a request before it knows whether it succeeds.
#[derive(Clone, Debug, PartialEq)]
pub enum LoggedChange {
    /// A put.
    Put(pb::PutRequest),
    /// A delete.
    Delete(pb::DeleteRangeRequest),
    /// A transaction.
    Txn(pb::TxnRequest),
    /// A new lease.
    GrantLease(pb::LeaseGrantRequest),
    /// The revocation or expiry of the lease with this ID.
    RevokeLease(i64),
    /// Authentication is turned on or off.
    SetAuthEnabled(bool),
    /// A change to users or roles, or an unknown request.
    Other,
}

impl Item {
    /// Decodes the change. A compaction is none, because it keeps the current keys.
    pub(crate) fn change(&self) -> Option<LoggedChange> {
        Some(match self.effect {
            Effect::Nothing | Effect::Snapshot | Effect::Compact(_) => return None,
            Effect::RevokeLease(id) => LoggedChange::RevokeLease(id),
            Effect::SetAuthEnabled(is_enabled) => LoggedChange::SetAuthEnabled(is_enabled),
            Effect::GrantLease(_) | Effect::Write => {
                match Request::decode(self.request.clone()).ok().and_then(|it| it.call) {
                    Some(Call::Put(request)) => LoggedChange::Put(request),
                    Some(Call::Delete(request)) => LoggedChange::Delete(request),
                    Some(Call::Txn(request)) => LoggedChange::Txn(request),
                    Some(Call::GrantLease(request)) => LoggedChange::GrantLease(request),
                    _ => LoggedChange::Other,
                }
            }
        })
    }
}

/// What an item does to the keys, leases, users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Nothing,
    /// The state up to this index is in the database, and may never have been in this log.
    Snapshot,
    GrantLease(i64),
    RevokeLease(i64),
    Compact(i64),
    SetAuthEnabled(bool),
    /// Any other change, or an unknown request.
    Write,
}

impl Log {
    /// Lists the log in a data folder. Returns `None` if there is none.
    pub(crate) fn open(folder: &Path) -> io::Result<Option<Self>> {
        let segments = numbered_files(&folder.join("member/wal"), ".wal")?;
        Ok((!segments.is_empty()).then_some(Self(segments)))
    }

    /// Visits the items in the order of their writing, from the segment that holds `index` on.
    pub(crate) fn visit_from(&self, index: u64, mut visitor: impl FnMut(Item)) -> io::Result<()> {
        let start = self.0.iter().rposition(|(first_index, _)| *first_index <= index);
        let mut segments = self.0[start.unwrap_or(0)..].iter();
        segments.try_for_each(|(_, path)| visit_segment(path, &mut visitor))
    }

    /// Returns the encoded IDs at the start of the log.
    pub(crate) fn metadata(&self) -> io::Result<Bytes> {
        let mut segment = BufReader::new(File::open(&self.0[0].1)?);
        while let Some(record) = next_record(&mut segment)? {
            if record.kind == METADATA_RECORD {
                return Ok(record.data);
            }
        }
        Ok(Bytes::new())
    }

    /// Returns the item that was written last.
    pub(crate) fn last(&self) -> io::Result<Option<Item>> {
        let mut last = None;
        for (_, path) in self.0.iter().rev() {
            visit_segment(path, &mut |item| last = Some(item))?;
            if last.is_some() {
                break;
            }
        }
        Ok(last)
    }
}

/// Lists the files named `[SEQUENCE-]INDEX` plus `suffix` by name, each with its hexadecimal index.
pub(crate) fn numbered_files(folder: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    let numbered = |path: PathBuf| {
        let index = path.file_name()?.to_str()?.strip_suffix(suffix)?.rsplit('-').next()?;
        Some((u64::from_str_radix(index, 16).ok()?, path))
    };
    Ok(paths.into_iter().filter_map(numbered).collect())
}

fn visit_segment(path: &Path, visitor: &mut impl FnMut(Item)) -> io::Result<()> {
    let mut segment = BufReader::new(File::open(path)?);
    while let Some(Record { kind, checksum, data }) = next_record(&mut segment)? {
        let item = match kind {
            ENTRY_RECORD => Entry::decode(data).map(|it| (it.index, it.effect(), it.data)),
            SNAPSHOT_RECORD => {
                Snapshot::decode(data).map(|it| (it.index, Effect::Snapshot, Bytes::new()))
            }
            _ => continue,
        };
        if let Ok((index, effect, request)) = item {
            visitor(Item { index, checksum, effect, request });
        }
    }
    Ok(())
}

/// Returns the next record, or `None` at the end of the segment, at its zeros or at a torn write.
///
/// A record is an 8-byte header, a [`Record`] and padding. The header holds the size in its low 56
/// bits, and the padding in the three bits above them.
fn next_record(segment: &mut BufReader<File>) -> io::Result<Option<Record>> {
    let mut header = [0; 8];
    match segment.read_exact(&mut header) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let header = u64::from_le_bytes(header);
    let size = header << 8 >> 8;
    let padding = header >> 56 & 7;
    if size == 0 || size > RECORD_SIZE_MAX {
        return Ok(None);
    }
    let mut record = Vec::new();
    segment.by_ref().take(size).read_to_end(&mut record)?;
    segment.seek_relative(padding.cast_signed())?;
    Ok(Record::decode(Bytes::from(record)).ok())
}

/// `walpb.Record`.
#[derive(prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// The index of a `walpb.Snapshot`.
#[derive(prost::Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// `raftpb.Entry` without its term.
#[derive(prost::Message)]
struct Entry {
    /// Zero for a request, otherwise a membership change.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

impl Entry {
    fn effect(&self) -> Effect {
        let envelope = Envelope::decode(self.data.clone());
        if self.kind != 0 || envelope.is_ok_and(|it| it.header.is_none()) {
            return Effect::Nothing;
        }
        match Request::decode(self.data.clone()).ok().and_then(|request| request.call) {
            Some(Call::Compact(request)) => Effect::Compact(request.revision),
            Some(Call::GrantLease(request)) => Effect::GrantLease(request.id),
            Some(Call::RevokeLease(request)) => Effect::RevokeLease(request.id),
            Some(Call::EnableAuth(_)) => Effect::SetAuthEnabled(true),
            Some(Call::DisableAuth(_)) => Effect::SetAuthEnabled(false),
            Some(Call::Put(_) | Call::Delete(_) | Call::Txn(_)) | None => Effect::Write,
            Some(_) => Effect::Nothing,
        }
    }
}

/// The header of an `InternalRaftRequest`. Empty entries and v2 requests have none.
#[derive(prost::Message)]
struct Envelope {
    #[prost(bytes = "bytes", optional, tag = "100")]
    header: Option<Bytes>,
}

/// An `InternalRaftRequest`.
#[derive(prost::Message)]
struct Request {
    #[prost(
        oneof = "Call",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1012, 1013, 1102, 1106, 1107, 1202, \
                1300, 1301, 1302"
    )]
    call: Option<Call>,
}

/// The known calls. After the first eight, they only read, or change what an import does not keep.
#[derive(prost::Oneof)]
enum Call {
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    Delete(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compact(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    GrantLease(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    RevokeLease(pb::LeaseRevokeRequest),
    #[prost(message, tag = "1000")]
    EnableAuth(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    DisableAuth(pb::AuthDisableRequest),
    #[prost(message, tag = "3")]
    Range(()),
    #[prost(message, tag = "10")]
    Alarm(()),
    #[prost(message, tag = "11")]
    CheckpointLeases(()),
    #[prost(message, tag = "1012")]
    Authenticate(()),
    #[prost(message, tag = "1013")]
    AuthStatus(()),
    #[prost(message, tag = "1102")]
    GetUser(()),
    #[prost(message, tag = "1106")]
    ListUsers(()),
    #[prost(message, tag = "1107")]
    ListRoles(()),
    #[prost(message, tag = "1202")]
    GetRole(()),
    #[prost(message, tag = "1300")]
    SetClusterVersion(()),
    #[prost(message, tag = "1301")]
    PublishMember(()),
    #[prost(message, tag = "1302")]
    SetDowngrade(()),
}
