//! Extracts tokens and certificate names from client requests.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use http::{Extensions, HeaderMap};
use tonic::Request;
use zeroize::Zeroizing;

/// The headers that can carry a token, in order of precedence. etcd's gateway passes a header with
/// the prefix `Grpc-Metadata-` on as gRPC metadata.
const TOKEN_HEADERS: [&str; 4] =
    ["token", "grpc-metadata-token", "authorization", "grpc-metadata-authorization"];

/// The common name of a verified client certificate, stored in the request extensions by the
/// listener. It authenticates the user of that name, unless the request also has a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateName(pub Arc<str>);

/// The IP address of the client, stored in the request extensions by the listener.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientAddress(pub(super) IpAddr);

/// The authentication data of a request.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) certificate: Option<CertificateName>,
    /// The client's IP address, if known. It is used for rate limiting and never for
    /// authentication.
    pub(super) address: Option<IpAddr>,
    /// Whether the request has the `hasleader` header.
    pub(super) requires_leader: bool,
}

impl Credentials {
    /// Reads the credentials of a gRPC request.
    pub(super) fn from_grpc<T>(request: &Request<T>) -> Self {
        Self::from_http(request.metadata().as_ref(), request.extensions())
    }

    /// Reads the credentials of a gRPC or gateway request. A token may have the prefix `Bearer`.
    pub(super) fn from_http(headers: &HeaderMap, extensions: &Extensions) -> Self {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let token = TOKEN_HEADERS.into_iter().find_map(header);
        let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token).trim());
        let token = token.filter(|token| !token.is_empty());
        Self {
            token: token.map(|token| Zeroizing::new(token.to_owned())),
            certificate: extensions.get().cloned(),
            address: extensions.get().map(|ClientAddress(address)| *address),
            requires_leader: super::require_leader::is_set(headers),
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(headers: &[(&'static str, &'static str)]) -> Option<String> {
        let mut request = Request::new(());
        for (name, value) in headers {
            request.metadata_mut().insert(*name, value.parse().expect("ASCII"));
        }
        Credentials::from_grpc(&request).token.map(|token| token.to_string())
    }

    #[test]
    fn a_token_is_found_where_etcds_clients_put_it() {
        assert_eq!(token(&[("token", "t"), ("authorization", "a")]).as_deref(), Some("t"));
        assert_eq!(token(&[("authorization", "a")]).as_deref(), Some("a"));
        assert_eq!(token(&[("authorization", "Bearer a")]).as_deref(), Some("a"));
        assert_eq!(token(&[("grpc-metadata-token", "t")]).as_deref(), Some("t"));
        assert_eq!(token(&[("grpc-metadata-authorization", "a")]).as_deref(), Some("a"));
        assert_eq!(token(&[("token", "")]), None);
        assert_eq!(token(&[]), None);
    }

    #[test]
    fn the_name_of_a_certificate_comes_from_the_listener_alone() {
        let mut request = Request::new(());
        request.metadata_mut().insert("certificatename", "root".parse().expect("ASCII"));
        assert_eq!(Credentials::from_grpc(&request).certificate, None);
        request.extensions_mut().insert(CertificateName("ann".into()));
        assert_eq!(
            Credentials::from_grpc(&request).certificate,
            Some(CertificateName("ann".into()))
        );
    }

    #[test]
    fn debug_output_omits_the_token() {
        let mut request = Request::new(());
        request.metadata_mut().insert("token", "secret".parse().expect("ASCII"));
        let credentials = Credentials::from_grpc(&request);
        assert!(!format!("{credentials:?}").contains("secret"));
    }
}
