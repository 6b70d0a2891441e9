//! Connections to one Redis server, with timeouts and reconnection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::{EngineUrl, Host};
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::try_join;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{
    AsyncConnectionConfig, Client, ConnectionAddr, FromRedisValue, IntoConnectionInfo as _,
    ProtocolVersion, PushInfo, PushKind, RedisConnectionInfo, RedisResult, Script, TlsCertificates,
    ToRedisArgs,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::failure;
use super::pubsub::{Listener, PubSub};
use crate::pem;
use crate::runtime_probe::RuntimeProbe;

/// The client of one Redis server. It replaces connections that become unusable.
pub(super) struct Server {
    client: Client,
    /// `host:port` or the socket path.
    address: String,
    /// The prefix of all keys and channels. Its braces form a hash tag, which keeps the keys on one
    /// shard.
    root: String,
    script: Script,
    pubsub: Arc<PubSub>,
    commands: Mutex<Option<Connection>>,
    subscriptions: Mutex<Option<Connection>>,
    /// The number of times the command connection was replaced.
    breaks: AtomicU64,
}

/// Subscriptions use a separate connection, because the server disconnects a subscribed client
/// whose pending output exceeds 32 MB.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionPurpose {
    Commands,
    Subscriptions,
}

/// A connection with its health state.
#[derive(Clone)]
struct Connection {
    connection: MultiplexedConnection,
    is_retired: Arc<AtomicBool>,
    /// The time of the last response.
    last_response: Arc<althing_engine_api::sync::Mutex<Instant>>,
    runtime_probe: Arc<RuntimeProbe>,
    /// The server's reconnect count when this connection opened. Each reconnect can reach another
    /// server.
    breaks: u64,
}

impl Connection {
    fn is_usable(&self, breaks: u64) -> bool {
        self.breaks == breaks
            && !self.is_retired.load(Ordering::Relaxed)
            && !self.runtime_probe.is_shut_down()
    }

    fn last_response(&self) -> Instant {
        *self.last_response.lock()
    }

    fn record_response(&self) {
        *self.last_response.lock() = Instant::now();
    }

    /// Returns `true` once no response has arrived for `long`, counted from now. Returns `false` if
    /// `deadline` comes first.
    async fn wait_for_stall(&self, long: Duration, deadline: Instant) -> bool {
        let mut since = Instant::now();
        while since + long < deadline {
            sleep_until(since + long).await;
            let last_response = self.last_response();
            if last_response <= since {
                return true;
            }
            since = last_response;
        }
        sleep_until(deadline).await;
        false
    }
}

impl Server {
    /// Maximum duration of one request, including connecting.
    const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
    /// Maximum time without a response before new requests use a new connection. The old one may be
    /// dead without an error, and a lease renewal cannot wait for the request timeout.
    const STALL_TIMEOUT: Duration = Duration::from_secs(1);

    /// Parses the URL. Does not connect.
    pub(super) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        let prefix = url.take("prefix").unwrap_or_else(|| "althing".to_owned());
        if prefix.is_empty() || prefix.contains(['{', '}']) {
            let message = format!("invalid value `{prefix}` for the URL option `prefix`");
            return Err(Error::new(ErrorKind::Input, message)
                .with_hint("use a non-empty value without braces"));
        }
        let (client, address) = client_from_url(url)?;
        Ok(Self {
            client,
            address,
            root: format!("{{{prefix}}}"),
            script: Script::new(concat!(include_str!("prelude.lua"), include_str!("state.lua"))),
            pubsub: Arc::default(),
            commands: Mutex::default(),
            subscriptions: Mutex::default(),
            breaks: AtomicU64::new(0),
        })
    }

    /// Returns `host:port` or the socket path.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the number of times the command connection was replaced.
    pub(super) fn breaks(&self) -> u64 {
        self.breaks.load(Ordering::Relaxed)
    }

    pub(super) fn uses_tls(&self) -> bool {
        let address = self.client.get_connection_info().addr();
        matches!(address, ConnectionAddr::TcpTls { .. })
    }

    /// Runs one operation of `state.lua`.
    pub(super) async fn run_script<T: FromRedisValue>(
        &self,
        operation: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        self.run(&self.script, operation, arguments).await
    }

    /// Runs one operation of `script`.
    pub(super) async fn run<T: FromRedisValue>(
        &self,
        script: &Script,
        operation: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<T, Error> {
        let mut invocation = script.key(&*self.root);
        invocation.arg(operation).arg(arguments);
        self.send(|mut connection| async move { invocation.invoke_async(&mut connection).await })
            .await
    }

    /// Sends one request. It completes or fails within [`Server::REQUEST_TIMEOUT`].
    pub(super) async fn send<T, Response: Future<Output = RedisResult<T>>>(
        &self,
        request: impl FnOnce(MultiplexedConnection) -> Response,
    ) -> Result<T, Error> {
        self.send_on(ConnectionPurpose::Commands, request).await
    }

    async fn send_on<T, Response: Future<Output = RedisResult<T>>>(
        &self,
        purpose: ConnectionPurpose,
        request: impl FnOnce(MultiplexedConnection) -> Response,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + Self::REQUEST_TIMEOUT;
        let connected = timeout_at(deadline, self.get_or_connect(purpose)).await;
        let connection = connected
            .map_err(|_| failure::connect_timeout_error(self))?
            .map_err(|error| failure::from_redis(self, error, false))?;
        let mut response = pin!(request(connection.connection.clone()));
        let outcome = tokio::select! {
            biased;
            response = &mut response => Ok(response),
            has_stalled = connection.wait_for_stall(Self::STALL_TIMEOUT, deadline) => {
                if has_stalled {
                    self.retire(&connection.is_retired);
                }
                timeout_at(deadline, response).await
            }
        };
        let response = outcome.map_err(|_| failure::response_timeout_error(self))?;
        connection.record_response();
        response.map_err(|error| {
            if failure::is_connection_error(&error) {
                self.retire(&connection.is_retired);
            }
            failure::from_redis(self, error, true)
        })
    }

    /// Registers a listener for messages on these channels that start with `prefix`. Sends no
    /// request.
    pub(super) fn register_listener(
        &self,
        channels: impl IntoIterator<Item = String>,
        prefix: &str,
    ) -> Listener {
        let channels = channels.into_iter().map(|channel| format!("{}:{channel}", self.root));
        self.pubsub.register_listener(channels.collect(), prefix)
    }

    /// Subscribes to the listener's channels and unsubscribes from unused ones. Afterwards the
    /// listener gets every message, or is woken to subscribe again.
    pub(super) async fn subscribe(&self, listener: &Listener) -> Result<(), Error> {
        let subscribe = |mut connection: MultiplexedConnection| {
            let mut other = connection.clone();
            async move {
                let unsubscribe = self.pubsub.take_unused();
                let leave = async {
                    if !unsubscribe.channels().is_empty() {
                        other.unsubscribe(unsubscribe.channels()).await?;
                    }
                    unsubscribe.confirm();
                    Ok(())
                };
                try_join(leave, connection.subscribe(listener.channels())).await.map(|_| ())
            }
        };
        self.send_on(ConnectionPurpose::Subscriptions, subscribe).await
    }

    /// Returns the connection for `purpose`, opening one if there is no usable one.
    async fn get_or_connect(&self, purpose: ConnectionPurpose) -> RedisResult<Connection> {
        let mut current = match purpose {
            ConnectionPurpose::Commands => self.commands.lock().await,
            ConnectionPurpose::Subscriptions => self.subscriptions.lock().await,
        };
        if let Some(open) = current.as_ref().filter(|open| open.is_usable(self.breaks())) {
            return Ok(open.clone());
        }
        let is_retired = Arc::new(AtomicBool::new(false));
        let (pubsub, retired) = (self.pubsub.clone(), is_retired.clone());
        let dispatch = move |push: PushInfo| {
            if push.kind == PushKind::Disconnection {
                retired.store(true, Ordering::Relaxed);
            }
            pubsub.dispatch(&push);
            Ok::<_, std::convert::Infallible>(())
        };
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None)
            .set_push_sender(dispatch);
        let connection = self.client.get_multiplexed_async_connection_with_config(&config).await?;
        if current.is_some() {
            if purpose == ConnectionPurpose::Commands {
                self.breaks.fetch_add(1, Ordering::Relaxed);
            }
            // The listeners must subscribe again.
            self.pubsub.wake_all();
        }
        let breaks = self.breaks();
        let (last_response, runtime_probe) = (
            Arc::new(althing_engine_api::sync::Mutex::new(Instant::now())),
            Arc::new(RuntimeProbe::current()),
        );
        Ok(current
            .insert(Connection { connection, is_retired, last_response, runtime_probe, breaks })
            .clone())
    }

    /// Stops using a connection for new requests. Pending requests may still complete.
    fn retire(&self, is_retired: &AtomicBool) {
        if !is_retired.swap(true, Ordering::Relaxed) {
            self.pubsub.wake_all();
        }
    }
}

althing_engine_api::debug_fields!(Server, address, root);

/// Builds the Redis client from the URL. Also returns the server's address for messages.
fn client_from_url(url: &mut EngineUrl) -> Result<(Client, String), Error> {
    const PORT: u16 = 6379;
    let wrong = |message: String| Error::new(ErrorKind::Input, message);
    let host = match url.hosts() {
        [] => Host { name: "localhost".to_owned(), port: None },
        [host] => host.clone(),
        _ => {
            let message = format!("a `{}:` URL takes only one host", url.scheme());
            let hint = "for a replicated store, use `etcd://a,b,c`";
            return Err(wrong(message).with_hint(hint));
        }
    };
    let (socket, port) = (url.take("socket"), host.port.unwrap_or(PORT));
    let address = socket.clone().unwrap_or_else(|| host.with_port(PORT));
    let database = match url.path().trim_matches('/') {
        "" => 0,
        path => path.parse().map_err(|_| wrong("the URL's database is not a number".to_owned()))?,
    };
    let mut settings =
        RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP3).set_db(database);
    if let Some(user) = url.user() {
        settings = settings.set_username(user);
    }
    if let Some(password) = url.password() {
        settings = settings.set_password(password);
    }
    let uses_tls = url.scheme() == "rediss";
    let to = match (socket, uses_tls) {
        (None, false) => ConnectionAddr::Tcp(host.name, port),
        (None, true) => {
            ConnectionAddr::TcpTls { host: host.name, port, insecure: false, tls_params: None }
        }
        (Some(path), false) => ConnectionAddr::Unix(path.into()),
        (Some(_), true) => {
            return Err(wrong("TLS is not supported on a Unix socket; use `redis:`".to_owned()));
        }
    };
    let invalid =
        |error| wrong(format!("cannot configure the connection to {address}")).with_source(error);
    let info = to.into_connection_info().map_err(invalid)?;
    // The connection for subscriptions can be idle for longer than a NAT remembers it.
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(10));
    let info = info
        .set_redis_settings(settings)
        .set_tcp_settings(TcpSettings::default().set_nodelay(true).set_keepalive(keepalive));
    let root_cert = match url.take("ca") {
        Some(_) if !uses_tls => {
            return Err(wrong("the option `ca` requires a `rediss:` URL".to_owned()));
        }
        Some(file) => Some(pem::read(&file, "ca", "CERTIFICATE")?.into_bytes()),
        None => None,
    };
    let client = if uses_tls {
        // This keeps a crypto provider that the program has already installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        Client::build_with_tls(info, TlsCertificates { client_tls: None, root_cert })
    } else {
        Client::open(info)
    };
    Ok((client.map_err(invalid)?, address))
}
