//! Opens connections and authenticates them.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use althing_etcd_api::etcdserverpb::AuthenticateRequest;
use althing_etcd_api::etcdserverpb::auth_client::AuthClient;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{self, Endpoint};
use tonic::{Code, Request, Status};
use zeroize::Zeroizing;

use crate::error::Error;
use crate::status::Reason;
use crate::tls::{Tls, TlsConfig};

/// The HTTP/2 keep-alive interval. etcd disconnects a client that pings more often than every five
/// seconds.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum wait for the response to a ping. The connection is closed after that.
const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// A gRPC channel that adds the auth token to each request.
pub type Channel = InterceptedService<transport::Channel, AuthToken>;

/// The credentials for etcd's `Authenticate` call.
#[derive(Clone)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password, which `Debug` omits.
    pub password: Zeroizing<String>,
}

/// The auth token of a channel, if it has one.
#[derive(Clone, Default, PartialEq)]
pub struct AuthToken(Option<MetadataValue<Ascii>>);

/// An established connection, and the token that was current when it was authenticated.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    transport: transport::Channel,
    token: AuthToken,
}

/// Holds the TLS settings and the user, and caches the auth token. Clones share the token.
#[derive(Clone)]
pub struct Connector(Arc<ConnectorState>);

struct ConnectorState {
    tls: Option<TlsConfig>,
    user: Option<User>,
    token: Mutex<AuthToken>,
}

impl Connector {
    /// Creates a connector. It uses plaintext without `tls`, and sends no token without `user`.
    pub fn new(tls: Option<Tls>, user: Option<User>) -> Self {
        Self(Arc::new(ConnectorState {
            tls: tls.map(Tls::into_config),
            user,
            token: Mutex::default(),
        }))
    }

    /// Returns whether connections are encrypted.
    pub fn uses_tls(&self) -> bool {
        self.0.tls.is_some()
    }

    /// Returns the user to authenticate as.
    pub fn user(&self) -> Option<&User> {
        self.0.user.as_ref()
    }

    /// Connects eagerly, so that a connection failure is distinct from a failed request.
    ///
    /// The future is boxed so that its code is compiled once, in this crate.
    pub(crate) fn dial<'a>(
        &'a self,
        address: &'a str,
        limit: Duration,
    ) -> BoxFuture<'a, Result<transport::Channel, Error>> {
        Box::pin(async move {
            let failed = |source| Error::Connect { endpoint: address.to_owned(), source };
            let scheme = if self.uses_tls() { "https" } else { "http" };
            let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
                .map_err(failed)?
                .tcp_nodelay(true)
                .http2_keep_alive_interval(PING_INTERVAL)
                .keep_alive_timeout(PING_TIMEOUT);
            if let Some(tls) = &self.0.tls {
                let invalid = |source| Error::TlsConfig { endpoint: address.to_owned(), source };
                endpoint = tls.secure(endpoint).map_err(invalid)?;
            }
            match timeout(limit, endpoint.connect()).await {
                Ok(connected) => connected.map_err(failed),
                Err(_) => Err(Error::ConnectTimeout { endpoint: address.to_owned(), limit }),
            }
        })
    }

    /// Exchanges the password for a token, unless a token is cached or there is no user.
    pub(crate) fn authenticate<'a>(
        &'a self,
        transport: transport::Channel,
        address: &'a str,
    ) -> BoxFuture<'a, Result<Session, Error>> {
        Box::pin(async move {
            let mut token = self.token().clone();
            let (Some(user), None) = (self.user(), &token.0) else {
                return Ok(Session { transport, token });
            };
            let name = user.name.clone();
            let password = user.password.to_string();
            let request = AuthenticateRequest { name, password };
            let endpoint = address.to_owned();
            match AuthClient::new(transport.clone()).authenticate(request).await {
                Ok(response) => {
                    let parsed = response.into_inner().token.parse();
                    token.0 = Some(parsed.map_err(|_| Error::MalformedToken { endpoint })?);
                    *self.token() = token.clone();
                }
                Err(status) if is_auth_disabled(&status) => {}
                Err(status) => return Err(Error::Authenticate { endpoint, status }),
            }
            Ok(Session { transport, token })
        })
    }

    /// Discards the token of `session` if `status` rejects it. Returns whether authenticating again
    /// can help.
    pub(crate) fn discard_rejected_token(&self, session: &Session, status: &Status) -> bool {
        if self.user().is_none() || !Reason::of(status).needs_new_token() {
            return false;
        }
        let mut cached = self.token();
        // A concurrent request may have renewed the token already.
        if *cached == session.token {
            cached.0 = None;
        }
        true
    }

    /// Discards the cached token, so that the next connection authenticates again.
    pub(crate) fn discard_token(&self) {
        self.token().0 = None;
    }

    fn token(&self) -> MutexGuard<'_, AuthToken> {
        self.0.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_auth_disabled(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition
        && status.message().contains("authentication is not enabled")
}

impl Session {
    pub(crate) fn channel(&self) -> Channel {
        InterceptedService::new(self.transport.clone(), self.token.clone())
    }
}

impl Interceptor for AuthToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// Omits the password.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Omits the token.
impl fmt::Debug for AuthToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthToken").finish_non_exhaustive()
    }
}

/// Omits the credentials and the private key.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("uses_tls", &self.uses_tls()).finish_non_exhaustive()
    }
}
