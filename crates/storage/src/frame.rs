//! Frames, the unit of log writes: a header, a body and zero padding up to the next block.
//!
//! The checksum covers the whole frame. The salt ties a frame to one use of one segment file. So
//! neither the old content of a recycled file nor client data that looks like a frame is mistaken
//! for a frame.

use althing_core::codec::{Reader, Writer};

use crate::planted::{Bug, planted};

/// Frame alignment, in bytes. It ensures that a later write never touches an acknowledged block.
pub(crate) const BLOCK: usize = 4096;

/// Maximum frame size, in bytes. A larger commit takes several frames, with one sync each.
pub const FRAME_SIZE_MAX: usize = 4 << 20;

/// The size of a frame header, in bytes.
pub(crate) const HEADER_SIZE: usize = 32;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The first frame of a segment.
    SegmentHeader,
    /// One part of a commit's encoded records. Most commits have a single part.
    Records {
        /// This is the commit's first part.
        first: bool,
        /// This is the commit's last part.
        last: bool,
    },
    /// Marks the segments below a number as no longer needed.
    Purge,
    /// An empty frame. It proves that the preceding frames were durable, so damage to them is not
    /// mistaken for a torn tail.
    Mark,
}

impl Kind {
    const fn bytes(self) -> [u8; 4] {
        match self {
            Self::SegmentHeader => [1, 0, 0, 0],
            Self::Records { first, last } => [2, first as u8 | (last as u8) << 1, 0, 0],
            Self::Purge => [3, 0, 0, 0],
            Self::Mark => [4, 0, 0, 0],
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(match bytes {
            [1, 0, 0, 0] => Self::SegmentHeader,
            [2, flags @ 0..=3, 0, 0] => {
                Self::Records { first: flags & 1 == 1, last: flags & 2 == 2 }
            }
            [3, 0, 0, 0] => Self::Purge,
            [4, 0, 0, 0] => Self::Mark,
            _ => return None,
        })
    }
}

/// A frame with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: Kind,
    pub(crate) salt: u64,
    pub(crate) sequence: u64,
    pub(crate) body: &'a [u8],
    /// The size including header and padding, in bytes.
    pub(crate) size: usize,
}

/// Returns the size of a frame with this body size, including header and padding.
pub(crate) const fn frame_size(body_size: usize) -> usize {
    (HEADER_SIZE + body_size).next_multiple_of(BLOCK)
}

/// Clears `buffer` and reserves space for a header. The caller appends the body.
pub(crate) fn start(buffer: &mut Vec<u8>) {
    buffer.clear();
    buffer.resize(HEADER_SIZE, 0);
}

/// Fills in the header and the padding around the body that was appended after [`start`].
pub(crate) fn seal(buffer: &mut Vec<u8>, kind: Kind, salt: u64, sequence: u64) {
    let body_size = buffer.len() - HEADER_SIZE;
    let size = frame_size(body_size);
    assert!(size <= FRAME_SIZE_MAX, "the caller splits what does not fit");
    // In a debug build, `resize` checks each byte, and the simulator writes many frames.
    buffer.extend_from_slice(&[0; BLOCK][..size - buffer.len()]);
    let length = u32::try_from(body_size).expect("a frame is limited far below 4 GiB");
    buffer[4..8].copy_from_slice(&kind.bytes());
    buffer[8..16].copy_from_slice(&salt.to_le_bytes());
    buffer[16..24].copy_from_slice(&sequence.to_le_bytes());
    buffer[24..28].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c::crc32c(&buffer[4..]);
    buffer[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// Returns the salt field of a frame header, without validating the frame.
pub(crate) fn salt_of(bytes: &[u8]) -> Option<u64> {
    let salt = bytes.get(8..16)?;
    Some(u64::from_le_bytes(salt.try_into().expect("the slice has eight bytes")))
}

/// Parses the frame at the start of `bytes`. Returns `None` if it is incomplete or corrupt.
pub(crate) fn parse(bytes: &[u8]) -> Option<Frame<'_>> {
    let mut reader = Reader::new(bytes);
    let checksum = reader.u32().ok()?;
    let kind = reader.take(4).ok()?;
    let salt = reader.u64().ok()?;
    let sequence = reader.u64().ok()?;
    let body_size = reader.u32().ok()? as usize;
    if body_size > FRAME_SIZE_MAX - HEADER_SIZE {
        return None;
    }
    let size = frame_size(body_size);
    let frame = bytes.get(..size)?;
    let is_intact = crc32c::crc32c(&frame[4..]) == checksum;
    let is_intact = is_intact || planted(Bug::TakesTorn);
    if !is_intact {
        return None;
    }
    let kind = Kind::from_bytes(kind)?;
    Some(Frame { kind, salt, sequence, body: &frame[HEADER_SIZE..HEADER_SIZE + body_size], size })
}

/// Builds a complete frame with `body` in `buffer`.
pub(crate) fn build(buffer: &mut Vec<u8>, kind: Kind, salt: u64, sequence: u64, body: &[u8]) {
    start(buffer);
    Writer(buffer).0.extend_from_slice(body);
    seal(buffer, kind, salt, sequence);
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Kind = Kind::Records { first: true, last: true };

    #[test]
    fn a_frame_is_read_back() {
        for body_size in [0, 1, BLOCK - HEADER_SIZE, BLOCK - HEADER_SIZE + 1, 3 * BLOCK] {
            let body: Vec<u8> = (0..body_size).map(|byte| byte as u8).collect();
            let mut buffer = Vec::new();
            build(&mut buffer, WHOLE, 7, 9, &body);
            assert_eq!(buffer.len() % BLOCK, 0);
            let size = buffer.len();
            let frame = parse(&buffer).expect("it was just sealed");
            assert_eq!(frame, Frame { kind: WHOLE, salt: 7, sequence: 9, body: &body, size });
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let mut buffer = Vec::new();
        build(&mut buffer, WHOLE, 7, 9, b"a body");
        for bit in 0..buffer.len() * 8 {
            buffer[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(&buffer), None, "bit {bit}");
            buffer[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn a_shortened_frame_is_not_a_frame() {
        let mut buffer = Vec::new();
        build(&mut buffer, WHOLE, 7, 9, &[1; BLOCK]);
        for length in 0..buffer.len() {
            assert_eq!(parse(&buffer[..length]), None);
        }
    }
}
