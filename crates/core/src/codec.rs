//! Binary encoding primitives: little-endian integers and length-prefixed bytes, with a limit on
//! every length.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::{Ballot, Index, LogId, NodeId};

/// Appends values to a buffer that the caller owns and reuses.
pub struct Writer<'a>(pub &'a mut Vec<u8>);

impl Writer<'_> {
    /// Appends one byte.
    pub fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    /// Appends a boolean as one byte.
    pub fn bool(&mut self, value: bool) {
        self.0.push(u8::from(value));
    }

    /// Appends four bytes, little-endian.
    pub fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    /// Appends eight bytes, little-endian.
    pub fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    /// Appends eight bytes, little-endian, two's complement.
    pub fn i64(&mut self, value: i64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    /// Appends a four-byte length and the bytes.
    ///
    /// # Panics
    /// The slice is longer than 4 GiB.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.u32(u32::try_from(bytes.len()).expect("lengths are limited far below 4 GiB"));
        self.0.extend_from_slice(bytes);
    }

    /// Appends a log index as eight bytes.
    pub fn index(&mut self, index: Index) {
        self.u64(index.0);
    }

    /// Appends a ballot as round and node. A missing node is written as zero.
    pub fn ballot(&mut self, ballot: Ballot) {
        self.u64(ballot.round);
        self.u64(ballot.node.map_or(0, NodeId::number));
    }

    /// Appends an entry id as ballot and index.
    pub fn log_id(&mut self, id: LogId) {
        self.ballot(id.ballot);
        self.index(id.index);
    }
}

/// Maximum decoded index, round or term. A larger value means corruption, and the limit keeps
/// arithmetic from overflowing.
const COUNTER_MAX: u64 = 1 << 62;

/// Reads values from the front of a slice. Every method fails instead of reading past the end.
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the number of unread bytes.
    pub const fn remaining(&self) -> usize {
        self.0.len()
    }

    /// Reads `count` bytes.
    ///
    /// # Errors
    /// The input is too short.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (head, tail) = self.0.split_at_checked(count).ok_or(DecodeError::EndOfInput)?;
        self.0 = tail;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(DecodeError::EndOfInput)?;
        self.0 = tail;
        Ok(*head)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// The input is empty.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a boolean.
    ///
    /// # Errors
    /// The input is empty, or the byte is neither 0 nor 1.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(DecodeError::UnknownTag { what: "flag", tag }),
        }
    }

    /// Reads four bytes, little-endian.
    ///
    /// # Errors
    /// The input is too short.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Reads eight bytes, little-endian.
    ///
    /// # Errors
    /// The input is too short.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads eight bytes, little-endian, two's complement.
    ///
    /// # Errors
    /// The input is too short.
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// Reads a four-byte length, at most `max`, and that many bytes.
    ///
    /// # Errors
    /// The length exceeds `max`, or the input is too short.
    pub fn bytes(&mut self, max: usize) -> Result<&'a [u8], DecodeError> {
        let length = self.u32()? as usize;
        if length > max {
            return Err(DecodeError::TooLong { length, max });
        }
        self.take(length)
    }

    /// Reads a length-prefixed UTF-8 string of at most `max` bytes.
    ///
    /// # Errors
    /// As [`Self::bytes`], or the bytes are not UTF-8.
    pub fn string(&mut self, max: usize) -> Result<String, DecodeError> {
        let bytes = self.bytes(max)?;
        let text = core::str::from_utf8(bytes)
            .map_err(|_| DecodeError::Invalid { what: "invalid UTF-8" })?;
        Ok(text.into())
    }

    /// Reads a log index.
    ///
    /// # Errors
    /// As [`Self::counter`].
    pub fn index(&mut self) -> Result<Index, DecodeError> {
        Ok(Index(self.counter()?))
    }

    /// Reads an eight-byte counter, such as a term.
    ///
    /// # Errors
    /// The input is too short, or the value exceeds 2^62.
    pub fn counter(&mut self) -> Result<u64, DecodeError> {
        match self.u64()? {
            count if count <= COUNTER_MAX => Ok(count),
            _ => Err(DecodeError::Invalid { what: "an index or term is out of range" }),
        }
    }

    /// Reads a ballot.
    ///
    /// # Errors
    /// The input is too short, or the round is out of range.
    pub fn ballot(&mut self) -> Result<Ballot, DecodeError> {
        Ok(Ballot { round: self.counter()?, node: NodeId::new(self.u64()?) })
    }

    /// Reads an entry id.
    ///
    /// # Errors
    /// The input is too short, or the round or index is out of range.
    pub fn log_id(&mut self) -> Result<LogId, DecodeError> {
        Ok(LogId { ballot: self.ballot()?, index: self.index()? })
    }

    /// Checks that all input was read.
    ///
    /// # Errors
    /// Bytes are left over.
    pub const fn finish(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::Invalid { what: "bytes after the end" })
        }
    }
}

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ends inside a value.
    EndOfInput,
    /// A length exceeds its limit.
    TooLong {
        /// The length found, in bytes.
        length: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// A tag that this version does not know.
    UnknownTag {
        /// The type being decoded.
        what: &'static str,
        /// The tag found.
        tag: u8,
    },
    /// The value breaks a rule of its type.
    Invalid {
        /// A description of the violation.
        what: &'static str,
    },
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndOfInput => f.write_str("unexpected end of input"),
            Self::TooLong { length, max } => {
                write!(f, "a length of {length} bytes exceeds the limit of {max}")
            }
            Self::UnknownTag { what, tag } => write!(f, "unknown {what} tag {tag}"),
            Self::Invalid { what } => f.write_str(what),
        }
    }
}

impl core::error::Error for DecodeError {}
