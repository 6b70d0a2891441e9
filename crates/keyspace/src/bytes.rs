//! Keys and values: byte strings that are cheap to clone.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;

/// A key: arbitrary bytes in lexicographic order.
///
/// Keys of up to [`Key::INLINE_SIZE_MAX`] bytes are stored inline, because a search in a large tree
/// would otherwise spend most of its time following pointers. Longer keys are reference-counted.
#[derive(Clone)]
pub struct Key(KeyBytes);

#[derive(Clone)]
enum KeyBytes {
    /// Bytes from `length` on are zero.
    Inline {
        length: u8,
        bytes: [u8; Key::INLINE_SIZE_MAX],
    },
    Shared(Arc<[u8]>),
}

/// A value: arbitrary bytes. Reference-counted, so a reply does not copy the stored data.
///
/// A value can be a slice of a larger buffer, such as the log entry that wrote it. It then keeps
/// that whole buffer in memory.
#[derive(Clone, Default)]
pub struct Value {
    bytes: Bytes,
    /// The size of the buffer that `bytes` is a slice of.
    buffer_size: usize,
}

impl Key {
    /// Maximum size of an inline key in bytes.
    pub const INLINE_SIZE_MAX: usize = 30;

    /// Returns the key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            KeyBytes::Inline { length, bytes } => &bytes[..usize::from(*length)],
            KeyBytes::Shared(bytes) => bytes,
        }
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Returns whether the key is empty. Stored keys are never empty.
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Returns the number of bytes on the heap.
    pub(crate) fn heap_size(&self) -> usize {
        match &self.0 {
            KeyBytes::Inline { .. } => 0,
            KeyBytes::Shared(bytes) => bytes.len(),
        }
    }
}

impl From<&[u8]> for Key {
    fn from(source: &[u8]) -> Self {
        if source.len() > Self::INLINE_SIZE_MAX {
            return Self(KeyBytes::Shared(source.into()));
        }
        let mut bytes = [0; Self::INLINE_SIZE_MAX];
        bytes[..source.len()].copy_from_slice(source);
        Self(KeyBytes::Inline { length: source.len() as u8, bytes })
    }
}

impl Default for Key {
    fn default() -> Self {
        Self::from([].as_slice())
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (
                KeyBytes::Inline { length, bytes },
                KeyBytes::Inline { length: other_length, bytes: other },
            ) => {
                // Comparing two integers is faster than a variable-length comparison. The zero
                // padding of a shorter key can equal real zeros of a longer key, and the length
                // breaks that tie.
                let heads = head(bytes).cmp(&head(other));
                heads.then_with(|| (tail(bytes), length).cmp(&(tail(other), other_length)))
            }
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

const fn head(bytes: &[u8; Key::INLINE_SIZE_MAX]) -> u128 {
    u128::from_be_bytes(*bytes.first_chunk().expect("the inline buffer has 16 bytes"))
}

/// The tail overlaps the head, which is harmless because it only decides between equal heads.
const fn tail(bytes: &[u8; Key::INLINE_SIZE_MAX]) -> u128 {
    u128::from_be_bytes(*bytes.last_chunk().expect("the inline buffer has 16 bytes"))
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Value {
    /// Returns the value's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether the value is empty.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Creates a value that shares `part` of `buffer`.
    pub(crate) fn slice_of(buffer: &Bytes, part: &[u8]) -> Self {
        Self { bytes: buffer.slice_ref(part), buffer_size: buffer.len() }
    }

    /// Returns whether more than a third of the buffer is wasted if `used` bytes of it are stored.
    pub(crate) const fn wastes_buffer(&self, used: usize) -> bool {
        self.buffer_size > used + used / 2
    }

    /// Replaces the slice with a copy, which releases the buffer.
    pub(crate) fn detach(&mut self) {
        *self = self.as_bytes().into();
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Self {
        Self { bytes: Bytes::copy_from_slice(bytes), buffer_size: bytes.len() }
    }
}

/// Shares the bytes. A keyspace stores a copy, because the size of their buffer is unknown.
impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, buffer_size: usize::MAX }
    }
}

impl From<Value> for Bytes {
    fn from(value: Value) -> Self {
        value.bytes
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Value {}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes.hash(state);
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// Returns the exclusive end of the range of keys that start with `prefix`.
///
/// Increments the last byte below 255 and drops the bytes after it. If there is no such byte,
/// returns a single zero byte, which means an unbounded range.
pub fn prefix_end(prefix: &[u8]) -> Key {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
        None => [0_u8].as_slice().into(),
    }
}

macro_rules! impl_conversions {
    ($name:ident) => {
        impl From<Vec<u8>> for $name {
            fn from(bytes: Vec<u8>) -> Self {
                Self::from(bytes.as_slice())
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self::from(text.as_bytes())
            }
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                self.as_bytes()
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "\"{}\"", self.as_bytes().escape_ascii())
            }
        }
    };
}

impl_conversions!(Key);
impl_conversions!(Value);
