//! Decides whether the other side of a connection is who it should be.

use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::{Authorities, provider};

/// Checks a certificate, and that the other side has its key. Only [`Verifier::new`] admits
/// clients.
#[derive(Debug)]
pub struct Verifier {
    rule: Rule,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum Rule {
    Full(Authorities),
    AnyName(Authorities),
    Pinned([u8; 32]),
    AnyServer,
}

impl Verifier {
    /// Accepts a certificate of these authorities. That of a server must have the server's name.
    pub fn new(authorities: Authorities) -> Self {
        Self::with(Rule::Full(authorities))
    }

    /// Accepts a server with a certificate of these authorities, under any name.
    pub fn any_name(authorities: Authorities) -> Self {
        Self::with(Rule::AnyName(authorities))
    }

    /// Accepts the server whose certificate has this SHA-256 digest.
    pub fn pinned(fingerprint: [u8; 32]) -> Self {
        Self::with(Rule::Pinned(fingerprint))
    }

    /// Accepts every server, for a user who asks only for encryption.
    pub fn any_server() -> Self {
        Self::with(Rule::AnyServer)
    }

    fn with(rule: Rule) -> Self {
        Self { rule, algorithms: provider().signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.rule {
            Rule::Full(authorities) => {
                authorities.verify_server(leaf, intermediates, now)?;
                verify_server_name(&leaf.try_into()?, name)?;
            }
            Rule::AnyName(authorities) => authorities.verify_server(leaf, intermediates, now)?,
            Rule::Pinned(fingerprint) if digest(&SHA256, leaf).as_ref() == fingerprint => {}
            Rule::Pinned(_) => {
                return Err(Error::General("another program has that address".into()));
            }
            Rule::AnyServer => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Rule::Full(authorities) = &self.rule else {
            return Err(CertificateError::UnknownIssuer.into());
        };
        authorities.verify_client(leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.rule {
            Rule::Full(authorities) => authorities.subjects(),
            _ => &[],
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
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
        let own = create();
        let other = create();
        let authorities = Authorities::from_bundle(own.pem().as_bytes()).expect("it is PEM");
        let verifier = Verifier::new(authorities);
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
