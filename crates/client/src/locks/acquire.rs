//! The builder that acquires a lock, permit, leadership or group membership.

use std::future::IntoFuture;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Access, Claim, ClaimId, Resource};
use althing_engine_api::{Error, ErrorKind, boxed, clock};
use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::time::timeout;
use tracing::Instrument as _;

use super::LockContext;
use super::active_claim::ActiveClaim;
use super::guard::Guard;
use super::session::{LeaseSettings, Session};
use crate::last_error::{LastError, warn_if_persistent};
use crate::{logging, observe};

/// A request for a lock, permit, leadership or group membership. Await it to get a [`Guard`].
///
/// By default the request waits without limit, also while the engine is unreachable, and uses a
/// lease of 10 seconds.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// use std::time::Duration;
///
/// let althing = althing::Althing::connect("mem:").await?;
/// let lock = althing.lock("nightly-report");
/// let guard = lock.acquire().wait(Duration::from_secs(5)).lease(Duration::from_secs(30)).await?;
/// let refused = lock.acquire().no_wait().await;
/// assert!(refused.is_err_and(|error| error.is_busy()));
/// # guard.release().await
/// # }
/// ```
#[must_use = "the request is sent only when it is awaited"]
#[derive(Debug)]
pub struct Acquire {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
    access: Access,
    wait_policy: WaitPolicy,
    settings: LeaseSettings,
    owner: Option<String>,
    payload: Option<Arc<[u8]>>,
}

/// Delay before retrying a failed attempt to acquire.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a request waits for other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    Forever,
    AtMost(Duration),
    NoWait,
}

impl Acquire {
    /// The default lease duration.
    pub const LEASE: Duration = Duration::from_secs(10);

    pub(crate) fn new(
        context: &Arc<LockContext>,
        resource: &Result<Resource, Error>,
        access: Access,
    ) -> Self {
        Self {
            context: context.clone(),
            resource: resource.clone(),
            access,
            wait_policy: WaitPolicy::Forever,
            settings: LeaseSettings { lease: Self::LEASE, delay: Duration::ZERO },
            owner: None,
            payload: None,
        }
    }

    /// Waits at most `limit`, whether for another holder or for an unreachable engine.
    ///
    /// On timeout the request fails with [`ErrorKind::Busy`] if the resource is still held.
    /// Otherwise it fails with the last engine error, or with [`ErrorKind::Unknown`] if the engine
    /// has not responded.
    pub fn wait(mut self, limit: Duration) -> Self {
        self.wait_policy = WaitPolicy::AtMost(limit);
        self
    }

    /// Fails with [`ErrorKind::Busy`] instead of waiting for another holder.
    pub fn no_wait(mut self) -> Self {
        self.wait_policy = WaitPolicy::NoWait;
        self
    }

    /// Sets how long the engine keeps the claim after the last renewal.
    ///
    /// The lease is renewed in the background. A short lease frees the lock of a crashed holder
    /// sooner; a long lease survives longer engine outages. Each engine has a minimum and a maximum
    /// ([`Guarantees::lease`](althing_engine_api::engine::Guarantees::lease)).
    pub fn lease(mut self, length: Duration) -> Self {
        self.settings.lease = length;
        self
    }

    /// Sets a lock delay: the extra time that other clients wait if the holder never releases.
    ///
    /// Use it for resources that cannot check a fencing token, so that delayed requests of a failed
    /// holder arrive before the next holder starts. The claim of a crashed waiter also stays in the
    /// queue this much longer.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.settings.delay = delay;
        self
    }

    /// Sets the holder's name, which other clients see, and makes the lock reentrant.
    ///
    /// Further requests with this name through the same `Althing` share the held
    /// guard, with its token and lease, regardless of their own options. The lock is released with
    /// the last guard.
    pub fn owner(mut self, owner: impl Into<String>) -> Self {
        self.owner = Some(owner.into());
        self
    }

    pub(crate) fn payload(mut self, payload: &[u8]) -> Self {
        self.payload = Some(payload.into());
        self
    }

    /// Awaits the request and maps [`ErrorKind::Busy`] to `None`.
    pub(crate) async fn none_if_busy(self) -> Result<Option<Guard>, Error> {
        match self.await {
            Ok(guard) => Ok(Some(guard)),
            Err(error) if error.is_busy() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn acquire(&self) -> Result<Guard, Error> {
        // An invalid name fails before any request is sent.
        let resource = self.resource.as_ref().map_err(Clone::clone)?;
        let guarantees = self.context.engine().guarantees();
        if !self.settings.delay.is_zero() && guarantees.ends_with_connection {
            let message = format!("{} does not support a lock delay", guarantees.engine);
            let hint = "remove the delay, or remove `mode=advisory` from the URL";
            return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
        }
        // Only a wait with a time limit needs the last error.
        let has_time_limit = matches!(self.wait_policy, WaitPolicy::AtMost(_));
        let last_error = if has_time_limit { LastError::recording() } else { LastError::default() };

        let start = clock::now();
        let span = logging::debug_span!("acquire", %resource);
        let acquired = pin!(self.acquire_or_share(resource, &last_error).instrument(span));
        let result = match self.wait_policy {
            WaitPolicy::Forever | WaitPolicy::NoWait => acquired.await,
            WaitPolicy::AtMost(limit) => {
                let acquired = timeout(limit, acquired).await;
                acquired.unwrap_or_else(|_| Err(last_error.timeout_error(limit, resource)))
            }
        };

        observe::record_wait(resource.kind(), start, result.as_ref().err());
        result
    }

    /// Acquires the resource, or shares the guard of the same owner.
    async fn acquire_or_share(
        &self,
        resource: &Resource,
        last_error: &LastError,
    ) -> Result<Guard, Error> {
        let acquired = pin!(self.enqueue_and_wait(resource, last_error));
        let Some(owner) = &self.owner else { return acquired.await };

        let shared = self.context.owners().slot(resource, owner);
        let waits = self.wait_policy != WaitPolicy::NoWait;
        let held = shared.share_or_acquire(self.access, waits, last_error, acquired).boxed().await;
        held.unwrap_or_else(|| Err(resource.busy()))
    }

    /// Joins the wait queue and waits for admission. A waiting request retries while the engine is
    /// unreachable or full. If its claim is lost before admission, it rejoins at the end.
    async fn enqueue_and_wait(
        &self,
        resource: &Resource,
        last_error: &LastError,
    ) -> Result<Guard, Error> {
        let waits = self.wait_policy != WaitPolicy::NoWait;
        let mut is_second_try = false;
        let mut failures = 0;

        let mut pause_after = |error: &Error| {
            logging::debug!(%error, %resource, "request failed, retrying");
            failures += 1;
            warn_if_persistent(failures, resource, error);
            last_error.record(error);
            tokio::time::sleep(RETRY_DELAY)
        };
        let mut removals = if waits { None } else { self.context.removals().unfinished(resource) };

        loop {
            let session = match self.context.sessions().get_or_open(self.settings).await {
                Ok(session) => session,
                Err(error) if error.is_outage() && waits => {
                    pause_after(&error).await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let claim = session.add_claim(|id| self.new_claim(id, resource, &session));
            let mut active_claim = ActiveClaim::new(&self.context, session, claim, last_error);
            let error = match active_claim.acquire().await {
                Ok(token) => return Ok(Guard::new(active_claim, token)),
                Err(error) => error,
            };

            if let Some(removals) = removals.take_if(|_| error.is_busy()) {
                removals.wait().boxed().await;
                continue;
            }

            if error.is_full() && waits {
                drop(active_claim);
                pause_after(&error).await;
                continue;
            }

            if !error.is_lost() || !waits && is_second_try {
                return Err(error);
            }
            // The lease may have expired before a renewal has noticed, so retry on a new session.
            active_claim.retire_session();
            drop(active_claim);
            if is_second_try {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            is_second_try = true;
        }
    }

    fn new_claim(&self, id: ClaimId, resource: &Resource, session: &Session) -> Claim {
        let owner = || match &self.owner {
            Some(owner) => owner.as_bytes().into(),
            None => self.context.default_owner().clone(),
        };
        Claim {
            line: resource.clone(),
            id,
            lease: session.lease().clone(),
            access: self.access,
            waits: self.wait_policy != WaitPolicy::NoWait,
            payload: self.payload.clone().unwrap_or_else(owner),
        }
    }
}

impl IntoFuture for Acquire {
    type Output = Result<Guard, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        boxed::in_place(move || async move { self.acquire().await })
    }
}
