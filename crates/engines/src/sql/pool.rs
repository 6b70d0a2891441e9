//! The connection pool of the SQL engines, with timeouts and conflict retries.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::shutdown::IS_COMPLETING;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use futures_util::future::OptionFuture;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::primary::{Primary, ServerId};
use super::{Row, Value};
use crate::runtime_probe::RuntimeProbe;

/// The database-specific operations that a [`Pool`] needs.
#[async_trait]
pub(crate) trait Driver: Send + Sync + 'static {
    type Connection: Send + 'static;

    /// Describes the server for messages, such as `PostgreSQL at localhost`.
    fn server_description(&self) -> String;

    fn primary(&self) -> &Primary;

    /// Opens a connection to a server that [`Self::inspect`] admits.
    async fn connect(&self) -> Result<(Self::Connection, ServerId), Error>;

    /// Asks the server for its identity and role, and passes them to [`Primary::admit`].
    async fn inspect(&self, connection: &mut Self::Connection) -> Result<ServerId, Error>;

    /// Returns whether a connection is still usable after this idle time.
    async fn is_open(&self, connection: &mut Self::Connection, idle_time: Duration) -> bool;

    /// Runs one query. A query that is already prepared takes one round trip.
    async fn query(
        &self,
        connection: &mut Self::Connection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error>;

    /// Returns whether a transaction was rolled back because of a conflict with another one.
    fn is_conflict(error: &Error) -> bool;
}

/// A small pool of connections that opens them on demand.
pub(crate) struct Pool<D: Driver> {
    driver: D,
    /// Idle connections, each with the time of its last use.
    idle: Mutex<Vec<(PooledConnection<D>, Instant)>>,
    slots: Semaphore,
    renewal_slots: Semaphore,
    /// The number of connections that have broken.
    breaks: AtomicU64,
}

/// The queries with which a query shares a limited number of connections.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lane {
    Ordinary,
    /// Renewals of messages must not wait behind claims. Each consumer of a process can have one.
    MessageRenewal,
    /// Renewals of sessions are rare, and have no limit.
    SessionRenewal,
}

impl Lane {
    pub(crate) fn of(routine: &str) -> Self {
        match routine {
            "queue_renew" => Self::MessageRenewal,
            "renew" | "claims" => Self::SessionRenewal,
            _ => Self::Ordinary,
        }
    }
}

/// A connection, with a probe for the runtime that drives it.
struct PooledConnection<D: Driver> {
    connection: D::Connection,
    server: ServerId,
    runtime_probe: RuntimeProbe,
}

/// Maximum time to connect, and maximum time to wait for a response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for a response before all idle connections are dropped. A NAT may have dropped them
/// all, and a lease renewal has no time to try each one.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

impl<D: Driver> Pool<D> {
    /// Maximum number of concurrent queries, not counting renewals.
    const CONCURRENT_QUERIES_MAX: usize = 4;
    /// Maximum number of concurrent renewals of messages.
    const CONCURRENT_RENEWALS_MAX: usize = 3;
    /// Maximum idle time after which a connection is reused.
    const IDLE_MAX: Duration = Duration::from_secs(60);
    /// Maximum number of attempts for a transaction that conflicts with others.
    const ATTEMPTS_MAX: u32 = 10;

    pub(crate) fn new(driver: D) -> Arc<Self> {
        let (idle, slots) = (Mutex::default(), Semaphore::new(Self::CONCURRENT_QUERIES_MAX));
        let renewal_slots = Semaphore::new(Self::CONCURRENT_RENEWALS_MAX);
        Arc::new(Self { driver, idle, slots, renewal_slots, breaks: AtomicU64::new(0) })
    }

    pub(crate) fn driver(&self) -> &D {
        &self.driver
    }

    /// Runs one query and retries it after a transaction conflict.
    ///
    /// The query runs in a separate task, so a cancelled caller does not cost a connection.
    pub(crate) async fn query(
        self: &Arc<Self>,
        query: String,
        arguments: Vec<Value>,
        lane: Lane,
    ) -> Result<Vec<Row>, Error> {
        let pool = self.clone();
        let response = tokio::spawn(async move {
            let slots = match lane {
                // The tasks of a runtime that is shutting down can hold all slots.
                _ if IS_COMPLETING.get() => None,
                Lane::Ordinary => Some(&pool.slots),
                Lane::MessageRenewal => Some(&pool.renewal_slots),
                Lane::SessionRenewal => None,
            };
            let slot = OptionFuture::from(slots.map(|it| timeout(REQUEST_TIMEOUT, it.acquire())));
            let _slot = slot.await.transpose().map_err(|_| pool.unreachable_error())?;
            pool.query_on_connection(&query, &arguments).await
        });
        response.await.unwrap_or_else(|error| {
            Err(Error::new(ErrorKind::Unknown, "the async runtime is shutting down")
                .with_source(error))
        })
    }

    /// Runs one statement without arguments.
    pub(crate) async fn run(
        self: &Arc<Self>,
        statement: impl Into<String>,
    ) -> Result<Vec<Row>, Error> {
        self.query(statement.into(), Vec::new(), Lane::Ordinary).await
    }

    async fn query_on_connection(
        &self,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        let lent = timeout(REQUEST_TIMEOUT, self.get_or_connect()).await;
        let mut open = lent.map_err(|_| self.unreachable_error())??;
        // A connection that times out is dropped, which closes it.
        let response = self.query_with_timeout(&mut open, query, arguments).await;
        // So is a connection whose server has become a standby or is shutting down.
        match &response {
            Err(error) if error.is_transient() => self.count_broken_connection(),
            _ => self.idle.lock().push((open, Instant::now())),
        }
        response
    }

    /// Runs a query with a timeout. Drops all idle connections if the response is slow.
    async fn query_with_timeout(
        &self,
        open: &mut PooledConnection<D>,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        let mut pending = pin!(self.retry_conflicts(open, query, arguments));
        if let Ok(response) = timeout(STALL_TIMEOUT, &mut pending).await {
            return response;
        }
        self.idle.lock().clear();
        let response = timeout(REQUEST_TIMEOUT - STALL_TIMEOUT, pending).await;
        response.unwrap_or_else(|_| Err(self.timeout_error()))
    }

    /// Runs a query, retrying transaction conflicts with random backoff.
    async fn retry_conflicts(
        &self,
        open: &mut PooledConnection<D>,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        self.inspect_if_due(open).await?;
        let mut tried = 1;
        loop {
            let response = self.driver.query(&mut open.connection, query, arguments).await;
            if tried == Self::ATTEMPTS_MAX || !response.as_ref().is_err_and(D::is_conflict) {
                return response;
            }
            pause_after_conflicts(tried).await;
            tried += 1;
        }
    }

    /// Replaces the connection if its server is no longer the primary.
    async fn inspect_if_due(&self, open: &mut PooledConnection<D>) -> Result<(), Error> {
        if !self.driver.primary().is_inspection_due() {
            return Ok(());
        }
        match self.driver.inspect(&mut open.connection).await {
            Ok(server) => open.server = server,
            Err(error) => {
                tracing::debug!(%error, "looking for the primary");
                self.idle.lock().clear();
                self.count_broken_connection();
                *open = self.get_or_connect().await?;
            }
        }
        Ok(())
    }

    /// Returns the most recently used connection, so that surplus ones age out, or opens a new one.
    async fn get_or_connect(&self) -> Result<PooledConnection<D>, Error> {
        loop {
            let idle = {
                let mut idle = self.idle.lock();
                idle.retain(|(open, since)| {
                    since.elapsed() < Self::IDLE_MAX
                        && !open.runtime_probe.is_shut_down()
                        && self.driver.primary().is_current(&open.server)
                });
                idle.pop()
            };
            let Some((mut open, since)) = idle else {
                let (connection, server) = self.driver.connect().await?;
                return Ok(PooledConnection {
                    connection,
                    server,
                    runtime_probe: RuntimeProbe::current(),
                });
            };
            let is_open = self.driver.is_open(&mut open.connection, since.elapsed());
            match timeout(STALL_TIMEOUT, is_open).await {
                Ok(true) => return Ok(open),
                Ok(false) => {}
                Err(_) => self.idle.lock().clear(),
            }
            self.count_broken_connection();
        }
    }

    fn count_broken_connection(&self) {
        self.breaks.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of connections that have broken.
    pub(crate) fn breaks(&self) -> u64 {
        self.breaks.load(Ordering::Relaxed)
    }

    /// Returns the error for a timeout before the request was sent.
    pub(crate) fn unreachable_error(&self) -> Error {
        let message = format!("{} cannot be reached", self.driver.server_description());
        Error::new(ErrorKind::Unreachable, message)
    }

    /// Returns the error for a timeout after the request was sent.
    pub(crate) fn timeout_error(&self) -> Error {
        let message =
            format!("timed out waiting for a response from {}", self.driver.server_description());
        Error::new(ErrorKind::Unknown, message)
    }
}

impl<D: Driver> fmt::Debug for Pool<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("server", &self.driver.server_description())
            .finish_non_exhaustive()
    }
}
