//! Backup files: the state of a cluster, from which a new cluster can be restored.
//!
//! A backup file has four parts:
//!
//! 1. A 512-byte header: the magic string, the state size (8 bytes, little-endian) and zeros.
//! 2. The state, as written by [`althing_keyspace::Snapshot::write`].
//! 3. Zero padding up to a multiple of 512 bytes.
//! 4. The SHA-256 of the first three parts.
//!
//! etcd's tools check the last two parts when they save a snapshot. `Maintenance/Snapshot` streams
//! the whole file.

use std::fs;
use std::io::{self, Read, Write};

use althing_core::{Ballot, Disk as _, DiskError, LogId, Record};
use althing_keyspace::{Keyspace, RestoreError, Snapshot, SnapshotDecoder};
use althing_storage::{OpenError, Options, RealDisk, SnapshotError, Store, WalWriteError};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::node::random;
use crate::recovery::{expected_store_identity, initial_configuration};
use crate::settings::{Settings, SettingsError};

/// The first bytes of a backup file.
const MAGIC: &[u8; 18] = b"althing backup 1\n\0";
/// Size of the header in bytes. The state is padded to a multiple of this size.
const HEADER_SIZE: u64 = 512;
/// Size of the trailing checksum in bytes.
const CHECKSUM_SIZE: usize = SHA256_OUTPUT_LEN;

/// Builds the file header for a state of `state_size` bytes.
pub(crate) fn header(state_size: u64) -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.extend_from_slice(&state_size.to_le_bytes());
    header.resize(HEADER_SIZE as usize, 0);
    header
}

/// Returns the zero padding that follows a state of `state_size` bytes.
pub(crate) fn padding(state_size: u64) -> Vec<u8> {
    vec![0; (state_size.next_multiple_of(HEADER_SIZE) - state_size) as usize]
}

/// Returns the size of a backup file whose state has `state_size` bytes.
pub(crate) fn file_size(state_size: u64) -> u64 {
    HEADER_SIZE + state_size.next_multiple_of(HEADER_SIZE) + CHECKSUM_SIZE as u64
}

/// Returns the serialized size of a snapshot in bytes.
pub(crate) fn state_size(snapshot: &Snapshot) -> u64 {
    let mut size = 0;
    let counted = snapshot.clone().write(&mut |block| {
        size += block.len() as u64;
        Ok::<_, std::convert::Infallible>(())
    });
    let Ok(()) = counted;
    size
}

/// Writes a complete backup file and returns its size in bytes.
pub(crate) fn write_backup(snapshot: Snapshot, target: &mut impl Write) -> io::Result<u64> {
    let size = state_size(&snapshot);
    let mut digest = Context::new(&SHA256);
    let mut put = |bytes: &[u8]| {
        digest.update(bytes);
        target.write_all(bytes)
    };
    put(&header(size))?;
    snapshot.write(&mut put)?;
    put(&padding(size))?;
    target.write_all(digest.finish().as_ref())?;
    Ok(file_size(size))
}

/// An error from reading or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum ReadOrRestoreError {
    /// The file is unreadable, empty or compressed.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// The file does not start with a supported backup header.
    #[error("not an Althing snapshot file, or one of an unsupported version")]
    UnknownFormat,
    /// The file is truncated or damaged.
    #[error("checksum mismatch: the file is truncated or damaged")]
    Checksum,
    /// The state inside the file cannot be decoded.
    #[error("{0}")]
    State(#[from] RestoreError),
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The settings describe a node that joins a running cluster.
    #[error("a snapshot cannot be restored on a node that joins a running cluster")]
    JoinNotAllowed,
    /// The data folder cannot be opened.
    #[error("{0}")]
    Open(OpenError),
    /// The data folder is not empty.
    #[error("the data folder is not empty")]
    InUse,
    /// The revision bump would overflow the revision.
    #[error("the requested revision bump is too large")]
    RevisionOverflow,
    /// The state cannot be written into the data folder.
    #[error("{0}")]
    Write(String),
}

/// Statistics about the contents of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The revision of the last write.
    pub revision: i64,
    /// The last compacted revision, or at most zero if the history was never compacted.
    pub compacted_revision: i64,
    /// Number of keys.
    pub keys: usize,
    /// Number of active leases.
    pub leases: usize,
    /// Whether authentication is enabled.
    pub has_users: bool,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// A hash of the whole state. Equal states have equal hashes.
    pub hash: u64,
}

impl BackupSummary {
    pub(crate) fn of(keyspace: &Keyspace, bytes: u64) -> Self {
        Self {
            revision: keyspace.revision(),
            compacted_revision: keyspace.compacted_revision(),
            keys: keyspace.key_count(),
            leases: keyspace.leases().len(),
            has_users: keyspace.auth().is_enabled(),
            bytes,
            hash: keyspace.hash(),
        }
    }
}

/// Validates a backup incrementally, from chunks of any size.
pub struct BackupReader {
    digest: Context,
    restore: SnapshotDecoder,
    /// The bytes received so far of the header or the checksum.
    partial: Vec<u8>,
    section: Section,
    bytes: u64,
}

/// The part of the file that the reader expects next.
#[derive(Clone, Copy)]
enum Section {
    Header,
    State { left: u64, padding: u64 },
    Padding { left: u64 },
    Checksum,
}

impl Default for BackupReader {
    fn default() -> Self {
        Self {
            digest: Context::new(&SHA256),
            restore: SnapshotDecoder::new(),
            partial: Vec::new(),
            section: Section::Header,
            bytes: 0,
        }
    }
}

impl BackupReader {
    /// Processes the next chunk of the file.
    ///
    /// # Errors
    /// Fails if the bytes cannot be part of a valid backup.
    pub fn feed(&mut self, mut chunk: &[u8]) -> Result<(), ReadOrRestoreError> {
        self.bytes += chunk.len() as u64;
        loop {
            match self.section {
                Section::State { left: 0, padding } => {
                    self.section = Section::Padding { left: padding }
                }
                Section::Padding { left: 0 } => self.section = Section::Checksum,
                _ if chunk.is_empty() => return Ok(()),
                Section::Header => {
                    let missing = HEADER_SIZE as usize - self.partial.len();
                    self.partial.extend_from_slice(take_prefix(&mut chunk, missing));
                    if self.partial.len() == HEADER_SIZE as usize {
                        self.parse_header()?;
                    }
                }
                Section::State { left, padding } => {
                    let state =
                        take_prefix(&mut chunk, usize::try_from(left).unwrap_or(usize::MAX));
                    self.digest.update(state);
                    self.restore.feed(state)?;
                    self.section = Section::State { left: left - state.len() as u64, padding };
                }
                Section::Padding { left } => {
                    let zeros = take_prefix(&mut chunk, left as usize);
                    self.digest.update(zeros);
                    self.section = Section::Padding { left: left - zeros.len() as u64 };
                }
                Section::Checksum => {
                    self.partial.extend_from_slice(take_prefix(&mut chunk, CHECKSUM_SIZE));
                    if self.partial.len() > CHECKSUM_SIZE || !chunk.is_empty() {
                        return Err(ReadOrRestoreError::Checksum);
                    }
                }
            }
        }
    }

    fn parse_header(&mut self) -> Result<(), ReadOrRestoreError> {
        let size = self.partial[MAGIC.len()..].first_chunk().copied().map(u64::from_le_bytes);
        let size = size.filter(|size| *size < u64::MAX / 2).unwrap_or(0);
        if self.partial != header(size) {
            return Err(diagnose_header(&self.partial));
        }
        self.digest.update(&self.partial);
        self.partial.clear();
        self.section = Section::State { left: size, padding: padding(size).len() as u64 };
        Ok(())
    }

    /// Verifies the checksum and returns the summary.
    ///
    /// # Errors
    /// Fails if the file is incomplete, damaged or not a backup.
    pub fn finish(self) -> Result<BackupSummary, ReadOrRestoreError> {
        self.into_keyspace().map(|(_, summary)| summary)
    }

    fn into_keyspace(self) -> Result<(Keyspace, BackupSummary), ReadOrRestoreError> {
        if matches!(self.section, Section::Header) {
            return Err(diagnose_header(&self.partial));
        }
        if self.digest.finish().as_ref() != self.partial {
            return Err(ReadOrRestoreError::Checksum);
        }
        let keyspace = self.restore.finish()?;
        let summary = BackupSummary::of(&keyspace, self.bytes);
        Ok((keyspace, summary))
    }

    fn read(mut source: impl Read) -> Result<(Keyspace, BackupSummary), ReadOrRestoreError> {
        let mut reader = Self::default();
        let mut chunk = vec![0; 64 << 10];
        loop {
            match source.read(&mut chunk)? {
                0 => return reader.into_keyspace(),
                count => reader.feed(&chunk[..count])?,
            }
        }
    }
}

/// Explains why a file that starts with these bytes has no valid header.
fn diagnose_header(start: &[u8]) -> ReadOrRestoreError {
    let is_truncated = start.len() < HEADER_SIZE as usize
        && (start.starts_with(MAGIC) || MAGIC.starts_with(start));
    let reason = match start {
        [] => "the file is empty",
        [0x1f, 0x8b, ..] => "the file is compressed with gzip; decompress it first",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "the file is compressed with zstd; decompress it first",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "the file is compressed with xz; decompress it first",
        _ if is_truncated => return ReadOrRestoreError::Checksum,
        _ => return ReadOrRestoreError::UnknownFormat,
    };
    io::Error::new(io::ErrorKind::InvalidData, reason).into()
}

/// Takes up to `count` bytes off the front of `chunk`.
fn take_prefix<'a>(chunk: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (taken, rest) = chunk.split_at(count.min(chunk.len()));
    *chunk = rest;
    taken
}

/// Validates a backup and returns its summary.
///
/// # Errors
/// Fails if the file is unreadable, damaged or not a backup.
pub fn inspect(source: impl Read) -> Result<BackupSummary, ReadOrRestoreError> {
    BackupReader::read(source).map(|(_, summary)| summary)
}

/// Creates the data folder of a new node from a backup.
///
/// Every member of the new cluster must be restored from the same backup with the same revision
/// bump, `revision_bump`.
///
/// # Errors
/// Fails if the backup or the settings are invalid, or if the data folder is not empty or not
/// writable.
pub fn restore(
    settings: &Settings,
    source: impl Read,
    revision_bump: u32,
) -> Result<BackupSummary, ReadOrRestoreError> {
    if !settings.join.is_empty() {
        return Err(ReadOrRestoreError::JoinNotAllowed);
    }
    settings.validate()?;
    let (mut keyspace, summary) = BackupReader::read(source)?;
    keyspace
        .reset_for_new_cluster(revision_bump)
        .map_err(|_| ReadOrRestoreError::RevisionOverflow)?;
    // The folder is reused, because it may be a mount point. Its lock keeps nodes from starting
    // during the restore.
    let data = RealDisk::open(&settings.data).map_err(ReadOrRestoreError::Open)?;
    let write_failed = |error: DiskError| ReadOrRestoreError::Write(error.to_string());
    // Write to a subfolder first: a node started on a partial restore would start with no data.
    let staging = settings.data.join("restoring");
    let was_interrupted =
        staging.exists() && Store::identity(&data).map_err(ReadOrRestoreError::Open)?.is_none();
    for name in data.list().map_err(write_failed)? {
        if !was_interrupted || !Store::is_store_file(&name) {
            return Err(ReadOrRestoreError::InUse);
        }
        data.remove(&name).map_err(write_failed)?;
    }
    if staging.exists() {
        fs::remove_dir_all(&staging)?;
    }
    let disk = RealDisk::open(&staging).map_err(ReadOrRestoreError::Open)?;
    write_data_folder(disk.clone(), settings, &keyspace)?;
    Store::relocate(&disk, &data).map_err(write_failed)?;
    settings.save_initial().map_err(|error| ReadOrRestoreError::Write(error.to_string()))?;
    fs::remove_dir_all(&staging)?;
    Ok(BackupSummary {
        revision: keyspace.revision(),
        compacted_revision: keyspace.compacted_revision(),
        hash: keyspace.hash(),
        ..summary
    })
}

fn write_data_folder(
    disk: RealDisk,
    settings: &Settings,
    keyspace: &Keyspace,
) -> Result<(), ReadOrRestoreError> {
    let write_failed = |error: SnapshotError| ReadOrRestoreError::Write(error.to_string());
    let log_failed = |error: WalWriteError| ReadOrRestoreError::Write(error.to_string());
    let backup = keyspace.hash();
    Store::save_restored_from(&disk, backup)
        .map_err(|error| ReadOrRestoreError::Write(error.to_string()))?;
    let identity = expected_store_identity(settings, settings.identity(Some(backup)));
    let opened = Store::open(disk, identity, Options::default(), random());
    let mut opened = opened.map_err(ReadOrRestoreError::Open)?;
    let configuration = initial_configuration(settings);
    // All members start from the same synthetic entry of term 1, which had no leader.
    let ballot = Ballot { round: 1, node: configuration.members().next().map(|(node, _)| node) };
    opened.wal.commit(&[Record::Promise(Ballot::unvoted(ballot.round + 1))]).map_err(log_failed)?;
    let id = LogId::new(ballot, keyspace.applied());
    let mut writer = opened.snapshots.write(id, &configuration).map_err(write_failed)?;
    keyspace.snapshot().write(&mut |block| writer.write(block)).map_err(write_failed)?;
    writer.finish().map_err(write_failed)?;
    opened.wal.close().map_err(log_failed)
}

#[cfg(test)]
mod tests {
    use althing_core::Index;
    use althing_keyspace::{Command, Put};

    use super::*;

    fn backup() -> Vec<u8> {
        let mut keyspace = Keyspace::new();
        for index in 1..5 {
            let put = Put { key: "key".into(), value: "value".into(), ..Put::default() };
            keyspace.apply_command(Index(index), Command::Put(put)).expect("the put succeeds");
        }
        let mut file = Vec::new();
        let size =
            write_backup(keyspace.snapshot(), &mut file).expect("writing to memory succeeds");
        assert_eq!(file.len() as u64, size);
        file
    }

    #[test]
    fn a_backup_is_read_in_pieces_of_any_size() {
        let file = backup();
        let summary = inspect(&file[..]).expect("the backup is valid");
        assert_eq!((summary.revision, summary.keys), (5, 1));
        for size in [1, 7, 511, 512, 513] {
            let mut reader = BackupReader::default();
            for chunk in file.chunks(size) {
                reader.feed(chunk).expect("the backup is valid");
            }
            assert_eq!(
                reader.finish().expect("the backup is valid"),
                summary,
                "in pieces of {size}"
            );
        }
    }

    #[test]
    fn no_byte_can_be_lost_or_changed_or_added() {
        let file = backup();
        for position in 0..file.len() {
            let mut wrong = file.clone();
            wrong[position] ^= 1;
            assert!(inspect(&wrong[..]).is_err(), "byte {position} was changed");
            assert!(inspect(&file[..position]).is_err(), "only {position} bytes are left");
        }
        let longer = [&file[..], &[0]].concat();
        assert!(inspect(&longer[..]).is_err());
        assert!(matches!(inspect(&b"something else"[..]), Err(ReadOrRestoreError::UnknownFormat)));
    }

    #[test]
    fn empty_compressed_and_truncated_files_have_distinct_errors() {
        let (file, gzip) = (backup(), [0x1f, 0x8b].repeat(300));
        for (content, reason) in [
            (&file[..0], "is empty"),
            (&file[..5], "is truncated"),
            (&file[..300], "is truncated"),
            (&file[..600], "is truncated"),
            (&gzip[..20], "gzip"),
            (&gzip[..], "gzip"),
        ] {
            let error = inspect(content).expect_err("not a complete backup").to_string();
            assert!(error.contains(reason), "{} bytes: {error}", content.len());
        }
    }
}
