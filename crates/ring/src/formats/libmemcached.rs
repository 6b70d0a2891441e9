//! Server names and unweighted points of libmemcached's ketama distribution.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;

use super::server::without_brackets;
use super::{Server, one_at_a_time};

/// The default memcached port, which is omitted from the hash input.
const DEFAULT_PORT: u16 = 11_211;

/// Points per server in the unweighted distribution.
pub(super) const POINTS_UNWEIGHTED: u64 = 100;

/// Returns the hash input for a server, or `None` if its port is not a number below 65,536.
pub(super) fn hash_input(server: &Server) -> Option<String> {
    if let Some(path) = server.unix_path() {
        // A socket from `memcached_server_add_unix_socket` or a server list has port 0. One from
        // `memcached_server_add`, as in PHP, has the default port and gets other points.
        return Some(format!("{path}:0"));
    }
    let (host, port) = server.host_and_port();
    let host = without_brackets(host);
    match port.map(str::parse::<u16>).transpose().ok()? {
        None | Some(0 | DEFAULT_PORT) => Some(host.to_owned()),
        Some(port) => Some(format!("{host}:{port}")),
    }
}

/// Returns the points of a server in the unweighted distribution.
pub(super) fn points_unweighted(name: &str) -> impl Iterator<Item = u32> {
    (0..POINTS_UNWEIGHTED)
        .map(move |number| one_at_a_time::hash(format!("{name}-{number}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_port_is_omitted() {
        for (address, name) in [
            ("10.0.0.1:11211", Some("10.0.0.1")),
            ("10.0.0.1", Some("10.0.0.1")),
            ("10.0.0.1:0", Some("10.0.0.1")),
            ("10.0.0.1:11212", Some("10.0.0.1:11212")),
            ("[::1]:11212", Some("::1:11212")),
            ("[::1]", Some("::1")),
            ("/run/m.sock", Some("/run/m.sock:0")),
            ("h:65536", None),
            ("h:", None),
        ] {
            assert_eq!(hash_input(&Server::new(address)).as_deref(), name, "{address}");
        }
    }
}
