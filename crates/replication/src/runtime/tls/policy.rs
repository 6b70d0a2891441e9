//! Restrictions on TLS versions and cipher suites, and on the use of client certificates.

use std::sync::Arc;

use rustls::SupportedCipherSuite;
use rustls::crypto::CryptoProvider;

use super::TlsError;

/// Restrictions for client and peer connections. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsPolicy {
    /// Rejects TLS 1.2.
    pub disables_tls12: bool,
    /// Rejects TLS 1.3.
    pub disables_tls13: bool,
    /// The IANA names of the allowed TLS 1.2 cipher suites. An empty list allows all that are
    /// supported. Names of unsupported suites have no effect.
    pub tls12_cipher_suites: Vec<String>,
    /// A client certificate only admits the connection. Its common name is not a user name.
    pub ignores_common_names: bool,
}

impl TlsPolicy {
    /// Returns a provider with the allowed suites. rustls disables a version that has none.
    pub(super) fn crypto_provider(&self) -> Result<Arc<CryptoProvider>, TlsError> {
        let mut provider = Arc::unwrap_or_clone(althing_tls::provider());
        provider.cipher_suites.retain(|suite| self.allows(*suite));
        if provider.cipher_suites.is_empty() {
            return Err(TlsError::NoCipherSuite);
        }
        Ok(Arc::new(provider))
    }

    fn allows(&self, suite: SupportedCipherSuite) -> bool {
        if suite.tls13().is_some() {
            return !self.disables_tls13;
        }
        let listed = &self.tls12_cipher_suites;
        let is_listed = listed.iter().any(|name| suite.suite().as_str() == Some(name.as_str()));
        !self.disables_tls12 && (listed.is_empty() || is_listed)
    }
}
