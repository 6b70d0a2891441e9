//! etcd's listen and advertise URLs.

use std::fmt;

use crate::client::Address;
use crate::input;

/// `http://host:port` or `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) is_tls: bool,
    pub(super) address: Address,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_tls = match input::normalize(text).split_once("://") {
            Some(("http", _)) => false,
            Some(("https", _)) => true,
            Some(("unix" | "unixs", _)) => return Err("Unix sockets are not supported".to_owned()),
            _ => return Err("expected http://HOST:PORT or https://HOST:PORT".to_owned()),
        };
        // An empty host means all interfaces.
        Ok(Self { is_tls, address: text.replace("://:", "://0.0.0.0:").parse()? })
    }

    /// Parses a comma-separated list with at least one URL.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let urls = input::split_list(text).map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        if urls.is_empty() { Err("expected at least one URL".to_owned()) } else { Ok(urls) }
    }

    /// Returns the address to bind. etcd binds `localhost` to IPv4, but the resolver may list
    /// `::1` first.
    pub(super) fn listen_address(&self) -> Address {
        let text = self.address.to_string().to_lowercase();
        let port = text.strip_prefix("localhost:");
        let ipv4 = port.and_then(|port| format!("127.0.0.1:{port}").parse().ok());
        ipv4.unwrap_or_else(|| self.address.clone())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }
}
