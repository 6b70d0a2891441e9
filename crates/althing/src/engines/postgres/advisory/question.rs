//! How the server is asked for a lock.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::runtime::Handle;

use super::hold::Hold;
use super::queue::Turn;
use super::session::Sessions;
use crate::engine::{Kind, Token};
use crate::engines::sql::lease_expired;
use crate::{Error, ErrorKind, boxed, clock};

/// Waits for a lock on the server. It is done when there is an answer, or when it is known where
/// the claim waits: the question goes on in a task of its own then, as it does where whoever asked
/// goes away.
pub(super) struct Question {
    hold: Arc<Hold>,
    asking: Option<BoxFuture<'static, ()>>,
}

impl Question {
    /// One of a claim that may have the `turn` already.
    pub(super) fn new(hold: &Arc<Hold>, turn: Option<Turn>, sessions: &Arc<Sessions>) -> Self {
        let asking = boxed::in_place(|| ask(hold.clone(), turn, sessions.clone()));
        Self { hold: hold.clone(), asking: Some(asking) }
    }
}

impl Future for Question {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { hold, asking } = &mut *self;
        let Some(question) = asking else { return Poll::Ready(()) };
        if question.poll_unpin(context).is_ready() {
            *asking = None;
            return Poll::Ready(());
        }
        hold.poll_placed(context)
    }
}

impl Drop for Question {
    fn drop(&mut self) {
        // Without a runtime there is no connection either.
        if let Some(asking) = self.asking.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(asking);
        }
    }
}

/// Tells the hold what came of the question, also where that ends early, with its runtime.
struct Asking<'a> {
    hold: &'a Hold,
    answer: Option<Result<Token, Error>>,
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        let stopped = || Err(Error::new(ErrorKind::Unknown, "the async runtime is shutting down"));
        self.hold.hears(self.answer.take().unwrap_or_else(stopped));
    }
}

async fn ask(hold: Arc<Hold>, turn: Option<Turn>, sessions: Arc<Sessions>) {
    let mut asking = Asking { hold: &hold, answer: None };
    asking.answer = Some(answer(&hold, turn, &sessions).await);
}

async fn answer(hold: &Hold, turn: Option<Turn>, sessions: &Arc<Sessions>) -> Result<Token, Error> {
    let claim = hold.claim();
    // Those who can have a lock together have to ask for it together.
    let takes_turns = claim.line.kind() == Kind::Lock;
    let _turn = if takes_turns && turn.is_none() { Some(wait(hold).await?) } else { turn };
    loop {
        let session = sessions.take(claim.lease.ttl).await?;
        let asked = hold.asks(Some(session.clone()))?;
        let answer = session.lock(claim).await;
        if answer.is_ok() && clock::since(asked) > claim.lease.ttl / 10 {
            // The lock may have been held for a while before we heard of it, and the server counts
            // from there until it ends the session.
            let session = session.clone();
            tokio::spawn(async move { session.greet().await });
        }
        if answer.is_ok() || hold.is_withdrawn() || !sessions.give_up(&session) {
            return answer;
        }
        hold.asks(None)?;
    }
}

/// Waits until nobody of this process is before it.
async fn wait(hold: &Hold) -> Result<Turn, Error> {
    if let Some(turn) = hold.queue().try_turn() {
        return Ok(turn);
    }
    hold.is_behind_others();
    let turn = tokio::select! {
        () = hold.withdrawn() => return Err(lease_expired()),
        turn = hold.queue().turn() => turn,
    };
    hold.asks(None)?;
    Ok(turn)
}
