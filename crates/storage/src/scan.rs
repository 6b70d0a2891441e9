//! Reads one segment file and finds its valid frames.

use std::ops::Range;

use althing_core::{Disk, DiskFile};

use crate::OpenError;
use crate::frame::{self, BLOCK, Kind};
use crate::planted::{Bug, planted};
use crate::segment_header::{FORMAT_VERSION, SegmentHeader, SegmentHeaderError, SegmentNumber};

/// Maximum segment size, in bytes.
pub(crate) const SEGMENT_SIZE_MAX: u64 = 1 << 30;

/// A segment read into memory: its header and its consecutive valid frames.
pub(crate) struct SegmentScan {
    pub(crate) file: String,
    pub(crate) header: SegmentHeader,
    pub(crate) salt: u64,
    pub(crate) frames: Vec<FramePosition>,
    /// The offset after the last valid frame.
    pub(crate) end: usize,
    /// The sequence number of the header frame. Later frames count up from it.
    pub(crate) sequence: u64,
    bytes: Vec<u8>,
}

/// The position of a frame in its segment.
pub(crate) struct FramePosition {
    pub(crate) kind: Kind,
    pub(crate) offset: usize,
    body: Range<usize>,
}

impl SegmentScan {
    /// Reads a whole segment and validates its header.
    pub(crate) fn read<D: Disk>(disk: &D, number: SegmentNumber) -> Result<Self, OpenError> {
        let name = number.file_name();
        let file = disk.open(&name)?;
        let damaged = |why| OpenError::Damaged { file: number.file_name(), offset: 0, why };
        let mut block = vec![0; BLOCK];
        let length = file.read_at(0, &mut block)?;
        let frame = frame::parse(&block[..length])
            .ok_or_else(|| damaged("the segment header is truncated or has a wrong checksum"))?;
        if frame.kind != Kind::SegmentHeader {
            return Err(damaged("the first frame is not a segment header"));
        }
        let header = SegmentHeader::decode(frame.body).map_err(|fault| match fault {
            SegmentHeaderError::Version(found) if found > FORMAT_VERSION => {
                let supported = FORMAT_VERSION;
                OpenError::NewerFormat { file: number.file_name(), found, supported }
            }
            SegmentHeaderError::Version(_) | SegmentHeaderError::Malformed => {
                damaged("the segment header is malformed")
            }
        })?;
        if header.number != number || header.oldest > number {
            return Err(damaged("the segment header belongs to another segment"));
        }
        if header.size > SEGMENT_SIZE_MAX || file.length()? != header.size {
            return Err(damaged("the file length differs from the length in the segment header"));
        }
        let mut bytes = vec![0; usize::try_from(header.size).expect("a segment is at most 1 GiB")];
        let read = file.read_at(0, &mut bytes)?;
        bytes.truncate(read);
        let salt = frame.salt;
        let sequence = frame.sequence;
        let mut scan =
            Self { file: name, header, salt, frames: Vec::new(), end: BLOCK, sequence, bytes };
        scan.find_frames();
        Ok(scan)
    }

    /// Returns the body of a frame.
    pub(crate) fn body(&self, position: &FramePosition) -> &[u8] {
        &self.bytes[position.body.clone()]
    }

    /// Returns the offset and bytes of the last frame after the header.
    pub(crate) fn last_frame(&self) -> Option<(u64, &[u8])> {
        let offset = self.frames.last()?.offset;
        Some((offset as u64, &self.bytes[offset..self.end]))
    }

    /// Returns the sequence number of the next frame.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.sequence + 1 + self.frames.len() as u64
    }

    /// Returns the offset of a partially written frame after the last valid one, if there is one.
    pub(crate) fn torn_frame_offset(&self) -> Option<u64> {
        let salt = frame::salt_of(&self.bytes[self.end..]);
        (salt == Some(self.salt)).then_some(self.end as u64)
    }

    /// Fails if any later frame of this segment, even a partial one, follows the first invalid
    /// frame. A frame is written only after the previous one was synced, so the invalid frame was
    /// once durable.
    pub(crate) fn check_no_frame_after_end(&self) -> Result<(), OpenError> {
        if planted(Bug::CutsDamage) {
            return Ok(());
        }
        for offset in (self.end..self.bytes.len()).step_by(BLOCK) {
            let rest = &self.bytes[offset..];
            let is_frame = offset > self.end || frame::parse(rest).is_some();
            if is_frame && frame::salt_of(rest) == Some(self.salt) {
                return Err(OpenError::Damaged {
                    file: self.file.clone(),
                    offset: self.end as u64,
                    why: "invalid frame, although a later frame follows it",
                });
            }
        }
        Ok(())
    }

    fn find_frames(&mut self) {
        while let Some(frame) = frame::parse(&self.bytes[self.end..]) {
            let is_next = frame.salt == self.salt && frame.sequence == self.next_sequence();
            if !is_next || frame.kind == Kind::SegmentHeader {
                break;
            }
            let start = self.end + frame::HEADER_SIZE;
            let kind = frame.kind;
            let offset = self.end;
            let size = frame.size;
            let body = start..start + frame.body.len();
            self.frames.push(FramePosition { kind, offset, body });
            self.end += size;
        }
    }
}
