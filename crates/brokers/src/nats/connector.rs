//! Connects and logs in to NATS.

use std::fs::File;
use std::sync::Arc;

use althing_engine_api::support::pem;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_text::read_text;
use async_nats::{ConnectErrorKind, ConnectOptions, Event};
use tokio::sync::{Mutex, watch};

use super::link::Link;

/// Replaces a broken connection. The client library would resend its buffer on the next one,
/// long after the requests have failed.
pub(super) struct Connector {
    servers: Vec<String>,
    login: Login,
    /// The JetStream domain, if it is not that of the server.
    domain: Option<String>,
    requires_tls: bool,
    /// The files of the options `ca`, `cert` and `key`.
    files: [Option<String>; 3],
    link: Mutex<Option<Arc<Link>>>,
}

impl Connector {
    pub(super) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        let mut file = |option, section| {
            url.take(option).map(|path| checked_pem_path(path, option, section)).transpose()
        };
        let files = [
            file("ca", pem::Section::Certificate)?,
            file("cert", pem::Section::Certificate)?,
            file("key", pem::Section::Key)?,
        ];
        if files[1].is_some() != files[2].is_some() {
            return Err(Error::new(ErrorKind::Input, "the URL needs both `cert` and `key`"));
        }
        if url.hosts().is_empty() || !url.path().is_empty() {
            return Err(Error::new(ErrorKind::Input, "the URL needs a server, and no path")
                .with_hint("write `nats://user:password@host:4222`"));
        }
        let domain = url.take("domain");
        let is_invalid = |it: &str| it.is_empty() || it.contains(|c| c <= ' ' || ".*>".contains(c));
        if domain.as_deref().is_some_and(is_invalid) {
            return Err(Error::new(ErrorKind::Input, "invalid option `domain`")
                .with_hint("write the `domain` of the server's `jetstream` block"));
        }
        Ok(Self {
            servers: url.hosts().iter().map(|host| host.with_port(4222)).collect(),
            login: Login::take(url)?,
            domain,
            requires_tls: url.take_parsed("tls")?.unwrap_or(false) || files != [None, None, None],
            files,
            link: Mutex::default(),
        })
    }

    pub(super) async fn link(&self) -> Result<Arc<Link>, Error> {
        let mut link = self.link.lock().await;
        let open = match link.take().filter(|link| link.is_open()) {
            Some(open) => open,
            None => Arc::new(self.connect().await?),
        };
        Ok(link.insert(open).clone())
    }

    async fn connect(&self) -> Result<Link, Error> {
        // The server can ask for TLS.
        althing_tls::ensure_default_provider();
        let broken = watch::Sender::new(false);
        let signal = broken.clone();
        let mut options = ConnectOptions::new()
            .name("althing")
            .require_tls(self.requires_tls)
            .max_reconnects(self.servers.len())
            .request_timeout(None)
            .event_callback(move |event| {
                if matches!(event, Event::Disconnected | Event::Closed) {
                    signal.send_replace(true);
                }
                std::future::ready(())
            });
        options = self.login.apply(options)?;
        if let [Some(ca), ..] = &self.files {
            options = options.add_root_certificates(ca.into());
        }
        if let [_, Some(cert), Some(key)] = &self.files {
            options = options.add_client_certificate(cert.into(), key.into());
        }
        let client = options.connect(&self.servers).await.map_err(|error| {
            let kind = match error.kind() {
                ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                    ErrorKind::Denied
                }
                _ => ErrorKind::Unreachable,
            };
            let message = format!("cannot connect to NATS at {}", self.servers.join(","));
            Error::new(kind, message).with_source(error)
        })?;
        Ok(Link::new(client, self.domain.as_deref(), broken))
    }
}

althing_engine_api::debug_fields!(Connector, servers);

enum Login {
    Nobody,
    Password(String, String),
    Token(String),
    /// The path of a file with a user's JWT and seed. It is read for each connection, because a
    /// JWT expires and its file is replaced.
    Credentials(String),
    /// The path of a file with a user's seed.
    Seed(String),
}

impl Login {
    fn take(url: &mut EngineUrl) -> Result<Self, Error> {
        let refuse = |message, hint| Err(Error::new(ErrorKind::Input, message).with_hint(hint));
        let creds = url.take("creds");
        let nkey = url.take("nkey");
        match (url.user().map(str::to_owned), url.password().map(str::to_owned), creds, nkey) {
            (None, None, None, None) => Ok(Self::Nobody),
            (Some(user), Some(password), None, None) => Ok(Self::Password(user, password)),
            (None, Some(token), None, None) => Ok(Self::Token(token)),
            (None, None, Some(path), None) => Ok(Self::Credentials(path)),
            (None, None, None, Some(path)) => Ok(Self::Seed(path)),
            (Some(_), None, None, None) => refuse(
                "the URL has a user without a password",
                "write a token as `nats://:token@host`",
            ),
            _ => refuse("the URL has two ways to log in", "keep a password, `creds` or `nkey`"),
        }
    }

    fn apply(&self, options: ConnectOptions) -> Result<ConnectOptions, Error> {
        // A user may pass the secret instead of its path, so no error shows the path.
        let invalid =
            |option, fault| Error::new(ErrorKind::Input, format!("the `{option}` file {fault}"));
        let read = |option, path| match File::open(path).and_then(|it| read_text(it, 1 << 20)) {
            Ok(text) => {
                let lines = text.lines().map(str::trim);
                Ok(lines.filter(|it| !it.is_empty()).flat_map(|it| [it, "\n"]).collect::<String>())
            }
            Err(cause) => Err(invalid(option, "cannot be read").with_source(cause)),
        };
        match self {
            Self::Nobody => Ok(options),
            Self::Password(user, password) => {
                Ok(options.user_and_password(user.clone(), password.clone()))
            }
            Self::Token(token) => Ok(options.token(token.clone())),
            Self::Credentials(path) => options.credentials(&read("creds", path)?).map_err(|_| {
                invalid("creds", "has no JWT and seed of a user")
                    .with_hint("write it with `nsc generate creds`; a seed alone goes in `nkey`")
            }),
            Self::Seed(path) => {
                let text = read("nkey", path)?;
                let seed = text.lines().find(|line| line.starts_with("SU"));
                let seed =
                    seed.ok_or_else(|| invalid("nkey", "has no line that starts with `SU`"))?;
                Ok(options.nkey(seed.to_owned()))
            }
        }
    }
}

/// The driver reads these files itself, and knows no UTF-16.
fn checked_pem_path(path: String, option: &str, section: pem::Section) -> Result<String, Error> {
    pem::read(&path, option, section)?;
    if std::fs::read(&path).is_ok_and(|file| althing_text::has_utf16_mark(&file)) {
        let message = format!("the file {path} of the option `{option}` is UTF-16");
        return Err(Error::new(ErrorKind::Input, message).with_hint("save it as UTF-8"));
    }
    Ok(path)
}
