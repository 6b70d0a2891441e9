//! A fast deterministic hash for traces and log entries.

/// An incremental 64-bit hash that is identical on all platforms. It is not cryptographic.
///
/// Each step multiplies to 128 bits and folds the halves, after wyhash (Wang Yi).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hash64(u64);

impl Hash64 {
    pub(crate) const fn new() -> Self {
        Self(0x8ebc_6af0_9c88_c6e3)
    }

    pub(crate) const fn value(self) -> u64 {
        self.0
    }

    pub(crate) const fn write_u64(&mut self, word: u64) {
        self.write_u64_pair(0, word);
    }

    const fn write_u64_pair(&mut self, one: u64, other: u64) {
        let left = self.0 ^ one ^ 0xa076_1d64_78bd_642f;
        let right = other ^ 0xe703_7ed1_a0b4_28db;
        let product = left as u128 * right as u128;
        // Adding `left` keeps a zero factor from erasing the hash so far.
        self.0 = (product as u64 ^ (product >> 64) as u64).wrapping_add(left.rotate_left(32));
    }

    pub(crate) fn write_bytes(&mut self, bytes: &[u8]) {
        self.write_u64(bytes.len() as u64);
        let (pairs, rest) = bytes.as_chunks::<16>();
        for pair in pairs {
            self.write_block(*pair);
        }
        if !rest.is_empty() {
            let mut pair = [0; 16];
            pair[..rest.len()].copy_from_slice(rest);
            self.write_block(pair);
        }
    }

    /// Hashes 16 bytes with one multiplication, because each multiplication depends on the previous
    /// one.
    fn write_block(&mut self, bytes: [u8; 16]) {
        let both = u128::from_le_bytes(bytes);
        self.write_u64_pair(both as u64, (both >> 64) as u64);
    }

    /// Hashes one byte string.
    pub(crate) fn of(bytes: &[u8]) -> u64 {
        let mut hasher = Self::new();
        hasher.write_bytes(bytes);
        hasher.value()
    }
}
