//! Bob Jenkins' one-at-a-time hash, as libmemcached computes it on x86.

/// Hashes `bytes`, treating bytes from 0x80 as negative because C's `char` is signed on x86.
pub(super) fn hash(bytes: &[u8]) -> u32 {
    let mut state = 0_u32;
    for byte in bytes {
        state = state.wrapping_add(sign_extend(*byte));
        state = state.wrapping_add(state << 10);
        state ^= state >> 6;
    }
    state = state.wrapping_add(state << 3);
    state ^= state >> 11;
    state.wrapping_add(state << 15)
}

/// Sign-extends a byte, as C does with a `char` on x86.
pub(super) fn sign_extend(byte: u8) -> u32 {
    i32::from(byte.cast_signed()).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_published_test_vectors() {
        // Published test vectors for ASCII input.
        assert_eq!(hash(b""), 0);
        assert_eq!(hash(b"a"), 0xca2e_9442);
        assert_eq!(hash(b"The quick brown fox jumps over the lazy dog"), 0x519e_91f5);
    }

    #[test]
    fn a_high_byte_is_negative() {
        assert_eq!(sign_extend(0x7f), 0x7f);
        assert_eq!(sign_extend(0x80), 0xffff_ff80);
    }
}
