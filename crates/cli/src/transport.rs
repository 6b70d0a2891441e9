//! Reads the TLS files of a command, and builds its connector.

use std::path::{Path, PathBuf};

use althing::resolver::Store;
use althing::{EngineUrl, Host};
use althing_etcd_client::{Connector, Tls, User};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::failure::Failure;
use crate::input;

pub(crate) use althing_etcd_client::Channel;

/// The TLS settings and the user for all connections of one command.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) connector: Connector,
    /// The TLS files, each with the name of its option in an engine URL.
    files: Vec<(&'static str, PathBuf)>,
}

impl Transport {
    /// Reads and validates the TLS files of a cluster.
    pub(crate) fn new(store: &Store) -> Result<Self, Failure> {
        let file = |option| store.option(option).map(PathBuf::from);
        let authorities = file("cacert");
        let certificate = file("cert");
        let key = file("key");
        let files = [("cacert", &authorities), ("cert", &certificate), ("key", &key)];
        let files = files.into_iter().filter_map(|(name, file)| Some((name, file.clone()?)));
        let files = files.collect();
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => {
                let certificate = read_pem_file::<CertificateDer<'_>>(&certificate, "--cert")?;
                let key = read_pem_file::<PrivateKeyDer<'_>>(&key, "--key")?;
                Some((certificate, key))
            }
            (None, None) => None,
            (certificate, _) => {
                let missing = if certificate.is_some() { "--key" } else { "--cert" };
                return Err(Failure::usage(format!("{missing} is missing"))
                    .cause("a client certificate needs both --cert and --key"));
            }
        };
        let ca = authorities.map(|path| read_pem_file::<CertificateDer<'_>>(&path, "--cacert"));
        let ca = ca.transpose()?;
        let (name, password) = store.login();
        let password = password.unwrap_or_default().to_owned().into();
        let user = name.map(|name| User { name: name.to_owned(), password });
        let uses_tls = store.scheme() == "etcds" || identity.is_some() || ca.is_some();
        let connector = Connector::new(uses_tls.then_some(Tls { ca, identity }), user);
        Ok(Self { connector, files })
    }

    /// Returns the library's engine URL for `servers`, with the same TLS files and user.
    pub(crate) fn engine_url(&self, servers: Vec<Host>) -> EngineUrl {
        let scheme = if self.connector.uses_tls() { "etcds" } else { "etcd" };
        let mut url = EngineUrl::new(scheme, servers);
        for (option, file) in &self.files {
            url = url.with(option, file.to_string_lossy());
        }
        match self.connector.user() {
            Some(user) => url.with_login(user.name.as_str(), user.password.as_str()),
            None => url,
        }
    }
}

/// Reads a file that must have a section of type `T`.
fn read_pem_file<T: PemObject>(path: &Path, flag: &str) -> Result<Vec<u8>, Failure> {
    let file = input::read_pem(path).map(String::into_bytes).map_err(|error| {
        Failure::usage(format!("cannot read {} of {flag}", path.display())).cause(error)
    })?;
    althing_text::pem::sections::<T>(&file).map_err(|error| {
        let expected = if flag == "--key" { "private key" } else { "certificate" };
        Failure::usage(format!("the file of {flag} holds no {expected} in PEM")).cause(error)
    })?;
    Ok(file)
}
