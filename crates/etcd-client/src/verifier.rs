//! Accepts a server whose own certificate is in the CA file, as etcd's clients do.
//!
//! `openssl req -x509` makes a CA, which rustls refuses as a leaf. Whoever has its key could issue
//! any certificate anyway.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

#[derive(Debug)]
pub(crate) struct Verifier {
    inner: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Verifier {
    /// Returns `None` if the PEM text is malformed, or holds no certificate.
    pub(crate) fn new(authorities: &[u8]) -> Option<Self> {
        let trusted: Vec<_> =
            CertificateDer::pem_slice_iter(authorities).collect::<Result<_, _>>().ok()?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let provider = rustls::crypto::ring::default_provider().into();
        let inner =
            WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().ok()?;
        Some(Self { inner, trusted })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // rustls has no variant for this error. It checks the validity period first.
        let is_ca =
            |error: &Error| format!("{error:?}").contains("Other(OtherError(CaUsedAsEndEntity))");
        match self.inner.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            Err(error) if is_ca(&error) && self.trusted.iter().any(|it| it[..] == leaf[..]) => {
                verify_server_name(&leaf.try_into()?, name)
                    .map(|()| ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_self_signed_ca_needs_its_file_its_name_and_its_time() {
        let create = || {
            let mut certificate = CertificateParams::new(["etcd".into()]).expect("a valid name");
            certificate.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            certificate.not_after = date_time_ymd(2000, 1, 1);
            certificate.self_signed(&KeyPair::generate().expect("a key")).expect("it is signed")
        };
        let (own, other) = (create(), create());
        let verifier = Verifier::new(own.pem().as_bytes()).expect("it is PEM");
        for (leaf, name, year, is_valid) in [
            (&own, "etcd", 1990, true),
            (&other, "etcd", 1990, false),
            (&own, "other", 1990, false),
            (&own, "etcd", 2010, false),
        ] {
            let now = UnixTime::since_unix_epoch(Duration::from_hours((year - 1970) * 365 * 24));
            let name = name.try_into().expect("a valid name");
            let verdict = verifier.verify_server_cert(leaf.der(), &[], &name, &[], now);
            assert_eq!(verdict.is_ok(), is_valid, "{name:?} in {year}");
        }
    }
}
