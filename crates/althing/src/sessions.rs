//! The sessions of one client.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared, join_all};
use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use crate::engine::{Claim, Engine};
use crate::session::{Length, Session};
use crate::{Error, ErrorKind};

/// One session for each length of leases and each runtime, and those that nobody new is given. The
/// one that renews a lease may end or be held up, and nobody on another is to lose anything by
/// that.
#[derive(Debug)]
pub(crate) struct Sessions {
    engine: Arc<dyn Engine>,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    current: Vec<(Home, Opening)>,
    /// They end with what still hangs on them.
    former: Vec<Weak<Session>>,
    /// Whether all have ended, and none begins any more.
    is_closed: bool,
}

/// Whom a session is for.
type Home = (Length, runtime::Id);

/// A session that is being opened, or was: all who need it wait for one.
type Opening = Shared<BoxFuture<'static, Result<Arc<Session>, Error>>>;

/// How long the engine is given to take note of the end of everything.
const CLOSING_MAX: Duration = Duration::from_secs(5);

impl Sessions {
    /// How many lengths of leases are kept alive on one runtime while nobody holds anything. One
    /// more, and all of them end as soon as nobody needs them.
    const IDLE_MAX: usize = 16;

    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, open: Mutex::default() }
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// The session for leases of this length, which is opened if there is none.
    pub(crate) async fn of(&self, length: Length) -> Result<Arc<Session>, Error> {
        let home = (length, Handle::current().id());
        let opened = self.with(|open| {
            let opened = open.at(&home)?.peek()?.as_ref().ok()?;
            is_usable(opened).then(|| opened.clone())
        });
        match opened {
            Some(session) => {
                // Whoever works between two locks and never waits would keep it from being renewed.
                if session.is_due() {
                    yield_now().await;
                }
                Ok(session)
            }
            // In a box, so that whoever finds one has less to carry around.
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

    /// Gives `session` to nobody else, so that it ends with those who have it.
    pub(crate) fn retire(&self, session: &Arc<Session>) {
        self.with(|open| open.set_aside(|_, other| Arc::ptr_eq(other, session)));
    }

    /// Leaves a claim behind of which nobody knows whether it has a place: it is given up again
    /// with each renewal, and goes at the latest with the session, which nobody new is given.
    pub(crate) fn abandon(&self, session: &Arc<Session>, claim: &Arc<Claim>, may_arrive: bool) {
        session.abandon(claim, may_arrive);
        self.retire(session);
    }

    /// Ends all of them, whoever still holds something.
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
        // What the engine does not hear of now ends with its lease.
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

    /// Gives these sessions to nobody new. One that is still being opened stays, but for one that
    /// could not be.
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

/// What has come of it by now. Whoever wanted it may have gone before it was open, and nobody else
/// has looked.
fn outcome(opening: &Opening) -> Option<Result<Arc<Session>, Error>> {
    opening.clone().now_or_never()
}

/// Opens a session in a task of its own: those who wait for it may go, and what it has begun must
/// not stand still with them.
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

    /// The engine is memory, which nobody has to wait for.
    #[tokio::test]
    async fn whoever_works_without_waiting_lets_the_lease_be_renewed() {
        let althing = Althing::connect("mem:works").await.expect("it is always there");
        let sessions = Sessions::new(althing.engine().clone());
        let length = Length { lease: Duration::from_secs(1), delay: Duration::ZERO };
        let session = sessions.of(length).await.expect("a lease");
        while !session.is_due() {
            std::thread::sleep(length.lease / 100);
        }
        let had_time = Arc::new(AtomicBool::new(false));
        let notes = had_time.clone();
        tokio::spawn(async move { notes.store(true, Ordering::Relaxed) });
        sessions.of(length).await.expect("the same, or another one");
        assert!(had_time.load(Ordering::Relaxed));
    }
}
