//! A server entry of a configuration, and its text syntax.

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use core::fmt;
use core::str::FromStr;

/// A server in a [`Continuum`](super::Continuum): an address, a weight and an optional name.
///
/// The text form is `[name@]address[=weight]`. The address is `host`, `host:port`, `[ipv6]:port`,
/// `unix:/path` or `/path`.
///
/// ```
/// use althing_ring::formats::Server;
///
/// let server: Server = "cache-1@10.0.0.1:11211=3".parse()?;
/// assert_eq!(server, Server::new("10.0.0.1:11211").named("cache-1").weighted(3));
/// assert_eq!(server.label(), "cache-1");
/// # Ok::<(), althing_ring::formats::ServerError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    name: Option<String>,
    address: String,
    weight: u32,
}

/// The error from parsing a [`Server`].
///
/// ```
/// # use althing_ring::formats::{Server, ServerError};
/// assert_eq!("10.0.0.1:11211=1.5".parse::<Server>(), Err(ServerError::Weight));
/// assert_eq!("@10.0.0.1:11211".parse::<Server>(), Err(ServerError::NoName));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerError {
    /// The address is missing or empty.
    NoAddress,
    /// The name before `@` is empty.
    NoName,
    /// The text after the last `=` is not an integer from 0 to 4,294,967,295.
    Weight,
    /// The text contains whitespace or a control character.
    Blank,
}

impl Server {
    /// Creates an unnamed server of weight 1. Write the address as in the original program's
    /// configuration. It is validated when a continuum is built.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("10.0.0.1:11211").weight(), 1);
    /// ```
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self { name: None, address: address.into(), weight: 1 }
    }

    /// Sets the name. twemproxy hashes the name instead of the address; the other formats use it
    /// only as a label.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("10.0.0.1:11211").named("a").name(), Some("a"));
    /// ```
    #[must_use]
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the weight. A continuum requires at least 1.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("10.0.0.1:11211").weighted(5).weight(), 5);
    /// ```
    #[must_use]
    pub fn weighted(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Returns the address as it was written.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("[::1]:80").address(), "[::1]:80");
    /// ```
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the name, if one is set.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("[::1]:80").name(), None);
    /// ```
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the weight, which is 1 by default.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("[::1]:80").weight(), 1);
    /// ```
    #[must_use]
    pub fn weight(&self) -> u32 {
        self.weight
    }

    /// Returns the name for display, or the address if the server has no name.
    ///
    /// ```
    /// # use althing_ring::formats::Server;
    /// assert_eq!(Server::new("[::1]:80").label(), "[::1]:80");
    /// ```
    #[must_use]
    pub fn label(&self) -> &str {
        self.name().unwrap_or(&self.address)
    }

    /// Returns the socket path if the address is a Unix socket.
    pub(super) fn unix_path(&self) -> Option<&str> {
        if self.address.starts_with('/') {
            return Some(&self.address);
        }
        let (scheme, path) = self.address.split_at_checked(5)?;
        scheme.eq_ignore_ascii_case("unix:").then_some(path)
    }

    /// Splits the address into host and port text at the last colon, if only digits follow it.
    pub(super) fn host_and_port(&self) -> (&str, Option<&str>) {
        match self.address.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
                (host, Some(port))
            }
            _ => (&self.address, None),
        }
    }

    /// Returns `true` if the host or socket path is empty.
    pub(super) fn has_no_host(&self) -> bool {
        let host = self.unix_path().unwrap_or_else(|| without_brackets(self.host_and_port().0));
        host.is_empty()
    }

    /// Returns `true` for an IPv6 address without brackets, whose port is ambiguous.
    pub(super) fn is_unbracketed_ipv6(&self) -> bool {
        self.unix_path().is_none()
            && !self.address.starts_with('[')
            && self.address.bytes().filter(|byte| *byte == b':').count() > 1
    }
}

/// Strips the brackets from an IPv6 host.
pub(super) fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

impl FromStr for Server {
    type Err = ServerError;

    fn from_str(text: &str) -> Result<Self, ServerError> {
        if text.chars().any(|c| c.is_whitespace() || c.is_control()) {
            return Err(ServerError::Blank);
        }
        // An `@` in a socket path does not introduce a name.
        let is_path = text.starts_with('/')
            || text.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("unix:"));
        let (name, rest) = match text.split_once('@').filter(|_| !is_path) {
            Some(("", _)) => return Err(ServerError::NoName),
            Some((name, rest)) => (Some(name.to_owned()), rest),
            None => (None, text),
        };
        let (address, weight) = match rest.rsplit_once('=') {
            Some((address, weight)) => {
                let is_number = weight.bytes().all(|byte| byte.is_ascii_digit());
                let number = weight.parse().ok().filter(|_| is_number);
                (address, number.ok_or(ServerError::Weight)?)
            }
            None => (rest, 1),
        };
        if address.is_empty() {
            return Err(ServerError::NoAddress);
        }
        Ok(Self { name, address: address.to_owned(), weight })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = &self.name {
            write!(f, "{name}@")?;
        }
        write!(f, "{}={}", self.address, self.weight)
    }
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoAddress => "missing address",
            Self::NoName => "missing name before the @",
            Self::Weight => "the weight must be an integer from 1 to 4294967295",
            Self::Blank => "the server contains whitespace or a control character",
        })
    }
}

impl core::error::Error for ServerError {}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn text_round_trips() {
        for (text, name, address, weight) in [
            ("10.0.0.1:80=3", None, "10.0.0.1:80", 3),
            ("a@[::1]:80=1", Some("a"), "[::1]:80", 1),
            ("unix:/tmp/a=b=4294967295", None, "unix:/tmp/a=b", u32::MAX),
            ("n@unix:/tmp/@x=0", Some("n"), "unix:/tmp/@x", 0),
        ] {
            let server: Server = text.parse().expect(text);
            assert_eq!((server.name(), server.address()), (name, address), "{text}");
            assert_eq!(server.weight(), weight, "{text}");
            assert_eq!(server.to_string(), text);
        }
        assert_eq!("h".parse::<Server>(), Ok(Server::new("h")));
    }

    #[test]
    fn invalid_text_gives_a_specific_error() {
        for (text, error) in [
            ("", ServerError::NoAddress),
            ("=1", ServerError::NoAddress),
            ("a@", ServerError::NoAddress),
            ("a@=1", ServerError::NoAddress),
            ("@h:1", ServerError::NoName),
            ("h:1=", ServerError::Weight),
            ("h:1=+1", ServerError::Weight),
            ("h:1=-1", ServerError::Weight),
            ("h:1=1.5", ServerError::Weight),
            ("h:1=4294967296", ServerError::Weight),
            ("h h:1", ServerError::Blank),
            ("h:1=1\r", ServerError::Blank),
            ("h\0:1", ServerError::Blank),
            ("h\u{a0}:1", ServerError::Blank),
        ] {
            assert_eq!(text.parse::<Server>(), Err(error), "{text:?}");
        }
    }

    #[test]
    fn an_address_is_cut_at_its_port() {
        for (address, host, port) in [
            ("h:80", "h", Some("80")),
            ("h", "h", None),
            ("h:", "h", Some("")),
            ("h:8o", "h:8o", None),
            ("[::1]:80", "[::1]", Some("80")),
            ("[::1]", "[::1]", None),
        ] {
            assert_eq!(Server::new(address).host_and_port(), (host, port), "{address}");
        }
        assert_eq!(Server::new("UNIX:/a").unix_path(), Some("/a"));
        assert_eq!(Server::new("/a:1").unix_path(), Some("/a:1"));
        assert_eq!(Server::new("héé").unix_path(), None, "must not split a UTF-8 character");
        assert!(Server::new("::1:80").is_unbracketed_ipv6());
        assert!(
            !Server::new("[::1]:80").is_unbracketed_ipv6()
                && !Server::new("unix:/:a:1").is_unbracketed_ipv6()
        );
    }
}
