//! Snapshot files: their format, and streaming writes and reads.

use std::fmt;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{
    Ballot, Configuration, Disk, DiskError, DiskErrorKind, DiskFile, Index, LogId, NodeId,
};

use crate::SnapshotError;
use crate::planted::{Bug, planted};
use crate::segment_header::parse_hex_suffix;
use crate::transfer::IncomingSnapshot;

/// Maximum content of one block, in bytes.
pub(crate) const BLOCK_SIZE: usize = 64 << 10;
/// Bytes written between syncs, so that a log sync on the same disk never waits for a whole
/// snapshot.
pub(crate) const SYNC_INTERVAL_BYTES: u64 = 256 << 10;

/// The format of a snapshot file.
const FORMAT_VERSION: u32 = 2;
const MAGIC: &[u8; 8] = b"ALTHSNAP";
/// The size of the header up to and including the configuration's length.
const HEADER_PREFIX_SIZE: usize = 40;
/// Maximum size of an encoded configuration, in bytes.
const CONFIGURATION_SIZE_MAX: usize = 512 << 10;
const BLOCK_HEADER_SIZE: usize = 8;
const TRAILER_SIZE: usize = 24;
const PARTIAL_FILE_PREFIX: &str = "partial-";

/// A node's snapshot files. The store shares only the disk with the log, so it can run on another
/// thread.
pub struct SnapshotStore<D: Disk> {
    pub(crate) disk: D,
    pub(crate) receiving: Option<IncomingSnapshot<D::File>>,
}

impl<D: Disk + Clone> SnapshotStore<D> {
    /// Opens the store and removes unfinished snapshot files.
    pub(crate) fn open(disk: D) -> Result<Self, DiskError> {
        for name in disk.list()?.iter().filter(|name| is_partial_snapshot_file(name)) {
            disk.remove(name)?;
        }
        Ok(Self { disk, receiving: None })
    }

    /// Returns the id of the newest snapshot.
    ///
    /// # Errors
    /// The disk failed.
    pub fn latest(&self) -> Result<Option<LogId>, SnapshotError> {
        Ok(self.ids()?.into_iter().max_by_key(|id| (id.index, id.ballot)))
    }

    /// Starts to write a snapshot of the state up to `id`, with the configuration at that point.
    /// The snapshot becomes visible when it is finished, and replaces any with the same id.
    ///
    /// # Errors
    /// The disk failed or is full.
    pub fn write(
        &self,
        id: LogId,
        configuration: &Configuration,
    ) -> Result<SnapshotWriter<D>, SnapshotError> {
        let name = format!("{PARTIAL_FILE_PREFIX}written-{}", snapshot_file_name(id));
        let file = self.disk.create(&name, 0)?;
        let header = encode_header(id, configuration);
        let mut buffer = Vec::with_capacity(BLOCK_HEADER_SIZE + BLOCK_SIZE);
        buffer.resize(BLOCK_HEADER_SIZE, 0);
        let mut writer = SnapshotWriter {
            disk: self.disk.clone(),
            name,
            id,
            file,
            seed: crc32c::crc32c(&header),
            buffer,
            offset: header.len() as u64,
            synced: 0,
            total: 0,
            count: 0,
            state: WriterState::Open,
        };
        writer.file.write_at(0, &header)?;
        Ok(writer)
    }

    /// Opens the snapshot `id` for reading.
    ///
    /// # Errors
    /// The snapshot does not exist, its header is damaged, or the disk failed.
    pub fn read(&self, id: LogId) -> Result<SnapshotReader<D::File>, SnapshotError> {
        let name = snapshot_file_name(id);
        SnapshotReader::open(self.open_file(id)?, name, id)
    }

    /// Returns the configuration stored in the snapshot `id`.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn configuration(&self, id: LogId) -> Result<Configuration, SnapshotError> {
        Ok(self.read(id)?.configuration)
    }

    /// Removes all snapshots with a lower index than `id`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_older_than(&self, id: LogId) -> Result<(), SnapshotError> {
        self.remove_where(|other| other.index < id.index)
    }

    /// Removes all snapshots with an index strictly between those of `older` and `newer`.
    ///
    /// # Errors
    /// The disk failed.
    pub fn remove_between(&self, older: LogId, newer: LogId) -> Result<(), SnapshotError> {
        self.remove_where(|other| older.index < other.index && other.index < newer.index)
    }

    fn remove_where(&self, should_remove: impl Fn(&LogId) -> bool) -> Result<(), SnapshotError> {
        for id in self.ids()?.into_iter().filter(should_remove) {
            self.disk.remove(&snapshot_file_name(id))?;
        }
        Ok(())
    }

    /// Opens the file of the snapshot `id`.
    pub(crate) fn open_file(&self, id: LogId) -> Result<D::File, SnapshotError> {
        self.disk.open(&snapshot_file_name(id)).map_err(|error| match error.kind {
            DiskErrorKind::NotFound => SnapshotError::Missing(id),
            _ => error.into(),
        })
    }

    fn ids(&self) -> Result<Vec<LogId>, SnapshotError> {
        Ok(self.disk.list()?.iter().filter_map(|name| parse_snapshot_file_name(name)).collect())
    }
}

impl<D: Disk> fmt::Debug for SnapshotStore<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_receiving = self.receiving.is_some();
        f.debug_struct("SnapshotStore").field("is_receiving", &is_receiving).finish_non_exhaustive()
    }
}

/// Writes a snapshot. Dropping it before `finish` removes the partial file.
#[derive(Debug)]
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    name: String,
    id: LogId,
    file: D::File,
    /// The header's checksum, which seeds all other checksums of the file.
    seed: u32,
    /// Space for the block header, followed by the current block's content.
    buffer: Vec<u8>,
    offset: u64,
    synced: u64,
    total: u64,
    count: u64,
    state: WriterState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriterState {
    Open,
    Failed,
    Finished,
}

impl<D: Disk> SnapshotWriter<D> {
    /// Appends content.
    ///
    /// # Errors
    /// The disk failed or is full. Further writes fail, and the snapshot is discarded.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        while !bytes.is_empty() {
            let free_bytes = BLOCK_HEADER_SIZE + BLOCK_SIZE - self.buffer.len();
            let (now, rest) = bytes.split_at(free_bytes.min(bytes.len()));
            self.buffer.extend_from_slice(now);
            bytes = rest;
            if self.buffer.len() == BLOCK_HEADER_SIZE + BLOCK_SIZE {
                self.poison_on_error(Self::flush_block)?;
            }
        }
        Ok(())
    }

    /// Syncs the snapshot and renames it to its final name.
    ///
    /// # Errors
    /// The disk failed or is full, now or in an earlier call.
    pub fn finish(mut self) -> Result<(), SnapshotError> {
        self.poison_on_error(|writer| {
            if writer.buffer.len() > BLOCK_HEADER_SIZE {
                writer.flush_block()?;
            }
            let trailer = encode_trailer(writer.seed, writer.total, writer.count);
            writer.file.write_at(writer.offset, &trailer)?;
            writer.sync_content()?;
            writer.disk.rename(&writer.name, &snapshot_file_name(writer.id))?;
            // The file is complete and renamed, so keep it even if the directory sync fails.
            writer.state = WriterState::Finished;
            if planted(Bug::SkipsNameSync) {
                return Ok(());
            }
            writer.disk.sync_directory()
        })
    }

    fn sync_content(&mut self) -> Result<(), DiskError> {
        if planted(Bug::SkipsSnapshotSync) {
            return Ok(());
        }
        self.file.sync()
    }

    fn poison_on_error(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<(), DiskError>,
    ) -> Result<(), SnapshotError> {
        let failed = || DiskError {
            operation: "write",
            file: self.name.clone(),
            kind: DiskErrorKind::Failed("an earlier write failed".into()),
        };
        if self.state == WriterState::Failed {
            return Err(failed().into());
        }
        act(self).map_err(|error| {
            if self.state == WriterState::Open {
                self.state = WriterState::Failed;
            }
            error.into()
        })
    }

    fn flush_block(&mut self) -> Result<(), DiskError> {
        let content = self.buffer.len() - BLOCK_HEADER_SIZE;
        let length = u32::try_from(content).expect("a block is at most 64 KiB").to_le_bytes();
        let checksum = block_checksum(self.seed, self.count, &self.buffer[BLOCK_HEADER_SIZE..]);
        self.buffer[..4].copy_from_slice(&length);
        self.buffer[4..8].copy_from_slice(&checksum.to_le_bytes());
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset += self.buffer.len() as u64;
        self.total += content as u64;
        self.count += 1;
        self.buffer.truncate(BLOCK_HEADER_SIZE);
        if self.offset - self.synced >= SYNC_INTERVAL_BYTES {
            self.file.sync()?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

impl<D: Disk> Drop for SnapshotWriter<D> {
    fn drop(&mut self) {
        if self.state != WriterState::Finished {
            // If this fails, the file is removed when the store is next opened.
            let _ = self.disk.remove(&self.name);
        }
    }
}

/// Reads a snapshot. Each block is verified before it is returned. Completeness is verified only at
/// the end.
#[derive(Debug)]
pub struct SnapshotReader<F> {
    file: F,
    name: String,
    configuration: Configuration,
    seed: u32,
    buffer: Vec<u8>,
    offset: u64,
    total: u64,
    count: u64,
    is_finished: bool,
}

impl<F: DiskFile> SnapshotReader<F> {
    pub(crate) fn open(file: F, name: String, id: LogId) -> Result<Self, SnapshotError> {
        let header = read_header(&file)?;
        let Ok(configuration) = check_header(&header, id) else {
            return Err(SnapshotError::Damaged {
                file: name,
                offset: 0,
                why: "the header is invalid or belongs to another snapshot",
            });
        };
        Ok(Self {
            file,
            name,
            configuration,
            seed: crc32c::crc32c(&header),
            buffer: vec![0; BLOCK_HEADER_SIZE + BLOCK_SIZE],
            offset: header.len() as u64,
            total: 0,
            count: 0,
            is_finished: false,
        })
    }

    /// Returns the next block of content, 1 byte to 64 KiB. Returns `None` at the end, after
    /// verifying the trailer.
    ///
    /// # Errors
    /// The snapshot is damaged or truncated, or the disk failed. Discard the blocks read so far.
    pub fn next_block(&mut self) -> Result<Option<&[u8]>, SnapshotError> {
        if self.is_finished {
            return Ok(None);
        }
        let read = self.file.read_at(self.offset, &mut self.buffer)?;
        let mut reader = Reader::new(&self.buffer[..read]);
        let (Ok(length), Ok(stored)) = (reader.u32(), reader.u32()) else {
            return Err(self.damaged_error("the file ends before its trailer"));
        };
        let length = length as usize;
        if length == 0 {
            return self.check_trailer(read).map(|()| None);
        }
        if length > BLOCK_SIZE || read < BLOCK_HEADER_SIZE + length {
            return Err(self.damaged_error("a block is truncated or has an invalid length"));
        }
        let content = BLOCK_HEADER_SIZE..BLOCK_HEADER_SIZE + length;
        if block_checksum(self.seed, self.count, &self.buffer[content.clone()]) != stored {
            return Err(self.damaged_error("block checksum mismatch"));
        }
        self.offset += content.end as u64;
        self.total += length as u64;
        self.count += 1;
        Ok(Some(&self.buffer[content]))
    }

    fn check_trailer(&mut self, read: usize) -> Result<(), SnapshotError> {
        if self.buffer[..read] != encode_trailer(self.seed, self.total, self.count) {
            return Err(self.damaged_error("the trailer is invalid or followed by extra bytes"));
        }
        self.is_finished = true;
        Ok(())
    }

    fn damaged_error(&self, why: &'static str) -> SnapshotError {
        SnapshotError::Damaged { file: self.name.clone(), offset: self.offset, why }
    }
}

/// Returns the file name of the snapshot `id`.
pub(crate) fn snapshot_file_name(id: LogId) -> String {
    let node = id.ballot.node.map_or(0, NodeId::number);
    format!("snapshot-{:016x}-{:016x}-{node:016x}", id.index.0, id.ballot.round)
}

/// Parses a snapshot's file name.
pub(crate) fn parse_snapshot_file_name(name: &str) -> Option<LogId> {
    let mut parts = name.strip_prefix("snapshot-")?.split('-');
    let mut number = || parse_hex_suffix("", parts.next()?);
    let index = Index(number()?);
    let round = number()?;
    let node = number()?;
    let id = LogId::new(Ballot { round, node: NodeId::new(node) }, index);
    parts.next().is_none().then_some(id)
}

pub(crate) fn is_partial_snapshot_file(name: &str) -> bool {
    name.starts_with(PARTIAL_FILE_PREFIX)
}

/// Returns the temporary file name for a snapshot being received.
pub(crate) fn receiving_file_name(id: LogId) -> String {
    format!("{PARTIAL_FILE_PREFIX}received-{}", snapshot_file_name(id))
}

fn encode_header(id: LogId, configuration: &Configuration) -> Vec<u8> {
    let mut encoded = Vec::new();
    configuration.encode(&mut Writer(&mut encoded));
    let mut bytes = MAGIC.to_vec();
    let mut writer = Writer(&mut bytes);
    writer.u32(FORMAT_VERSION);
    writer.log_id(id);
    writer.bytes(&encoded);
    let checksum = crc32c::crc32c(&bytes);
    Writer(&mut bytes).u32(checksum);
    bytes
}

/// Reads the header according to its own length field, without validating it.
pub(crate) fn read_header<F: DiskFile>(file: &F) -> Result<Vec<u8>, DiskError> {
    let mut bytes = vec![0; HEADER_PREFIX_SIZE];
    let read = file.read_at(0, &mut bytes)?;
    bytes.truncate(read);
    let mut reader = Reader::new(&bytes);
    let length = reader.take(HEADER_PREFIX_SIZE - size_of::<u32>()).and_then(|_| reader.u32());
    if let Ok(length) = length.map(|length| length as usize)
        && length <= CONFIGURATION_SIZE_MAX
    {
        let mut rest = vec![0; length + 4];
        let read = file.read_at(HEADER_PREFIX_SIZE as u64, &mut rest)?;
        bytes.extend_from_slice(&rest[..read]);
    }
    Ok(bytes)
}

/// Validates the header of the snapshot `id` and returns its configuration.
fn check_header(bytes: &[u8], id: LogId) -> Result<Configuration, DecodeError> {
    const INVALID_HEADER: DecodeError = DecodeError::Invalid { what: "invalid snapshot header" };
    let (body, checksum) = bytes.split_last_chunk::<4>().ok_or(DecodeError::EndOfInput)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return Err(INVALID_HEADER);
    }
    let mut reader = Reader::new(body);
    let begins = reader.take(MAGIC.len())? == MAGIC;
    let version = reader.u32()?;
    if !begins || version != FORMAT_VERSION || reader.log_id()? != id {
        return Err(INVALID_HEADER);
    }
    let mut encoded = Reader::new(reader.bytes(CONFIGURATION_SIZE_MAX)?);
    let configuration = Configuration::decode(&mut encoded)?;
    encoded.finish()?;
    reader.finish()?;
    Ok(configuration)
}

pub(crate) fn encode_trailer(seed: u32, total: u64, count: u64) -> [u8; TRAILER_SIZE] {
    let mut bytes = vec![0; BLOCK_HEADER_SIZE];
    let mut writer = Writer(&mut bytes);
    writer.u64(total);
    writer.u64(count);
    let checksum = block_checksum(seed, count, &bytes[BLOCK_HEADER_SIZE..]);
    bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
    bytes.try_into().expect("the trailer has a fixed size")
}

/// Returns a block's checksum, which ties its content to its file and position. The length is
/// covered implicitly, because extra or missing bytes change the checksum.
fn block_checksum(seed: u32, count: u64, content: &[u8]) -> u32 {
    let position = crc32c::crc32c_append(seed, &count.to_le_bytes());
    crc32c::crc32c_append(position, content)
}
