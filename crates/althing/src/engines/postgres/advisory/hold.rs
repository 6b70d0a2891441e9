//! What became of a claim to an advisory lock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::super::driver::Postgres;
use super::queue::Queue;
use super::session::Session;
use crate::engine::{Claim, Member, QueuePosition, Resource, Token};
use crate::engines::sql::{Pool, REQUEST_TIMEOUT, lease_expired};
use crate::{Error, clock};

/// A claim that waits for the lock or holds it.
#[derive(Debug)]
pub(super) struct Hold {
    claim: Claim,
    queue: Arc<Queue>,
    since: Duration,
    state: Mutex<State>,
    /// Tells whoever waits of every change.
    changes: Notify,
    /// The task that asks the server, which wants to know if the claim waits there.
    asker: AtomicWaker,
}

#[derive(Debug)]
struct State {
    stage: Stage,
    /// The session in which the server was asked last.
    session: Option<Arc<Session>>,
    /// The number of its place while it waits, once that is known; an error, where the server was
    /// asked in vain.
    place: Option<Result<Token, Error>>,
    /// Whether it is to wait no longer.
    is_withdrawn: bool,
    /// How many requests to cancel the wait may still arrive, and meet whoever has the session.
    cancels: usize,
    /// Whether somebody gives the lock back.
    is_leaving: bool,
}

/// What there is to do where a claim is given up.
#[derive(Debug)]
pub(super) enum Farewell {
    /// It waits, and has to do so no longer first.
    Waits,
    /// Nothing: it never came to ask the server.
    Done,
    /// Another gives the lock back already.
    Begun(Arc<Session>),
    /// To give the lock back, which a request to cancel may still meet.
    Due { session: Arc<Session>, is_being_cancelled: bool },
}

/// How far it has come.
#[derive(Debug)]
enum Stage {
    /// Others of this process are before it.
    Queued,
    /// The server was asked for the lock then, and says nothing.
    Asked(Duration),
    /// The server has said that it waits there.
    Waiting,
    /// It has the lock, with this token, or could not wait for it.
    Answered(Result<Token, Error>),
    Left,
}

impl State {
    fn token(&self) -> Option<Token> {
        if let Stage::Answered(Ok(token)) = self.stage { Some(token) } else { None }
    }

    /// For how long the server has been asked and says nothing.
    fn silence(&self) -> Option<Duration> {
        if let Stage::Asked(since) = &self.stage { Some(clock::since(*since)) } else { None }
    }

    fn waits(&self) -> bool {
        !matches!(self.stage, Stage::Answered(_) | Stage::Left)
    }

    /// The server alone knows who is before it: what has to go is the place in which it waits
    /// itself.
    fn standing(&self) -> Option<Result<Option<QueuePosition>, Error>> {
        let holds = |token| Some(QueuePosition { token, ahead: Vec::new() });
        let waits = |token| Some(QueuePosition { token, ahead: vec![token] });
        match &self.stage {
            Stage::Answered(answer) => Some(answer.clone().map(holds)),
            Stage::Left => Some(Ok(None)),
            _ => self.place.clone().map(|place| place.map(waits)),
        }
    }
}

impl Hold {
    pub(super) fn new(claim: &Claim, queue: Arc<Queue>) -> Self {
        let since = clock::now();
        let state = State {
            stage: Stage::Asked(since),
            session: None,
            place: None,
            is_withdrawn: false,
            cancels: 0,
            is_leaving: false,
        };
        Self {
            claim: claim.clone(),
            queue,
            since,
            state: Mutex::new(state),
            changes: Notify::new(),
            asker: AtomicWaker::new(),
        }
    }

    pub(super) fn claim(&self) -> &Claim {
        &self.claim
    }

    pub(super) fn line(&self) -> &Resource {
        &self.claim.line
    }

    pub(super) fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// The session that has the lock, or waits for it; `None` while others of ours are before it.
    pub(super) fn session(&self) -> Option<Arc<Session>> {
        self.state().session.clone()
    }

    /// The token; `None` while it waits.
    pub(super) fn token(&self) -> Option<Token> {
        self.state().token()
    }

    /// Whether it had the lock and has it no longer, because the connection ended.
    pub(super) fn is_lost(&self) -> bool {
        let state = self.state();
        state.token().is_some() && state.session.as_ref().is_some_and(|session| session.is_closed())
    }

    /// Whether this is the number of its place, or was while it waited.
    pub(super) fn is_at(&self, place: Token) -> bool {
        let state = self.state();
        matches!(state.place, Some(Ok(it)) if it == place) || state.token() == Some(place)
    }

    /// Its place, if it waits behind others of ours, and since when it does.
    pub(super) fn place_here(&self) -> Option<(Duration, Member)> {
        let state = self.state();
        let (Stage::Queued, Some(Ok(token))) = (&state.stage, &state.place) else { return None };
        let (payload, age) = (self.claim.payload.to_vec(), Some(self.age()));
        Some((self.since, Member { token: *token, is_shared: false, payload, age }))
    }

    /// How long ago it asked for the lock.
    pub(super) fn age(&self) -> Duration {
        clock::since(self.since)
    }

    /// Whether others of ours are before it, who are to ask the server first.
    pub(super) fn is_queued(&self) -> bool {
        matches!(self.state().stage, Stage::Queued)
    }

    /// For how long the server has been asked about it and says nothing.
    pub(super) fn silence(&self) -> Option<Duration> {
        self.state().silence()
    }

    /// Whether it does not have the lock yet.
    pub(super) fn waits(&self) -> bool {
        self.state().waits()
    }

    /// Whether it waits and nobody knows where. Whoever has waited here does so again when it has
    /// asked the server.
    pub(super) fn is_unsettled(&self) -> bool {
        let state = self.state();
        match state.stage {
            Stage::Queued => state.place.is_none(),
            _ => state.silence().is_some(),
        }
    }

    /// Where it stands, as soon as that is known; `None` where it has left.
    ///
    /// No timer is needed here, since whoever [tells](super::waits::tell) them their place has one.
    pub(super) async fn standing(&self) -> Result<Option<QueuePosition>, Error> {
        // Most is known already, and needs no preparations to wait for it.
        let known = self.state().standing();
        match known {
            Some(known) => known,
            None => self.until(State::standing).await,
        }
    }

    /// Waits until it has this place no longer.
    pub(super) async fn gone(&self, place: Token) {
        let held = if self.token() == Some(place) { self.session() } else { None };
        let Some(session) = held else {
            // That of whoever waits goes when there is an answer, whichever it is.
            return self.answered().await;
        };
        self.left(&session).await;
    }

    /// Waits until the lock is given back, or lost with its session.
    pub(super) async fn left(&self, session: &Session) {
        tokio::select! {
            () = session.closed() => {}
            () = self.until(|state| matches!(state.stage, Stage::Left).then_some(())) => {}
        }
    }

    /// Waits until the server has answered.
    async fn answered(&self) {
        self.until(|state| (!state.waits()).then_some(())).await;
    }

    /// Whether it was taken back.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.state().is_withdrawn
    }

    /// Waits until it is taken back.
    pub(super) async fn withdrawn(&self) {
        self.until(|state| state.is_withdrawn.then_some(())).await;
    }

    async fn until<T>(&self, known: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.changes.notified();
            let known = known(&self.state());
            match known {
                Some(known) => return known,
                None => changed.await,
            }
        }
    }

    /// Ready when it is known where it waits, for which the task is woken.
    pub(super) fn poll_placed(&self, context: &Context<'_>) -> Poll<()> {
        self.asker.register(context.waker());
        if self.state().place.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Waits for the lock no longer.
    pub(super) async fn withdraw(&self, pool: &Arc<Pool<Postgres>>) -> Result<(), Error> {
        /// One that has not arrived yet cannot be cancelled.
        const AGAIN: Duration = Duration::from_millis(100);
        self.change(|state| state.is_withdrawn = true);
        while self.waits() {
            if let Some(session) = self.to_cancel() {
                pool.run(format!("SELECT pg_cancel_backend({})", session.process())).await?;
                self.state().cancels -= 1;
            }
            let _ = timeout(AGAIN, self.answered()).await;
        }
        Ok(())
    }

    /// The session whose wait is to be cancelled, if it waits in one.
    fn to_cancel(&self) -> Option<Arc<Session>> {
        let mut state = self.state();
        let session = state.session.clone().filter(|_| state.waits())?;
        state.cancels += 1;
        Some(session)
    }
}

/// What it learns.
impl Hold {
    /// Others of ours are before it.
    pub(super) fn is_behind_others(&self) {
        self.change(|state| state.stage = Stage::Queued);
    }

    /// The server is being asked, as soon as `session` is there; since when.
    ///
    /// # Errors
    /// It was taken back.
    pub(super) fn asks(&self, session: Option<Arc<Session>>) -> Result<Duration, Error> {
        let mut state = self.state();
        if state.is_withdrawn {
            return Err(lease_expired());
        }
        let now = clock::now();
        (state.stage, state.session) = (Stage::Asked(now), session);
        Ok(now)
    }

    /// The server has answered, or nobody will.
    pub(super) fn hears(&self, answer: Result<Token, Error>) {
        self.change(|state| {
            if state.waits() {
                state.stage = Stage::Answered(answer);
            }
        });
    }

    /// Somebody begins to give the lock back, if it waits no longer. One alone does so, so that
    /// nobody who has the session next loses anything by it.
    pub(super) fn begins_to_leave(&self) -> Farewell {
        let mut state = self.state();
        if state.waits() {
            return Farewell::Waits;
        }
        let Some(session) = state.session.clone() else { return Farewell::Done };
        if std::mem::replace(&mut state.is_leaving, true) {
            return Farewell::Begun(session);
        }
        Farewell::Due { session, is_being_cancelled: state.cancels > 0 }
    }

    /// It ends without a word to the server; `false` where another gives it back already.
    pub(super) fn gives_up(&self) -> bool {
        !std::mem::replace(&mut self.state().is_leaving, true)
    }

    /// It waits behind others of ours.
    pub(super) fn waits_here(&self) {
        self.stands_at(Ok(self.queue.place()));
    }

    /// It waits on the server, and in which place, unless it has asked again since, in another
    /// `session`.
    pub(super) fn waits_there(&self, session: &Arc<Session>, place: Token) {
        let is_there = {
            let mut state = self.state();
            let is_same = state.session.as_ref().is_some_and(|it| Arc::ptr_eq(it, session));
            let is_there = is_same && state.silence().is_some();
            if is_there {
                state.stage = Stage::Waiting;
            }
            is_there
        };
        if is_there {
            self.stands_at(Ok(place));
        }
    }

    /// The server answers others and says nothing about it, which is borne for a while: then it
    /// asks again, in another session.
    pub(super) fn is_ignored(&self) {
        let state = self.state();
        if state.silence() > Some(REQUEST_TIMEOUT) {
            state.session.iter().for_each(|session| session.close());
        }
    }

    /// Its place is not known, which is borne for a while too.
    pub(super) fn has_no_place(&self, unanswered: impl FnOnce() -> Error) {
        if self.age() > REQUEST_TIMEOUT && self.state().place.is_none() {
            self.stands_at(Err(unanswered()));
        }
    }

    /// It is over, also for whoever still asks for the lock.
    pub(super) fn has_left(&self) {
        self.change(|state| (state.stage, state.is_withdrawn) = (Stage::Left, true));
    }

    /// A place has one number.
    fn stands_at(&self, place: Result<Token, Error>) {
        self.change(|state| {
            state.place.get_or_insert(place);
        });
        self.asker.wake();
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) {
        change(&mut self.state());
        self.changes.notify_waiters();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Access, ClaimId, Kind, Lease};

    fn hold() -> Hold {
        let line = Resource::new(Kind::Lock, "lock").expect("a name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(10) };
        let (id, access, payload) = (ClaimId::new(1), Access::Exclusive, Arc::default());
        Hold::new(&Claim { line, id, lease, access, waits: true, payload }, Arc::default())
    }

    /// Otherwise it would stand in line, and have the lock one day, with nobody to give it back.
    #[tokio::test]
    async fn whoever_has_left_asks_no_more() {
        let hold = hold();
        hold.asks(None).expect("it wants the lock");
        hold.has_left();
        assert!(hold.asks(None).is_err());
        hold.withdrawn().await;
        hold.hears(Ok(Token::new(7).expect("a token")));
        assert_eq!(hold.token(), None);
        assert_eq!(hold.standing().await.expect("it is over"), None);
    }

    #[tokio::test]
    async fn a_wait_ends_with_its_place_and_with_its_answer() {
        let (hold, token) = (hold(), Token::new(7).expect("a token"));
        hold.is_behind_others();
        hold.waits_here();
        let standing = hold.standing().await.expect("a place").expect("it waits");
        assert_eq!(standing.ahead, [standing.token]);
        let waiting = async {
            hold.gone(standing.token).await;
            hold.standing().await
        };
        let ((), standing) = tokio::join!(async { hold.hears(Ok(token)) }, waiting);
        let holds = QueuePosition { token, ahead: Vec::new() };
        assert_eq!(standing.expect("an answer"), Some(holds));
    }
}
