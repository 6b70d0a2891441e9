use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{Row, Value};
use crate::engines::runtime_probe::RuntimeProbe;
use crate::shutdown::IS_COMPLETING;
use crate::{Error, ErrorKind};

/// How one connection to a server is made, and what is done with it.
#[async_trait]
pub(crate) trait Driver: Send + Sync + 'static {
    type Connection: Send + 'static;

    /// What the server is, for messages: as in `PostgreSQL at localhost`.
    fn server(&self) -> String;

    async fn connect(&self) -> Result<Self::Connection, Error>;

    /// Whether a connection is still there that nobody has used for so long.
    async fn is_open(&self, connection: &mut Self::Connection, silence: Duration) -> bool;

    /// Asks one question, in one round trip where it was asked before.
    async fn query(
        &self,
        connection: &mut Self::Connection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error>;

    /// Whether a transaction met another one and was not done because of that.
    fn is_conflict(error: &Error) -> bool;
}

/// A few connections of our own: one that is always there, and more while there is much to do.
pub(crate) struct Pool<D: Driver> {
    driver: D,
    /// Those that nobody uses, and since when.
    idle: Mutex<Vec<(Open<D>, Instant)>>,
    slots: Semaphore,
    /// How many connections broke.
    breaks: AtomicU64,
}

/// A connection, and where it was opened.
struct Open<D: Driver> {
    connection: D::Connection,
    runtime_probe: RuntimeProbe,
}

/// How long a connection or an answer may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an answer may take before nothing more is asked on the connections that are open: a
/// router may have forgotten them all. A lease has no time to try one after the other.
const SILENCE_MAX: Duration = Duration::from_secs(1);

impl<D: Driver> Pool<D> {
    /// How many connections there are at most.
    const SIZE: usize = 4;
    /// How long one stays that nobody uses.
    const IDLE_MAX: Duration = Duration::from_secs(60);
    /// How often a transaction that meets others is tried.
    const TRIES: u32 = 10;

    pub(crate) fn new(driver: D) -> Arc<Self> {
        let (idle, slots) = (Mutex::default(), Semaphore::new(Self::SIZE));
        Arc::new(Self { driver, idle, slots, breaks: AtomicU64::new(0) })
    }

    pub(crate) fn driver(&self) -> &D {
        &self.driver
    }

    /// Asks one question. A transaction that cannot be done beside others is tried again.
    ///
    /// The question is a task of its own: a caller who goes away costs no connection. What is
    /// urgent does not wait behind others; there is never much of it.
    pub(crate) async fn query(
        self: &Arc<Self>,
        query: String,
        arguments: Vec<Value>,
        is_urgent: bool,
    ) -> Result<Vec<Row>, Error> {
        let pool = self.clone();
        let answer = tokio::spawn(async move {
            // The tasks of a runtime that is shutting down can hold all slots.
            let _slot = if is_urgent || IS_COMPLETING.get() {
                None
            } else {
                let slot = timeout(REQUEST_TIMEOUT, pool.slots.acquire()).await;
                Some(slot.map_err(|_| pool.unreachable())?)
            };
            pool.answer(&query, &arguments).await
        });
        answer.await.unwrap_or_else(|error| {
            Err(Error::new(ErrorKind::Unknown, "the async runtime is shutting down")
                .with_source(error))
        })
    }

    /// Runs one statement that has no arguments.
    pub(crate) async fn run(
        self: &Arc<Self>,
        statement: impl Into<String>,
    ) -> Result<Vec<Row>, Error> {
        self.query(statement.into(), Vec::new(), false).await
    }

    async fn answer(&self, query: &str, arguments: &[Value]) -> Result<Vec<Row>, Error> {
        let lent = timeout(REQUEST_TIMEOUT, self.connection()).await;
        let mut open = lent.map_err(|_| self.unreachable())??;
        // A connection that does not answer in time is dropped, and closed by that.
        let answer = self.in_time(&mut open.connection, query, arguments).await;
        // Neither does one go back whose server has become a standby, or is about to end.
        match &answer {
            Err(error) if error.is_transient() => self.note_break(),
            _ => self.idle().push((open, Instant::now())),
        }
        answer
    }

    /// Asks, and does not wait for ever.
    async fn in_time(
        &self,
        connection: &mut D::Connection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        let mut asked = pin!(self.insist(connection, query, arguments));
        if let Ok(answer) = timeout(SILENCE_MAX, &mut asked).await {
            return answer;
        }
        self.idle().clear();
        let answer = timeout(REQUEST_TIMEOUT - SILENCE_MAX, asked).await;
        answer.unwrap_or_else(|_| Err(self.timeout_error()))
    }

    /// Asks until the transaction met no other.
    async fn insist(
        &self,
        connection: &mut D::Connection,
        query: &str,
        arguments: &[Value],
    ) -> Result<Vec<Row>, Error> {
        let mut tried = 1;
        loop {
            let answer = self.driver.query(connection, query, arguments).await;
            if tried == Self::TRIES || !answer.as_ref().is_err_and(D::is_conflict) {
                return answer;
            }
            let pause = Duration::from_millis(rand::random_range(0..1 << tried.min(6)));
            tokio::time::sleep(pause).await;
            tried += 1;
        }
    }

    /// The connection that was used last, so that those that are not needed grow old; or a new one.
    async fn connection(&self) -> Result<Open<D>, Error> {
        loop {
            let idle = {
                let mut idle = self.idle();
                idle.retain(|(open, since)| {
                    since.elapsed() < Self::IDLE_MAX && !open.runtime_probe.is_gone()
                });
                idle.pop()
            };
            let Some((mut open, since)) = idle else {
                let connection = self.driver.connect().await?;
                return Ok(Open { connection, runtime_probe: RuntimeProbe::here() });
            };
            let is_open = self.driver.is_open(&mut open.connection, since.elapsed());
            match timeout(SILENCE_MAX, is_open).await {
                Ok(true) => return Ok(open),
                Ok(false) => {}
                Err(_) => self.idle().clear(),
            }
            self.note_break();
        }
    }

    fn note_break(&self) {
        self.breaks.fetch_add(1, Ordering::Relaxed);
    }

    /// How many connections broke so far.
    pub(crate) fn breaks(&self) -> u64 {
        self.breaks.load(Ordering::Relaxed)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Open<D>, Instant)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Nobody could be asked in time.
    pub(crate) fn unreachable(&self) -> Error {
        let message = format!("{} cannot be reached", self.driver.server());
        Error::new(ErrorKind::Unreachable, message)
    }

    /// Somebody was asked and said nothing.
    pub(crate) fn timeout_error(&self) -> Error {
        let message = format!("timed out waiting for a response from {}", self.driver.server());
        Error::new(ErrorKind::Unknown, message)
    }
}

impl<D: Driver> fmt::Debug for Pool<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("server", &self.driver.server()).finish_non_exhaustive()
    }
}
