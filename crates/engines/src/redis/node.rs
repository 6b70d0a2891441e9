//! Connections to one Redis process, with timeouts and reconnection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use althing_engine_api::Error;
use futures_util::future::try_join;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, FromRedisValue, PushInfo, PushKind,
    RedisResult, ScriptInvocation,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::failure::{self, Failure};
use super::pubsub::{Listener, PubSub};
use super::replicas::Acknowledgements;
use crate::runtime_probe::RuntimeProbe;

/// Maximum duration of one request, including connecting.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The client of one server or sentinel. It replaces connections that become unusable.
pub(super) struct Node {
    client: Client,
    /// `host:port` or the socket path.
    address: String,
    connect_timeout: Duration,
    events: Arc<Events>,
    commands: Mutex<Option<Connection>>,
    subscriptions: Mutex<Option<Connection>>,
    /// The number of times the command connection was replaced.
    breaks: AtomicU64,
    /// Whether too few replicas acknowledged the last script.
    lacks_replicas: AtomicBool,
}

/// What all nodes of one client report to.
#[derive(Debug, Default)]
pub(super) struct Events {
    pub(super) pubsub: Arc<PubSub>,
    /// The number of times that requests may have started to reach another server.
    pub(super) breaks: AtomicU64,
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
    acknowledgements: Arc<Acknowledgements>,
    /// The node's reconnect count when this connection opened. Each reconnect can reach another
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

impl Node {
    /// Maximum time without a response before new requests use a new connection. The old one may be
    /// dead without an error, and a lease renewal cannot wait for the request timeout.
    const STALL_TIMEOUT: Duration = Duration::from_secs(1);

    /// Does not connect.
    pub(super) fn new(
        client: Client,
        address: String,
        connect_timeout: Duration,
        events: Arc<Events>,
    ) -> Self {
        Self {
            client,
            address,
            connect_timeout,
            events,
            commands: Mutex::default(),
            subscriptions: Mutex::default(),
            breaks: AtomicU64::new(0),
            lacks_replicas: AtomicBool::new(false),
        }
    }

    /// Returns `host:port` or the socket path.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn uses_tls(&self) -> bool {
        let address = self.client.get_connection_info().addr();
        matches!(address, ConnectionAddr::TcpTls { .. })
    }

    /// Returns whether too few replicas acknowledged the last script.
    pub(super) fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Relaxed)
    }

    /// Makes the next requests use new connections.
    pub(super) fn reconnect(&self) {
        self.breaks.fetch_add(1, Ordering::Relaxed);
    }

    /// Sends one command.
    pub(super) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Error> {
        let query =
            |mut open: Connection| async move { command.query_async(&mut open.connection).await };
        self.send(ConnectionPurpose::Commands, query).await.map_err(|failure| failure.error)
    }

    /// Runs a script, and waits until this number of replicas has its writes.
    pub(super) async fn run<T: FromRedisValue>(
        &self,
        script: &ScriptInvocation<'_>,
        replicas: u32,
    ) -> Result<T, Failure> {
        let run = |mut open: Connection| async move {
            let result: T = script.invoke_async(&mut open.connection).await?;
            Ok((result, open.acknowledgements.wait(&mut open.connection, replicas).await))
        };
        let (result, acknowledged) = self.send(ConnectionPurpose::Commands, run).await?;
        let is_replicated = acknowledged.as_ref().is_ok_and(|count| *count >= replicas);
        self.lacks_replicas.store(!is_replicated, Ordering::Relaxed);
        if is_replicated {
            Ok(result)
        } else {
            Err(failure::unreplicated_error(self, acknowledged, replicas).into())
        }
    }

    /// Subscribes to the listener's channels and unsubscribes from unused ones.
    pub(super) async fn subscribe(&self, listener: &Listener) -> Result<(), Failure> {
        let subscribe = |Connection { mut connection, .. }| {
            let mut other = connection.clone();
            async move {
                let unsubscribe = self.events.pubsub.take_unused();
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
        self.send(ConnectionPurpose::Subscriptions, subscribe).await
    }

    /// Sends one request. It completes or fails within [`REQUEST_TIMEOUT`].
    async fn send<T, Response: Future<Output = RedisResult<T>>>(
        &self,
        purpose: ConnectionPurpose,
        request: impl FnOnce(Connection) -> Response,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let connected = timeout(self.connect_timeout, self.get_or_connect(purpose)).await;
        let connection = connected
            .map_err(|_| failure::connect_timeout_error(self))?
            .map_err(|error| failure::from_redis(self, error, false))?;
        let mut response = pin!(request(connection.clone()));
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

    /// Returns the connection for `purpose`, opening one if there is no usable one.
    async fn get_or_connect(&self, purpose: ConnectionPurpose) -> RedisResult<Connection> {
        let mut current = match purpose {
            ConnectionPurpose::Commands => self.commands.lock().await,
            ConnectionPurpose::Subscriptions => self.subscriptions.lock().await,
        };
        if let Some(open) =
            current.as_ref().filter(|open| open.is_usable(self.breaks.load(Ordering::Relaxed)))
        {
            return Ok(open.clone());
        }
        let is_retired = Arc::new(AtomicBool::new(false));
        let (pubsub, retired) = (self.events.pubsub.clone(), is_retired.clone());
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
                self.events.breaks.fetch_add(1, Ordering::Relaxed);
            }
            // The listeners must subscribe again.
            self.events.pubsub.wake_all();
        }
        let open = Connection {
            connection,
            is_retired,
            last_response: Arc::new(althing_engine_api::sync::Mutex::new(Instant::now())),
            runtime_probe: Arc::new(RuntimeProbe::current()),
            acknowledgements: Arc::default(),
            breaks: self.breaks.load(Ordering::Relaxed),
        };
        Ok(current.insert(open).clone())
    }

    /// Stops using a connection for new requests. Pending requests may still complete.
    fn retire(&self, is_retired: &AtomicBool) {
        if !is_retired.swap(true, Ordering::Relaxed) {
            self.events.pubsub.wake_all();
        }
    }
}
