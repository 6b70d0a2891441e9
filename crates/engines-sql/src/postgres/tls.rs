//! TLS for PostgreSQL: `sslmode` and `sslrootcert`, with libpq's semantics.

use std::path::Path;
use std::sync::Arc;

use althing_engine_api::EngineUrl;
use althing_engine_api::support::logging;
use althing_engine_api::support::pem;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_tls::{Authorities, Verifier};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{CertificateError, ClientConfig};
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Connection, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::client_certificate::ClientCertificate;
use super::errors;

/// Usual paths of the system's CA bundle.
const SYSTEM_CA_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// libpq's variables for checks that the driver lacks, each with the values that ask for nothing.
const UNSUPPORTED_VARIABLES: [(&str, &[&str]); 2] =
    [("PGGSSENCMODE", &["disable", "prefer"]), ("PGREQUIREAUTH", &[])];

pub(super) type Stream = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;

/// The TLS settings of a URL.
pub(super) struct Tls {
    mode: Mode,
    connector: Mutex<MakeRustlsConnect>,
    /// It still has the options, so that their files can be read again.
    url: EngineUrl,
    pub(super) has_certificate: bool,
}

/// The values of `sslmode`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl Tls {
    /// Removes the TLS options from a URL and parses them. libpq's environment variables supply the
    /// defaults.
    pub(super) fn from_url(url: &mut EngineUrl, configs: &[Config]) -> Result<Self, Error> {
        refuse_unsupported_variables()?;
        let whole_url = url.clone();
        let mut setting = |option, variable| {
            let value = url.take(option).or_else(|| std::env::var(variable).ok())?;
            Some(value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let file = setting("sslrootcert", "PGSSLROOTCERT");
        let lists = setting("sslcrl", "PGSSLCRL");
        let list_folder = setting("sslcrldir", "PGSSLCRLDIR");
        let version_min = setting("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION");
        let is_system = file.as_deref() == Some("system");
        let default = match std::env::var("PGREQUIRESSL") {
            _ if is_system => Mode::VerifyFull,
            Ok(value) if value.starts_with('1') => Mode::Require,
            _ => Mode::Prefer,
        };
        let mut mode =
            setting("sslmode", "PGSSLMODE").as_deref().map_or(Ok(default), Mode::parse)?;
        if is_system && mode != Mode::VerifyFull {
            let message = "`sslrootcert=system` needs `sslmode=verify-full`";
            let hint = "public authorities sign for any host, so the host name must be verified";
            return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        }
        let is_socket = |config: &Config| {
            config.get_hostaddrs().is_empty() && matches!(config.get_hosts(), [Host::Unix(_)])
        };
        if configs.iter().all(is_socket) {
            mode = Mode::Disable;
        }
        let roots = root_certificate_file(mode, file)?;
        // A default file that vanishes must not end the verification.
        let whole_url = match &roots {
            Some(file) if !is_system => whole_url.with("sslrootcert", file),
            _ => whole_url,
        };
        let mut authorities = roots.map(read_roots).transpose()?;
        if let Some(authorities) = &mut authorities {
            revoke(authorities, lists, list_folder)?;
        }
        let verifier = match authorities {
            Some(authorities) if mode == Mode::VerifyFull => Verifier::new(authorities),
            Some(authorities) => Verifier::any_name(authorities),
            None => Verifier::any_server(),
        };
        let versions = match version_min.unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "tlsv1" | "tlsv1.1" | "tlsv1.2" => rustls::DEFAULT_VERSIONS,
            "tlsv1.3" => &[&rustls::version::TLS13],
            _ => {
                let message = "invalid value for `ssl_min_protocol_version`";
                return Err(
                    Error::new(ErrorKind::Input, message).with_hint("use TLSv1.2 or TLSv1.3")
                );
            }
        };
        let mut client = ClientConfig::builder_with_provider(althing_tls::provider())
            .with_protocol_versions(versions)
            .map_err(|error| Error::new(ErrorKind::Input, "cannot set up TLS").with_source(error))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // The server requires this with `sslnegotiation=direct`.
        client.alpn_protocols = vec![b"postgresql".to_vec()];
        let certificate = ClientCertificate::from_url(url)?;
        let has_certificate = certificate.is_some();
        if let Some(certificate) = certificate {
            client.client_auth_cert_resolver = Arc::new(certificate);
        }
        let connector = Mutex::new(MakeRustlsConnect::new(client));
        Ok(Self { mode, connector, url: whole_url, has_certificate })
    }

    /// Connects. `allow` and `prefer` try the other transport if the first one is rejected.
    pub(super) async fn connect(
        &self,
        mut config: Config,
    ) -> Result<(Client, Connection<Socket, Stream>), tokio_postgres::Error> {
        let (first, second) = match self.mode {
            Mode::Disable => (SslMode::Disable, None),
            Mode::Allow => (SslMode::Disable, Some(SslMode::Require)),
            Mode::Prefer => (SslMode::Prefer, Some(SslMode::Disable)),
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => (SslMode::Require, None),
        };
        let error = match self.attempt(config.ssl_mode(first)).await {
            Ok(connected) => return Ok(connected),
            Err(error) => error,
        };
        // rustls rejects certificates that libpq accepts. Those must not cause a downgrade.
        let is_untrusted =
            errors::certificate_error(&error) == Some(&CertificateError::UnknownIssuer);
        let Some(second) = second.filter(|_| is_rejected_by_hba(&error) || is_untrusted) else {
            return Err(error);
        };
        if is_untrusted {
            logging::warn!("PostgreSQL's certificate is not trusted; `sslmode=prefer` omits TLS");
        }
        let connected = self.attempt(config.ssl_mode(second)).await;
        // If the server accepts the second transport, its error there is the cause.
        connected.map_err(|last| {
            if last.code().is_none() || is_rejected_by_hba(&last) { error } else { last }
        })
    }

    /// Reads the root certificates again if they do not fit, because a server can get a new CA.
    async fn attempt(
        &self,
        config: &Config,
    ) -> Result<(Client, Connection<Socket, Stream>), tokio_postgres::Error> {
        let connect = || Box::pin(config.connect(self.connector.lock().clone()));
        let error = match connect().await {
            Err(error) if errors::certificate_error(&error).is_some() => error,
            connected => return connected,
        };
        let renewed = Self::from_url(&mut self.url.clone(), std::slice::from_ref(config));
        *self.connector.lock() = renewed.map_err(|_| error)?.connector.lock().clone();
        connect().await
    }
}

fn refuse_unsupported_variables() -> Result<(), Error> {
    for (variable, harmless) in UNSUPPORTED_VARIABLES {
        let value = std::env::var(variable).unwrap_or_default();
        if !value.is_empty() && !harmless.iter().any(|known| known.eq_ignore_ascii_case(&value)) {
            let message = format!("{variable} asks for a check that Althing cannot make");
            let hint = "unset it for this program, and use `sslmode=verify-full`";
            return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        }
    }
    Ok(())
}

/// Returns whether `pg_hba.conf` rejected the connection.
fn is_rejected_by_hba(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
}

impl Mode {
    fn parse(text: &str) -> Result<Self, Error> {
        Ok(match &*text.to_ascii_lowercase() {
            "disable" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" => Self::Prefer,
            "require" => Self::Require,
            "verify-ca" => Self::VerifyCa,
            "verify-full" => Self::VerifyFull,
            _ => {
                let message = format!("invalid value `{text}` for the URL option `sslmode`");
                let hint = "use disable, allow, prefer, require, verify-ca or verify-full";
                return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
            }
        })
    }
}

/// Returns the root certificate file. If there is one, every mode that uses TLS verifies against
/// it.
fn root_certificate_file(mode: Mode, named: Option<String>) -> Result<Option<String>, Error> {
    let exists = |file: &String| Path::new(file).is_file();
    let file = named.or_else(|| personal_file("root.crt")).filter(|file| file != "system");
    let mut system =
        std::env::var("SSL_CERT_FILE").into_iter().chain(SYSTEM_CA_BUNDLES.map(str::to_owned));
    let required = match mode {
        Mode::Disable => return Ok(None),
        Mode::Allow | Mode::Prefer | Mode::Require => return Ok(file),
        Mode::VerifyCa => file,
        Mode::VerifyFull => file.or_else(|| system.find(exists)),
    };
    required.map(Some).ok_or_else(|| {
        let message = "there is no root certificate to verify the server against";
        Error::new(ErrorKind::Input, message)
            .with_hint("set `sslrootcert` to the CA certificate file")
    })
}

/// Returns one of the files that libpq reads by default, if it exists.
fn personal_file(name: &str) -> Option<String> {
    let file = format!("{}/.postgresql/{name}", std::env::var("HOME").ok()?);
    Path::new(&file).is_file().then_some(file)
}

fn read_roots(file: String) -> Result<Authorities, Error> {
    let text = pem::read(&file, "sslrootcert", pem::Section::Certificate)?;
    Authorities::from_bundle(text.as_bytes()).ok_or_else(|| {
        Error::new(ErrorKind::Input, format!("the certificates in `{file}` cannot be read"))
    })
}

/// Applies the revocation lists of a file, and of a folder that `openssl rehash` has prepared.
fn revoke(
    authorities: &mut Authorities,
    file: Option<String>,
    folder: Option<String>,
) -> Result<(), Error> {
    let unreadable = |path: &str| {
        Error::new(ErrorKind::Input, format!("the revocation lists in `{path}` cannot be read"))
    };
    if let (None, None, Some(path)) = (&file, &folder, personal_file("root.crl")) {
        // Nobody has asked for this file, and libpq passes over one that it cannot read.
        if revoke(authorities, Some(path.clone()), None).is_err() {
            logging::warn!(path, "the revocation lists cannot be read");
        }
        return Ok(());
    }

    // A missing file or folder only causes a warning, because libpq accepts it too.
    let exists = |path: &String| {
        let is_missing = matches!(Path::new(path).try_exists(), Ok(false));
        if is_missing {
            logging::warn!(path, "there is no revocation list, so no certificate is revoked");
        }
        !is_missing
    };
    let mut files = Vec::from_iter(file.filter(exists));
    if let Some(folder) = folder.filter(exists) {
        let failed = |error| unreadable(&folder).with_source(error);
        for entry in std::fs::read_dir(&folder).map_err(failed)? {
            let path = entry.map_err(failed)?.path().display().to_string();
            if path.rsplit_once(".r").is_some_and(|(_, number)| number.parse::<u32>().is_ok()) {
                files.push(path);
            }
        }
    }
    for file in files {
        let text = pem::read(&file, "sslcrl", pem::Section::RevocationList)?;
        for list in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
            let list = list.map_err(|_| unreadable(&file))?;
            authorities.revoke(&list).map_err(|_| unreadable(&file))?;
        }
    }
    Ok(())
}
