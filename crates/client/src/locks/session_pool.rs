//! Shares sessions among the claims of one client.

use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::engine::{Claim, Engine};
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::{BoxFuture, FutureExt as _, Shared, join_all};
use tokio::runtime::{self, Handle};
use tokio::task::yield_now;

use super::session::{LeaseSettings, Session};

/// The sessions of one client: one per lease configuration and runtime, plus retired ones.
///
/// Runtimes do not share sessions, so a stalled or stopped runtime cannot make another one lose its
/// locks.
#[derive(Debug)]
pub(crate) struct SessionPool {
    engine: Arc<dyn Engine>,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    current: Vec<(SessionKey, SessionFuture)>,
    /// Sessions that take no new claims. Each ends with its last claim.
    retired: Vec<Weak<Session>>,
    /// Whether the client is closed, so that no new session may open.
    is_closed: bool,
}

/// The lease configuration and the runtime that identify a session.
type SessionKey = (LeaseSettings, runtime::Id);

/// The shared result of opening a session, which all requests for that session await.
type SessionFuture = Shared<BoxFuture<'static, Result<Arc<Session>, Error>>>;

/// Maximum wait for the engine to confirm the revocations when the client closes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl SessionPool {
    /// Maximum number of sessions kept open per runtime. Opening one more retires all of them.
    const SESSIONS_PER_RUNTIME_MAX: usize = 16;

    pub(crate) fn new(engine: Arc<dyn Engine>) -> Self {
        Self { engine, state: Mutex::default() }
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the current runtime's session for these lease settings, opening it if necessary.
    pub(crate) async fn get_or_open(&self, settings: LeaseSettings) -> Result<Arc<Session>, Error> {
        let key = (settings, Handle::current().id());
        let opened = self.with_state(|state| {
            let opened = state.get(&key)?.peek()?.as_ref().ok()?;
            is_usable(opened).then(|| opened.clone())
        });

        match opened {
            Some(session) => {
                // A caller that never yields between locks would starve the renewal task.
                if session.is_renewal_due() {
                    yield_now().await;
                }
                Ok(session)
            }
            // Boxing keeps the future of the common path small.
            None => self.open(key).boxed().await,
        }
    }

    async fn open(&self, key: SessionKey) -> Result<Arc<Session>, Error> {
        let (settings, here) = key;
        let opening = self.with_state(|state| {
            if state.is_closed {
                let message = "the connection to the engine was closed";
                return Err(Error::new(ErrorKind::Aborted, message));
            }

            let may_be_used = |opening: &&SessionFuture| match ready_result(opening) {
                None => true,
                Some(Ok(session)) => is_usable(&session),
                Some(Err(_)) => false,
            };
            if let Some(opening) = state.get(&key).filter(may_be_used) {
                return Ok(opening.clone());
            }

            let is_full = state.current.iter().filter(|((_, runtime), _)| *runtime == here).count()
                >= Self::SESSIONS_PER_RUNTIME_MAX;
            state.retire_if(|(other, runtime), session| {
                session.has_stopped_renewing()
                    || *runtime == here && (is_full || *other == settings)
            });

            let opening = spawn_open(self.engine.clone(), settings);
            state.current.push((key, opening.clone()));
            Ok(opening)
        });
        opening?.await
    }

    /// Stops giving `session` to new claims, so that it ends with its current ones.
    pub(crate) fn stop_reusing(&self, session: &Arc<Session>) {
        self.with_state(|state| state.retire_if(|_, other| Arc::ptr_eq(other, session)));
    }

    /// Abandons a claim that may still be in a queue. It is removed after each renewal, and at the
    /// latest when the session, now retired, ends.
    pub(crate) fn abandon_claim_and_retire(
        &self,
        session: &Arc<Session>,
        claim: &Arc<Claim>,
        may_arrive: bool,
    ) {
        session.remove_eventually(claim, may_arrive);
        self.stop_reusing(session);
    }

    /// Ends all sessions, even if guards still use them.
    pub(crate) async fn close(&self) {
        let closed = || PoolState { is_closed: true, ..PoolState::default() };
        let PoolState { current, retired, .. } =
            self.with_state(|state| std::mem::replace(state, closed()));

        let current = join_all(current.into_iter().map(|(_, opening)| opening))
            .await
            .into_iter()
            .filter_map(Result::ok);
        let all: Vec<Arc<Session>> =
            current.chain(retired.iter().filter_map(Weak::upgrade)).collect();

        let ended = join_all(all.iter().map(|session| session.end()));
        // Leases that are not revoked in time expire.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, ended).await;
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut PoolState) -> T) -> T {
        change(&mut self.state.lock())
    }
}

impl PoolState {
    fn get(&self, key: &SessionKey) -> Option<&SessionFuture> {
        self.current.iter().find(|(other, _)| other == key).map(|(_, opening)| opening)
    }

    /// Retires the open sessions that match the predicate and drops those that failed to open.
    /// Sessions that are still opening stay.
    fn retire_if(&mut self, should_retire: impl Fn(&SessionKey, &Arc<Session>) -> bool) {
        let Self { current, retired, .. } = self;
        retired.retain(|session| session.strong_count() > 0);
        current.retain(|(key, opening)| match ready_result(opening) {
            None => true,
            Some(Err(_)) => false,
            Some(Ok(session)) => {
                let should_retire = should_retire(key, &session);
                if should_retire {
                    retired.push(Arc::downgrade(&session));
                }
                !should_retire
            }
        });
    }
}

fn is_usable(session: &Session) -> bool {
    session.loss().is_none() && !session.has_stopped_renewing()
}

/// Returns the result of opening, if it is ready. Polls the future, because its original caller may
/// have been cancelled.
fn ready_result(opening: &SessionFuture) -> Option<Result<Arc<Session>, Error>> {
    opening.clone().now_or_never()
}

/// Opens a session in a separate task, so that it proceeds even if all callers are cancelled.
fn spawn_open(engine: Arc<dyn Engine>, settings: LeaseSettings) -> SessionFuture {
    let task = althing_spawn::task(Session::open(engine, settings));
    let stopped = |_| Err(Error::new(ErrorKind::Unreachable, "the async runtime is shutting down"));
    async move { task.await.unwrap_or_else(stopped) }.boxed().shared()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::Client;

    /// The memory engine never blocks, so only the explicit yield lets other tasks run.
    #[tokio::test]
    async fn getting_a_session_yields_to_a_due_renewal() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let sessions = SessionPool::new(client.engine().clone());
        let settings = LeaseSettings { lease: Duration::from_secs(1), delay: Duration::ZERO };
        let session = sessions.get_or_open(settings).await.expect("a lease");
        while !session.is_renewal_due() {
            std::thread::sleep(settings.lease / 100);
        }
        let has_run = Arc::new(AtomicBool::new(false));
        let flag = has_run.clone();
        tokio::spawn(async move { flag.store(true, Ordering::Relaxed) });
        sessions.get_or_open(settings).await.expect("a session");
        assert!(has_run.load(Ordering::Relaxed));
    }
}
