//! Hash functions that map keys and node names to positions on the ring.

/// A stable 64-bit hash function. Its output must not vary between processes, platforms, compilers
/// or library versions. Programs that must agree on owners need the same hasher.
///
/// `std::hash::Hash` is unsuitable: it appends bytes to strings, hashes integers in native byte
/// order, and can change between versions.
///
/// The upper bits matter most, so shift a 32-bit hash into the upper half with
/// [`hash_of_u32`](crate::hash_of_u32). Every `Fn(&[u8]) -> u64` is a hasher:
///
/// ```
/// use althing_ring::{KeyHasher, hash_of_u32};
///
/// // 32-bit FNV-1a.
/// let fnv = |bytes: &[u8]| {
///     let step = |hash: u32, &byte: &u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
///     hash_of_u32(bytes.iter().fold(0x811c_9dc5, step))
/// };
/// assert_eq!(fnv.hash_bytes(b"a"), 0xe40c_292c_0000_0000);
/// ```
pub trait KeyHasher {
    /// Returns the hash of `bytes`.
    fn hash_bytes(&self, bytes: &[u8]) -> u64;
}

impl<F: Fn(&[u8]) -> u64> KeyHasher for F {
    #[inline]
    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        self(bytes)
    }
}

/// A plain function as a hasher. The type is the same with every set of cargo features.
///
/// ```
/// use althing_ring::{HashFn, Ring, Settings};
///
/// fn hash(bytes: &[u8]) -> u64 {
///     const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
///     bytes.iter().fold(1, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(ODD))
/// }
/// let ring = Ring::<&str, HashFn>::with_hasher(Settings::default(), hash, ["a", "b"])?;
/// assert!(ring.owner("user:42").is_some());
/// # Ok::<(), althing_ring::RingError>(())
/// ```
pub type HashFn = fn(&[u8]) -> u64;

/// The default hasher: rapidhash v3 with its default seed. Like any unkeyed hash, it does not
/// protect against an attacker who chooses keys to overload one node.
///
/// ```
/// use althing_ring::{KeyHasher, RapidHash};
///
/// assert_eq!(RapidHash.hash_bytes(b"user:42"), 0x6e55_8a75_e684_efe9);
/// ```
#[cfg(feature = "rapidhash")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RapidHash;

#[cfg(feature = "rapidhash")]
impl KeyHasher for RapidHash {
    #[inline]
    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        rapidhash::v3::rapidhash_v3(bytes)
    }
}

/// A hasher that returns the first eight bytes of the MD5 digest, big-endian.
///
/// ```
/// use althing_ring::{KeyHasher, Md5};
///
/// assert_eq!(Md5.hash_bytes(b"abc"), 0x9001_5098_3cd2_4fb0);
/// ```
#[cfg(feature = "md5")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Md5;

#[cfg(feature = "md5")]
impl KeyHasher for Md5 {
    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        use md5::Digest as _;
        digest_prefix_u64(&md5::Md5::digest(bytes))
    }
}

/// A hasher that returns the first eight bytes of the SHA-1 digest, big-endian.
///
/// ```
/// use althing_ring::{KeyHasher, Sha1};
///
/// assert_eq!(Sha1.hash_bytes(b"abc"), 0xa999_3e36_4706_816a);
/// ```
#[cfg(feature = "sha1")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sha1;

#[cfg(feature = "sha1")]
impl KeyHasher for Sha1 {
    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        use sha1::Digest as _;
        digest_prefix_u64(&sha1::Sha1::digest(bytes))
    }
}

#[cfg(any(feature = "md5", feature = "sha1"))]
fn digest_prefix_u64(digest: &[u8]) -> u64 {
    digest[..8].iter().fold(0, |hash, &byte| hash << 8 | u64::from(byte))
}
