//! The write-ahead log: commits, segment rotation and purging.

use std::collections::VecDeque;
use std::fmt;

use althing_core::codec::Writer;
use althing_core::{Ballot, Disk, DiskError, DiskFile, Index, LogId, Record};

use crate::frame::{self, BLOCK, FRAME_SIZE_MAX, HEADER_SIZE, Kind};
use crate::log_metadata::LogMetadata;
use crate::planted::{Bug, planted};
use crate::preallocated::{SpareSegment, SpareSegmentMaker, write_zeros};
use crate::recovery::{RecoveredLog, SegmentInfo, WalResumeState};
use crate::segment_header::{SegmentHeader, SegmentNumber};
use crate::{Options, WalWriteError};

/// Maximum encoded size of one commit's records, in bytes.
pub const COMMIT_SIZE_MAX: usize = 1 << 30;

/// Maximum number of spare files, unless [`Wal::set_recycled_max`] allows more.
const SPARES_MAX: usize = 2;

/// A replica's write-ahead log. It stores records durably in the order in which they were issued.
///
/// A commit is one write of whole blocks to a preallocated segment file, and one sync. A segment
/// whose entries a snapshot covers is recycled as a spare, and a spare becomes the next segment.
///
/// One thread owns the log. Calls block only on the disk.
pub struct Wal<D: Disk> {
    disk: D,
    options: Options,
    seed: u64,
    /// The segments before the current one, oldest first.
    sealed_segments: VecDeque<SegmentInfo>,
    current: SegmentInfo,
    file: D::File,
    salt: u64,
    /// The offset of the next frame in the current segment.
    offset: u64,
    /// The sequence number of the next frame.
    sequence: u64,
    spares: Vec<SpareSegment>,
    /// Maximum number of spares after a purge.
    recycled_max: usize,
    next_spare: u64,
    /// The log's metadata, including the commit in progress.
    log_metadata: LogMetadata,
    /// The state for the next segment header, as of the last completed commit.
    header_state: HeaderState,
    buffer: Vec<u8>,
    /// Scratch buffer for multi-frame commits and control frames.
    frame: Vec<u8>,
    is_poisoned: bool,
}

/// The log state that a segment header repeats.
#[derive(Clone, Copy, Debug)]
struct HeaderState {
    promise: Ballot,
    begin: LogId,
    last: Index,
}

impl HeaderState {
    const fn of(log_metadata: &LogMetadata) -> Self {
        Self {
            promise: log_metadata.promise(),
            begin: log_metadata.begin(),
            last: log_metadata.last(),
        }
    }
}

impl<D: Disk> Wal<D> {
    /// Makes the records durable atomically. This takes one write and one sync, unless they need a
    /// new segment or exceed [`FRAME_SIZE_MAX`] bytes. Does nothing if `records` is empty.
    ///
    /// # Errors
    /// The disk failed or is full, now or in an earlier call. All further commits fail. Whether the
    /// records are durable is unknown until the store is reopened.
    ///
    /// # Panics
    /// A record is inconsistent with earlier ones (a gap, a lower promise), or the records exceed
    /// [`COMMIT_SIZE_MAX`] bytes. Both are bugs in the caller.
    pub fn commit(&mut self, records: &[Record]) -> Result<(), WalWriteError> {
        if records.is_empty() && !self.is_poisoned {
            return Ok(());
        }
        self.poison_on_error(|wal| {
            frame::start(&mut wal.buffer);
            for record in records {
                let kept = wal.log_metadata.apply(record);
                let mut writer = Writer(&mut wal.buffer);
                record.encode(&mut writer);
                if matches!(record, Record::Begin(_)) {
                    writer.bool(kept);
                }
            }
            wal.write_buffered_records()?;
            for record in records {
                let max_index = match record {
                    Record::Append(entries) => entries.last().map(|entry| entry.id.index),
                    Record::Accept(acceptance) => Some(acceptance.through),
                    Record::Promise(_) | Record::Begin(_) => None,
                };
                wal.current.max_index = wal.current.max_index.max(max_index.unwrap_or_default());
            }
            wal.header_state = HeaderState::of(&wal.log_metadata);
            wal.buffer.shrink_to(FRAME_SIZE_MAX);
            Ok(())
        })
    }

    /// Drops the segments that have no entry after `id`, and recycles them as spares. Costs one
    /// write and sync if there are any.
    ///
    /// # Errors
    /// As [`Self::commit`].
    ///
    /// # Panics
    /// No `Begin` record at or after `id` was committed, so the entries are still needed.
    pub fn purge_before(&mut self, id: LogId) -> Result<(), WalWriteError> {
        let begin = self.header_state.begin;
        assert!(id.index <= begin.index, "a purge up to {id} of a log that begins at {begin}");
        self.poison_on_error(|wal| {
            let count = wal.purgeable_count(id);
            if count == 0 {
                return Ok(());
            }
            let oldest =
                wal.sealed_segments.get(count).map_or(wal.current.number, |segment| segment.number);
            // Record the purge first, so that recovery recognizes files that reappear after a power
            // loss.
            wal.write_control_frame(Kind::Purge, &oldest.0.to_le_bytes())?;
            // These spares were not needed since the last purge.
            for spare in wal.spares.split_off(wal.spares.len().min(SPARES_MAX)) {
                wal.disk.remove(&spare.name)?;
            }
            for segment in wal.sealed_segments.drain(..count).collect::<Vec<_>>() {
                wal.recycle(segment.number, segment.size)?;
            }
            Ok(())
        })
    }

    /// Closes the log cleanly with a `Mark` frame. Later damage to the last records then cannot be
    /// mistaken for a torn write.
    ///
    /// # Errors
    /// As [`Self::commit`]. Earlier commits remain durable.
    pub fn close(mut self) -> Result<(), WalWriteError> {
        self.poison_on_error(|wal| wal.write_control_frame(Kind::Mark, &[]))
    }

    /// Sets the maximum number of spares after a purge. The default is two.
    ///
    /// A log usually grows as much between two purges as it did before. With enough recycled
    /// segments, it needs no new ones, whose every byte is written twice.
    pub const fn set_recycled_max(&mut self, segments: usize) {
        self.recycled_max = segments;
    }

    /// Returns whether the caller should create a spare for the next rotation.
    pub const fn wants_spare(&self) -> bool {
        self.spares.is_empty() && !self.is_poisoned
    }

    /// Returns a task that creates a spare. Run it on another thread, one at a time.
    pub fn spare_maker(&mut self) -> SpareSegmentMaker<D>
    where
        D: Clone,
    {
        let name = SpareSegment::file_name(self.next_spare);
        self.next_spare += 1;
        SpareSegmentMaker { disk: self.disk.clone(), name, size: self.options.segment_size }
    }

    /// Adds a spare from this log's [`SpareSegmentMaker`], or deletes it if there are enough.
    ///
    /// # Errors
    /// Deleting the surplus spare failed, or an earlier call failed.
    pub fn offer_spare(&mut self, spare: SpareSegment) -> Result<(), WalWriteError> {
        self.poison_on_error(|wal| {
            if wal.spares.len() < SPARES_MAX {
                wal.spares.push(spare);
                return Ok(());
            }
            wal.disk.remove(&spare.name)
        })
    }

    /// Creates an empty log, and removes any existing segments and spares.
    pub(crate) fn create(disk: D, options: Options, seed: u64) -> Result<Self, DiskError> {
        for name in disk.list()? {
            if SegmentNumber::from_file_name(&name).is_some()
                || SpareSegment::parse_file_name(&name).is_some()
            {
                disk.remove(&name)?;
            }
        }
        let number = SegmentNumber::FIRST;
        let size = options.first_segment_size.min(options.segment_size);
        let log_metadata = LogMetadata::new(Ballot::ZERO, LogId::ZERO, &[]);
        let header_state = HeaderState::of(&log_metadata);
        let spare = SpareSegment { name: SpareSegment::file_name(0) };
        write_zeros(&mut disk.create(&spare.name, size)?, size)?;
        let mut frame = Vec::new();
        let header = header_state.segment_header(number, size, number);
        let file = activate_segment(&disk, &spare, &header, number.salt(seed), 1, &mut frame)?;
        Ok(Self {
            disk,
            options,
            seed,
            sealed_segments: VecDeque::new(),
            current: SegmentInfo {
                number,
                size,
                max_index: Index::ZERO,
                has_unfinished_commit: false,
            },
            file,
            salt: number.salt(seed),
            offset: BLOCK as u64,
            sequence: 2,
            spares: Vec::new(),
            recycled_max: SPARES_MAX,
            next_spare: 1,
            log_metadata,
            header_state,
            buffer: Vec::new(),
            frame,
            is_poisoned: false,
        })
    }

    /// Resumes writing to a recovered log.
    pub(crate) fn resume(
        disk: D,
        options: Options,
        seed: u64,
        recovery: WalResumeState<D::File>,
    ) -> Result<(Self, RecoveredLog), DiskError> {
        let WalResumeState {
            recovered,
            sealed_segments,
            current,
            file,
            salt,
            offset,
            sequence,
            needs_mark,
            purged_files,
        } = recovery;
        let log_metadata = LogMetadata::new(recovered.promise, recovered.begin, &recovered.entries);
        let header_state = HeaderState::of(&log_metadata);
        let mut wal = Self {
            disk,
            options,
            seed,
            sealed_segments,
            current,
            file,
            salt,
            offset,
            sequence,
            spares: Vec::new(),
            recycled_max: SPARES_MAX,
            next_spare: 0,
            log_metadata,
            header_state,
            buffer: Vec::new(),
            frame: Vec::new(),
            is_poisoned: false,
        };
        wal.adopt_or_remove_spares()?;
        for number in purged_files {
            let size = wal.disk.open(&number.file_name())?.length()?;
            wal.recycle(number, size)?;
        }
        if needs_mark {
            wal.write_control_frame(Kind::Mark, &[])?;
        }
        Ok((wal, recovered))
    }

    /// Returns whether the log has an entry with this id, counting its start.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.log_metadata.contains(id)
    }

    fn poison_on_error(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<(), DiskError>,
    ) -> Result<(), WalWriteError> {
        if self.is_poisoned {
            return Err(WalWriteError::Poisoned);
        }
        // Set the flag first, so that a panic also poisons the log.
        self.is_poisoned = true;
        act(self)?;
        self.is_poisoned = false;
        Ok(())
    }

    /// Writes the buffered records, in as many frames as needed.
    fn write_buffered_records(&mut self) -> Result<(), DiskError> {
        let body_size = self.buffer.len() - HEADER_SIZE;
        assert!(body_size <= COMMIT_SIZE_MAX, "a commit of {body_size} bytes is too large");
        if frame::frame_size(body_size) as u64 > self.free_bytes() {
            self.rotate()?;
        }
        if frame::frame_size(body_size) <= FRAME_SIZE_MAX.min(frame_size_limit(self.free_bytes())) {
            let kind = Kind::Records { first: true, last: true };
            frame::seal(&mut self.buffer, kind, self.salt, self.sequence);
            let buffer = std::mem::take(&mut self.buffer);
            let written = self.write_frame(&buffer);
            self.buffer = buffer;
            return written;
        }
        let mut from = HEADER_SIZE;
        while from < self.buffer.len() {
            if self.free_bytes() == 0 {
                self.current.has_unfinished_commit = true;
                self.rotate()?;
            }
            let space = FRAME_SIZE_MAX.min(frame_size_limit(self.free_bytes())) - HEADER_SIZE;
            let to = self.buffer.len().min(from + space);
            let kind = Kind::Records { first: from == HEADER_SIZE, last: to == self.buffer.len() };
            let mut part = std::mem::take(&mut self.frame);
            frame::build(&mut part, kind, self.salt, self.sequence, &self.buffer[from..to]);
            let written = self.write_frame(&part);
            self.frame = part;
            written?;
            from = to;
        }
        Ok(())
    }

    /// Writes a frame that fits into one block.
    fn write_control_frame(&mut self, kind: Kind, body: &[u8]) -> Result<(), DiskError> {
        if self.free_bytes() == 0 {
            self.rotate()?;
        }
        let mut frame = std::mem::take(&mut self.frame);
        frame::build(&mut frame, kind, self.salt, self.sequence, body);
        let written = self.write_frame(&frame);
        self.frame = frame;
        written
    }

    fn write_frame(&mut self, frame: &[u8]) -> Result<(), DiskError> {
        assert!(frame.len() as u64 <= self.free_bytes(), "a frame stays within its segment");
        self.file.write_at(self.offset, frame)?;
        self.sync_segment()?;
        self.offset += frame.len() as u64;
        self.sequence += 1;
        Ok(())
    }

    fn sync_segment(&mut self) -> Result<(), DiskError> {
        if planted(Bug::SkipsSync) {
            return Ok(());
        }
        let result = self.file.sync();
        if planted(Bug::IgnoresFailedSync) {
            return Ok(());
        }
        result
    }

    /// Returns the free bytes in the current segment.
    const fn free_bytes(&self) -> u64 {
        self.current.size - self.offset
    }

    /// Switches to a new segment.
    fn rotate(&mut self) -> Result<(), DiskError> {
        let size = self.options.segment_size;
        let spare = match self.spares.pop() {
            Some(spare) => spare,
            None => {
                // No spare is ready. Skip the zero fill: it would delay this commit more than it
                // would speed up later ones.
                let spare = SpareSegment { name: SpareSegment::file_name(self.next_spare) };
                self.next_spare += 1;
                self.disk.create(&spare.name, size)?;
                spare
            }
        };
        let number = self.current.number.next();
        let oldest =
            self.sealed_segments.front().map_or(self.current.number, |segment| segment.number);
        let mut header = self.header_state.segment_header(number, size, oldest);
        if planted(Bug::ForgetsPromise) {
            header.promise = Ballot::ZERO;
        }
        let salt = number.salt(self.seed);
        self.file =
            activate_segment(&self.disk, &spare, &header, salt, self.sequence, &mut self.frame)?;
        let new =
            SegmentInfo { number, size, max_index: Index::ZERO, has_unfinished_commit: false };
        self.sealed_segments.push_back(std::mem::replace(&mut self.current, new));
        self.salt = salt;
        self.offset = BLOCK as u64;
        self.sequence += 1;
        Ok(())
    }

    /// Returns how many of the oldest segments have no entry after `id`.
    fn purgeable_count(&self, id: LogId) -> usize {
        let is_covered = |segment: &&SegmentInfo| segment.max_index <= id.index;
        let covered = self.sealed_segments.iter().take_while(is_covered).count();
        let covered =
            if planted(Bug::PurgesTooMuch) { self.sealed_segments.len() } else { covered };
        // The segments of a multi-segment commit are dropped together.
        let is_cut =
            |count: &usize| *count == 0 || !self.sealed_segments[count - 1].has_unfinished_commit;
        (0..=covered).rev().find(is_cut).unwrap_or(0)
    }

    /// Turns a purged segment into a spare, or removes it.
    fn recycle(&mut self, number: SegmentNumber, size: u64) -> Result<(), DiskError> {
        if self.spares.len() >= self.recycled_max || size != self.options.segment_size {
            return self.disk.remove(&number.file_name());
        }
        let spare = SpareSegment { name: SpareSegment::file_name(self.next_spare) };
        self.next_spare += 1;
        self.disk.rename(&number.file_name(), &spare.name)?;
        self.spares.push(spare);
        Ok(())
    }

    /// Keeps the usable spares of an earlier run and removes the others.
    fn adopt_or_remove_spares(&mut self) -> Result<(), DiskError> {
        for name in self.disk.list()? {
            let Some(number) = SpareSegment::parse_file_name(&name) else { continue };
            self.next_spare = self.next_spare.max(number.saturating_add(1));
            let mut file = self.disk.open(&name)?;
            if file.length()? == self.options.segment_size && self.spares.len() < SPARES_MAX {
                // The earlier run may have crashed before the file's length was durable.
                file.sync()?;
                self.spares.push(SpareSegment { name });
            } else {
                self.disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

impl<D: Disk> fmt::Debug for Wal<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wal")
            .field("segment", &self.current.number.0)
            .field("offset", &self.offset)
            .field("sequence", &self.sequence)
            .field("begin", &self.header_state.begin)
            .field("last", &self.header_state.last)
            .field("is_poisoned", &self.is_poisoned)
            .finish_non_exhaustive()
    }
}

impl HeaderState {
    const fn segment_header(
        &self,
        number: SegmentNumber,
        size: u64,
        oldest: SegmentNumber,
    ) -> SegmentHeader {
        let Self { promise, begin, last } = *self;
        SegmentHeader { number, size, oldest, promise, begin, last }
    }
}

/// Converts the free bytes of a segment to `usize`, falling back to the maximum frame size.
fn frame_size_limit(free_bytes: u64) -> usize {
    usize::try_from(free_bytes).unwrap_or(FRAME_SIZE_MAX)
}

/// Turns a spare into a segment. The header is synced before the rename, and the rename before any
/// other write. So every segment file has a header.
fn activate_segment<D: Disk>(
    disk: &D,
    spare: &SpareSegment,
    header: &SegmentHeader,
    salt: u64,
    sequence: u64,
    buffer: &mut Vec<u8>,
) -> Result<D::File, DiskError> {
    frame::start(buffer);
    header.encode(&mut Writer(buffer));
    frame::seal(buffer, Kind::SegmentHeader, salt, sequence);
    let mut file = disk.open(&spare.name)?;
    file.write_at(0, buffer)?;
    file.sync()?;
    let name = header.number.file_name();
    disk.rename(&spare.name, &name)?;
    disk.sync_directory()?;
    disk.open(&name)
}
