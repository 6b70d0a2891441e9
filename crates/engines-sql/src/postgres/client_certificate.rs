//! `sslcert` and `sslkey`. Each connection reads them again, because they can last only hours.

use std::path::Path;
use std::sync::Arc;

use althing_engine_api::support::logging;
use althing_engine_api::support::pem;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

#[derive(Debug)]
pub(super) struct ClientCertificate {
    certificate: String,
    key: String,
}

impl ClientCertificate {
    /// Fails only for files that the URL names. Those of libpq's defaults can be meant for another
    /// server.
    pub(super) fn from_url(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let [certificate, key] =
            ["sslcert", "sslkey"].map(|option| url.take(option).filter(|it| !it.is_empty()));
        let is_named = certificate.is_some() || key.is_some();
        let home = std::env::var("HOME").unwrap_or_default();
        let default = |variable, end| {
            std::env::var(variable)
                .unwrap_or_else(|_| format!("{home}/.postgresql/postgresql.{end}"))
        };
        let files = Self {
            certificate: certificate.unwrap_or_else(|| default("PGSSLCERT", "crt")),
            key: key.unwrap_or_else(|| default("PGSSLKEY", "key")),
        };
        if is_named {
            files.read()?;
        }
        Ok(Path::new(&files.certificate).exists().then_some(files))
    }

    fn read(&self) -> Result<CertifiedKey, Error> {
        let invalid =
            |option| Error::new(ErrorKind::Input, format!("the `{option}` file is invalid"));
        let chain = pem::read(&self.certificate, "sslcert", pem::Section::Certificate)?;
        let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>();
        let key = pem::read(&self.key, "sslkey", pem::Section::Key)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok();
        let key =
            key.and_then(|key| althing_tls::provider().key_provider.load_private_key(key).ok());
        let hint = "use an RSA, ECDSA or Ed25519 key";
        let key = key.ok_or_else(|| invalid("sslkey").with_hint(hint))?;
        // The server checks the pair. rustls would refuse the X.509 version 1 of PostgreSQL's
        // manual.
        Ok(CertifiedKey::new(chain.map_err(|_| invalid("sslcert"))?, key))
    }
}

impl ResolvesClientCert for ClientCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let warn =
            |error: &Error| logging::warn!(%error, "connecting without a client certificate");
        self.read().inspect_err(warn).ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
