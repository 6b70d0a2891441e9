//! Shares sessions among the claims of one client.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared, join_all};
use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use crate::engine::{Claim, Engine};
use crate::session::{Length, Session};
use crate::{Error, ErrorKind};

/// The sessions of one client: one per lease configuration and runtime, plus retired ones.
///
/// Runtimes do not share sessions, so a stalled or stopped runtime cannot make another one lose its
/// locks.
#[derive(Debug)]
pub(crate) struct Sessions {
    engine: Arc<dyn Engine>,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    current: Vec<(Home, Opening)>,
    /// Sessions that take no new claims. Each ends with its last claim.
    former: Vec<Weak<Session>>,
    /// Whether the client is closed, so that no new session may open.
    is_closed: bool,
}

/// The lease configuration and the runtime that identify a session.
type Home = (Length, runtime::Id);

/// The shared result of opening a session, which all requests for that session await.
type Opening = Shared<BoxFuture<'static, Result<Arc<Session>, Error>>>;

/// Maximum wait for the engine to confirm the revocations when the client closes.
const CLOSING_MAX: Duration = Duration::from_secs(5);

impl Sessions {
    /// Maximum number of sessions kept open per runtime. Opening one more retires all of them.
    const IDLE_MAX: usize = 16;

    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, open: Mutex::default() }
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the current runtime's session for these lease settings, opening it if necessary.
    pub(crate) async fn of(&self, length: Length) -> Result<Arc<Session>, Error> {
        let home = (length, Handle::current().id());
        let opened = self.with(|open| {
            let opened = open.at(&home)?.peek()?.as_ref().ok()?;
            is_usable(opened).then(|| opened.clone())
        });
        match opened {
            Some(session) => {
                // A caller that never yields between locks would starve the renewal task.
                if session.is_due() {
                    yield_now().await;
                }
                Ok(session)
            }
            // Boxing keeps the future of the common path small.
            None => self.open(home).boxed().await,
        }
    }

    async fn open(&self, home: Home) -> Result<Arc<Session>, Error> {
        let (length, here) = home;
        let opening = self.with(|open| {
            if open.is_closed {
                let message = "the connection to the engine was closed";
                return Err(Error::new(ErrorKind::Aborted, message));
            }
            let may_be_used = |opening: &&Opening| match outcome(opening) {
                None => true,
                Some(Ok(session)) => is_usable(&session),
                Some(Err(_)) => false,
            };
            if let Some(opening) = open.at(&home).filter(may_be_used) {
                return Ok(opening.clone());
            }
            let is_crowded = open.current.iter().filter(|((_, there), _)| *there == here).count()
                >= Self::IDLE_MAX;
            open.set_aside(|(other, there), session| {
                session.is_left_alone() || *there == here && (is_crowded || *other == length)
            });
            let opening = begin(self.engine.clone(), length);
            open.current.push((home, opening.clone()));
            Ok(opening)
        });
        opening?.await
    }

    /// Stops giving `session` to new claims, so that it ends with its current ones.
    pub(crate) fn retire(&self, session: &Arc<Session>) {
        self.with(|open| open.set_aside(|_, other| Arc::ptr_eq(other, session)));
    }

    /// Abandons a claim that may still be in a queue. It is removed after each renewal, and at the
    /// latest when the session, now retired, ends.
    pub(crate) fn abandon(&self, session: &Arc<Session>, claim: &Arc<Claim>, may_arrive: bool) {
        session.abandon(claim, may_arrive);
        self.retire(session);
    }

    /// Ends all sessions, even if guards still use them.
    pub(crate) async fn end(&self) {
        let closed = || Open { is_closed: true, ..Open::default() };
        let Open { current, former, .. } = self.with(|open| std::mem::replace(open, closed()));
        let current = join_all(current.into_iter().map(|(_, opening)| opening))
            .await
            .into_iter()
            .filter_map(Result::ok);
        let all: Vec<Arc<Session>> =
            current.chain(former.iter().filter_map(Weak::upgrade)).collect();
        let ended = join_all(all.iter().map(|session| session.end()));
        // Leases that are not revoked in time expire.
        let _ = tokio::time::timeout(CLOSING_MAX, ended).await;
    }

    fn with<T>(&self, change: impl FnOnce(&mut Open) -> T) -> T {
        change(&mut self.open.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Open {
    fn at(&self, home: &Home) -> Option<&Opening> {
        self.current.iter().find(|(it, _)| it == home).map(|(_, opening)| opening)
    }

    /// Retires the open sessions that match the predicate and drops those that failed to open.
    /// Sessions that are still opening stay.
    fn set_aside(&mut self, goes: impl Fn(&Home, &Arc<Session>) -> bool) {
        let Self { current, former, .. } = self;
        former.retain(|session| session.strong_count() > 0);
        current.retain(|(home, opening)| match outcome(opening) {
            None => true,
            Some(Err(_)) => false,
            Some(Ok(session)) => {
                let goes = goes(home, &session);
                if goes {
                    former.push(Arc::downgrade(&session));
                }
                !goes
            }
        });
    }
}

fn is_usable(session: &Session) -> bool {
    session.loss().is_none() && !session.is_left_alone()
}

/// Returns the result of opening, if it is ready. Polls the future, because its original caller may
/// have been cancelled.
fn outcome(opening: &Opening) -> Option<Result<Arc<Session>, Error>> {
    opening.clone().now_or_never()
}

/// Opens a session in a separate task, so that it proceeds even if all callers are cancelled.
fn begin(engine: Arc<dyn Engine>, length: Length) -> Opening {
    let task = tokio::spawn(Session::open(engine, length));
    let stopped = |_| Err(Error::new(ErrorKind::Unreachable, "the async runtime is shutting down"));
    async move { task.await.unwrap_or_else(stopped) }.boxed().shared()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::Althing;

    /// The memory engine never blocks, so only the explicit yield lets other tasks run.
    #[tokio::test]
    async fn whoever_works_without_waiting_lets_the_lease_be_renewed() {
        let althing = Althing::connect("mem:works").await.expect("the memory engine opens");
        let sessions = Sessions::new(althing.engine().clone());
        let length = Length { lease: Duration::from_secs(1), delay: Duration::ZERO };
        let session = sessions.of(length).await.expect("a lease");
        while !session.is_due() {
            std::thread::sleep(length.lease / 100);
        }
        let had_time = Arc::new(AtomicBool::new(false));
        let notes = had_time.clone();
        tokio::spawn(async move { notes.store(true, Ordering::Relaxed) });
        sessions.of(length).await.expect("a session");
        assert!(had_time.load(Ordering::Relaxed));
    }
}
