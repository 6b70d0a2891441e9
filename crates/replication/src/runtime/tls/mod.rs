//! TLS with automatic reloading of the files.
//!
//! Certificate renewal tools can replace the files while the node runs. Each connection keeps the
//! configuration that it started with.

mod names;
mod pem_files;
mod policy;
mod refusal;
mod reload;

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls_pki_types::{InvalidDnsNameError, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_util::either::Either;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

pub use names::AllowedNames;
pub use pem_files::{PemFiles, TlsError};
pub use policy::TlsPolicy;
pub use refusal::{explain, log_failed_handshake};
pub use reload::{FromPemFiles, PeerTls, ReloadingTls, expiry_warning};

/// A plain or TLS connection.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The paths of the PEM files for client or peer TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate chain to present, with the leaf certificate first.
    pub certificate: PathBuf,
    /// The private key, in PKCS#8, PKCS#1 or SEC1 format.
    pub key: PathBuf,
    /// The CA certificates that verify the other side. Without them, clients need no certificate.
    /// Peer TLS requires them.
    pub authorities: Option<PathBuf>,
    /// Certificate revocation lists (CRLs). Listed certificates are rejected.
    pub revoked: Option<PathBuf>,
}

impl TlsFiles {
    /// Reads the files.
    ///
    /// # Errors
    /// One is unreadable or invalid.
    pub fn check(&self) -> Result<(), TlsError> {
        PemFiles::read(self, &TlsPolicy::default())?.server_config(&[]).map(drop)
    }
}

/// Returns the name that the certificate of the node at `HOST:PORT` must have.
pub fn server_name(address: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']').to_owned().try_into()
}

/// Returns the common name of the other side's verified certificate, if it has one.
pub fn certificate_common_name(stream: &Stream) -> Option<String> {
    let Either::Right(stream) = stream else { return None };
    let (_, connection) = stream.get_ref();
    let first = connection.peer_certificates()?.first()?;
    let (_, certificate) = X509Certificate::from_der(first).ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Whether the other side's certificate allows server authentication, as every member's does. This
/// keeps clients of the same CA from acting as peers. A certificate without extended key usage
/// allows every use.
pub fn certificate_allows_server_auth(stream: &Stream) -> bool {
    let Either::Right(stream) = stream else { return true };
    let (_, connection) = stream.get_ref();
    let Some(first) = connection.peer_certificates().and_then(<[_]>::first) else { return false };
    let Ok((_, certificate)) = X509Certificate::from_der(first) else { return false };
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.server_auth || usage.value.any,
        Ok(None) => true,
        Err(_) => false,
    }
}

/// Returns the current Unix time in seconds.
pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |ttl| ttl.as_secs())
}
