//! A claim in a line: how it gets there, how it waits for its turn, and how it leaves whatever
//! happens to the task that wanted it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};

use crate::client::Client;
use crate::engine::{Claim, Kind, QueuePosition, Resource, Token};
use crate::session::{Loss, Session};
use crate::{Error, ErrorKind, background};

/// A claim that has a place in its line, or may have one.
///
/// Dropped, it leaves: in the background, for as long as its session lives, and never before a
/// request for a place that is still on its way has been answered. So a task may be cancelled at
/// any moment.
pub(crate) struct ActiveClaim {
    client: Arc<Client>,
    session: Arc<Session>,
    claim: Arc<Claim>,
    /// A request for the place that was not answered yet. The mutex is never locked: it lets a
    /// guard be shared between threads, which this future could not.
    entering: Mutex<Option<Entering>>,
    /// Whether a request for the place went unanswered. It may still arrive, after we have left.
    is_uncertain: bool,
    /// Whether it was asked to leave, and perhaps not answered.
    is_leaving: bool,
    has_left: bool,
    /// Whether it got what it wanted.
    was_admitted: bool,
    /// Whether the place was seen to be gone while its lease lives on.
    is_removed: Arc<AtomicBool>,
    /// Whether it was to say something, and nobody has answered yet.
    is_unheard: AtomicBool,
    trouble: LastError,
}

/// Why a wish is not fulfilled yet, noted where patience may end before that.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastError(Option<Arc<Mutex<Reason>>>);

#[derive(Debug, Default)]
enum Reason {
    #[default]
    Unanswered,
    Failed(Error),
    Busy,
}

impl LastError {
    /// Some that is noted.
    pub(crate) fn noted() -> Self {
        Self(Some(Arc::default()))
    }

    pub(crate) fn note(&self, error: &Error) {
        self.set(Reason::Failed(error.clone()));
    }

    /// Somebody else has it.
    pub(crate) fn note_busy(&self) {
        self.set(Reason::Busy);
    }

    fn set(&self, reason: Reason) {
        if let Some(noted) = &self.0 {
            *noted.lock().unwrap_or_else(PoisonError::into_inner) = reason;
        }
    }

    /// What to say of a wish that was given up after so long.
    pub(crate) fn after(&self, limit: Duration, line: &Resource) -> Error {
        let take = |noted: &Arc<Mutex<Reason>>| {
            std::mem::take(&mut *noted.lock().unwrap_or_else(PoisonError::into_inner))
        };
        match self.0.as_ref().map(take).unwrap_or_default() {
            Reason::Unanswered => Error::new(
                ErrorKind::Unknown,
                format!("timed out waiting for {line}: no response from the engine"),
            ),
            Reason::Failed(error) => error,
            Reason::Busy => {
                Error::new(ErrorKind::Busy, format!("timed out waiting for {line} after {limit:?}"))
            }
        }
    }
}

type Entering = BoxFuture<'static, Result<Option<QueuePosition>, Error>>;

impl ActiveClaim {
    pub(crate) fn new(
        client: &Arc<Client>,
        session: Arc<Session>,
        claim: Claim,
        trouble: &LastError,
    ) -> Self {
        Self {
            client: client.clone(),
            session,
            claim: Arc::new(claim),
            entering: Mutex::default(),
            is_uncertain: false,
            is_leaving: false,
            has_left: false,
            was_admitted: false,
            is_removed: Arc::default(),
            is_unheard: AtomicBool::new(false),
            trouble: trouble.clone(),
        }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn claim(&self) -> &Arc<Claim> {
        &self.claim
    }

    /// What the line is for.
    pub(crate) fn kind(&self) -> Kind {
        self.claim.line.kind()
    }

    /// What the engine calls the place.
    pub(crate) fn key(&self) -> Option<String> {
        self.session.engine().key(&self.claim)
    }

    /// Lets nobody else hang anything on the session.
    pub(crate) fn retire_session(&self) {
        self.client.sessions().retire(&self.session);
    }

    /// Gets into the line and waits until the claim is admitted.
    ///
    /// # Errors
    /// The claim does not want to wait and would have to; or the place was lost while waiting.
    pub(crate) async fn admitted(&mut self) -> Result<Token, Error> {
        let Some(mut standing) = self.enter().await? else {
            if !self.is_uncertain {
                self.session.take_name_of(&self.claim);
            }
            self.depart();
            return Err(self.claim.line.busy());
        };
        self.trouble.note_busy();
        if !standing.is_admitted(self.claim.access) {
            // In a box, so that whoever need not wait has less to carry around.
            standing = self.wait(standing).boxed().await?;
        }
        match self.session.loss() {
            Some(loss) => Err(self.lost(loss)),
            None => {
                self.was_admitted = true;
                self.session.note_holder(&self.claim, &self.is_removed);
                Ok(standing.token)
            }
        }
    }

    /// Waits until those who are before us have gone.
    async fn wait(&self, mut standing: QueuePosition) -> Result<QueuePosition, Error> {
        while !standing.is_admitted(self.claim.access) {
            let waited = tokio::select! {
                loss = self.session.lost() => return Err(self.lost(loss)),
                waited = self.session.engine().gone(&self.claim.line, &standing.ahead) => waited,
            };
            if let Err(error) = waited {
                self.pause_after(error).await?;
            }
            // That nobody is before us is worth something only while we are still there ourselves.
            standing = self.look().await?.ok_or_else(|| self.lost(Loss::Removed))?;
            // What was wrong on the way here is over.
            self.trouble.note_busy();
        }
        Ok(standing)
    }

    /// Takes a place, asking again until there is an answer.
    async fn enter(&mut self) -> Result<Option<QueuePosition>, Error> {
        let mut failures = 0_u64;
        loop {
            let unanswered = self.entering.get_mut().unwrap_or_else(PoisonError::into_inner);
            let entering = unanswered.get_or_insert_with(|| {
                let (engine, claim) = (self.session.engine().clone(), self.claim.clone());
                async move { engine.enter(&claim).await }.boxed()
            });
            let answer = entering.await;
            *unanswered = None;
            match answer {
                Ok(entered) => return Ok(entered),
                Err(error) => {
                    self.is_uncertain |= error.kind() == ErrorKind::Unknown;
                    // A connection that has broken since its last use is worth a second try.
                    failures += 1;
                    if failures > 1 && !self.claim.waits {
                        return Err(error);
                    }
                    warn_if_persistent(failures, &self.claim.line, &error);
                    self.pause_after(error).boxed().await?;
                }
            }
        }
    }

    async fn look(&self) -> Result<Option<QueuePosition>, Error> {
        loop {
            match self.session.engine().look(&self.claim).await {
                Ok(standing) => return Ok(standing),
                Err(error) => self.pause_after(error).await?,
            }
        }
    }

    /// Whether the place is gone; waits until it is.
    pub(crate) async fn removed(&self, token: Token) -> Loss {
        let engine = self.session.engine();
        loop {
            let watched = engine.gone(&self.claim.line, &[token]).await;
            if let (Ok(()), Ok(None)) = (watched, engine.look(&self.claim).await) {
                return Loss::Removed;
            }
            tokio::time::sleep(self.session.term().pause()).await;
        }
    }

    /// Takes note that the place is gone.
    pub(crate) fn note_removal(&self) {
        self.is_removed.store(true, Ordering::Relaxed);
    }

    /// Why nothing is held by it any more, as far as is known without a question to the server.
    pub(crate) fn loss(&self) -> Option<Loss> {
        let is_gone = self.session.engine().is_gone(&self.claim);
        if is_gone { Some(Loss::Removed) } else { self.noted_loss() }
    }

    /// The same without what the engine knows.
    pub(crate) fn noted_loss(&self) -> Option<Loss> {
        let is_removed = self.is_removed.load(Ordering::Relaxed);
        if is_removed { Some(Loss::Removed) } else { self.session.loss() }
    }

    /// Whether the place was given up.
    pub(crate) const fn has_left(&self) -> bool {
        self.has_left
    }

    /// Has left. Where a request for the place may still arrive, what comes of it is looked after.
    fn depart(&mut self) {
        self.has_left = true;
        if self.is_uncertain {
            self.client.sessions().abandon(&self.session, &self.claim, true);
        }
    }

    /// Changes what the place says.
    pub(crate) async fn say(&self, payload: &[u8]) -> Result<(), Error> {
        let mut may_arrive = self.is_unheard.swap(true, Ordering::Relaxed);
        loop {
            match self.session.engine().say(&self.claim, payload).await {
                Ok(true) => break,
                Ok(false) => return Err(self.lost(Loss::Removed)),
                Err(error) => {
                    may_arrive |= error.kind() == ErrorKind::Unknown;
                    self.pause_after(error).await?;
                }
            }
        }
        self.session.words().note(&self.claim, payload, may_arrive);
        self.is_unheard.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Says nothing more; whether a word may still arrive.
    fn falls_silent(&mut self) -> bool {
        self.session.words().forget(&self.claim) || *self.is_unheard.get_mut()
    }

    /// Leaves, and waits until that is certain.
    ///
    /// # Errors
    /// The place was lost before.
    pub(crate) async fn leave(&mut self) -> Result<(), Error> {
        let has_words = self.falls_silent();
        let may_arrive =
            std::mem::replace(&mut self.is_leaving, true) || self.is_uncertain || has_words;
        let left = leave(&self.session, &self.claim, may_arrive).await;
        // Otherwise it is tried again when this is dropped.
        if left.is_ok() {
            self.depart();
        }
        match left {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.lost(Loss::Removed)),
            Err(error) => Err(error),
        }
    }

    /// Comes back a little later after an error that may be over by then, while the lease lives;
    /// hands any other back.
    async fn pause_after(&self, error: Error) -> Result<(), Error> {
        if !error.is_transient() {
            return Err(error);
        }
        tracing::debug!(%error, line = %self.claim.line, "request failed, retrying");
        self.trouble.note(&error);
        tokio::select! {
            loss = self.session.lost() => Err(self.lost(loss).with_source(error)),
            () = tokio::time::sleep(self.session.term().pause()) => Ok(()),
        }
    }

    pub(crate) fn lost(&self, loss: Loss) -> Error {
        let message = format!("{} was lost: {loss}", self.claim.line);
        Error::new(ErrorKind::Lost, message)
    }
}

impl Drop for ActiveClaim {
    fn drop(&mut self) {
        if self.has_left || self.was_admitted && self.session.runs_out() {
            return;
        }
        let (client, session, claim) =
            (self.client.clone(), self.session.clone(), self.claim.clone());
        let unanswered = self.entering.get_mut().unwrap_or_else(PoisonError::into_inner);
        let (entering, mut is_uncertain) = (unanswered.take(), self.is_uncertain);
        let has_words = self.falls_silent();
        let may_arrive = self.is_leaving || has_words;
        let home = client.runtime().clone();
        session.begin_release(&claim);
        background::spawn(&home, async move {
            if let Some(entering) = entering {
                // It may have timers of the runtime on which it was begun, and end with that.
                is_uncertain |= session.is_left_alone() || entering.await.is_err();
            }
            let left = leave(&session, &claim, may_arrive || is_uncertain).await;
            session.finish_release(&claim);
            if is_uncertain || left.is_err() {
                client.sessions().abandon(&session, &claim, is_uncertain);
            }
        });
    }
}

/// Gives a place up, asking again until there is an answer or the place ends with its lease. Its
/// name is free then, unless an earlier request about it `may_arrive` after that.
async fn leave(session: &Session, claim: &Arc<Claim>, may_arrive: bool) -> Result<bool, Error> {
    let mut may_have_left = false;
    loop {
        match session.engine().leave(claim).await {
            Err(error) if error.is_transient() => {
                may_have_left |= error.kind() == ErrorKind::Unknown;
            }
            // It was ourselves who left, and only the answer was lost.
            Ok(false) if may_have_left => return Ok(true),
            answer => {
                if answer.is_ok() && !may_have_left && !may_arrive {
                    session.take_name_of(claim);
                    session.note_departure(claim);
                }
                return answer;
            }
        }
        let term = session.term();
        if crate::clock::now() >= term.ends_at() {
            // It was ours until we left, and has ended with its lease.
            return Ok(true);
        }
        tokio::time::sleep(term.pause().max(PAUSE_MIN)).await;
    }
}

/// Logs an error that keeps a wait from succeeding, at doubling intervals. A wait without a limit
/// would otherwise never report it.
pub(crate) fn warn_if_persistent(failures: u64, line: &Resource, error: &Error) {
    if failures >= 8 && failures.is_power_of_two() {
        tracing::warn!("still waiting for {line} after {failures} failed attempts: {error}");
    }
}

/// The shortest pause between two requests of which the first has failed.
const PAUSE_MIN: Duration = Duration::from_millis(1);

impl fmt::Debug for ActiveClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Presence").field("claim", &self.claim).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Althing;

    #[tokio::test]
    async fn a_word_that_arrives_late_does_not_stay() {
        let althing = Althing::connect("mem:words").await.expect("memory");
        let election = althing.election("leader");
        let lease = Duration::from_secs(1);
        let guard = election.campaign("first").lease(lease).await.expect("nobody leads");
        let presence = guard.presence();
        // As where the task was cancelled that waited for the answer.
        presence.is_unheard.store(true, Ordering::Relaxed);
        guard.set_payload("new").await.expect("it leads");
        let arrived = althing.engine().say(presence.claim(), b"old").await;
        assert!(arrived.expect("memory answers"));
        loop {
            let leader = election.leader().await.expect("memory answers").expect("one leads");
            if leader.payload == b"new" {
                break;
            }
            guard.check().expect("it leads on");
            tokio::time::sleep(lease / 20).await;
        }
    }
}
