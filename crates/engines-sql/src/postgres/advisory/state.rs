//! The lifecycle of one claim as a state machine, without I/O, locks or clocks.
//!
//! The [parent module](super) has the state diagram. Transitions return the action that the caller
//! must perform. A transition that returns a session also transfers the right to close or reuse
//! it, so two tasks never dispose of the same session.

use std::time::Duration;

use althing_engine_api::engine::{QueuePosition, Token};

/// The state of a claim. `S` is a handle to a PostgreSQL session, and `E` is an error.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ClaimState<S, E> {
    phase: Phase<E>,
    /// The session that holds the lock, or may hold it after an unfinished or cancelled request.
    session: Option<S>,
    /// Identifies the claim in the wait queue until it has a fencing token. Set at most once. An
    /// error if the server did not confirm the wait in time.
    waiter_id: Option<Result<Token, E>>,
    /// Unacknowledged `pg_cancel_backend` calls. Each could hit a later statement of the session.
    cancels_in_flight: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase<E> {
    /// `is_cancelled` is set if a release is waiting for the acquisition to stop.
    Acquiring {
        wait: WaitingFor,
        is_cancelled: bool,
    },
    Held(Token),
    Failed(E),
    /// One task is freeing the session. Keeps the result of the acquisition until then.
    Releasing(Result<Token, E>),
    /// The final phase.
    Released,
}

/// What an acquiring claim is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum WaitingFor {
    /// An earlier claim of this process.
    LocalQueue,
    /// A session or a response, since this time. The server may not have received the request.
    Response(Duration),
    /// Another holder: the poller has seen the request waiting in `pg_locks`.
    ServerQueue,
}

/// The claim was released, so its acquisition must stop.
#[derive(Debug)]
pub(super) struct Cancelled;

/// The result of a lock statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LockResponse {
    Granted(Token),
    /// `pg_try_advisory_lock` found the lock taken.
    Busy,
    /// The session may hold the lock anyway, because the statement can fail after taking it.
    Error,
}

/// What the acquiring task must do after a [`LockResponse`].
#[derive(Debug)]
pub(super) enum AcquireAction<S> {
    /// Return the fencing token.
    Hold(Token),
    /// Return the session to the pool. It holds no lock.
    Reuse(S),
    /// Close the session. The request may be retried on another one.
    Discard(S),
    /// Fail without touching the session, which the release cleans up.
    Stop,
}

/// What a releasing task must do. Except after `CancelWait`, it then calls `finish_release`.
#[derive(Debug)]
pub(super) enum ReleaseAction<S> {
    /// Cancel the lock request until the claim stops acquiring, and then begin the release again.
    CancelWait,
    /// Unlock the session, and then return it to the pool.
    Unlock(S),
    /// Close the session, because a late cancel could hit the unlock or the session's next user.
    Close(S),
    /// Report that the lock was already lost with its connection.
    ReportLost,
    /// Wait for the task that is already releasing this session.
    AwaitOther(S),
    /// The claim has no session.
    Nothing,
}

/// Transitions of the acquiring task.
impl<S: Clone, E: Clone> ClaimState<S, E> {
    pub(super) const fn new(now: Duration) -> Self {
        let phase = Phase::Acquiring { wait: WaitingFor::Response(now), is_cancelled: false };
        Self { phase, session: None, waiter_id: None, cancels_in_flight: 0 }
    }

    /// Starts waiting behind another claim of this process.
    pub(super) fn enter_local_queue(&mut self) -> Result<(), Cancelled> {
        self.set_wait(WaitingFor::LocalQueue)
    }

    /// Records that the claim is now the first of this process.
    pub(super) fn leave_local_queue(&mut self, now: Duration) -> Result<(), Cancelled> {
        self.set_wait(WaitingFor::Response(now))
    }

    /// Attaches the session on which the caller is about to send a lock statement.
    pub(super) fn begin_request(&mut self, session: S, now: Duration) -> Result<(), Cancelled> {
        self.set_wait(WaitingFor::Response(now))?;
        self.session = Some(session);
        Ok(())
    }

    /// Handles the result of the lock statement.
    pub(super) fn on_response(
        &mut self,
        response: LockResponse,
        now: Duration,
    ) -> AcquireAction<S> {
        // A grant wins against a concurrent cancel. The release then unlocks the session.
        if let (LockResponse::Granted(token), true) = (response, self.is_acquiring()) {
            self.phase = Phase::Held(token);
            return AcquireAction::Hold(token);
        }
        if self.set_wait(WaitingFor::Response(now)).is_err() {
            return AcquireAction::Stop;
        }
        let session = self.session.take().expect("`begin_request` attached a session");
        match response {
            LockResponse::Busy => AcquireAction::Reuse(session),
            LockResponse::Granted(_) | LockResponse::Error => AcquireAction::Discard(session),
        }
    }

    /// Records that the acquiring task has stopped without the lock.
    pub(super) fn fail(&mut self, error: E) {
        if self.is_acquiring() {
            self.phase = Phase::Failed(error);
        }
    }

    fn set_wait(&mut self, wait: WaitingFor) -> Result<(), Cancelled> {
        if self.is_cancelled() {
            return Err(Cancelled);
        }
        self.phase = Phase::Acquiring { wait, is_cancelled: false };
        Ok(())
    }
}

/// Transitions of the poller.
impl<S: Clone, E: Clone> ClaimState<S, E> {
    /// Records that a session is waiting on the server. Ignores a session that was replaced.
    pub(super) fn confirm_waiting(&mut self, is_polled: impl FnOnce(&S) -> bool, id: Token) {
        if let Phase::Acquiring { wait: wait @ WaitingFor::Response(_), .. } = &mut self.phase
            && self.session.as_ref().is_some_and(is_polled)
        {
            *wait = WaitingFor::ServerQueue;
            self.set_waiter_id(Ok(id));
        }
    }

    /// Sets the waiter ID unless the claim already has one.
    pub(super) fn set_waiter_id(&mut self, id: Result<Token, E>) {
        self.waiter_id.get_or_insert(id);
    }
}

/// Transitions of releasing tasks.
impl<S: Clone, E: Clone> ClaimState<S, E> {
    /// Starts or continues a release. Only one caller gets to dispose of the session.
    pub(super) fn begin_release(&mut self, is_closed: impl FnOnce(&S) -> bool) -> ReleaseAction<S> {
        let result = match &mut self.phase {
            Phase::Acquiring { is_cancelled, .. } => {
                *is_cancelled = true;
                return ReleaseAction::CancelWait;
            }
            Phase::Held(token) => Ok(*token),
            Phase::Failed(error) => Err(error.clone()),
            Phase::Releasing(_) | Phase::Released => {
                let session = self.session.clone();
                return session.map_or(ReleaseAction::Nothing, ReleaseAction::AwaitOther);
            }
        };
        self.phase = Phase::Releasing(result);
        match self.session.clone() {
            None => ReleaseAction::Nothing,
            Some(session) if is_closed(&session) => ReleaseAction::ReportLost,
            Some(session) if self.cancels_in_flight > 0 => ReleaseAction::Close(session),
            // After a failed acquisition too, because the session may hold the lock anyway.
            Some(session) => ReleaseAction::Unlock(session),
        }
    }

    /// Returns the session whose lock request the caller must cancel, if there is one.
    pub(super) fn begin_cancel(&mut self) -> Option<S> {
        let session = self.session.clone().filter(|_| self.is_acquiring())?;
        self.cancels_in_flight += 1;
        Some(session)
    }

    /// Records that the server has executed a cancel.
    pub(super) const fn on_cancel_acknowledged(&mut self) {
        self.cancels_in_flight -= 1;
    }

    /// Ends the claim and detaches its session.
    pub(super) fn finish_release(&mut self) {
        (self.phase, self.session) = (Phase::Released, None);
    }

    /// Ends the claim without a request to the server, and returns the session to close. Does
    /// nothing if another task is already releasing the claim.
    pub(super) fn abort(&mut self) -> Option<S> {
        if matches!(self.phase, Phase::Releasing(_)) {
            return None;
        }
        self.phase = Phase::Released;
        self.session.take()
    }
}

/// Queries.
impl<S, E: Clone> ClaimState<S, E> {
    pub(super) const fn session(&self) -> Option<&S> {
        self.session.as_ref()
    }

    /// Returns the fencing token, from the grant until the release finishes.
    pub(super) const fn token(&self) -> Option<Token> {
        match self.phase {
            Phase::Held(token) | Phase::Releasing(Ok(token)) => Some(token),
            _ => None,
        }
    }

    pub(super) const fn waiter_id(&self) -> Option<&Result<Token, E>> {
        self.waiter_id.as_ref()
    }

    pub(super) const fn is_acquiring(&self) -> bool {
        matches!(self.phase, Phase::Acquiring { .. })
    }

    /// Returns whether the acquiring task must stop.
    pub(super) const fn is_cancelled(&self) -> bool {
        !matches!(self.phase, Phase::Acquiring { is_cancelled: false, .. })
    }

    pub(super) const fn is_released(&self) -> bool {
        matches!(self.phase, Phase::Released)
    }

    pub(super) const fn is_in_local_queue(&self) -> bool {
        matches!(self.phase, Phase::Acquiring { wait: WaitingFor::LocalQueue, .. })
    }

    /// Returns whether the claim had the lock and its connection has closed.
    pub(super) fn is_lost(&self, is_closed: impl FnOnce(&S) -> bool) -> bool {
        self.token().is_some() && self.session().is_some_and(is_closed)
    }

    /// Returns when the current request began, if the server has neither responded to it nor
    /// listed it as waiting.
    pub(super) const fn unconfirmed_since(&self) -> Option<Duration> {
        match self.phase {
            Phase::Acquiring { wait: WaitingFor::Response(since), .. } => Some(since),
            _ => None,
        }
    }

    /// Returns the queue position: `None` if it is not known yet, `Some(Ok(None))` after release.
    ///
    /// Only the server knows who is ahead of a waiter. A waiter therefore lists its own ID as the
    /// blocker, and that ID disappears when the acquisition ends.
    pub(super) fn position(&self) -> Option<Result<Option<QueuePosition>, E>> {
        let holder = |token| Some(QueuePosition { token, ahead: Vec::new() });
        let waiter = |token| Some(QueuePosition { token, ahead: vec![token] });
        match &self.phase {
            Phase::Acquiring { .. } => self.waiter_id.clone().map(|id| id.map(waiter)),
            Phase::Held(token) => Some(Ok(holder(*token))),
            Phase::Failed(error) => Some(Err(error.clone())),
            Phase::Releasing(result) => Some(result.clone().map(holder)),
            Phase::Released => Some(Ok(None)),
        }
    }
}
