//! etcd's listen and advertise URLs.

use std::fmt;

use crate::client::Address;
use crate::input;
use crate::server::{ListenAddress, Place};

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
            Some(("unix" | "unixs", _)) => {
                return Err("peers cannot use Unix sockets; write http://127.0.0.1:PORT".to_owned());
            }
            _ => return Err("expected http://HOST:PORT or https://HOST:PORT".to_owned()),
        };
        // An empty host means all interfaces.
        Ok(Self { is_tls, address: text.replace("://:", "://0.0.0.0:").parse()? })
    }

    /// Parses a comma-separated list with at least one URL.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        parse_list(text, Self::parse)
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

/// A URL for clients or metrics, which can also be `unix://FILE` or `unixs://FILE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientUrl {
    Tcp(Url),
    Unix { is_tls: bool, path: String },
}

impl ClientUrl {
    /// Parses a comma-separated list with at least one URL.
    pub(super) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        parse_list(text, Self::parse)
    }

    /// As in etcd, `unix://name:1` is the file `name:1` in the working folder.
    fn parse(text: &str) -> Result<Self, String> {
        let (scheme, path) = text.split_once("://").unwrap_or_default();
        match &*input::normalize(scheme) {
            "unix" | "unixs" if path.is_empty() => Err("expected unix://FILE".to_owned()),
            "unix" => Ok(Self::Unix { is_tls: false, path: path.to_owned() }),
            "unixs" => Ok(Self::Unix { is_tls: true, path: path.to_owned() }),
            _ => Url::parse(text).map(Self::Tcp),
        }
    }

    pub(super) fn listen_address(&self) -> ListenAddress {
        match self {
            Self::Tcp(url) => {
                ListenAddress { place: Place::Tcp(url.listen_address()), is_plain: !url.is_tls }
            }
            Self::Unix { is_tls, path } => {
                ListenAddress { place: Place::Unix(path.into()), is_plain: !is_tls }
            }
        }
    }
}

impl fmt::Display for ClientUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(url) => url.fmt(f),
            Self::Unix { is_tls, path } => {
                write!(f, "{}://{path}", if *is_tls { "unixs" } else { "unix" })
            }
        }
    }
}

fn parse_list<T>(text: &str, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let urls = input::split_list(text).map(parse).collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() { Err("expected at least one URL".to_owned()) } else { Ok(urls) }
}
