//! Segment numbers and the header frame of a log segment.

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Ballot, Index, LogId, Random};

/// The format of the log.
pub(crate) const FORMAT_VERSION: u32 = 3;

/// The number of a log segment. Numbers start at one and have no gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentNumber(pub(crate) u64);

impl SegmentNumber {
    pub(crate) const FIRST: Self = Self(1);

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the segment's file name.
    pub(crate) fn file_name(self) -> String {
        format!("log-{:016x}", self.0)
    }

    /// Parses a segment's file name.
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        parse_hex_suffix("log-", name).map(Self)
    }

    /// Returns the segment's salt, which differs from that of all other segments with this seed.
    pub(crate) const fn salt(self, seed: u64) -> u64 {
        let mixed = Random::new(seed).next_u64();
        Random::new(mixed ^ self.0).next_u64()
    }
}

/// Parses a name that consists of `prefix` and sixteen lower-case hexadecimal digits.
pub(crate) fn parse_hex_suffix(prefix: &str, name: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?;
    let is_valid = digits.len() == 16
        && digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if is_valid { u64::from_str_radix(digits, 16).ok() } else { None }
}

/// The first frame of a segment. It repeats the state from the earlier segments, so they can be
/// deleted once their entries are no longer needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) number: SegmentNumber,
    /// The file length in bytes, for detecting a truncated file.
    pub(crate) size: u64,
    /// The oldest segment that was still needed.
    pub(crate) oldest: SegmentNumber,
    pub(crate) promise: Ballot,
    pub(crate) begin: LogId,
    /// The log's last index when the segment was started.
    pub(crate) last: Index,
}

impl SegmentHeader {
    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        writer.u32(FORMAT_VERSION);
        writer.u64(self.number.0);
        writer.u64(self.size);
        writer.u64(self.oldest.0);
        writer.ballot(self.promise);
        writer.log_id(self.begin);
        writer.index(self.last);
    }

    /// Decodes the header, if its format version is supported.
    pub(crate) fn decode(body: &[u8]) -> Result<Self, SegmentHeaderError> {
        let mut reader = Reader::new(body);
        let version = reader.u32()?;
        if version != FORMAT_VERSION {
            return Err(SegmentHeaderError::Version(version));
        }
        let header = Self {
            number: SegmentNumber(reader.u64()?),
            size: reader.u64()?,
            oldest: SegmentNumber(reader.u64()?),
            promise: reader.ballot()?,
            begin: reader.log_id()?,
            last: reader.index()?,
        };
        reader.finish()?;
        Ok(header)
    }
}

/// Why a segment header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentHeaderError {
    /// The format version is not supported.
    Version(u32),
    /// The encoding is invalid.
    Malformed,
}

impl From<DecodeError> for SegmentHeaderError {
    fn from(_: DecodeError) -> Self {
        Self::Malformed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_segment_names_are_parsed() {
        assert_eq!(SegmentNumber::from_file_name("log-00000000000000ff"), Some(SegmentNumber(255)));
        assert_eq!(SegmentNumber(255).file_name(), "log-00000000000000ff");
        for name in ["log-ff", "log-00000000000000FF", "log-+0000000000000ff", "spare-1", "lock"] {
            assert_eq!(SegmentNumber::from_file_name(name), None, "{name}");
        }
    }

    #[test]
    fn segments_of_one_seed_have_different_salts() {
        let mut salts: Vec<u64> = (1..1000).map(|number| SegmentNumber(number).salt(3)).collect();
        salts.sort_unstable();
        salts.dedup();
        assert_eq!(salts.len(), 999);
    }
}
