//! TLS settings, and the classification of TLS errors.

use std::error::Error as StdError;
use std::sync::Arc;

use althing_tls::{Authorities, Verifier};
use tonic::transport::{self, Certificate, ClientTlsConfig, Endpoint, Identity};

use crate::error::root_cause;

/// The TLS settings of a client, as PEM text. Not `Debug`, because it holds a private key.
pub struct Tls {
    /// The trusted CA certificates. `None` selects the system's roots.
    pub ca: Option<Vec<u8>>,
    /// The client certificate and its private key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// The parsed form of [`Tls`].
pub(crate) struct TlsConfig {
    config: ClientTlsConfig,
    verifier: Option<Arc<Verifier>>,
}

impl Tls {
    pub(crate) fn into_config(self) -> TlsConfig {
        let authorities = self.ca.as_deref().and_then(Authorities::from_bundle);
        let verifier = authorities.map(Verifier::new).map(Arc::new);
        let config = match self.ca {
            Some(_) if verifier.is_some() => ClientTlsConfig::new(),
            // tonic reports what is wrong with the file.
            Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        let config = match self.identity {
            Some((certificate, key)) => config.identity(Identity::from_pem(certificate, key)),
            None => config,
        };
        TlsConfig { config, verifier }
    }
}

impl TlsConfig {
    pub(crate) fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, transport::Error> {
        match self.verifier.clone() {
            Some(verifier) => endpoint.tls_config_with_verifier(self.config.clone(), verifier),
            None => endpoint.tls_config(self.config.clone()),
        }
    }
}

/// Why a TLS handshake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFault {
    /// No trusted CA signed the server's certificate.
    UnknownIssuer,
    /// The server's certificate is for another host name or address.
    WrongName,
    /// The server's certificate is invalid for another reason, such as expiry.
    InvalidServerCertificate,
    /// The server requires a client certificate.
    ClientCertificateRequired,
    /// The server rejected the client certificate. Some servers report a missing one like this.
    ClientCertificateRejected,
    /// The server does not use TLS.
    PlaintextServer,
}

/// Substrings of rustls errors. The first match wins.
const RUSTLS_ERROR_PATTERNS: [(&str, TlsFault); 10] = [
    ("UnknownIssuer", TlsFault::UnknownIssuer),
    ("BadSignature", TlsFault::UnknownIssuer),
    ("NotValidForName", TlsFault::WrongName),
    ("not valid for name", TlsFault::WrongName),
    ("invalid peer certificate", TlsFault::InvalidServerCertificate),
    ("alert: CertificateRequired", TlsFault::ClientCertificateRequired),
    ("alert: Certificate", TlsFault::ClientCertificateRejected),
    ("alert: BadCertificate", TlsFault::ClientCertificateRejected),
    ("alert: UnknownCA", TlsFault::ClientCertificateRejected),
    ("InvalidContentType", TlsFault::PlaintextServer),
];

impl TlsFault {
    /// Classifies an error by the text of its root cause, because h2 passes on only that text.
    pub fn of(error: &dyn StdError) -> Option<Self> {
        let cause = root_cause(error);
        RUSTLS_ERROR_PATTERNS
            .iter()
            .find(|(pattern, _)| cause.contains(pattern))
            .map(|(_, fault)| *fault)
    }

    /// Returns whether the server rejected the client. Under TLS 1.3 that alert arrives after the
    /// connection is established, but the server has not read any request.
    pub(crate) const fn is_client_rejected(self) -> bool {
        matches!(self, Self::ClientCertificateRequired | Self::ClientCertificateRejected)
    }
}
