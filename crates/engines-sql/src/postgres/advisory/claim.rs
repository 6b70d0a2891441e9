//! Shares a claim's state machine between tasks, and wakes them when it changes.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use althing_engine_api::engine::{Claim, Member, QueuePosition, Resource, Token};
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_engine_api::{Error, clock};
use futures_util::task::AtomicWaker;
use tokio::sync::Notify;

use super::session::Session;
use super::state::ClaimState;
use super::wait_queue::LocalQueue;

type State = ClaimState<Arc<Session>, Error>;

/// A claim that holds an advisory lock or waits for it.
#[derive(Debug)]
pub(super) struct LockClaim {
    request: Claim,
    queue: Arc<LocalQueue>,
    created: Duration,
    state: Mutex<State>,
    changed: Notify,
    /// Wakes the caller of `enter` when the claim gets a waiter ID.
    caller: AtomicWaker,
}

impl LockClaim {
    pub(super) fn new(request: &Claim, queue: Arc<LocalQueue>) -> Self {
        let created = clock::now();
        Self {
            request: request.clone(),
            queue,
            created,
            state: Mutex::new(State::new(created)),
            changed: Notify::new(),
            caller: AtomicWaker::new(),
        }
    }

    pub(super) fn request(&self) -> &Claim {
        &self.request
    }

    pub(super) fn resource(&self) -> &Resource {
        &self.request.line
    }

    pub(super) fn local_queue(&self) -> &Arc<LocalQueue> {
        &self.queue
    }

    /// Locks the state, for queries and for transitions that no task waits for.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Applies a transition and wakes the tasks in [`Self::wait_for`].
    pub(super) fn update<T>(&self, transition: impl FnOnce(&mut State) -> T) -> T {
        let result = transition(&mut self.state());
        self.changed.notify_waiters();
        result
    }

    /// Applies a transition that may set the waiter ID, and also wakes the caller of `enter`.
    pub(super) fn update_and_wake_caller(&self, transition: impl FnOnce(&mut State)) {
        self.update(transition);
        self.caller.wake();
    }

    pub(super) fn session(&self) -> Option<Arc<Session>> {
        self.state().session().cloned()
    }

    /// Returns the session if the claim holds the lock.
    pub(super) fn holding_session(&self) -> Option<Arc<Session>> {
        let state = self.state();
        state.token().and_then(|_| state.session().cloned())
    }

    pub(super) fn is_lost(&self) -> bool {
        self.state().is_lost(|session| session.is_closed())
    }

    /// Returns whether `id` is the claim's fencing token or its waiter ID.
    pub(super) fn has_id(&self, id: Token) -> bool {
        let state = self.state();
        matches!(state.waiter_id(), Some(Ok(it)) if *it == id) || state.token() == Some(id)
    }

    /// Returns the creation time and the member, if the claim has an ID in the local queue.
    pub(super) fn local_queue_member(&self) -> Option<(Duration, Member)> {
        let state = self.state();
        let token = *state.waiter_id().filter(|_| state.is_in_local_queue())?.as_ref().ok()?;
        let payload = self.request.payload.to_vec();
        let age = Some(self.age());
        Some((self.created, Member { token, is_shared: false, payload, age }))
    }

    pub(super) fn age(&self) -> Duration {
        clock::since(self.created)
    }

    /// Returns how long the server has neither responded to the request nor listed it as waiting.
    pub(super) fn unconfirmed_for(&self) -> Option<Duration> {
        self.state().unconfirmed_since().map(clock::since)
    }

    /// Returns whether the poller still has to confirm the wait. A claim from the local queue
    /// needs that again after it sends its request.
    pub(super) fn needs_polling(&self) -> bool {
        let state = self.state();
        let lacks_local_id = state.is_in_local_queue() && state.waiter_id().is_none();
        lacks_local_id || state.unconfirmed_since().is_some()
    }

    /// Waits until the queue position is known. Returns `None` if the claim is released.
    ///
    /// This needs no timer, because the [poller](super::poller) enforces the timeout.
    pub(super) async fn position(&self) -> Result<Option<QueuePosition>, Error> {
        // Fast path: avoids registering for notifications.
        let position = self.state().position();
        match position {
            Some(position) => position,
            None => self.wait_for(State::position).await,
        }
    }

    /// Waits until `id` leaves the queue. A fencing token leaves on release or loss, and a waiter
    /// ID when the acquisition ends.
    pub(super) async fn wait_until_gone(&self, id: Token) {
        let is_token = self.state().token() == Some(id);
        match self.session().filter(|_| is_token) {
            Some(session) => self.released_or_closed(&session).await,
            None => self.acquisition_ended().await,
        }
    }

    pub(super) async fn released_or_closed(&self, session: &Session) {
        tokio::select! {
            () = session.closed() => {}
            () = self.wait_for(|state| state.is_released().then_some(())) => {}
        }
    }

    pub(super) async fn acquisition_ended(&self) {
        self.wait_for(|state| (!state.is_acquiring()).then_some(())).await;
    }

    pub(super) async fn cancelled(&self) {
        self.wait_for(|state| state.is_cancelled().then_some(())).await;
    }

    /// Waits until `condition` returns a value.
    async fn wait_for<T>(&self, condition: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let value = condition(&self.state());
            match value {
                Some(value) => return value,
                None => changed.await,
            }
        }
    }

    /// Is ready once the claim has a waiter ID.
    pub(super) fn poll_waiter_id(&self, context: &Context<'_>) -> Poll<()> {
        self.caller.register(context.waker());
        if self.state().waiter_id().is_some() { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use super::super::state::LockResponse;
    use super::*;
    use althing_engine_api::engine::{Access, ClaimId, Kind, Lease};

    fn granted() -> LockResponse {
        LockResponse::Granted(Token::new(7).expect("a nonzero token"))
    }

    fn claim() -> LockClaim {
        let line = Resource::new(Kind::Lock, "lock").expect("a valid name");
        let lease = Lease { id: "lease".into(), ttl: Duration::from_secs(10) };
        let id = ClaimId::new(1);
        let access = Access::Exclusive;
        let payload = Arc::default();
        LockClaim::new(&Claim { line, id, lease, access, waits: true, payload }, Arc::default())
    }

    /// A released claim that kept acquiring would get the lock, and no task would release it.
    #[tokio::test]
    async fn a_released_claim_stops_acquiring() {
        let claim = claim();
        claim.state().enter_local_queue().expect("the claim is not cancelled");
        claim.update(State::finish_release);
        assert!(claim.state().leave_local_queue(clock::now()).is_err());
        claim.cancelled().await;
        claim.update(|state| state.on_response(granted(), clock::now()));
        assert_eq!(claim.state().token(), None);
        assert_eq!(claim.position().await.expect("no error"), None);
    }

    #[tokio::test]
    async fn a_waiter_id_is_gone_when_the_lock_is_granted() {
        let claim = claim();
        claim.state().enter_local_queue().expect("the claim is not cancelled");
        claim.update_and_wake_caller(|state| {
            state.set_waiter_id(Ok(claim.local_queue().next_waiter_id()))
        });
        let position = claim.position().await.expect("no error").expect("a waiter");
        assert_eq!(position.ahead, [position.token]);
        let waiting = async {
            claim.wait_until_gone(position.token).await;
            claim.position().await
        };
        let grant = async { claim.update(|state| state.on_response(granted(), clock::now())) };
        let (position, _) = tokio::join!(biased; waiting, grant);
        let position = position.expect("no error").expect("a holder");
        assert_eq!(
            (LockResponse::Granted(position.token), position.ahead),
            (granted(), Vec::new())
        );
    }
}
