//! How the members of a cluster are reached: where, under TLS or not, and as whom.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_etcd_api::etcdserverpb::AuthenticateRequest;
use althing_etcd_api::etcdserverpb::auth_client::AuthClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Certificate, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use super::refusal;
use crate::engines::pem;
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};

/// A member that says nothing while it is waited for is asked so often whether it is there; etcd
/// hangs up on who asks more often than every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// One that does not answer that for so long is gone.
const PING_ANSWER_MAX: Duration = Duration::from_secs(5);
/// The port at which etcd serves its clients.
const PORT: u16 = 2379;

/// A connection whose requests carry the token that the user had when it was made.
pub(super) type Channel = InterceptedService<transport::Channel, Pass>;

/// The members, and what it takes to be let in.
pub(super) struct Members {
    addresses: Vec<String>,
    tls: Option<ClientTlsConfig>,
    user: User,
}

impl Members {
    /// What a URL says, with its options for TLS taken out.
    pub(super) fn of(url: &mut EngineUrl) -> Result<Self, Error> {
        let mut addresses: Vec<String> =
            url.hosts().iter().map(|host| host.with_port(PORT)).collect();
        if addresses.is_empty() {
            addresses.push(format!("localhost:{PORT}"));
        }
        let tls = if url.scheme() == "etcds" { Some(tls(url)?) } else { None };
        let password = || url.password().unwrap_or_default().to_owned();
        let signs_in = url.user().map(|name| (name.to_owned(), password()));
        Ok(Self { addresses, tls, user: User { signs_in, last: Mutex::default() } })
    }

    /// Where they are, as `host:port`.
    pub(super) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// A connection that is made, and lets the user in, so that whatever fails later is the
    /// request's.
    pub(super) async fn connect(&self, address: &str) -> Result<(Channel, Pass), Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| unreachable(address).caused_by(error))?
            .tcp_nodelay(true)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_ANSWER_MAX);
        if let Some(tls) = &self.tls {
            endpoint = endpoint.tls_config(tls.clone()).map_err(|error| {
                let hint = "look at the files of `cacert`, `cert` and `key`: they must be PEM";
                wrong("TLS cannot be set up as the URL says").hint(hint).caused_by(error)
            })?;
        }
        let channel = endpoint.connect().await.map_err(|error| {
            let failed = unreachable(address);
            match refusal::advice(&refusal::root_cause(&error)) {
                Some(advice) => failed.hint(advice),
                None => failed,
            }
            .caused_by(error)
        })?;
        let pass = self.user.sign_in(&channel, address).await?;
        Ok((InterceptedService::new(channel, pass.clone()), pass))
    }

    /// Whether a request that was refused for its token, or for the lack of one, may be made again
    /// with a new one, which the next connection gets.
    pub(super) fn forget(&self, pass: &Pass) -> bool {
        let mut last = self.user.last();
        // Of many that are refused at once, only the first one finds it there.
        if last.0 == pass.0 {
            last.0 = None;
        }
        self.user.signs_in.is_some()
    }
}

/// Who asks: a name and a password, and the last token that these were exchanged for.
struct User {
    signs_in: Option<(String, String)>,
    last: Mutex<Pass>,
}

/// The token that requests carry, if they need one.
#[derive(Clone, Default)]
pub(super) struct Pass(Option<MetadataValue<Ascii>>);

impl User {
    /// Exchanges the password for a token, unless that was done or nobody is named.
    async fn sign_in(&self, channel: &transport::Channel, address: &str) -> Result<Pass, Error> {
        let known = self.last().clone();
        let (Some((name, password)), None) = (self.signs_in.clone(), &known.0) else {
            return Ok(known);
        };
        let request = AuthenticateRequest { name, password };
        match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(answer) => {
                let token = answer.into_inner().token.parse().map_err(|error| {
                    Error::new(ErrorKind::Server, format!("{address} gave a token that is no text"))
                        .caused_by(error)
                })?;
                let pass = Pass(Some(token));
                *self.last() = pass.clone();
                Ok(pass)
            }
            // Where users don't count, everybody may ask.
            Err(status)
                if status.code() == Code::FailedPrecondition
                    && status.message().contains("authentication is not enabled") =>
            {
                Ok(known)
            }
            Err(status) => Err(refusal::judge(status, address)),
        }
    }

    fn last(&self) -> MutexGuard<'_, Pass> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Interceptor for Pass {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// Without the token.
impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pass").finish_non_exhaustive()
    }
}

/// Without the password and the private key.
impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

/// Whom to trust, and what to show.
fn tls(url: &mut EngineUrl) -> Result<ClientTlsConfig, Error> {
    let [authorities, certificate, key] = ["cacert", "cert", "key"].map(|option| url.take(option));
    let tls = match authorities {
        Some(path) => {
            let pem = pem::read(&path, "cacert", "CERTIFICATE")?;
            ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem))
        }
        None => ClientTlsConfig::new().with_native_roots(),
    };
    match (certificate, key) {
        (None, None) => Ok(tls),
        (Some(certificate), Some(key)) => Ok(tls.identity(Identity::from_pem(
            pem::read(&certificate, "cert", "CERTIFICATE")?,
            pem::read(&key, "key", "PRIVATE KEY")?,
        ))),
        (certificate, _) => {
            let missing = if certificate.is_some() { "key" } else { "cert" };
            Err(wrong(format!("the option `{missing}` of the URL is missing"))
                .hint("a certificate is of no use without its key, nor a key without it"))
        }
    }
}

fn wrong(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Input, message)
}

fn unreachable(address: &str) -> Error {
    Error::new(ErrorKind::Unreachable, format!("cannot reach {address}")).hint(refusal::NOT_RUNNING)
}
