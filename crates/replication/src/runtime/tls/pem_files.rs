//! Reads PEM files and builds rustls configurations from them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use althing_text::pem::{self, PemError};
use althing_tls::{Authorities, Verifier};
use rustls::client::danger::ServerCertVerifier;
use rustls::server::VerifierBuilderError;
use rustls::server::danger::ClientCertVerifier;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};

use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer as _;

use super::{TlsFiles, TlsPolicy, server_name};

/// An error from loading TLS files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {path}: {error}", path = path.display())]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        error: std::io::Error,
    },
    /// A file is not valid PEM or lacks the expected section.
    #[error("{path} contains no {expected} in PEM format{detail}", path = path.display())]
    NotPem {
        /// The path of the file.
        path: PathBuf,
        /// The expected kind of section, such as "private key".
        expected: &'static str,
        /// The parse error with a leading colon, or empty if the section is only missing.
        detail: String,
    },
    /// A certificate cannot be used as a trust anchor.
    #[error("{path} contains an invalid CA certificate: {error}",
            path = path.display())]
    Authority {
        /// The path of the CA file.
        path: PathBuf,
        /// The reason why rustls rejected the certificate.
        error: rustls::Error,
    },
    /// The certificate revocation list is invalid.
    #[error("{path} contains an invalid revocation list: {error}", path = path.display())]
    Revoked {
        /// The path of the revocation list.
        path: PathBuf,
        /// The parse error.
        error: VerifierBuilderError,
    },
    /// The certificate does not match the key, or their type is unsupported.
    #[error("{certificate} and {key} cannot be used together: {error}",
            certificate = certificate.display(), key = key.display())]
    Identity {
        /// The path of the certificate.
        certificate: PathBuf,
        /// The path of the key.
        key: PathBuf,
        /// The reason why rustls rejected the pair.
        error: rustls::Error,
    },
    /// Peer TLS has no CA file, so peers could not be authenticated.
    #[error("peer TLS requires a CA certificate")]
    NoAuthorities,
    /// The [`TlsPolicy`] excludes every supported cipher suite.
    #[error("the allowed TLS versions and cipher suites exclude every supported cipher suite")]
    NoCipherSuite,
}

/// The contents of the TLS files at one point in time.
#[derive(PartialEq, Eq)]
pub struct PemFiles {
    files: TlsFiles,
    policy: TlsPolicy,
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Option<Vec<u8>>,
    revoked: Option<Vec<u8>>,
}

impl PemFiles {
    pub fn read(files: &TlsFiles, policy: &TlsPolicy) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            authorities: files.authorities.as_deref().map(read).transpose()?,
            revoked: files.revoked.as_deref().map(read).transpose()?,
            files: files.clone(),
            policy: policy.clone(),
        })
    }

    /// Builds the server configuration. It requires client certificates if a CA file is set.
    pub fn server_config(&self, protocols: &[&[u8]]) -> Result<ServerConfig, TlsError> {
        let builder = ServerConfig::builder_with_provider(self.policy.crypto_provider()?);
        let builder = builder
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions");
        let builder = match self.authorities {
            Some(_) => builder.with_client_cert_verifier(self.verifier()?),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder
            .with_single_cert(self.chain()?, self.key()?)
            .map_err(|error| self.key_mismatch_error(error))?;
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        Ok(config)
    }

    /// Builds the configuration for dialing peers. It verifies the peer's name against the CAs, if
    /// there are any, and presents this node's certificate.
    pub fn peer_client_config(&self) -> Result<ClientConfig, TlsError> {
        let verifier = match self.authorities {
            Some(_) => self.verifier()?,
            None => Arc::new(Verifier::any_server()),
        };
        let builder = ClientConfig::builder_with_provider(self.policy.crypto_provider()?);
        let builder = builder
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions");
        builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.chain()?, self.key()?)
            .map_err(|error| self.key_mismatch_error(error))
    }

    /// Returns why a member with these CAs would refuse this certificate at `HOST:PORT`.
    pub fn peer_refusal(&self, address: &str) -> Result<Option<rustls::Error>, TlsError> {
        let chain = self.chain()?;
        let now = UnixTime::now();
        let (leaf, rest) = chain.split_first().expect("a file has a certificate");
        let verifier = self.verifier()?;
        let as_server = server_name(address)
            .map_err(|_| rustls::CertificateError::NotValidForName.into())
            .and_then(|name| verifier.verify_server_cert(leaf, rest, &name, &[], now));
        Ok(as_server.and_then(|_| verifier.verify_client_cert(leaf, rest, now)).err())
    }

    /// Returns the certificate's expiry in Unix seconds, or `None` if it cannot be parsed.
    pub fn not_after(&self) -> Option<i64> {
        let chain = self.chain().ok()?;
        let (_, certificate) = X509Certificate::from_der(chain.first()?).ok()?;
        Some(certificate.validity().not_after.timestamp())
    }

    fn chain(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        certificates(&self.certificate, &self.files.certificate)
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        pem::first_section(&self.key)
            .map_err(|error| not_pem_error(&self.files.key, "private key", error))
    }

    fn revocation_lists(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let (Some(pem), Some(path)) = (&self.revoked, &self.files.revoked) else {
            return Ok(Vec::new());
        };
        match parse_sections(pem, path, "certificate revocation list") {
            // etcd 3.7 reads only DER.
            Err(_) if x509_parser::parse_x509_crl(pem).is_ok() => Ok(vec![pem.clone().into()]),
            lists => lists,
        }
    }

    fn key_mismatch_error(&self, error: rustls::Error) -> TlsError {
        TlsError::Identity {
            certificate: self.files.certificate.clone(),
            key: self.files.key.clone(),
            error,
        }
    }

    fn verifier(&self) -> Result<Arc<Verifier>, TlsError> {
        let (Some(pem), Some(path)) = (&self.authorities, &self.files.authorities) else {
            return Err(TlsError::NoAuthorities);
        };
        let mut authorities = Authorities::new(certificates(pem, path)?)
            .map_err(|error| TlsError::Authority { path: path.to_owned(), error })?;
        for list in self.revocation_lists()? {
            let path = self.files.revoked.clone().unwrap_or_default();
            authorities
                .revoke(&list)
                .map_err(|error| TlsError::Revoked { path, error: error.into() })?;
        }
        Ok(Arc::new(Verifier::new(authorities)))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::Read { path: pem::redacted_path(path), error })
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_sections(pem, path, "certificate")
}

/// Parses all PEM sections of type `T`. Fails if there are none.
fn parse_sections<T: PemObject>(
    pem: &[u8],
    path: &Path,
    expected: &'static str,
) -> Result<Vec<T>, TlsError> {
    pem::sections(pem).map_err(|error| not_pem_error(path, expected, error))
}

fn not_pem_error(path: &Path, expected: &'static str, error: PemError) -> TlsError {
    let detail = match error {
        PemError::Missing => String::new(),
        error => format!(": {error}"),
    };
    TlsError::NotPem { path: path.to_owned(), expected, detail }
}
