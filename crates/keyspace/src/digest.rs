//! The hash that nodes use to compare their states.

/// An incremental 64-bit hash that is identical on all platforms. It detects accidental differences
/// and is not cryptographic.
///
/// Each step multiplies to 128 bits and folds the halves, after wyhash (Wang Yi).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(u64);

const MIX_CONSTANT_A: u64 = 0xa076_1d64_78bd_642f;
const MIX_CONSTANT_B: u64 = 0xe703_7ed1_a0b4_28db;

impl Digest {
    pub(crate) const fn new() -> Self {
        Self(MIX_CONSTANT_B)
    }

    /// Continues from an earlier [`Self::value`].
    pub(crate) const fn resume(value: u64) -> Self {
        Self(value)
    }

    pub(crate) const fn value(self) -> u64 {
        self.0
    }

    pub(crate) const fn write_u64(&mut self, word: u64) {
        self.0 = folded_multiply(self.0 ^ MIX_CONSTANT_A, word ^ MIX_CONSTANT_B);
    }

    pub(crate) const fn write_i64(&mut self, number: i64) {
        self.write_u64(number.cast_unsigned());
    }

    /// Hashes the length and then the bytes, so that the boundaries between slices matter.
    #[inline]
    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_u64(bytes.len() as u64);
        let (pairs, rest) = bytes.as_chunks::<16>();
        for pair in pairs {
            let [low, high] = split_into_words(pair);
            self.0 = folded_multiply(self.0 ^ low ^ MIX_CONSTANT_A, high ^ MIX_CONSTANT_B);
        }
        if !rest.is_empty() {
            let [low, high] = split_into_words(&pad_rest(bytes, rest));
            self.0 = folded_multiply(self.0 ^ low ^ MIX_CONSTANT_A, high ^ MIX_CONSTANT_B);
        }
    }
}

/// Pads `rest`, the end of `bytes`, with zeros.
fn pad_rest(bytes: &[u8], rest: &[u8]) -> [u8; 16] {
    // A shift is faster than a copy of variable length.
    if let Some(last) = bytes.last_chunk() {
        return (u128::from_le_bytes(*last) >> (8 * (16 - rest.len()))).to_le_bytes();
    }
    let mut pair = [0; 16];
    pair[..rest.len()].copy_from_slice(rest);
    pair
}

fn split_into_words(pair: &[u8; 16]) -> [u64; 2] {
    let number = u128::from_le_bytes(*pair);
    [number as u64, (number >> 64) as u64]
}

const fn folded_multiply(left: u64, right: u64) -> u64 {
    let product = left as u128 * right as u128;
    // Adding `left` keeps a zero factor from erasing the hash so far.
    (product as u64 ^ (product >> 64) as u64).wrapping_add(left.rotate_left(32))
}
