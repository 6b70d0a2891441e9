//! Opens the database in etcd's data folder, and checks that it holds all writes of the log.
//!
//! etcd acknowledges a write when its log has it, and commits its database up to 100 ms later.
//! After a crash the database alone therefore lacks acknowledged writes.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message as _;

use crate::{Database, Error};

/// Maximum size of a log record in bytes. A larger length is taken for a torn write.
const RECORD_SIZE_MAX: u64 = 1 << 30;
/// The [`Record::kind`] of a log entry.
const ENTRY_RECORD: i64 = 2;

impl Database {
    /// Opens the database of a stopped member. Changes nothing in `folder`.
    ///
    /// # Errors
    /// The folder is not etcd's, etcd is running, or the database is behind the log.
    pub fn open_folder(folder: &Path) -> Result<Self, Error> {
        let member = folder.join("member");
        let file = File::open(member.join("snap/db")).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Error::NotADataFolder,
            _ => error.into(),
        })?;
        let database = Self::open(file)?;
        let applied = database.applied_index()?;
        // A snapshot from the leader is named after its index until it replaces the database.
        let received = numbered_files(&member.join("snap"), ".snap.db")?;
        if received.iter().any(|(index, _)| *index > applied) {
            return Err(Error::BehindLog(applied + 1));
        }
        match first_write_after(applied, &member.join("wal"))? {
            Some(index) => Err(Error::BehindLog(index)),
            None => Ok(database),
        }
    }
}

/// Returns the index of the first entry after `applied` that may write keys.
fn first_write_after(applied: u64, log: &Path) -> Result<Option<u64>, Error> {
    let segments = numbered_files(log, ".wal")?;
    if segments.is_empty() {
        return Err(Error::NoLog);
    }
    let start = segments.iter().rposition(|(first_index, _)| *first_index <= applied);
    let mut first_write = None;
    for (_, path) in &segments[start.unwrap_or(0)..] {
        let mut segment = BufReader::new(File::open(path)?);
        while let Some(record) = next_record(&mut segment)? {
            let entry = (record.kind == ENTRY_RECORD).then(|| Entry::decode(record.data).ok());
            let Some(entry) = entry.flatten() else { continue };
            // An entry replaces the earlier ones from its index on.
            first_write = first_write.filter(|index| *index < entry.index);
            if entry.index > applied && entry.writes_keys() {
                first_write.get_or_insert(entry.index);
            }
        }
    }
    Ok(first_write)
}

/// Lists the files named `[SEQUENCE-]INDEX` plus `suffix` by name, each with its hexadecimal index.
fn numbered_files(folder: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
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
    let (size, padding) = (header << 8 >> 8, header >> 56 & 7);
    if size == 0 || size > RECORD_SIZE_MAX {
        return Ok(None);
    }
    let mut record = Vec::new();
    segment.by_ref().take(size).read_to_end(&mut record)?;
    segment.seek_relative(padding.cast_signed())?;
    Ok(Record::decode(Bytes::from(record)).ok())
}

/// The fields of `walpb.Record` that the check needs.
#[derive(prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// The fields of `raftpb.Entry` that the check needs.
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

/// The fields of `InternalRaftRequest` that write keys. A v2 request fails to decode as this.
#[derive(prost::Message)]
struct Request {
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
}

impl Entry {
    /// Other entries do not count, because etcd 3.4 applies them without recording their index.
    fn writes_keys(&self) -> bool {
        let is_write = |it: Request| it.put.is_some() || it.delete.is_some() || it.txn.is_some();
        self.kind == 0 && Request::decode(self.data.clone()).is_ok_and(is_write)
    }
}
