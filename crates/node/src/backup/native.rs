//! Althing's own backup format.
//!
//! A backup file has four parts:
//!
//! 1. A 512-byte header: the magic string, the state size (8 bytes, little-endian) and zeros.
//! 2. The state, as written by [`althing_keyspace::Snapshot::write`].
//! 3. Zero padding up to a multiple of 512 bytes.
//! 4. The SHA-256 of the first three parts.

use std::io::{self, Read, Write};

use althing_keyspace::{Keyspace, Snapshot, SnapshotDecoder};
use ring::digest::{Context, SHA256};

use super::{CHECKSUM_SIZE, ReadOrRestoreError};

/// The first bytes of a backup file.
const MAGIC: &[u8; 18] = b"althing backup 1\n\0";
/// Size of the header in bytes. The state is padded to a multiple of this size.
const HEADER_SIZE: u64 = 512;

/// Builds the file header for a state of `state_size` bytes.
fn header(state_size: u64) -> Vec<u8> {
    let mut header = MAGIC.to_vec();
    header.extend_from_slice(&state_size.to_le_bytes());
    header.resize(HEADER_SIZE as usize, 0);
    header
}

/// Returns the zero padding that follows a state of `state_size` bytes.
fn padding(state_size: u64) -> Vec<u8> {
    vec![0; (state_size.next_multiple_of(HEADER_SIZE) - state_size) as usize]
}

/// Returns the serialized size of a snapshot in bytes. Calls `pause` after each block.
pub(super) fn state_size(snapshot: &Snapshot, pause: &mut dyn FnMut()) -> u64 {
    let mut size = 0;
    let counted = snapshot.clone().write(&mut |block| {
        size += block.len() as u64;
        pause();
        Ok::<_, std::convert::Infallible>(())
    });
    let Ok(()) = counted;
    size
}

/// Returns the size in bytes of the first three parts, for a state of `state_size` bytes.
pub(super) const fn body_size(state_size: u64) -> u64 {
    HEADER_SIZE + state_size.next_multiple_of(HEADER_SIZE)
}

/// Writes the first three parts. `size` is the result of [`state_size`].
pub(super) fn write_body(snapshot: &Snapshot, size: u64, target: &mut dyn Write) -> io::Result<()> {
    target.write_all(&header(size))?;
    snapshot.clone().write(&mut |block| target.write_all(block))?;
    target.write_all(&padding(size))
}

/// Validates a backup incrementally, from chunks of any size.
pub(super) struct BackupReader {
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
    fn feed(&mut self, mut chunk: &[u8]) -> Result<(), ReadOrRestoreError> {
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

    fn into_keyspace(self) -> Result<(Keyspace, u64), ReadOrRestoreError> {
        if matches!(self.section, Section::Header) {
            return Err(diagnose_header(&self.partial));
        }
        if self.digest.finish().as_ref() != self.partial {
            return Err(ReadOrRestoreError::Checksum);
        }
        Ok((self.restore.finish()?, self.bytes))
    }

    /// Returns the state and the size of the file in bytes.
    pub(super) fn read(mut source: impl Read) -> Result<(Keyspace, u64), ReadOrRestoreError> {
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
        [0x1f, 0x8b, ..] | [b'P', b'K', 3, 4, ..] => "the file is packed twice; unpack it first",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "the file is compressed with zstd; decompress it first",
        [0xfd, b'7', b'z', b'X', b'Z', ..] => "the file is compressed with xz; decompress it first",
        _ if start.get(257..262) == Some(b"ustar") => "the file is a tar archive; unpack it first",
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

#[cfg(test)]
mod tests {
    use althing_core::Index;
    use althing_keyspace::{Command, Put};

    use super::*;
    use crate::backup::{BackupFormat, write_backup};

    fn inspect(file: &[u8]) -> Result<(Keyspace, u64), ReadOrRestoreError> {
        BackupReader::read(file)
    }

    fn backup() -> Vec<u8> {
        let mut keyspace = Keyspace::new();
        for index in 1..5 {
            let put = Put { key: "key".into(), value: "value".into(), ..Put::default() };
            keyspace.apply_command(Index(index), Command::Put(put)).expect("the put succeeds");
        }
        let mut file = Vec::new();
        let size = write_backup(BackupFormat::Althing, &keyspace.snapshot(), &mut file)
            .expect("writing to memory succeeds");
        assert_eq!(file.len() as u64, size);
        file
    }

    #[test]
    fn a_backup_is_read_in_pieces_of_any_size() {
        let file = backup();
        let (keyspace, _) = inspect(&file[..]).expect("the backup is valid");
        assert_eq!((keyspace.revision(), keyspace.key_count()), (5, 1));
        for size in [1, 7, 511, 512, 513] {
            let mut reader = BackupReader::default();
            for chunk in file.chunks(size) {
                reader.feed(chunk).expect("the backup is valid");
            }
            let (pieces, _) = reader.into_keyspace().expect("the backup is valid");
            assert_eq!(pieces.hash(), keyspace.hash(), "in pieces of {size}");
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
        let file = backup();
        let gzip = [0x1f, 0x8b].repeat(300);
        for (content, reason) in [
            (&file[..0], "is empty"),
            (&file[..5], "is truncated"),
            (&file[..300], "is truncated"),
            (&file[..600], "is truncated"),
            (&gzip[..20], "packed twice"),
            (&gzip[..], "packed twice"),
            (&[&[b'a'; 257][..], b"ustar", &[0; 300]].concat(), "tar archive"),
        ] {
            let error = inspect(content).expect_err("not a complete backup").to_string();
            assert!(error.contains(reason), "{} bytes: {error}", content.len());
        }
    }
}
