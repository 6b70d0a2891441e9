//! Adds two rules to the verifiers of rustls.
//!
//! A certificate of the CA file identifies its holder, as in Go. rustls refuses any CA as a leaf,
//! and `openssl req -x509` makes one. Whoever has its key could issue any certificate anyway.
//!
//! Exactly the certificates that the revocation lists name are rejected.
//! The check in rustls does not fit. It reads only the first list of each issuer. It also rejects
//! every certificate of a second authority with the same name, which exists during a key rotation.
//! List signatures are not verified here: the file is as trusted as the file of authorities.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertRevocationListError, CertificateError, DigitallySignedStruct, DistinguishedName, Error,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::num_bigint::BigUint;
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// A certificate verifier with those rules.
#[derive(Debug)]
pub(super) struct Verifier<V: ?Sized> {
    inner: Arc<V>,
    trusted: Vec<CertificateDer<'static>>,
    /// Revoked serial numbers by issuer name.
    revoked: HashMap<String, HashSet<BigUint>>,
}

impl<V: ?Sized> Verifier<V> {
    pub(super) fn new(
        inner: Arc<V>,
        trusted: Vec<CertificateDer<'static>>,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Result<Self, CertRevocationListError> {
        let mut revoked = HashMap::<_, HashSet<_>>::new();
        for list in lists {
            let (_, list) =
                parse_x509_crl(list).map_err(|_| CertRevocationListError::ParseError)?;
            let serials = list.iter_revoked_certificates().map(|entry| entry.serial().clone());
            revoked.entry(list.issuer().to_string()).or_default().extend(serials);
        }
        Ok(Self { inner, trusted, revoked })
    }

    /// Whether the CA file has `leaf` itself, and it is valid now and for this use.
    fn is_trusted_itself(
        &self,
        leaf: &CertificateDer<'_>,
        now: UnixTime,
        is_allowed: fn(&ExtendedKeyUsage<'_>) -> bool,
    ) -> bool {
        let is_valid = || {
            let (_, certificate) = parse_x509_certificate(leaf).ok()?;
            let now = ASN1Time::from_timestamp(now.as_secs().try_into().ok()?).ok()?;
            let usage = certificate.extended_key_usage().ok()?;
            let has_use = usage.is_none_or(|it| it.value.any || is_allowed(it.value));
            Some(certificate.validity().is_valid_at(now) && has_use)
        };
        self.trusted.iter().any(|it| it[..] == leaf[..]) && is_valid() == Some(true)
    }

    fn reject_revoked(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), CertificateError> {
        if self.revoked.is_empty() {
            return Ok(());
        }
        for der in std::iter::once(leaf).chain(intermediates) {
            let (_, certificate) =
                parse_x509_certificate(der).map_err(|_| CertificateError::BadEncoding)?;
            let serials = self.revoked.get(&certificate.issuer().to_string());
            if serials.is_some_and(|serials| serials.contains(&certificate.serial)) {
                return Err(CertificateError::Revoked);
            }
        }
        Ok(())
    }
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if !self.is_trusted_itself(leaf, now, |usage| usage.client_auth) {
            self.inner.verify_client_cert(leaf, intermediates, now)?;
        }
        self.reject_revoked(leaf, intermediates)?;
        Ok(ClientCertVerified::assertion())
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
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

impl<V: ServerCertVerifier> ServerCertVerifier for Verifier<V> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.is_trusted_itself(leaf, now, |usage| usage.server_auth) {
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        } else {
            self.inner.verify_server_cert(leaf, intermediates, name, ocsp, now)?;
        }
        self.reject_revoked(leaf, intermediates)?;
        Ok(ServerCertVerified::assertion())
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
