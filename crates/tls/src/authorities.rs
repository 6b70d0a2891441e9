//! The contents of a CA file and its revocation lists. They add two rules to those of rustls.
//!
//! A certificate of the CA file identifies its holder, as in Go and libpq. rustls refuses any CA as
//! a leaf, and `openssl req -x509` makes one. Whoever has its key could issue any certificate.
//!
//! Exactly the certificates that the revocation lists name are rejected.
//! The check in rustls does not fit. It reads only the first list of each issuer. It also rejects
//! every certificate of a second authority with the same name, which exists during a key rotation.
//! List signatures are not verified here: the file is as trusted as the file of authorities.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertRevocationListError, CertificateError, DistinguishedName, Error, RootCertStore};
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::num_bigint::BigUint;
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::provider;

/// The authorities whose certificates are accepted.
#[derive(Debug)]
pub struct Authorities {
    trusted: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    /// Revoked serial numbers by issuer name.
    revoked: HashMap<String, HashSet<BigUint>>,
}

impl Authorities {
    /// Trusts these certificates.
    ///
    /// # Errors
    /// There is none, or one cannot be parsed.
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            roots.add(certificate.clone())?;
        }
        Self::with_roots(trusted, roots).ok_or(Error::NoCertificatesPresented)
    }

    /// Trusts those certificates of a bundle that can be parsed. Returns `None` if there is none,
    /// or the PEM text is malformed.
    pub fn from_bundle(pem: &[u8]) -> Option<Self> {
        let trusted: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().ok()?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self::with_roots(trusted, roots)
    }

    /// Rejects the certificates that `list` names.
    ///
    /// # Errors
    /// The list cannot be parsed.
    pub fn revoke(
        &mut self,
        list: &CertificateRevocationListDer<'_>,
    ) -> Result<(), CertRevocationListError> {
        let (_, list) = parse_x509_crl(list).map_err(|_| CertRevocationListError::ParseError)?;
        let serials = list.iter_revoked_certificates().map(|entry| entry.serial().clone());
        self.revoked.entry(list.issuer().to_string()).or_default().extend(serials);
        Ok(())
    }

    pub(crate) fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if !self.is_trusted_itself(leaf, now, |usage| usage.server_auth) {
            verify_server_cert_signed_by_trust_anchor(
                &leaf.try_into()?,
                &self.roots,
                intermediates,
                now,
                provider().signature_verification_algorithms.all,
            )?;
        }
        Ok(self.reject_revoked(leaf, intermediates)?)
    }

    pub(crate) fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if !self.is_trusted_itself(leaf, now, |usage| usage.client_auth) {
            self.clients.verify_client_cert(leaf, intermediates, now)?;
        }
        Ok(self.reject_revoked(leaf, intermediates)?)
    }

    pub(crate) fn subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn with_roots(trusted: Vec<CertificateDer<'static>>, roots: RootCertStore) -> Option<Self> {
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        Some(Self { trusted, roots, clients: clients.build().ok()?, revoked: HashMap::new() })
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
