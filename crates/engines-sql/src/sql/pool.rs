//! The connection pool of the SQL engines, with timeouts and conflict retries.
//!
//! A blocked server keeps a session whose client has gone. So a request that times out is only
//! *overdue*: its caller gets an error, and it keeps its connection and its slot until the server
//! has ended it. It is never cancelled, because PostgreSQL would then show a commit that its
//! synchronous standby lacks.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use althing_engine_api::backoff::pause_after_conflicts;
use althing_engine_api::shutdown::IS_COMPLETING;
use althing_engine_api::support::logging;
use althing_engine_api::support::runtime_probe::RuntimeProbe;
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, ErrorKind};
use async_trait::async_trait;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::primary::{Primary, ServerId};
use super::slots::{Effect, Lane, Slot, Slots};
use super::width::{Turn, WINDOW, Width};
use super::{Row, Value};

/// The database-specific operations that a [`Pool`] needs.
#[async_trait]
pub(crate) trait Driver: Send + Sync + 'static {
    type Connection: Send + 'static;

    /// How long a client relies on [`Self::inspect`].
    const INSPECTION_INTERVAL: Duration;

    /// Lists the commits of this user that have waited for a standby for [`REQUEST_TIMEOUT`].
    const OVERDUE_COMMITS_QUERY: &str;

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

    /// Returns the number by which [`Self::is_running`] finds the requests of a connection.
    fn session(connection: &Self::Connection) -> u64;

    /// Asks the server whether it is working on a request of another connection.
    async fn is_running(
        &self,
        connection: &mut Self::Connection,
        session: u64,
    ) -> Result<bool, Error>;

    /// Returns whether a transaction was rolled back because of a conflict with another one.
    fn is_conflict(error: &Error) -> bool;

    /// Asks the server whether it has few connections left.
    async fn is_crowded(&self, _connection: &mut Self::Connection) -> bool {
        false
    }

    /// Returns the [session](Self::session) that receives the client's notifications.
    fn listening_session(&self) -> Option<u64> {
        None
    }

    /// Records that the request of a connection is slow. It gets no notifications meanwhile.
    fn note_stall(&self, _session: u64) {}
}

/// A small pool of connections that opens them on demand.
pub(crate) struct Pool<D: Driver> {
    driver: D,
    /// Idle connections, each with the time of its last use. The one that listens is the first, so
    /// it is lent and closed last.
    idle: Mutex<Vec<(PooledConnection<D>, Instant)>>,
    slots: Slots,
    width: Width,
    /// The task that closes surplus connections.
    trimming: Mutex<Option<AbortHandle>>,
    /// Allows one query at a time that checks whether an overdue request is still running.
    inquiry_slot: Semaphore,
    /// Whether [`Self::require_commits_to_end`] has passed.
    may_commit: AtomicBool,
    /// The number of connections that have broken.
    breaks: AtomicU64,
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
/// The pause between two inquiries about an overdue request.
const INQUIRY_INTERVAL: Duration = Duration::from_secs(2);

const BLOCKED_HINT: &str =
    "look for a lock on Althing's tables, a synchronous standby that is away, or a network fault";

type Response = Result<Vec<Row>, Error>;
/// The channel to the waiting caller. `None` once the caller has a response.
type Caller = Option<oneshot::Sender<Response>>;

impl<D: Driver> Pool<D> {
    /// A new client refuses to write if the server has this many overdue commits.
    const OVERDUE_COMMITS_MAX: usize = 3;
    /// Maximum idle time after which a connection is reused.
    const IDLE_MAX: Duration = Duration::from_secs(60);
    /// Maximum number of attempts for a transaction that conflicts with others.
    const ATTEMPTS_MAX: u32 = 10;

    pub(crate) fn new(driver: D) -> Arc<Self> {
        Arc::new(Self {
            driver,
            idle: Mutex::default(),
            slots: Slots::new(),
            width: Width::new(),
            trimming: Mutex::default(),
            inquiry_slot: Semaphore::new(1),
            may_commit: AtomicBool::new(false),
            breaks: AtomicU64::new(0),
        })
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
        let (caller, response) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut caller = Some(caller);
            let response = pool.serve(&query, &arguments, lane, &mut caller).await;
            respond(&mut caller, response);
            pool.trim_later();
        });
        if let Ok(response) = response.await {
            return response;
        }
        Err(match task.await {
            Err(error) if error.is_panic() => {
                Error::new(ErrorKind::Unknown, "the database's driver has panicked")
                    .with_source(error)
            }
            _ => Error::new(ErrorKind::Unknown, "the async runtime is shutting down"),
        })
    }

    pub(crate) fn only_looks(&self) -> bool {
        self.driver().primary().only_looks()
    }

    /// Runs one statement without arguments.
    pub(crate) async fn run(
        self: &Arc<Self>,
        statement: impl Into<String>,
    ) -> Result<Vec<Row>, Error> {
        self.query(statement.into(), Vec::new(), Lane::Ordinary(Effect::Look)).await
    }

    /// Returns once the server has ended the query. The caller may have had its error by then.
    async fn serve(
        &self,
        query: &str,
        arguments: &[Value],
        lane: Lane,
        caller: &mut Caller,
    ) -> Response {
        let _slot = self.take_slot(lane).await?;
        if lane.is_change() && !self.may_commit.load(Ordering::Relaxed) {
            Box::pin(self.require_commits_to_end(caller)).await?;
        }
        self.execute(query, arguments, caller).await
    }

    async fn execute(&self, query: &str, arguments: &[Value], caller: &mut Caller) -> Response {
        let (_turn, mut open) = self.lend_in_turn().await?;
        if self.driver.primary().is_inspection_due(D::INSPECTION_INTERVAL) {
            open = self.inspect(open, caller).await?;
        }
        let session = D::session(&open.connection);
        let request = self.retry_conflicts(&mut open.connection, query, arguments);
        let response = self.await_end(session, request, caller).await;
        // Drops the connection after a transient error: its server may be demoted or stopping.
        match &response {
            Err(error) if error.is_transient() => self.count_broken_connection(),
            _ => self.put_back(open),
        }
        response
    }

    /// Fails if too many commits wait for a standby. A blocked commit keeps its session after its
    /// process exits, so each run of a cron job would leak a session. A client therefore checks
    /// before its first write.
    async fn require_commits_to_end(&self, caller: &mut Caller) -> Result<(), Error> {
        let overdue = match self.execute(D::OVERDUE_COMMITS_QUERY, &[], caller).await {
            Ok(rows) => rows.len(),
            Err(error) if error.is_transient() => {
                return Err(error.with_kind(ErrorKind::Unreachable));
            }
            // The user may not list sessions.
            Err(_) => 0,
        };
        if overdue < Self::OVERDUE_COMMITS_MAX {
            self.may_commit.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let server = self.driver.server_description();
        let message = format!("{server} has {overdue} commits that wait for a standby");
        Err(Error::new(ErrorKind::Unreachable, message)
            .with_hint("start the synchronous standby, or stop requiring it"))
    }

    async fn take_slot(&self, lane: Lane) -> Result<Option<Slot<'_>>, Error> {
        // Bypasses the limit, because the tasks of a runtime that shuts down can hold all slots.
        if IS_COMPLETING.get() {
            return Ok(None);
        }
        timeout(REQUEST_TIMEOUT, self.slots.take(lane)).await.map(Some).map_err(|_| {
            let server = self.driver.server_description();
            let message = format!("{server} has not answered the earlier requests of this client");
            Error::new(ErrorKind::Unreachable, message).with_hint(BLOCKED_HINT)
        })
    }

    /// If the server refuses a further connection, the request waits for those that are in use.
    async fn lend_in_turn(&self) -> Result<(Turn<'_>, PooledConnection<D>), Error> {
        let start = Instant::now();
        loop {
            let turn = self.width.take_turn().await;
            let lent = self.lend().await;
            let may_wait = !self.width.is_single() && start.elapsed() < REQUEST_TIMEOUT;
            match lent {
                Err(error) if error.is_full() && may_wait => turn.give_up(),
                lent => return Ok((turn, lent?)),
            }
        }
    }

    fn put_back(&self, open: PooledConnection<D>) {
        let listens = self.driver.listening_session() == Some(D::session(&open.connection));
        let mut idle = self.idle.lock();
        let place = if listens { 0 } else { idle.len() };
        idle.insert(place, (open, Instant::now()));
    }

    fn has_surplus(&self) -> bool {
        !self.width.is_single() || self.idle.lock().len() + self.width.in_use() > 1
    }

    fn trim_later(self: &Arc<Self>) {
        if !self.has_surplus() {
            return;
        }
        let mut task = self.trimming.lock();
        if task.as_ref().is_none_or(AbortHandle::is_finished) {
            *task = Some(althing_spawn::task(Self::trim(Arc::downgrade(self))).abort_handle());
        }
    }

    async fn trim(pool: Weak<Self>) {
        loop {
            sleep(WINDOW).await;
            let Some(pool) = pool.upgrade() else { return };
            let usable = pool.width.narrow();
            pool.idle.lock().truncate(usable.max(1));
            if !pool.has_surplus() {
                return;
            }
        }
    }

    async fn lend(&self) -> Result<PooledConnection<D>, Error> {
        let lent = timeout(REQUEST_TIMEOUT, self.get_or_connect()).await;
        lent.map_err(|_| self.unreachable_error())?
    }

    /// Replaces the connection if its server is no longer the primary.
    async fn inspect(
        &self,
        mut open: PooledConnection<D>,
        caller: &mut Caller,
    ) -> Result<PooledConnection<D>, Error> {
        let session = D::session(&open.connection);
        let inspection = self.driver.inspect(&mut open.connection);
        match self.await_end(session, inspection, caller).await {
            Ok(server) => Ok(PooledConnection { server, ..open }),
            Err(error) if caller.is_none() => Err(error),
            Err(error) => {
                logging::debug!(%error, "looking for the primary");
                drop(open);
                self.idle.lock().clear();
                self.count_broken_connection();
                self.lend().await
            }
        }
    }

    /// Waits until the server has ended a request. Drops all idle connections if that is slow, and
    /// tells the caller if it is overdue.
    async fn await_end<T>(
        &self,
        session: u64,
        request: impl Future<Output = Result<T, Error>>,
        caller: &mut Caller,
    ) -> Result<T, Error> {
        let mut request = pin!(request);
        if let Ok(response) = timeout(STALL_TIMEOUT, &mut request).await {
            return response;
        }
        self.driver.note_stall(session);
        self.idle.lock().clear();
        if let Ok(response) = timeout(REQUEST_TIMEOUT - STALL_TIMEOUT, &mut request).await {
            return response;
        }
        respond(caller, Err(self.timeout_error()));
        tokio::select! {
            _ = request => {}
            // Boxing keeps the future of every request small.
            () = Box::pin(self.wait_until_not_running(session)) => {}
        }
        Err(self.timeout_error())
    }

    /// Waits until the server no longer runs the request. This detects a response that the network
    /// or a failover has lost.
    async fn wait_until_not_running(&self, session: u64) {
        while self.inquire(session).await.unwrap_or(true) {
            sleep(INQUIRY_INTERVAL).await;
        }
    }

    async fn inquire(&self, session: u64) -> Result<bool, Error> {
        let _slot = self.inquiry_slot.acquire().await;
        let mut open = self.lend().await?;
        let inquiry = self.driver.is_running(&mut open.connection, session);
        let is_running =
            timeout(REQUEST_TIMEOUT, inquiry).await.map_err(|_| self.timeout_error())??;
        self.put_back(open);
        Ok(is_running)
    }

    /// Runs a query, retrying transaction conflicts with random backoff until it is overdue.
    async fn retry_conflicts(
        &self,
        connection: &mut D::Connection,
        query: &str,
        arguments: &[Value],
    ) -> Response {
        let start = Instant::now();
        let mut tried = 1;
        loop {
            let response = self.driver.query(connection, query, arguments).await;
            if tried == Self::ATTEMPTS_MAX || !response.as_ref().is_err_and(D::is_conflict) {
                return response;
            }
            pause_after_conflicts(tried).await;
            if start.elapsed() >= REQUEST_TIMEOUT {
                return response;
            }
            tried += 1;
        }
    }

    /// Returns the most recently used connection, so that surplus ones age out, or opens a new one.
    async fn get_or_connect(&self) -> Result<PooledConnection<D>, Error> {
        loop {
            let idle = self.usable_idle().pop();
            let Some((mut open, since)) = idle else { return Box::pin(self.connect()).await };
            let is_open = self.driver.is_open(&mut open.connection, since.elapsed());
            match timeout(STALL_TIMEOUT, is_open).await {
                Ok(true) => return Ok(open),
                Ok(false) => {}
                Err(_) => self.idle.lock().clear(),
            }
            self.count_broken_connection();
        }
    }

    fn usable_idle(&self) -> MutexGuard<'_, Vec<(PooledConnection<D>, Instant)>> {
        let mut idle = self.idle.lock();
        idle.retain(|(open, since)| {
            since.elapsed() < Self::IDLE_MAX
                && !open.runtime_probe.is_shut_down()
                && self.driver.primary().is_current(&open.server)
        });
        idle
    }

    async fn connect(&self) -> Result<PooledConnection<D>, Error> {
        let (mut connection, server) = self.driver.connect().await?;
        if !self.width.is_single() {
            self.width.set_crowded(self.driver.is_crowded(&mut connection).await);
        }
        Ok(PooledConnection { connection, server, runtime_probe: RuntimeProbe::current() })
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
        Error::new(ErrorKind::Unknown, message).with_hint(BLOCKED_HINT)
    }
}

/// A driver whose connections can receive notifications between their requests.
#[cfg(feature = "postgres")]
#[async_trait]
pub(crate) trait ListeningDriver: Driver {
    /// Makes this the [listening session](Driver::listening_session), or checks that it answers.
    async fn listen(&self, connection: &mut Self::Connection, channel: &str) -> Result<(), Error>;
}

#[cfg(feature = "postgres")]
impl<D: ListeningDriver> Pool<D> {
    /// Lets one of the connections listen. If one does and has been idle for the time of `quiet`,
    /// it checks that one.
    pub(crate) async fn keep_listening(
        self: &Arc<Self>,
        channel: &str,
        quiet: Duration,
    ) -> Result<(), Error> {
        let (_turn, mut open) = match self.driver.listening_session() {
            None => self.lend_in_turn().await?,
            Some(session) => {
                let turn = self.width.take_turn().await;
                let is_due = |(open, since): &mut (PooledConnection<D>, Instant)| {
                    D::session(&open.connection) == session && since.elapsed() >= quiet
                };
                let due = self.usable_idle().extract_if(.., is_due).next();
                let Some((open, _)) = due else { return Ok(()) };
                (turn, open)
            }
        };

        let listen = self.driver.listen(&mut open.connection, channel);
        let Ok(answer) = timeout(REQUEST_TIMEOUT, listen).await else {
            logging::warn!("the connection for PostgreSQL's notifications is silent; replacing it");
            self.idle.lock().clear();
            return Err(self.unreachable_error());
        };
        answer?;

        self.put_back(open);
        self.trim_later();
        Ok(())
    }
}

fn respond(caller: &mut Caller, response: Response) {
    if let Some(caller) = caller.take() {
        // The caller may have been cancelled.
        let _ = caller.send(response);
    }
}

impl<D: Driver> fmt::Debug for Pool<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool")
            .field("server", &self.driver.server_description())
            .finish_non_exhaustive()
    }
}
