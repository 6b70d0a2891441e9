//! A session of the server that holds one advisory lock at most, or waits for it.

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, join};
use futures_util::stream::TryStreamExt as _;
use tokio::runtime::{self, Handle};
use tokio::sync::{OnceCell, Semaphore, SetOnce, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row, Statement};

use super::super::driver::Postgres;
use super::super::errors;
use super::super::schema::Schema;
use super::key::Key;
use crate::engine::{Claim, Token};
use crate::engines::sql::{Pool, REQUEST_TIMEOUT};
use crate::{Error, ErrorKind, boxed, clock};

/// How sessions are set. What has to be on the disk is waited for all the same; and there is one
/// way only to take a lock, which need not be thought about again.
const SET: &str = "SET synchronous_commit TO off; SET plan_cache_mode TO force_generic_plan";

pub(super) struct Session {
    client: Client,
    prefix: String,
    /// What takes a lock, as far as it was needed: by whether that is shared, and whether it waits.
    locks: [[OnceCell<Statement>; 2]; 2],
    free: Statement,
    /// The number of the server's process.
    process: i64,
    /// The runtime that its connection ends with.
    home: runtime::Id,
    /// After so long the server ends it, if it hears nothing.
    ttl: Duration,
    /// What it says, as its name on the server, where that is known.
    payload: tokio::sync::Mutex<Option<Vec<u8>>>,
    /// Set when it is closed here. Its connection ends a moment later, or when somebody drives the
    /// runtime that it is on.
    closing: SetOnce<()>,
    /// Its sender is gone when the connection is.
    alive: watch::Receiver<()>,
    /// Whether it has served others before, so that it may have ended unnoticed.
    may_have_ended: AtomicBool,
    prompted: Mutex<Prompted>,
    connection: Connection,
}

/// The last question that it could answer at once.
#[derive(Clone, Copy)]
struct Prompted {
    since: Duration,
    has_answered: bool,
}

/// The task that talks to the server. It may wait for an answer that never comes, and ends with
/// this.
struct Connection(AbortHandle);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Session {
    async fn open(pool: &Pool<Postgres>, schema: &Schema, ttl: Duration) -> Result<Self, Error> {
        let (client, connection) = pool.driver().connect_unpooled().await?;
        let (sender, alive) = watch::channel(());
        let connected = async move {
            let _alive = sender;
            // Whoever asks for something is told why it ends.
            let _ = connection.await;
        };
        let connection = Connection(tokio::spawn(connected).abort_handle());
        let prefix = schema.prefix();
        let set = format!("{SET}; SET search_path TO {}", schema.search_path());
        let attend = format!("SELECT {prefix}_attend({})", ttl.as_millis());
        let prepared = async {
            client.batch_execute(&set).await?;
            let process = client.query_one(&attend, &[]).await?.try_get(0)?;
            Ok((process, client.prepare("SELECT pg_advisory_unlock_all()").await?))
        };
        let (process, free) = prepared.await.map_err(errors::query_error)?;
        Ok(Self {
            client,
            prefix: prefix.to_owned(),
            locks: Default::default(),
            free,
            process,
            home: Handle::current().id(),
            ttl,
            payload: tokio::sync::Mutex::default(),
            closing: SetOnce::new(),
            alive,
            may_have_ended: AtomicBool::new(false),
            prompted: Mutex::new(Prompted { since: clock::now(), has_answered: true }),
            connection,
        })
    }

    /// The number of the server's process.
    pub(super) fn process(&self) -> i64 {
        self.process
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closing.initialized() || self.client.is_closed()
    }

    /// Whether it can be used after it was idle. The server ends it when it has heard nothing of it
    /// for twice as long.
    fn is_fresh(&self) -> bool {
        !self.is_closed() && clock::since(self.prompted().since) < self.ttl / 2
    }

    fn prompted(&self) -> MutexGuard<'_, Prompted> {
        self.prompted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until it has ended.
    pub(super) async fn closed(&self) {
        let mut alive = self.alive.clone();
        tokio::select! {
            // Nothing is ever sent.
            _ = alive.changed() => {}
            _ = self.closing.wait() => {}
        }
    }

    /// Ends it, and with it what it holds, as soon as the server learns of that.
    pub(super) fn close(&self) {
        let _ = self.closing.set(());
        self.connection.0.abort();
    }

    /// Takes the lock that `claim` wants, if it is free; its token.
    pub(super) async fn try_lock(&self, claim: &Claim) -> Result<Option<Token>, Error> {
        let prompt = Prompt::new(self);
        let taken = self.ask(claim, false).await;
        prompt.answered();
        taken
    }

    /// Takes the lock as soon as it is its turn; its token.
    pub(super) async fn lock(&self, claim: &Claim) -> Result<Token, Error> {
        let taken = self.ask(claim, true).await?;
        taken.ok_or_else(|| Error::new(ErrorKind::Server, "PostgreSQL returned no fencing token"))
    }

    async fn ask(&self, claim: &Claim, waits: bool) -> Result<Option<Token>, Error> {
        let is_shared = claim.access.is_shared();
        let statement = &self.locks[usize::from(is_shared)][usize::from(waits)];
        let prepare = async || self.client.prepare(&lock(&self.prefix, is_shared, waits)).await;
        let prepared = match statement.get() {
            Some(prepared) => prepared,
            None => {
                statement.get_or_try_init(prepare).boxed().await.map_err(errors::query_error)?
            }
        };
        let key = Key::new(&self.prefix, &claim.line);
        let row = match self.say(&claim.payload) {
            None => self.query(prepared, Some(&key)).await?,
            Some(saying) => {
                // Both are on their way at once.
                let (said, row) = join(saying, self.query(prepared, Some(&key))).boxed().await;
                said?;
                row?
            }
        };
        let number: Option<i64> = row.try_get(0).map_err(errors::query_error)?;
        number.map(token).transpose()
    }

    /// Asks what has one row for an answer.
    async fn query(&self, statement: &Statement, key: Option<&Key<'_>>) -> Result<Row, Error> {
        // In a box, since the driver carries a lot around that is of no use here. What is around
        // this stays small enough to be allocated in no time.
        let rows = boxed::in_place(|| self.client.query_raw(statement, key)).await;
        // What follows the row says nothing more about it.
        let answer = pin!(rows.map_err(errors::query_error)?).try_next().await;
        let answer = answer.map_err(errors::query_error)?;
        answer.ok_or_else(|| Error::new(ErrorKind::Server, "PostgreSQL returned no row"))
    }

    /// Whether it is on this runtime.
    pub(super) fn is_at_home(&self) -> bool {
        self.home == Handle::current().id()
    }

    /// Gives back whatever it holds. Where it cannot, it is closed, and what it holds goes with it.
    pub(super) async fn free(&self) -> Result<(), Error> {
        let prompt = Prompt::new(self);
        self.query(&self.free, None).await?;
        prompt.answered();
        Ok(())
    }

    /// Shows that somebody is there. Where there is no answer in time, it is closed.
    pub(super) async fn greet(&self) {
        let answered = timeout(self.ttl / 4, self.client.batch_execute("")).await;
        if !matches!(answered, Ok(Ok(()))) {
            self.close();
        }
    }

    /// Changes what others see of it; there is nothing to wait for where it says that already.
    pub(super) fn say(&self, payload: &[u8]) -> Option<BoxFuture<'_, Result<(), Error>>> {
        const SAY: &str = "SELECT set_config('application_name', $1, false)";
        if self.payload.try_lock().is_ok_and(|said| said.as_deref() == Some(payload)) {
            return None;
        }
        let payload = payload.to_owned();
        let saying = async move {
            // One at a time, so that the last that was said is the one that is remembered.
            let mut said = self.payload.lock().await;
            *said = None;
            let asked = self.client.query_typed(SAY, &[(&shown(&payload), Type::TEXT)]).await;
            asked.map_err(errors::query_error)?;
            *said = Some(payload);
            Ok(())
        };
        Some(saying.boxed())
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("process", &self.process).finish_non_exhaustive()
    }
}

/// Takes the lock that `$1` names, and draws the token when it is held. Where it would have to
/// wait, it does so or gives nothing.
///
/// One plain statement, with nothing in it that is not needed: most of a hand-over is the time that
/// the server takes for this, and a function would make it half as long again.
fn lock(prefix: &str, is_shared: bool, waits: bool) -> String {
    const KEY: &str = "hashtextextended($1, 0)";
    let shared = if is_shared { "_shared" } else { "" };
    let takes = if waits {
        format!("pg_advisory_lock{shared}({KEY}) IS NOT NULL")
    } else {
        format!("pg_try_advisory_lock{shared}({KEY})")
    };
    let draws = format!("nextval('{prefix}_numbers') | (1::bigint << 62)");
    format!(
        "SELECT CASE WHEN {takes} THEN
           CASE WHEN pg_try_advisory_lock_shared({draws}) IS NOT NULL THEN lastval() END END"
    )
}

fn token(number: i64) -> Result<Token, Error> {
    let wrong = || {
        Error::new(
            ErrorKind::Server,
            format!("PostgreSQL returned the invalid fencing token {number}"),
        )
    };
    u64::try_from(number).ok().and_then(Token::new).ok_or_else(wrong)
}

/// What the server shows of a payload: sessions have short names.
fn shown(payload: &[u8]) -> String {
    const BYTES_MAX: usize = 63;
    let mut text = String::from_utf8_lossy(payload).replace('\0', " ");
    text.truncate(text.floor_char_boundary(BYTES_MAX));
    text
}

/// A question that the server can answer at once. Where nobody waits for that, the session is
/// closed, and what it has goes with it.
struct Prompt<'a>(&'a Session);

impl<'a> Prompt<'a> {
    fn new(session: &'a Session) -> Self {
        *session.prompted() = Prompted { since: clock::now(), has_answered: false };
        Self(session)
    }

    fn answered(self) {
        self.0.prompted().has_answered = true;
        std::mem::forget(self);
    }
}

impl Drop for Prompt<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Closes a session that leaves such a question unanswered. One timer for each session costs less
/// than one for each question.
async fn watch_over(session: Weak<Session>) {
    loop {
        sleep(REQUEST_TIMEOUT / 2).await;
        let Some(session) = session.upgrade().filter(|session| !session.is_closed()) else {
            return;
        };
        let prompted = *session.prompted();
        if !prompted.has_answered && clock::since(prompted.since) > REQUEST_TIMEOUT {
            // Another one would have no answer either.
            session.may_have_ended.store(false, Ordering::Relaxed);
            return session.close();
        }
    }
}

/// Sessions that hold nothing at present.
#[derive(Debug)]
pub(super) struct Sessions {
    pool: Arc<Pool<Postgres>>,
    schema: Arc<Schema>,
    idle: Mutex<Vec<Arc<Session>>>,
    opening: Semaphore,
}

impl Sessions {
    /// How many are opened at once. Each is a process that the server has to begin: with hundreds
    /// at a time none would be done before somebody's patience ends.
    const OPENING_MAX: usize = 32;

    pub(super) fn new(pool: Arc<Pool<Postgres>>, schema: Arc<Schema>) -> Self {
        let opening = Semaphore::new(Self::OPENING_MAX);
        Self { pool, schema, idle: Mutex::default(), opening }
    }

    /// One of this runtime, which the server keeps for this long without hearing of it.
    pub(super) async fn take(self: &Arc<Self>, ttl: Duration) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.idle(ttl) {
            return Ok(session);
        }
        // By a task of its own, since timers end with their runtime: whoever goes on with a request
        // may be on another one than who began it.
        let sessions = self.clone();
        let opened = tokio::spawn(async move { sessions.open(ttl).await }).await;
        opened.unwrap_or_else(|_| Err(self.pool.unreachable()))
    }

    async fn open(&self, ttl: Duration) -> Result<Arc<Session>, Error> {
        let Ok(_slot) = timeout(REQUEST_TIMEOUT, self.opening.acquire()).await else {
            return Err(self.pool.unreachable());
        };
        // Somebody may have given one back in the meantime.
        if let Some(session) = self.idle(ttl) {
            return Ok(session);
        }
        let opened = timeout(REQUEST_TIMEOUT, Session::open(&self.pool, &self.schema, ttl)).await;
        let session = Arc::new(opened.unwrap_or_else(|_| Err(self.pool.unreachable()))?);
        tokio::spawn(watch_over(Arc::downgrade(&session)));
        Ok(session)
    }

    fn idle(&self, ttl: Duration) -> Option<Arc<Session>> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        let here = Handle::current().id();
        let fits = |session: &Session| session.ttl == ttl && session.home == here;
        loop {
            let position = idle.iter().rposition(|session| fits(session))?;
            let session = idle.remove(position);
            if session.is_fresh() {
                return Some(session);
            }
        }
    }

    /// Forgets those that the server has ended or is about to.
    pub(super) fn tidy(&self) {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|session| session.is_fresh());
    }

    /// Closes a session that has failed; whether another one may do better. The server may have
    /// ended it while nobody used it, and those that are idle too.
    pub(super) fn give_up(&self, session: &Session) -> bool {
        session.close();
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
        session.may_have_ended.load(Ordering::Relaxed)
    }

    /// Keeps one that holds nothing for the next who needs one.
    pub(super) fn put_back(&self, session: Arc<Session>) {
        if !session.is_closed() {
            session.may_have_ended.store(true, Ordering::Relaxed);
            let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
            idle.push(session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_shown_as_far_as_there_is_room() {
        assert_eq!(shown(b"ann"), "ann");
        assert_eq!(shown(b"a\0b"), "a b");
        assert_eq!(shown("é".repeat(40).as_bytes()), "é".repeat(31));
    }
}
