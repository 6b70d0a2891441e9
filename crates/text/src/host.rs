//! The check of the `Host` header.
//!
//! A web page can point its own DNS name at a server (DNS rebinding). Its visitor's browser then
//! lets it read the responses, and only this header reveals that.

use std::net::IpAddr;

use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, Uri};

/// Returns whether each host that a request names is `localhost`, an IP address, or `is_allowed`.
pub fn is_addressed_to(uri: &Uri, headers: &HeaderMap, is_allowed: impl Fn(&str) -> bool) -> bool {
    let in_headers = headers.get_all(HOST).iter().map(|value| value.as_bytes());
    let in_target = uri.authority().map(|authority| authority.as_str().as_bytes());
    let is_own = |name: String| {
        name == "localhost"
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || is_allowed(&name)
    };
    in_headers.chain(in_target).all(|host| host_name(host).is_some_and(is_own))
}

/// Returns the name in `HOST[:PORT]`, in lower case and without a final dot.
pub fn host_name(host: &[u8]) -> Option<String> {
    let authority = Authority::try_from(host).ok().filter(|_| !host.contains(&b'@'))?;
    Some(authority.host().trim_end_matches('.').to_ascii_lowercase())
}
