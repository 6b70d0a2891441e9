//! Server names and key hash of twemproxy's `distribution: ketama`.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;

use super::Server;
use super::one_at_a_time::sign_extend;
use super::server::without_brackets;

/// The default memcached port, which is omitted from the hash input.
const DEFAULT_PORT: u16 = 11_211;

/// Maximum length of `name-number`, in bytes. twemproxy formats it into an 86-byte buffer with a
/// terminating zero. For a longer name it hashes memory past the buffer, which is not reproducible.
pub(super) const HASHED_LENGTH_MAX: usize = 85;

/// Returns the hash input for a server, or `None` if it has neither a name nor a valid port. The
/// port is compared as a number but hashed as written.
pub(super) fn hash_input(server: &Server) -> Option<String> {
    if let Some(name) = server.name() {
        return Some(name.to_owned());
    }
    if let Some(path) = server.unix_path() {
        // twemproxy includes the colon that precedes the weight in its configuration.
        return Some(format!("{path}:"));
    }
    let (host, port) = server.host_and_port();
    let host = without_brackets(host);
    let port = port?;
    match port.parse::<u16>().ok()? {
        0 => None,
        DEFAULT_PORT => Some(host.to_owned()),
        _ => Some(format!("{host}:{port}")),
    }
}

/// Hashes a key as twemproxy's default `hash: fnv1a_64` does: 64-bit FNV-1a with the state
/// truncated to 32 bits. An empty key hashes to 0.
pub(super) fn fnv1a_64(key: &[u8]) -> u32 {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    if key.is_empty() {
        return 0;
    }
    key.iter()
        .fold(OFFSET as u32, |state, byte| (state ^ sign_extend(*byte)).wrapping_mul(PRIME as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_or_else_the_text_of_the_address_is_hashed() {
        for (server, name) in [
            ("10.0.0.1:11211", Some("10.0.0.1")),
            ("10.0.0.1:11212", Some("10.0.0.1:11212")),
            ("10.0.0.1:011212", Some("10.0.0.1:011212")),
            ("[::1]:11212", Some("::1:11212")),
            ("a@10.0.0.1:11212", Some("a")),
            ("/run/m.sock", Some("/run/m.sock:")),
            ("10.0.0.1", None),
            ("10.0.0.1:0", None),
            ("10.0.0.1:70000", None),
        ] {
            let server: Server = server.parse().expect(server);
            assert_eq!(hash_input(&server).as_deref(), name, "{server}");
        }
    }
}
