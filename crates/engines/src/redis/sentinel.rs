//! Finds the primary through Redis Sentinel.
//!
//! The `redis` crate's sentinel client finds the primary and checks its role. It does not notice
//! that the sentinels replace a primary that is cut off, which keeps its connections open and keeps
//! accepting writes. This module therefore has the address confirmed once it is a second old. Only
//! a sentinel that reaches a majority of the others counts, because a sentinel that is cut off with
//! the old primary keeps naming it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::{EngineUrl, Error, ErrorKind, Host};
use redis::sentinel::{SentinelClientBuilder, SentinelServerType};
use redis::{Client, ConnectionAddr, RedisResult, TlsMode};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::access::{Access, PORT, input_error, tcp_settings};
use super::failure::{self, SENTINEL_HINT};
use super::node::{Node, REQUEST_TIMEOUT};

const SENTINEL_PORT: u16 = 26379;
/// How long the client relies on a sentinel's answer.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);
/// Maximum wait for one sentinel, before the next is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The sentinels of one service.
pub(super) struct Sentinels {
    service: String,
    access: Access,
    to_sentinels: Access,
    state: Mutex<State>,
    /// Whether a request to the primary has failed since the last answer.
    is_doubted: AtomicBool,
}

struct State {
    /// The client asks the first sentinel until it fails, because sentinels can disagree during a
    /// failover.
    sentinels: Vec<(Host, Arc<Node>)>,
    /// The primary, and the time at which the client last asked for it.
    primary: Option<(Arc<Node>, Instant)>,
}

impl Sentinels {
    /// Parses `HOST,HOST/SERVICE/DATABASE`. Does not connect.
    pub(super) fn new(url: &mut EngineUrl, access: Access) -> Result<Self, Error> {
        let to_sentinels = access.for_sentinels(url)?;
        let path = url.path().trim_matches('/');
        let (service, database) = path.split_once('/').unwrap_or((path, ""));
        if url.hosts().is_empty() || service.is_empty() {
            let message = "the URL needs the sentinels and the name of the service";
            return Err(input_error(message).with_hint(SENTINEL_HINT));
        }
        let sentinels = url
            .hosts()
            .iter()
            .map(|host| Ok((host.clone(), to_sentinels.node(host, SENTINEL_PORT)?)));
        let state = State { sentinels: sentinels.collect::<Result<_, Error>>()?, primary: None };
        Ok(Self {
            service: service.to_owned(),
            access: access.with_database(database)?,
            to_sentinels,
            state: Mutex::new(state),
            is_doubted: AtomicBool::new(false),
        })
    }

    /// Returns the primary that a sentinel has named recently.
    pub(super) async fn primary(&self) -> Result<Arc<Node>, Error> {
        timeout(REQUEST_TIMEOUT, self.find_primary()).await.map_err(|_| {
            let message = format!("no sentinel of `{}` responds", self.service);
            Error::new(ErrorKind::Unreachable, message).with_hint("check the hosts and the ports")
        })?
    }

    /// Makes the next request ask a sentinel.
    pub(super) fn doubt(&self) {
        self.is_doubted.store(true, Ordering::Relaxed);
    }

    async fn find_primary(&self) -> Result<Arc<Node>, Error> {
        let mut state = self.state.lock().await;
        if let Some((primary, asked_at)) = &state.primary
            && asked_at.elapsed() < ANSWER_LIFETIME
            && !self.is_doubted.swap(false, Ordering::Relaxed)
        {
            return Ok(primary.clone());
        }
        let mut errors = Vec::new();
        for _ in 0..state.sentinels.len() {
            let asked_at = Instant::now();
            let (host, sentinel) = &state.sentinels[0];
            let known = state.primary.as_ref();
            let found = match (self.ask(sentinel).await, known) {
                (Ok(named), Some((known, _))) if known.address() == named => Ok(known.clone()),
                (Ok(named), _) => Box::pin(self.discover(host, &named)).await,
                (Err(error), _) => Err(error),
            };
            match found {
                Ok(primary) => {
                    state.primary = Some((primary.clone(), asked_at));
                    return Ok(primary);
                }
                Err(error) => errors.push(error),
            }
            state.sentinels.rotate_left(1);
        }
        // Prefers a permanent error on the first connection, because it points to a wrong URL.
        // Later prefers a transient error, so that one misconfigured sentinel does not fail all
        // waiters.
        let is_new = state.primary.is_none();
        let error = errors.into_iter().min_by_key(|error| error.is_transient() == is_new);
        Err(error.expect("the URL has a sentinel"))
    }

    /// Returns the primary that the crate's client finds through `sentinel`, which has just named
    /// the address `named`.
    async fn discover(&self, sentinel: &Host, named: &str) -> Result<Arc<Node>, Error> {
        let client = self.find_client(sentinel).await.map_err(|error| match error.code() {
            Some("NOPERM") => explain_denial(failure::from_redis(
                &sentinel.with_port(SENTINEL_PORT),
                error,
                false,
            )),
            _ => failure::from_redis(named, error, false),
        })?;
        let address = match client.get_connection_info().addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
                Host { name: host.clone(), port: Some(*port) }.with_port(PORT)
            }
            other => other.to_string(),
        };
        self.access.events().record_break();
        Ok(self.access.node_of(client, address))
    }

    async fn find_client(&self, sentinel: &Host) -> RedisResult<Client> {
        let server = self.access.settings();
        let finder = self.to_sentinels.settings();
        let sentinels = [self.to_sentinels.address(sentinel, SENTINEL_PORT)];
        let mut builder =
            SentinelClientBuilder::new(sentinels, &self.service, SentinelServerType::Master)?
                .set_client_to_redis_db(server.db())
                .set_client_to_redis_protocol(server.protocol())
                .set_client_to_redis_tcp_settings(tcp_settings());
        if let Some(user) = server.username() {
            builder = builder.set_client_to_redis_username(user);
        }
        if let Some(password) = server.password() {
            builder = builder.set_client_to_redis_password(password);
        }
        if let Some(user) = finder.username() {
            builder = builder.set_client_to_sentinel_username(user);
        }
        if let Some(password) = finder.password() {
            builder = builder.set_client_to_sentinel_password(password);
        }
        if let Some(certificates) = self.access.certificates() {
            builder = builder
                .set_client_to_redis_tls_mode(TlsMode::Secure)
                .set_client_to_redis_certificates(certificates.clone())
                .set_client_to_sentinel_certificates(certificates.clone());
        }
        builder.build()?.async_get_client().await
    }

    /// Returns the address of the primary, if `sentinel` reaches a majority.
    async fn ask(&self, sentinel: &Node) -> Result<String, Error> {
        let command = |name| redis::cmd("SENTINEL").arg(name).arg(&self.service).take();
        let ask = async {
            sentinel.query::<()>(&command("CKQUORUM")).await?;
            sentinel.query::<(String, u16)>(&command("GET-MASTER-ADDR-BY-NAME")).await
        };
        let answer = timeout(ANSWER_TIMEOUT, ask).await;
        match answer.inspect_err(|_| sentinel.reconnect()) {
            Ok(Ok((name, port))) => Ok(Host { name, port: Some(port) }.with_port(PORT)),
            Ok(Err(error)) if error.kind() == ErrorKind::Denied => Err(explain_denial(error)),
            Ok(Err(error)) if error.kind() != ErrorKind::Unknown => Err(error),
            // Reports `Unreachable` instead of `Unknown`, because the caller's request was not
            // sent.
            _ => Err(failure::connect_timeout_error(sentinel)),
        }
    }
}

/// Replaces the hint about the servers' login with a hint about the sentinels' login.
fn explain_denial(error: Error) -> Error {
    if error.message().contains("certificate") || error.message().contains("TLS") {
        return error;
    }
    error.with_hint(
        "the sentinels have their own login, `?sentinel_user=NAME&sentinel_password=PASSWORD`, \
         which needs `+role +sentinel|masters +sentinel|ckquorum \
         +sentinel|get-master-addr-by-name`",
    )
}
