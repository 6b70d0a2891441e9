//! The hash that is stored on servers.

use std::hash::Hasher as _;

/// Returns the FNV-1a hash, which is the same in every process and version.
pub fn hash(text: &str) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(text.as_bytes());
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_hash_never_changes() {
        assert_eq!(hash("foobar"), 0x8594_4171_f739_67e8);
    }
}
