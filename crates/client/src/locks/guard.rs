//! The guard of a held lock, permit, leadership or group membership.

use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::Token;
use althing_engine_api::{Error, clock};

use super::active_claim::ActiveClaim;
use super::session::Loss;
use crate::observe;

/// A held lock, permit, leadership or group membership. It lasts until it is released, dropped or
/// lost.
///
/// The guard detects an expiring lease by the local clock, before the engine can admit another
/// holder, even if no server responds. A process can still be paused between a check and its next
/// action; only the [fencing token](Guard::token) protects against that.
///
/// # At the end of a program
///
/// Dropping a guard releases it in the background. If the runtime shuts down first, as at the end
/// of `#[tokio::main]`, the shutdown waits up to two seconds for the release.
///
/// A guard that outlives its runtime stays held until its lease expires. This applies to a guard in
/// a `static`, in a task that is still running, or at [`std::process::exit`]. Await
/// [`Guard::release`] or `Althing::close` before the runtime ends.
#[must_use = "dropping the guard releases the lock"]
#[derive(Debug)]
pub struct Guard(Arc<HeldClaim>);

/// The held claim, shared by all guards of the same owner.
#[derive(Debug)]
pub(crate) struct HeldClaim {
    active_claim: ActiveClaim,
    token: Token,
    since: Duration,
    /// Whether the release found the claim already lost.
    was_lost: bool,
}

impl Guard {
    pub(crate) fn new(active_claim: ActiveClaim, token: Token) -> Self {
        Self(Arc::new(HeldClaim { active_claim, token, since: clock::now(), was_lost: false }))
    }

    pub(crate) fn held_claim(&self) -> &Arc<HeldClaim> {
        &self.0
    }

    pub(crate) fn active_claim(&self) -> &ActiveClaim {
        &self.0.active_claim
    }

    /// Returns the fencing token, which is greater than that of every earlier holder. Send it with
    /// each write, and let the receiver reject a token lower than one it has seen.
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// Returns the claim's etcd key or ZooKeeper node path, or `None` on other engines.
    ///
    /// A transaction on that engine can make a write conditional on it. On etcd, compare the key's
    /// create revision with the token, because a later holder may reuse the key.
    pub fn key(&self) -> Option<String> {
        self.active_claim().key()
    }

    /// Returns the engine's ID for the guard's lease.
    pub fn lease(&self) -> &str {
        &self.active_claim().session().lease().id
    }

    /// Gives the guard up without a release, and returns the ID of its lease. That is no longer
    /// renewed, also for the other guards that share it.
    #[doc(hidden)]
    pub fn abandon(self) -> Arc<str> {
        let guard = ManuallyDrop::new(self);
        let session = guard.active_claim().session();
        session.stop_renewing();
        session.lease().id.clone()
    }

    /// Checks from local state whether the guard is still held. Sends no request.
    ///
    /// # Errors
    /// [`Lost`](althing_engine_api::ErrorKind::Lost), with the reason, if the guard is lost.
    pub fn check(&self) -> Result<(), Error> {
        self.loss().map_or(Ok(()), |loss| Err(self.active_claim().lost_error(loss)))
    }

    /// Returns how long the guard stays held without another renewal; zero once it is lost.
    pub fn remaining(&self) -> Duration {
        match self.loss() {
            Some(_) => Duration::ZERO,
            None => self.active_claim().session().term().stop_at().saturating_sub(clock::now()),
        }
    }

    /// Returns how much longer protected work may run after the guard is [lost](Guard::lost).
    /// Returns zero if another client may already hold the resource.
    pub fn grace(&self) -> Duration {
        match self.loss() {
            Some(Loss::LeaseEnded | Loss::Removed) => Duration::ZERO,
            None | Some(Loss::Unconfirmed) => {
                self.active_claim().session().term().kill_at().saturating_sub(clock::now())
            }
        }
    }

    /// Waits until the guard is lost.
    ///
    /// After [`Loss::Unconfirmed`], a fifth of the lease, at most 5 seconds, remains to stop the
    /// protected work before another client can acquire. The other losses come without warning.
    pub async fn lost(&self) -> Loss {
        if let Some(loss) = self.loss() {
            return loss;
        }

        tokio::select! {
            loss = self.active_claim().session().wait_until_lost() => loss,
            loss = self.active_claim().wait_for_removal(self.token()) => {
                self.active_claim().mark_removed();
                loss
            }
        }
    }

    /// Like [`Self::lost`], without requests of its own. The next renewal of the lease, which all
    /// guards of the client share, finds a removal.
    #[doc(hidden)]
    pub async fn lost_at_renewal(&self) -> Loss {
        tokio::select! {
            loss = self.active_claim().session().wait_until_lost() => loss,
            () = self.active_claim().wait_until_found_removed() => Loss::Removed,
        }
    }

    /// Runs `work` while the guard is held, and cancels it as soon as the guard is lost.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), althing::Error> {
    /// let althing = althing::Althing::connect("mem:").await?;
    /// let guard = althing.lock("nightly-report").acquire().await?;
    /// let pages = guard.run(async { 12 }).await?;
    /// assert_eq!(pages, 12);
    /// # guard.release().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// The guard was lost before the work finished.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            loss = self.lost() => Err(self.active_claim().lost_error(loss)),
            // Work that blocks its thread can finish after a loss that the other branch missed.
            done = work => self.check().map(|()| done),
        }
    }

    /// Replaces the payload that other clients see, such as the address of a leader or group
    /// member.
    ///
    /// # Errors
    /// The guard is lost, or the engine rejects the update.
    pub async fn set_payload(&self, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.check()?;

        let result = self.active_claim().set_payload(payload.as_ref()).await;
        let is_alive = self.active_claim().session().loss().is_none();
        if is_alive && result.as_ref().is_err_and(Error::is_lost) {
            self.active_claim().mark_removed();
        }
        result
    }

    /// Releases the guard and waits for the engine to confirm. Dropping the guard releases it in
    /// the background.
    ///
    /// # Errors
    /// The guard was already lost, so another client may have held the resource; or the engine
    /// rejects the release.
    pub async fn release(self) -> Result<(), Error> {
        let held_claim = match Arc::try_unwrap(self.0) {
            // The engine's response shows whether the claim still existed.
            Ok(held_claim) => Some(held_claim),
            Err(shared) => {
                let shared = Self(shared);
                shared.check()?;
                Arc::into_inner(shared.0)
            }
        };

        // Other guards of the same owner still hold the claim.
        let Some(mut held_claim) = held_claim else { return Ok(()) };
        if let Some(loss) = held_claim.active_claim.recorded_loss() {
            return Err(held_claim.active_claim.lost_error(loss));
        }

        let left = held_claim.active_claim.leave_queue().await;
        held_claim.was_lost = left.as_ref().is_err_and(Error::is_lost);
        left
    }

    fn loss(&self) -> Option<Loss> {
        self.active_claim().loss()
    }
}

impl Drop for HeldClaim {
    fn drop(&mut self) {
        let is_held = !self.active_claim.has_left();
        let is_lost = self.was_lost || is_held && self.active_claim.loss().is_some();
        observe::record_hold(self.active_claim.kind(), self.since, is_lost);
    }
}

impl From<Arc<HeldClaim>> for Guard {
    fn from(held_claim: Arc<HeldClaim>) -> Self {
        Self(held_claim)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use althing_engine_api::ErrorKind;

    use crate::Client;

    /// The work blocks the only thread, which would renew the lease and notice its expiry.
    #[tokio::test]
    async fn work_that_blocks_its_thread_for_too_long_has_lost_the_lock() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let lease = Duration::from_secs(1);
        let guard = client.lock("job").acquire().lease(lease).await.expect("the lock is free");
        let work = guard.run(async { std::thread::sleep(2 * lease) });
        assert_eq!(work.await.expect_err("the lock was lost").kind(), ErrorKind::Lost);
    }
}
