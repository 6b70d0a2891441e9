//! The per-member metadata in the configuration, and validation of peer URLs.

use std::sync::Arc;

use althing_core::Configuration;
use althing_core::codec::{DecodeError, Reader, Writer};

/// The metadata that the configuration stores for a member, mainly its peer URLs.
///
/// A cluster is bootstrapped with empty metadata, and each node uses the addresses from its
/// settings. The first membership change writes the leader's addresses to the log, because a new
/// member has no other source. From then on, the log takes precedence.
///
/// What a member publishes about itself is in the application's state instead. It can update that
/// at every start, which must not require a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// The name in the initial cluster. It is empty for members that were added later.
    pub name: String,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// Whether the leader promotes this learner automatically once it has caught up.
    pub auto_promote: bool,
}

impl MemberInfo {
    const VERSION: u8 = 1;
    /// Maximum number of peer URLs per member.
    pub const URLS_MAX: usize = 8;
    /// Maximum size of a URL or name in bytes.
    pub const STRING_SIZE_MAX: usize = 300;

    /// Encodes the metadata for the configuration.
    ///
    /// # Panics
    /// Panics if the encoding exceeds the size limit.
    pub fn encode(&self) -> Arc<[u8]> {
        let mut bytes = vec![Self::VERSION];
        let mut writer = Writer(&mut bytes);
        writer.bytes(self.name.as_bytes());
        writer.bool(self.auto_promote);
        encode_strings(&self.peer_urls, &mut writer);
        assert!(bytes.len() <= Configuration::METADATA_SIZE_MAX, "a card of {} bytes", bytes.len());
        bytes.into()
    }

    /// Decodes the metadata. Returns `None` for the empty metadata of an initial member.
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have an unknown version.
    pub fn decode(bytes: &[u8]) -> Result<Option<Self>, DecodeError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let mut reader = Reader::new(bytes);
        let version = reader.u8()?;
        if version != Self::VERSION {
            return Err(DecodeError::UnknownTag { what: "member info version", tag: version });
        }

        let name = reader.string(Self::STRING_SIZE_MAX)?;
        let auto_promote = reader.bool()?;
        let peer_urls = decode_strings(&mut reader)?;
        reader.finish()?;
        Ok(Some(Self { name, peer_urls, auto_promote }))
    }

    /// Returns the peer URLs as `host:port` addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.peer_urls.iter().map(|url| address(url).to_owned()).collect()
    }
}

/// Returns the `host:port` part of a URL.
pub fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

/// Whether `url` consists of exactly `http` or `https`, a host and a port.
pub fn is_peer_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let Some((host, port)) = rest.rsplit_once(':') else { return false };
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_host = !host.is_empty()
        && (is_bracketed || !host.contains(':'))
        && !host.contains(|c: char| c.is_whitespace() || matches!(c, '/' | '@' | ',' | '='));
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    matches!(scheme, "http" | "https")
        && is_host
        && is_port
        && url.len() <= MemberInfo::STRING_SIZE_MAX
}

/// Encodes a short list of strings.
pub(crate) fn encode_strings(texts: &[String], writer: &mut Writer<'_>) {
    writer.u8(u8::try_from(texts.len()).expect("the list is short"));
    for text in texts {
        writer.bytes(text.as_bytes());
    }
}

/// Decodes a short list of strings.
///
/// # Errors
/// Fails if the list or one of its strings exceeds the limits for peer URLs.
pub(crate) fn decode_strings(reader: &mut Reader<'_>) -> Result<Vec<String>, DecodeError> {
    let length = usize::from(reader.u8()?);
    if length > MemberInfo::URLS_MAX {
        return Err(DecodeError::TooLong { length, max: MemberInfo::URLS_MAX });
    }
    (0..length).map(|_| reader.string(MemberInfo::STRING_SIZE_MAX)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_info_round_trips_up_to_the_size_limit() {
        let long = "x".repeat(MemberInfo::STRING_SIZE_MAX);
        let member_infos = [
            MemberInfo::default(),
            MemberInfo {
                name: "n1".to_owned(),
                peer_urls: vec!["http://a:1".to_owned(), "https://b:2/".to_owned()],
                auto_promote: true,
            },
            MemberInfo {
                name: long.clone(),
                peer_urls: vec![long; MemberInfo::URLS_MAX],
                auto_promote: false,
            },
        ];
        for info in member_infos {
            let bytes = info.encode();
            assert_eq!(MemberInfo::decode(&bytes), Ok(Some(info)));
            for cut in 1..bytes.len() {
                assert!(MemberInfo::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
        assert_eq!(MemberInfo::decode(&[]), Ok(None), "an initial member");
        assert!(MemberInfo::decode(&[2]).is_err(), "a newer version");
    }

    #[test]
    fn peer_urls_need_a_scheme_a_host_and_a_port() {
        for url in ["http://a:1", "https://10.0.0.1:2380/", "http://[::1]:1"] {
            assert!(is_peer_url(url), "{url}");
        }
        for url in [
            "",
            "a:1",
            "http://a",
            "http://a:0",
            "http://:1",
            "ftp://a:1",
            "http://a:1/b",
            "http://::1:1",
        ] {
            assert!(!is_peer_url(url), "{url}");
        }
        assert!(!is_peer_url(&format!("http://{}:1", "x".repeat(MemberInfo::STRING_SIZE_MAX))));
    }

    #[test]
    fn the_address_is_extracted_from_a_url() {
        for url in ["http://a:1", "https://a:1/", "a:1"] {
            assert_eq!(address(url), "a:1");
        }
    }
}
