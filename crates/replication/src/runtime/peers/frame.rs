//! Length-prefixed, checksummed framing for peer connections.

use std::io;

use althing_core::codec::DecodeError;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::error::Elapsed;

/// Writes frames for a peer connection.
///
/// Layout: payload length (4 bytes), CRC32C of the length and the payload (4 bytes), payload.
/// Integers are little-endian.
pub(super) struct FrameWriter;

/// Maximum payload size in bytes. It exceeds the largest consensus message.
pub(super) const PAYLOAD_SIZE_MAX: usize = 32 << 20;

/// Size of a frame without its payload, in bytes.
pub(super) const HEADER_SIZE: usize = 8;

/// An error from reading a frame. The connection must be closed afterwards.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    /// The connection failed or was closed.
    #[error("connection closed: {0}")]
    Connection(#[from] io::Error),
    /// The length exceeds the limit. The sender is not a peer, or the stream is out of sync.
    #[error("a frame of {0} bytes exceeds the limit; is that the peer port of an Althing node?")]
    TooLong(usize),
    /// The checksum does not match.
    #[error("frame checksum mismatch")]
    Damaged,
    /// The payload is not a valid message.
    #[error("malformed message in a frame: {0}")]
    Malformed(#[from] DecodeError),
}

impl From<Elapsed> for FrameError {
    fn from(elapsed: Elapsed) -> Self {
        Self::Connection(elapsed.into())
    }
}

impl FrameWriter {
    /// Appends a frame to `buffer`. `write` appends the payload.
    pub(super) fn write(buffer: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = buffer.len();
        buffer.extend_from_slice(&[0; HEADER_SIZE]);
        write(buffer);

        let length = buffer.len() - start - HEADER_SIZE;
        assert!(length <= PAYLOAD_SIZE_MAX, "a message of {length} bytes");
        let length = u32::try_from(length).expect("it is below the limit").to_le_bytes();
        let checksum = checksum(length, &buffer[start + HEADER_SIZE..]);
        buffer[start..start + 4].copy_from_slice(&length);
        buffer[start + 4..start + HEADER_SIZE].copy_from_slice(&checksum.to_le_bytes());
    }
}

fn checksum(length: [u8; 4], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&length), payload)
}

/// Reads and verifies frames from a connection.
pub(super) struct FrameReader<R> {
    stream: R,
    buffer: Vec<u8>,
    /// Number of bytes at the start of `buffer` that are already consumed.
    consumed: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Buffer space to reserve for each read, in bytes.
    const READ_SIZE: usize = 64 << 10;

    pub(super) fn new(stream: R) -> Self {
        Self { stream, buffer: Vec::with_capacity(Self::READ_SIZE), consumed: 0 }
    }

    /// Returns the underlying stream.
    pub(super) const fn stream(&mut self) -> &mut R {
        &mut self.stream
    }

    /// Returns the next payload. The buffer grows only as bytes arrive, never because of a length
    /// field.
    pub(super) async fn next(&mut self) -> Result<&[u8], FrameError> {
        let length = loop {
            if let Some(length) = self.complete_frame_length()? {
                break length;
            }

            if self.consumed > 0 {
                self.buffer.drain(..self.consumed);
                self.consumed = 0;
            }
            self.buffer.reserve(Self::READ_SIZE);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        };

        let start = self.consumed + HEADER_SIZE;
        self.consumed = start + length;
        Ok(&self.buffer[start..self.consumed])
    }

    /// Returns the length of the next payload if its frame is complete and its checksum matches.
    fn complete_frame_length(&self) -> Result<Option<usize>, FrameError> {
        let frame = &self.buffer[self.consumed..];
        let Some((length, rest)) = frame.split_first_chunk::<4>() else { return Ok(None) };
        let size = u32::from_le_bytes(*length) as usize;
        if size > PAYLOAD_SIZE_MAX {
            return Err(FrameError::TooLong(size));
        }

        let Some((expected, rest)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        let Some(payload) = rest.get(..size) else { return Ok(None) };
        if checksum(*length, payload) != u32::from_le_bytes(*expected) {
            return Err(FrameError::Damaged);
        }
        Ok(Some(size))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_all(bytes: &[u8]) -> (Vec<Vec<u8>>, FrameError) {
        let mut reader = FrameReader::new(bytes);
        let mut payloads = Vec::new();
        loop {
            match reader.next().await {
                Ok(payload) => payloads.push(payload.to_vec()),
                Err(error) => return (payloads, error),
            }
        }
    }

    fn two_frames() -> Vec<u8> {
        let mut bytes = Vec::new();
        FrameWriter::write(&mut bytes, |payload| payload.extend_from_slice(b"first"));
        FrameWriter::write(&mut bytes, |payload| payload.extend_from_slice(&[7; 100_000]));
        bytes
    }

    #[tokio::test]
    async fn frames_round_trip() {
        let (payloads, end) = read_all(&two_frames()).await;
        assert_eq!(payloads, [b"first".to_vec(), vec![7; 100_000]]);
        assert!(matches!(end, FrameError::Connection(_)));
    }

    #[tokio::test]
    async fn damaged_and_oversized_frames_are_errors() {
        let mut flipped = two_frames();
        flipped[10] ^= 1;
        let (payloads, end) = read_all(&flipped).await;
        assert!(payloads.is_empty() && matches!(end, FrameError::Damaged), "{end}");
        let monstrous = [0xff; 64];
        assert!(matches!(read_all(&monstrous).await.1, FrameError::TooLong(_)));
        let http = b"GET / HTTP/1.1\r\nhost: somewhere\r\n\r\n";
        assert!(matches!(read_all(http).await.1, FrameError::TooLong(_)));
    }
}
