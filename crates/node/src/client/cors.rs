//! Decides which web pages may call the client API (cross-origin resource sharing).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use tonic::body::Body;

/// The browser origins that may call the client API. The default allows none, because any page
/// could otherwise write to a store on its visitor's machine.
///
/// The text form is a comma-separated list like `https://a.example,http://localhost:3000`.
/// The entry `*` allows every origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedOrigins(Arc<[String]>);

/// A list entry is not an origin. The error omits the entry, because a URL can contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {position} is not an origin; write SCHEME://HOST, SCHEME://HOST:PORT or *")]
pub struct OriginError {
    position: usize,
}

impl AllowedOrigins {
    /// Returns the `Origin` of a request if it is allowed.
    pub(super) fn request_origin_if_allowed(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(header::ORIGIN)?;
        self.0.iter().any(|allowed| allowed == "*" || allowed == origin).then(|| origin.clone())
    }
}

impl FromStr for AllowedOrigins {
    type Err = OriginError;

    fn from_str(list: &str) -> Result<Self, OriginError> {
        let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let parse = |(entry, position)| normalize(entry).ok_or(OriginError { position });
        entries.zip(1..).map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for AllowedOrigins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(","))
    }
}

/// Responds to the preflight request of an allowed origin.
pub(super) fn preflight_response(request: &HeaderMap) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST"));
    if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    response
}

/// Lets pages from `origin` read the response.
pub(super) fn add_allow_origin_header(
    origin: HeaderValue,
    mut response: Response<Body>,
) -> Response<Body> {
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.headers_mut().append(header::VARY, header::ORIGIN.into());
    response
}

/// Returns the origin as browsers send it: in lower case, without a path or a default port.
fn normalize(entry: &str) -> Option<String> {
    if entry == "*" {
        return Some(entry.to_owned());
    }
    let uri: Uri = entry.to_ascii_lowercase().parse().ok()?;
    let scheme = uri.scheme_str()?;
    let host = uri.host()?;
    if uri.path() != "/" || host.is_empty() || entry.contains(['@', '*', '?', '#']) {
        return None;
    }
    match (scheme, uri.port_u16()) {
        (_, None) if uri.authority()? != host => None,
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => Some(format!("{scheme}://{host}")),
        (_, Some(port)) => Some(format!("{scheme}://{host}:{port}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized_or_rejected() {
        let origins = " HTTPS://A.example:443/ , http://[::1]:3000,*,".parse::<AllowedOrigins>();
        assert_eq!(origins.expect("valid").to_string(), "https://a.example,http://[::1]:3000,*");
        for entry in ["a.example", "null", "http://a/b", "http://*.a", "http://u:p@a", "http://a:x"]
        {
            assert!(entry.parse::<AllowedOrigins>().is_err(), "{entry}");
        }
    }
}
