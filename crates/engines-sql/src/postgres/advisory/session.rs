//! PostgreSQL sessions that each hold or wait for one advisory lock, and a pool of idle ones.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::engine::{Claim, Token};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, boxed, clock};
use futures_util::future::{BoxFuture, FutureExt as _, join};
use futures_util::stream::TryStreamExt as _;
use tokio::runtime::{self, Handle};
use tokio::sync::{OnceCell, Semaphore, SetOnce, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row, Statement};

use super::super::driver::{Opened, Postgres};
use super::super::errors;
use super::super::schema::Schema;
use super::key::Key;
use crate::sql::primary::ServerId;
use crate::sql::{Driver as _, Pool, REQUEST_TIMEOUT};

/// Skips the disk sync (the stored functions turn it on where they need it), and avoids replanning
/// the lock statement.
const SESSION_SETTINGS: &str =
    "SET synchronous_commit TO off; SET plan_cache_mode TO force_generic_plan";

/// Whether a lock request waits if the lock is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockMode {
    Try,
    Wait,
}

pub(super) struct Session {
    client: Client,
    prefix: String,
    /// Lazily prepared lock statements, indexed by `[is_shared][waits]`.
    lock_statements: [[OnceCell<Statement>; 2]; 2],
    unlock: Statement,
    backend_pid: i64,
    server: ServerId,
    /// The runtime that drives the connection.
    runtime_id: runtime::Id,
    /// The server's `idle_session_timeout` for this session.
    ttl: Duration,
    /// The payload currently set as `application_name`, if known.
    payload: tokio::sync::Mutex<Option<Vec<u8>>>,
    /// Set by `close`. The socket closes later, when its runtime is next driven.
    closing: SetOnce<()>,
    /// The sender is dropped when the connection ends.
    alive: watch::Receiver<()>,
    /// Whether the session has been idle in the pool, where it may have closed unnoticed.
    is_reused: AtomicBool,
    last_request: Mutex<LastNonBlockingRequest>,
    connection: ConnectionTask,
}

/// The session's most recent non-blocking request.
#[derive(Clone, Copy)]
struct LastNonBlockingRequest {
    since: Duration,
    has_response: bool,
}

/// The task that drives the socket. Aborted on drop, because it could wait forever for a response.
struct ConnectionTask(AbortHandle);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Session {
    async fn open(pool: &Pool<Postgres>, schema: &Schema, ttl: Duration) -> Result<Self, Error> {
        let Opened { client, connection, server } = pool.driver().connect_unpooled().await?;
        let (sender, alive) = watch::channel(());
        let connected = async move {
            let _alive = sender;
            // Pending requests report the error.
            let _ = connection.await;
        };
        let connection = ConnectionTask(althing_spawn::task(connected).abort_handle());
        let prefix = schema.prefix();
        let set = format!("{SESSION_SETTINGS}; SET search_path TO {}", schema.search_path());
        let init = format!("SELECT {prefix}_attend({})", ttl.as_millis());
        let prepared = async {
            client.batch_execute(&set).await?;
            let backend_pid = client.query_one(&init, &[]).await?.try_get(0)?;
            Ok((backend_pid, client.prepare("SELECT pg_advisory_unlock_all()").await?))
        };
        let (backend_pid, unlock) = prepared.await.map_err(errors::query_error)?;
        // The lock statement reads the sequence directly, so `draw` first advances the sequence
        // to the clock, in case of a restore.
        schema.call("draw", Vec::new()).await?;
        Ok(Self {
            client,
            prefix: prefix.to_owned(),
            lock_statements: Default::default(),
            unlock,
            backend_pid,
            server,
            runtime_id: Handle::current().id(),
            ttl,
            payload: tokio::sync::Mutex::default(),
            closing: SetOnce::new(),
            alive,
            is_reused: AtomicBool::new(false),
            last_request: Mutex::new(LastNonBlockingRequest {
                since: clock::now(),
                has_response: true,
            }),
            connection,
        })
    }

    pub(super) fn backend_pid(&self) -> i64 {
        self.backend_pid
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closing.initialized() || self.client.is_closed()
    }

    /// Returns whether an idle session is safe to reuse: less than half of its idle timeout has
    /// passed.
    fn is_fresh(&self) -> bool {
        !self.is_closed() && clock::since(self.last_request.lock().since) < self.ttl / 2
    }

    /// Waits until the session is closed by either side.
    pub(super) async fn closed(&self) {
        let mut alive = self.alive.clone();
        tokio::select! {
            // No value is ever sent, so this returns only when the sender is dropped.
            _ = alive.changed() => {}
            _ = self.closing.wait() => {}
        }
    }

    /// Closes the connection. The server frees the lock when it notices.
    pub(super) fn close(&self) {
        let _ = self.closing.set(());
        self.connection.0.abort();
    }

    /// Takes the lock and returns its fencing token, or `None` if [`LockMode::Try`] finds it taken.
    pub(super) async fn lock(&self, claim: &Claim, mode: LockMode) -> Result<Option<Token>, Error> {
        let guard = (mode == LockMode::Try).then(|| CloseOnDrop::new(self));
        let result = self.run_lock_statement(claim, mode == LockMode::Wait).await;
        match guard {
            Some(guard) => guard.disarm(),
            None if matches!(result, Ok(None)) => {
                return Err(Error::new(ErrorKind::Server, "PostgreSQL returned no fencing token"));
            }
            None => {}
        }
        result
    }

    async fn run_lock_statement(&self, claim: &Claim, waits: bool) -> Result<Option<Token>, Error> {
        let is_shared = claim.access.is_shared();
        let statement = &self.lock_statements[usize::from(is_shared)][usize::from(waits)];
        let prepare =
            async || self.client.prepare(&lock_statement(&self.prefix, is_shared, waits)).await;
        let prepared = match statement.get() {
            Some(prepared) => prepared,
            None => {
                statement.get_or_try_init(prepare).boxed().await.map_err(errors::query_error)?
            }
        };
        let key = Key::new(&self.prefix, &claim.line);
        let row = match self.set_payload(&claim.payload) {
            None => self.query(prepared, Some(&key)).await?,
            Some(update) => {
                // Pipelines both requests.
                let (updated, row) = join(update, self.query(prepared, Some(&key))).boxed().await;
                updated?;
                row?
            }
        };
        let number: Option<i64> = row.try_get(0).map_err(errors::query_error)?;
        number.map(parse_token).transpose()
    }

    /// Runs a statement that returns one row.
    async fn query(&self, statement: &Statement, key: Option<&Key<'_>>) -> Result<Row, Error> {
        // The driver's future is large. Boxing it keeps the outer futures cheap to allocate.
        let rows = boxed::in_place(|| self.client.query_raw(statement, key)).await;
        // Returns at the first row, without waiting for the end of the response.
        let row = pin!(rows.map_err(errors::query_error)?).try_next().await;
        let row = row.map_err(errors::query_error)?;
        row.ok_or_else(|| Error::new(ErrorKind::Server, "PostgreSQL returned no row"))
    }

    pub(super) fn is_on_current_runtime(&self) -> bool {
        self.runtime_id == Handle::current().id()
    }

    /// Releases all locks of the session. On failure it closes the session, which also frees them.
    pub(super) async fn unlock(&self) -> Result<(), Error> {
        let guard = CloseOnDrop::new(self);
        self.query(&self.unlock, None).await?;
        guard.disarm();
        Ok(())
    }

    /// Resets the server's idle timeout. Closes the session if there is no response in time.
    pub(super) async fn ping(&self) {
        let result = timeout(self.ttl / 4, self.client.batch_execute("")).await;
        if !matches!(result, Ok(Ok(()))) {
            self.close();
        }
    }

    /// Publishes the payload as `application_name`. Returns `None` if it is already set.
    pub(super) fn set_payload(&self, payload: &[u8]) -> Option<BoxFuture<'_, Result<(), Error>>> {
        const SET_APPLICATION_NAME: &str = "SELECT set_config('application_name', $1, false)";
        if self.payload.try_lock().is_ok_and(|current| current.as_deref() == Some(payload)) {
            return None;
        }
        let payload = payload.to_owned();
        let update = async move {
            // Serializes updates, so that the cached payload matches the server's.
            let mut current = self.payload.lock().await;
            *current = None;
            let result = self
                .client
                .query_typed(SET_APPLICATION_NAME, &[(&application_name(&payload), Type::TEXT)])
                .await;
            result.map_err(errors::query_error)?;
            *current = Some(payload);
            Ok(())
        };
        Some(update.boxed())
    }
}

althing_engine_api::debug_fields!(Session, backend_pid);

/// Returns the statement that takes the lock named `$1` and then draws the fencing token. It yields
/// NULL if it does not wait and the lock is busy.
///
/// This statement dominates the latency of a handover. A stored function would be about 50% slower.
fn lock_statement(prefix: &str, is_shared: bool, waits: bool) -> String {
    const LOCK_ID_SQL: &str = "hashtextextended($1, 0)";
    let shared = if is_shared { "_shared" } else { "" };
    let lock_call = if waits {
        format!("pg_advisory_lock{shared}({LOCK_ID_SQL}) IS NOT NULL")
    } else {
        format!("pg_try_advisory_lock{shared}({LOCK_ID_SQL})")
    };
    let next_token = format!("nextval('{prefix}_numbers') | (1::bigint << 62)");
    format!(
        "SELECT CASE WHEN {lock_call} THEN
           CASE WHEN pg_try_advisory_lock_shared({next_token}) IS NOT NULL THEN lastval() END END"
    )
}

fn parse_token(number: i64) -> Result<Token, Error> {
    let invalid = || {
        let message = format!("PostgreSQL returned the invalid fencing token {number}");
        Error::new(ErrorKind::Server, message)
    };
    u64::try_from(number).ok().and_then(Token::new).ok_or_else(invalid)
}

/// Converts a payload to an `application_name`, which has at most 63 bytes.
fn application_name(payload: &[u8]) -> String {
    const BYTES_MAX: usize = 63;
    let mut text = String::from_utf8_lossy(payload).replace('\0', " ");
    text.truncate(text.floor_char_boundary(BYTES_MAX));
    text
}

/// Guards a request that should not block. Closes the session, which frees its lock, if the request
/// is abandoned. Also starts the timeout that [`watchdog`] enforces.
struct CloseOnDrop<'a>(Option<&'a Session>);

impl<'a> CloseOnDrop<'a> {
    fn new(session: &'a Session) -> Self {
        *session.last_request.lock() =
            LastNonBlockingRequest { since: clock::now(), has_response: false };
        Self(Some(session))
    }

    /// Records the response and keeps the session open.
    fn disarm(mut self) {
        if let Some(session) = self.0.take() {
            session.last_request.lock().has_response = true;
        }
    }
}

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|session| session.close());
    }
}

/// Closes the session if a non-blocking request times out. One timer per session is cheaper than
/// one per request.
async fn watchdog(session: Weak<Session>) {
    loop {
        sleep(REQUEST_TIMEOUT / 2).await;
        let Some(session) = session.upgrade().filter(|session| !session.is_closed()) else {
            return;
        };
        let last_request = *session.last_request.lock();
        if !last_request.has_response && clock::since(last_request.since) > REQUEST_TIMEOUT {
            // Prevents a retry, which would time out too.
            session.is_reused.store(false, Ordering::Relaxed);
            return session.close();
        }
    }
}

/// Idle sessions, which hold no lock.
#[derive(Debug)]
pub(super) struct SessionPool {
    pool: Arc<Pool<Postgres>>,
    schema: Arc<Schema>,
    idle: Mutex<Vec<Arc<Session>>>,
    open_permits: Semaphore,
}

impl SessionPool {
    /// Maximum sessions opened concurrently. Each forks a server process, and hundreds in parallel
    /// would all time out.
    const CONCURRENT_OPENS_MAX: usize = 32;

    pub(super) fn new(pool: Arc<Pool<Postgres>>, schema: Arc<Schema>) -> Self {
        let open_permits = Semaphore::new(Self::CONCURRENT_OPENS_MAX);
        Self { pool, schema, idle: Mutex::default(), open_permits }
    }

    /// Returns an idle or new session on the current runtime, with `ttl` as its idle timeout.
    pub(super) async fn get(self: &Arc<Self>, ttl: Duration) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.take_idle(ttl) {
            return Ok(session);
        }
        // A separate task, because the caller's future can move to another runtime, and timers stop
        // with the runtime that created them.
        let sessions = self.clone();
        let opened = althing_spawn::task(async move { sessions.open(ttl).await }).await;
        opened.unwrap_or_else(|_| Err(self.pool.unreachable_error()))
    }

    async fn open(&self, ttl: Duration) -> Result<Arc<Session>, Error> {
        let Ok(_slot) = timeout(REQUEST_TIMEOUT, self.open_permits.acquire()).await else {
            return Err(self.pool.unreachable_error());
        };
        // A session may have become idle during the wait.
        if let Some(session) = self.take_idle(ttl) {
            return Ok(session);
        }
        let opened = timeout(REQUEST_TIMEOUT, Session::open(&self.pool, &self.schema, ttl)).await;
        let session = Arc::new(opened.unwrap_or_else(|_| Err(self.pool.unreachable_error()))?);
        althing_spawn::task(watchdog(Arc::downgrade(&session)));
        Ok(session)
    }

    fn take_idle(&self, ttl: Duration) -> Option<Arc<Session>> {
        let mut idle = self.idle.lock();
        let current_runtime = Handle::current().id();
        let fits = |session: &Session| session.ttl == ttl && session.runtime_id == current_runtime;
        loop {
            let position = idle.iter().rposition(|session| fits(session))?;
            let session = idle.remove(position);
            if session.is_fresh() && self.is_on_primary(&session) {
                return Some(session);
            }
        }
    }

    /// Returns whether a session is on the server that the client uses now. A lock on any other
    /// excludes nobody.
    pub(super) fn is_on_primary(&self, session: &Session) -> bool {
        self.pool.driver().primary().is_current(&session.server)
    }

    /// Drops sessions that the server has closed or will close soon.
    pub(super) fn prune(&self) {
        let mut idle = self.idle.lock();
        idle.retain(|session| session.is_fresh());
    }

    /// Closes a failed session and all idle ones, which may be dead too. Returns whether a retry is
    /// worthwhile, which it is if the session came from the pool.
    pub(super) fn discard_and_clear_idle(&self, session: &Session) -> bool {
        session.close();
        self.idle.lock().clear();
        session.is_reused.load(Ordering::Relaxed)
    }

    /// Returns a session without locks to the pool, unless it is closed.
    pub(super) fn put_back(&self, session: Arc<Session>) {
        if !session.is_closed() {
            session.is_reused.store(true, Ordering::Relaxed);
            let mut idle = self.idle.lock();
            idle.push(session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_sanitized_and_truncated() {
        assert_eq!(application_name(b"ann"), "ann");
        assert_eq!(application_name(b"a\0b"), "a b");
        assert_eq!(application_name("é".repeat(40).as_bytes()), "é".repeat(31));
    }
}
