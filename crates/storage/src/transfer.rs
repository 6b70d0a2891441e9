//! Sends and receives snapshot files in chunks.

use althing_core::{Disk, DiskError, DiskFile, LogId};

use crate::planted::{Bug, planted};
use crate::snapshot::{
    SYNC_INTERVAL_BYTES, encode_trailer, read_header, receiving_file_name, snapshot_file_name,
};
use crate::{SnapshotError, SnapshotReader, SnapshotStore};

/// A byte range of a snapshot file, for sending to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// The raw file bytes, including headers and checksums.
    pub bytes: Vec<u8>,
    /// Whether the chunk ends the file.
    pub last: bool,
}

/// The result of receiving a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// The chunk was written, and more chunks follow.
    Accepted {
        /// The byte offset of the next chunk.
        next: u64,
    },
    /// This was the last chunk. The snapshot is verified and durable.
    Complete,
    /// The chunk is not the expected one, and was ignored.
    OutOfOrder {
        /// The byte offset of the expected chunk. Zero if this snapshot is not being received.
        expected: u64,
    },
}

/// A snapshot that is being received.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot<F> {
    id: LogId,
    file: F,
    offset: u64,
    synced: u64,
}

impl<D: Disk + Clone> SnapshotStore<D> {
    /// Reads up to `size_max` bytes of a snapshot file, starting at `offset`.
    ///
    /// # Errors
    /// The snapshot does not exist, or the disk failed.
    pub fn read_chunk(
        &self,
        id: LogId,
        offset: u64,
        size_max: usize,
    ) -> Result<Chunk, SnapshotError> {
        let file = self.open_file(id)?;
        let left = file.length()?.saturating_sub(offset);
        let mut bytes = vec![0; usize::try_from(left).map_or(size_max, |left| left.min(size_max))];
        let read = file.read_at(offset, &mut bytes)?;
        bytes.truncate(read);
        Ok(Chunk { last: read as u64 == left, bytes })
    }

    /// Returns a complete snapshot file with the header of `id` and no content, for the witness.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_header_only(&self, id: LogId) -> Result<Chunk, SnapshotError> {
        self.read(id)?;
        let mut bytes = read_header(&self.open_file(id)?)?;
        let seed = crc32c::crc32c(&bytes);
        bytes.extend_from_slice(&encode_trailer(seed, 0, 0));
        Ok(Chunk { bytes, last: true })
    }

    /// Stores a snapshot chunk from a peer. Chunks must arrive in order. Offset zero starts a new
    /// transfer and aborts any other.
    ///
    /// # Errors
    /// The received bytes are not a valid snapshot `id`, or the disk failed or is full. The
    /// transfer is aborted and its file removed.
    pub fn receive_chunk(
        &mut self,
        id: LogId,
        offset: u64,
        bytes: &[u8],
        last: bool,
    ) -> Result<ReceiveOutcome, SnapshotError> {
        if offset == 0 {
            self.abort_receive()?;
            let file = self.disk.create(&receiving_file_name(id), 0)?;
            self.receiving = Some(IncomingSnapshot { id, file, offset: 0, synced: 0 });
        }
        let Some(receiving) = self.receiving.as_mut().filter(|receiving| receiving.id == id) else {
            return Ok(ReceiveOutcome::OutOfOrder { expected: 0 });
        };
        if receiving.offset != offset {
            return Ok(ReceiveOutcome::OutOfOrder { expected: receiving.offset });
        }
        let taken = match receiving.write_chunk(bytes, last) {
            Ok(()) if !last => return Ok(ReceiveOutcome::Accepted { next: receiving.offset }),
            Ok(()) => self.verify_and_rename(id).map(|()| ReceiveOutcome::Complete),
            Err(error) => Err(error.into()),
        };
        if taken.is_err() {
            // Report the first error. A leftover file is removed when the store is next opened.
            let _ = self.abort_receive();
        }
        taken
    }

    /// Aborts the transfer in progress, if any, and removes its file.
    fn abort_receive(&mut self) -> Result<(), DiskError> {
        match self.receiving.take() {
            Some(receiving) => self.disk.remove(&receiving_file_name(receiving.id)),
            None => Ok(()),
        }
    }

    /// Verifies the received file and renames it to its final name.
    fn verify_and_rename(&mut self, id: LogId) -> Result<(), SnapshotError> {
        let name = receiving_file_name(id);
        verify_snapshot_file(self.disk.open(&name)?, id).map_err(|error| match error {
            SnapshotError::Damaged { offset, why, .. } => SnapshotError::Rejected { offset, why },
            error => error,
        })?;
        self.disk.rename(&name, &snapshot_file_name(id))?;
        self.receiving = None;
        if planted(Bug::SkipsReceivedNameSync) {
            return Ok(());
        }
        self.disk.sync_directory()?;
        Ok(())
    }
}

impl<F: DiskFile> IncomingSnapshot<F> {
    fn write_chunk(&mut self, bytes: &[u8], last: bool) -> Result<(), DiskError> {
        self.file.write_at(self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        if last || self.offset - self.synced >= SYNC_INTERVAL_BYTES {
            self.file.sync()?;
            self.synced = self.offset;
        }
        Ok(())
    }
}

/// Verifies a snapshot by reading it to the end.
fn verify_snapshot_file<F: DiskFile>(file: F, id: LogId) -> Result<(), SnapshotError> {
    if planted(Bug::AcceptsAnySnapshot) {
        return Ok(());
    }
    let mut reader = SnapshotReader::open(file, receiving_file_name(id), id)?;
    while reader.next_block()?.is_some() {}
    Ok(())
}
