//! nginx's `hash KEY consistent`: a CRC-32 chain over the server address, with 160 points per unit
//! of weight.

use alloc::format;
use alloc::string::String;

use crc32fast::Hasher;

use super::Server;

/// Points per unit of weight. The count is absolute, so adding or removing a server moves no keys
/// between the others.
pub(super) const POINTS_PER_WEIGHT: u64 = 160;

/// Returns the CRC-32 of a key.
pub(super) fn hash(key: &[u8]) -> u32 {
    crc32fast::hash(key)
}

/// Returns the hash input for a server: host and port, separated by a zero byte. An IPv6 address
/// keeps its brackets. A Unix socket is a host without a port.
pub(super) fn hash_input(server: &Server) -> String {
    // nginx treats a path without the `unix:` prefix as a host name.
    let path = server.unix_path().filter(|path| path.len() < server.address().len());
    let (host, port) = match path {
        Some(path) => (path, None),
        None => server.host_and_port(),
    };
    format!("{host}\0{}", port.unwrap_or_default())
}

/// Returns the points of a server. Each is the CRC-32 of `base` and the previous point.
pub(super) fn points(base: &str, weight: u32) -> impl Iterator<Item = u32> {
    let mut prefix = Hasher::new();
    prefix.update(base.as_bytes());
    let mut previous = 0_u32;
    (0..POINTS_PER_WEIGHT * u64::from(weight)).map(move |_| {
        let mut hasher = prefix.clone();
        hasher.update(&previous.to_le_bytes());
        previous = hasher.finalize();
        previous
    })
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn the_base_is_the_text_of_the_directive() {
        for (address, expected) in [
            ("10.0.0.1:80", "10.0.0.1\x0080"),
            ("example.org", "example.org\0"),
            ("[::1]:8080", "[::1]\x008080"),
            ("[::1]", "[::1]\0"),
            ("unix:/run/a.sock", "/run/a.sock\0"),
            ("Unix:/run/a:1", "/run/a:1\0"),
            ("h:", "h\0"),
            // nginx parses this as a host and a port.
            ("/run/a:1", "/run/a\x001"),
        ] {
            assert_eq!(hash_input(&Server::new(address)), expected, "{address}");
        }
    }

    #[test]
    fn a_weight_continues_the_same_chain() {
        let base = hash_input(&Server::new("10.0.0.1:80"));
        let one: Vec<u32> = points(&base, 1).collect();
        let three: Vec<u32> = points(&base, 3).collect();
        assert_eq!((one.len(), three.len()), (160, 480));
        assert_eq!(one, three[..160]);
    }
}
