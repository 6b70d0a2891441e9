//! The TLS options of a URL. Each connection reads their files, because certificates are renewed.

use althing_engine_api::support::pem;
use althing_engine_api::{EngineUrl, Error};
use redis::{ClientTlsConfig, TlsCertificates};

use super::access::input_error;

pub(super) struct Tls {
    files: Files,
    /// What the files had at the start.
    first: TlsCertificates,
    pub(super) trusts_any_server: bool,
}

struct Files {
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

impl Tls {
    /// Returns `None` if the scheme has no TLS.
    pub(super) fn from_url(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let product = if url.scheme().starts_with("valkey") { "valkey" } else { "redis" };
        let uses_tls = url.scheme()[product.len()..].starts_with('s');
        let mut path = |option| match url.take(option) {
            Some(_) if !uses_tls => {
                let scheme = url.scheme().replacen(product, &format!("{product}s"), 1);
                Err(input_error(&format!("the option `{option}` requires a `{scheme}:` URL")))
            }
            path => Ok(path),
        };
        let files = Files { ca: path("ca")?, cert: path("cert")?, key: path("key")? };
        if !uses_tls {
            return Ok(None);
        }
        althing_tls::ensure_default_provider();
        let first = files.read()?;
        // A CA that somebody has named is never ignored.
        let trusts_any_server = take_trust(url)? && files.ca.is_none();
        Ok(Some(Self { files, first, trusts_any_server }))
    }

    /// A file can be missing for a moment, or be a pipe that is empty by now.
    pub(super) fn certificates(&self) -> TlsCertificates {
        self.files.read().unwrap_or_else(|_| self.first.clone())
    }
}

impl Files {
    fn read(&self) -> Result<TlsCertificates, Error> {
        let read = |path: &Option<String>, option, section| {
            path.as_ref().map(|path| pem::read(path, option, section).map(Vec::from)).transpose()
        };
        let root_cert = read(&self.ca, "ca", pem::Section::Certificate)?;
        let cert = read(&self.cert, "cert", pem::Section::Certificate)?;
        let client_tls = match (cert, read(&self.key, "key", pem::Section::Key)?) {
            (Some(client_cert), Some(client_key)) => {
                Some(ClientTlsConfig { client_cert, client_key })
            }
            (None, None) => None,
            _ => return Err(input_error("the URL needs both `cert` and `key`")),
        };
        Ok(TlsCertificates { client_tls, root_cert })
    }
}

/// Returns whether the URL turns the check of certificates off, in the words of redis-py.
fn take_trust(url: &mut EngineUrl) -> Result<bool, Error> {
    let Some(value) = url.take("ssl_cert_reqs") else { return Ok(false) };
    match value.to_ascii_lowercase().trim_start_matches("cert_") {
        "none" => Ok(true),
        "optional" | "required" => Ok(false),
        _ => Err(input_error("the option `ssl_cert_reqs` takes `required` or `none`")),
    }
}
