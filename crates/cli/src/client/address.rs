//! Network addresses.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use crate::input;

/// The scheme prefix of an address that uses TLS.
pub(crate) const HTTPS: &str = "https://";

/// A validated `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address(String);

impl FromStr for Address {
    type Err = String;

    /// Parses `host:port`, with an optional `http://` or `https://` prefix.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = input::trim(text);
        reject_credentials(text)?;
        let bare = without_scheme(text);
        let invalid = || format!("invalid address `{text}`; write host:port, as in 127.0.0.1:2379");
        let (host, port) = bare.rsplit_once(':').ok_or_else(invalid)?;
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        let is_host = !host.is_empty() && (is_bracketed || !host.contains([':', '[', ']']));
        let is_clean =
            host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:[]%".contains(&byte));
        let is_numeric = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let is_bad_ip = is_numeric && host.split('.').any(|part| part.parse::<u8>().is_err());
        if !is_host || !is_clean || is_bad_ip || port.parse::<u16>().is_err() {
            return Err(invalid());
        }
        Ok(Self(bare.to_owned()))
    }
}

impl Address {
    /// Parses the address of another node. Rejects port 0.
    pub(crate) fn parse_peer(text: &str) -> Result<Self, String> {
        let address: Self = text.parse()?;
        if address.0.trim_end_matches('0').ends_with(':') {
            return Err(format!("`{address}` has port 0; write the port that the node listens on"));
        }
        Ok(address)
    }

    /// Returns whether both have the same host and port, ignoring letter case.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.0.eq_ignore_ascii_case(&other.0)
    }

    /// Returns whether the host is `localhost` or a loopback IP address.
    pub(crate) fn is_loopback(&self) -> bool {
        althing_node::is_loopback(&self.0)
    }

    /// Returns whether the host is `0.0.0.0` or `[::]`, to which other machines cannot connect.
    pub(crate) fn is_unspecified(&self) -> bool {
        self.0.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Rejects the parts of a URL that can hold a password, without quoting them.
fn reject_credentials(text: &str) -> Result<(), String> {
    if text.contains(['@', '?']) {
        return Err("an address has no user, password or options; write host:port".to_owned());
    }
    Ok(())
}

fn without_scheme(text: &str) -> &str {
    let is_http = |scheme| matches!(&*input::normalize(scheme), "http" | "https");
    let split = text.split_once("://").filter(|(scheme, _)| is_http(scheme));
    split.map_or(text, |(_, rest)| rest).trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        for (text, expected) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            (" http://a.example:80/ ", "a.example:80"),
            ("https://a.example:443", "a.example:443"),
            ("[::1]:2379", "[::1]:2379"),
        ] {
            assert_eq!(text.parse::<Address>().map(|a| a.to_string()), Ok(expected.to_owned()));
        }
        for text in [
            "",
            "a",
            "a:",
            ":1",
            "a:b",
            "a:70000",
            "ftp://a:1",
            "::1:2379",
            "a b:1",
            "a/b:1",
            "b@a:1",
            "[a:1",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
