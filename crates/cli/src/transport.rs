//! Reads the TLS flags and files of a command, and builds its connector.

use std::path::{Path, PathBuf};

use althing::{EngineUrl, Host};
use althing_etcd_client::{Connector, Tls};
use clap::Args;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::credentials::Credentials;
use crate::failure::Failure;
use crate::input;

pub(crate) use althing_etcd_client::Channel;

/// The global TLS flags.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct TlsArguments {
    /// Use TLS and trust the CA certificates in this file
    #[arg(
        id = "global-cacert",
        long = "cacert",
        global = true,
        value_name = "FILE",
        help_heading = "Global options"
    )]
    authorities: Option<PathBuf>,
    /// The TLS client certificate
    #[arg(
        id = "global-cert",
        long = "cert",
        global = true,
        value_name = "FILE",
        help_heading = "Global options"
    )]
    certificate: Option<PathBuf>,
    /// The private key of --cert
    #[arg(
        id = "global-key",
        long = "key",
        global = true,
        value_name = "FILE",
        help_heading = "Global options"
    )]
    key: Option<PathBuf>,
}

impl TlsArguments {
    /// Returns whether `--key` lacks its certificate, so that it cannot mean a private key.
    pub(crate) fn has_lone_key(&self) -> bool {
        self.key.is_some() && self.certificate.is_none() && env_path("CERT").is_none()
    }
}

/// The TLS settings and the user for all connections of one command.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub(crate) connector: Connector,
    /// The TLS files, each with the name of its option in an engine URL.
    files: Vec<(&'static str, PathBuf)>,
}

impl Transport {
    /// Reads and validates the TLS files. Uses TLS if there are any, or if the endpoints have
    /// `https://` (`is_secure`).
    pub(crate) fn new(
        arguments: &TlsArguments,
        credentials: Credentials,
        is_secure: bool,
    ) -> Result<Self, Failure> {
        let authorities = arguments.authorities.clone().or_else(|| env_path("CACERT"));
        let certificate = arguments.certificate.clone().or_else(|| env_path("CERT"));
        let key = arguments.key.clone().or_else(|| env_path("KEY"));
        let files = [("cacert", &authorities), ("cert", &certificate), ("key", &key)];
        let files = files.into_iter().filter_map(|(name, file)| Some((name, file.clone()?)));
        let files = files.collect();
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => {
                let (certificate, key) =
                    (read_pem_file(&certificate, "--cert")?, read_pem_file(&key, "--key")?);
                require_pem(PrivateKeyDer::from_pem_slice(&key).is_ok(), "--key", "private key")
                    .map_err(|failure| {
                        failure.cause(private_key_problem(&String::from_utf8_lossy(&key)))
                    })?;
                require_pem(is_certificate(&certificate), "--cert", "certificate")?;
                Some((certificate, key))
            }
            (None, None) => None,
            (certificate, _) => {
                let missing = if certificate.is_some() { "--key" } else { "--cert" };
                return Err(Failure::usage(format!("{missing} is missing"))
                    .cause("a client certificate needs both --cert and --key"));
            }
        };
        let ca = authorities.map(|path| read_pem_file(&path, "--cacert")).transpose()?;
        require_pem(ca.as_deref().is_none_or(is_certificate), "--cacert", "certificate")?;
        let uses_tls = is_secure || identity.is_some() || ca.is_some();
        let connector = Connector::new(uses_tls.then_some(Tls { ca, identity }), credentials.0);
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

/// Explains why a private key cannot be parsed. The parser's error is not shown, because it may
/// quote the key.
pub(crate) fn private_key_problem(pem: &str) -> &'static str {
    if pem.contains("ENCRYPTED") {
        "the key is encrypted; decrypt it with `openssl pkey`"
    } else if pem.contains("PRIVATE KEY") && pem.trim().lines().count() == 1 {
        "the key is on one line; restore its line ends"
    } else {
        "the key is missing, damaged or of an unsupported type; check it with `openssl pkey`"
    }
}

fn env_path(name: &str) -> Option<PathBuf> {
    let find = |prefix| {
        let value = std::env::var_os(format!("{prefix}_{name}"))?;
        let path = value.to_str().map_or(&*value, |text| input::trim(text).as_ref());
        (!path.is_empty()).then(|| PathBuf::from(path))
    };
    find("ALTHING").or_else(|| find("ETCDCTL"))
}

fn read_pem_file(path: &Path, flag: &str) -> Result<Vec<u8>, Failure> {
    input::read_pem(path).map(String::into_bytes).map_err(|error| {
        Failure::usage(format!("cannot read {} of {flag}", path.display())).cause(error)
    })
}

fn is_certificate(pem: &[u8]) -> bool {
    CertificateDer::pem_slice_iter(pem).next().is_some_and(|first| first.is_ok())
}

fn require_pem(is_valid: bool, flag: &str, expected: &str) -> Result<(), Failure> {
    if is_valid {
        return Ok(());
    }
    Err(Failure::usage(format!("the file of {flag} holds no {expected} in PEM")))
}
