//! Network addresses.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// What an address begins with that is to be reached under TLS.
pub(crate) const HTTPS: &str = "https://";

/// Where one server listens for clients: `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address(String);

impl FromStr for Address {
    type Err = String;

    /// Reads `host:port`, also with `http://` or `https://` before it. An error says what was
    /// expected.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let bare = text.strip_prefix("http://").or_else(|| text.strip_prefix(HTTPS));
        let bare = bare.unwrap_or(text).trim_end_matches('/');
        let wrong = || format!("`{text}` is no address; write host:port, as in 127.0.0.1:2379");
        let (host, port) = bare.rsplit_once(':').ok_or_else(wrong)?;
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        let is_host = !host.is_empty() && (is_bracketed || !host.contains([':', '[', ']']));
        let is_clean = !bare.contains(|c: char| {
            c.is_whitespace() || matches!(c, '/' | ',' | '=' | '@' | '?' | '#')
        });
        if !is_host || !is_clean || port.parse::<u16>().is_err() {
            return Err(wrong());
        }
        Ok(Self(bare.to_owned()))
    }
}

impl Address {
    /// Whether only this machine can reach it.
    pub(crate) fn is_loopback(&self) -> bool {
        let host = self.0.rsplit_once(':').map_or("", |(host, _)| host);
        host == "localhost"
            || self.0.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
    }

    /// Whether it means every interface, which is no place to connect to from elsewhere.
    pub(crate) fn is_everywhere(&self) -> bool {
        self.0.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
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
