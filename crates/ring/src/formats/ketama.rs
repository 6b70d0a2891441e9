//! Weighted ketama, as in libmemcached and twemproxy. Each MD5 digest of `name-0`, `name-1`, ...
//! gives four points. The number of digests is proportional to the server's share of the total
//! weight.

use alloc::format;

use md5::{Digest as _, Md5};

/// Points per MD5 digest.
pub(super) const POINTS_PER_DIGEST: u64 = 4;

/// Points of a server with the mean weight.
pub(super) const POINTS_PER_SERVER: u64 = 160;

/// Returns the number of digests for a server of `weight`.
///
/// The arithmetic matches the C programs: every step uses `f32`, except for the addition. With 25,
/// 47, 50 and many other counts of equal servers, a product that should be 40 falls just short and
/// is truncated to 39. Matching their owners requires the same rounding.
pub(super) fn digest_count(weight: u32, weight_total: u64, servers: u32) -> u32 {
    let share = weight as f32 / weight_total as f32;
    let product = share * POINTS_PER_SERVER as f32 / POINTS_PER_DIGEST as f32 * servers as f32;
    // The cast truncates, which equals `floor` for positive numbers.
    (f64::from(product) + 1e-10) as f32 as u32
}

/// Returns the points of the server whose hash input is `name`.
pub(super) fn points(name: &str, digest_count: u32) -> impl Iterator<Item = u32> {
    (0..digest_count).flat_map(move |number| {
        let digest: [u8; 16] = Md5::digest(format!("{name}-{number}").as_bytes()).into();
        [0, 1, 2, 3].map(|part| digest_word(&digest, part))
    })
}

/// Returns the MD5-based 32-bit hash of a key.
pub(super) fn hash(key: &[u8]) -> u32 {
    digest_word(&Md5::digest(key).into(), 0)
}

/// Returns one of the four little-endian words of a digest.
fn digest_word(digest: &[u8; 16], part: usize) -> u32 {
    let (words, _) = digest.as_chunks::<4>();
    u32::from_le_bytes(words[part])
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn f32_rounding_drops_a_digest_for_some_server_counts() {
        let short: Vec<u32> = (1..=3000)
            .filter(|servers| digest_count(1, u64::from(*servers), *servers) != 40)
            .collect();
        assert_eq!(short[..8], [25, 47, 50, 55, 61, 71, 94, 100]);
        assert_eq!(short.len(), 305);
        assert!(short.iter().all(|servers| digest_count(1, u64::from(*servers), *servers) == 39));
        // Scaling all weights by the same factor gives the same result.
        assert_eq!(digest_count(7, 7 * 25, 25), 39);
    }

    #[test]
    fn a_small_share_may_get_nothing() {
        assert_eq!(digest_count(1, 10_000, 10), 0);
        assert_eq!(digest_count(u32::MAX, u64::from(u32::MAX), 1), 40);
    }

    #[test]
    fn words_are_little_endian() {
        // MD5 of the empty string: d41d8cd98f00b204e9800998ecf8427e (RFC 1321, appendix A.5).
        assert_eq!(hash(b""), 0xd98c_1dd4);
        assert_eq!(digest_word(&Md5::digest(b"").into(), 3), 0x7e42_f8ec);
    }
}
