use std::sync::Arc;
use std::time::Duration;

use crate::engine::Token;
use crate::presence::ActiveClaim;
use crate::session::Loss;
use crate::{Error, clock, observe};

/// Something that is held, until this is released, dropped or lost.
///
/// It turns lost by itself, by the clock of this machine, before the engine may give it to another,
/// also when no server answers. But a process can be stopped between a check and what it does next;
/// what is safe then is the [token](Guard::token).
///
/// # At the end of a program
///
/// Dropping a guard releases it in the background. If the runtime shuts down first, as at the end
/// of `#[tokio::main]`, the shutdown waits up to two seconds for the release.
///
/// A guard that outlives its runtime stays held until its lease expires. This applies to a guard in
/// a `static`, in a task that is still running, or at [`std::process::exit`]. Await
/// [`Guard::release`] or [`Althing::close`](crate::Althing::close) before the runtime ends.
#[must_use = "dropping the guard releases the lock"]
#[derive(Debug)]
pub struct Guard(Arc<Holding>);

/// What one guard holds, or several of the same owner.
#[derive(Debug)]
pub(crate) struct Holding {
    presence: ActiveClaim,
    token: Token,
    since: Duration,
    /// Whether it was gone when it was to be given back.
    was_lost: bool,
}

impl Guard {
    pub(crate) fn new(presence: ActiveClaim, token: Token) -> Self {
        Self(Arc::new(Holding { presence, token, since: clock::now(), was_lost: false }))
    }

    pub(crate) fn holding(&self) -> &Arc<Holding> {
        &self.0
    }

    pub(crate) fn presence(&self) -> &ActiveClaim {
        &self.0.presence
    }

    /// The fencing token: greater than that of everyone who held this before. Send it along with
    /// each write, and let what is written to refuse a smaller one than it has seen.
    pub fn token(&self) -> Token {
        self.0.token
    }

    /// What the engine calls the place that is held: a key of etcd, a node of ZooKeeper. A
    /// transaction of that engine can make its write depend on it; on etcd, on the key's create
    /// revision, which is the token, because a later holder may have the same key. `None` where the
    /// engine has no such name.
    pub fn key(&self) -> Option<String> {
        self.presence().key()
    }

    /// What the engine calls the lease that this hangs on.
    pub fn lease(&self) -> &str {
        &self.presence().session().lease().id
    }

    /// Whether it is still held, as far as this machine knows: an answer without a question to the
    /// server.
    ///
    /// # Errors
    /// It is lost, and why.
    pub fn check(&self) -> Result<(), Error> {
        self.loss().map_or(Ok(()), |loss| Err(self.presence().lost(loss)))
    }

    /// For how long this is held even if no server answers any more; nothing once it is lost.
    pub fn remaining(&self) -> Duration {
        match self.loss() {
            Some(_) => Duration::ZERO,
            None => self.presence().session().term().stop_at().saturating_sub(clock::now()),
        }
    }

    /// For how long whatever relies on this may still go on, once it is [lost](Guard::lost):
    /// nothing, where another may hold it already.
    pub fn grace(&self) -> Duration {
        match self.loss() {
            Some(Loss::LeaseEnded | Loss::Removed) => Duration::ZERO,
            None | Some(Loss::Unconfirmed) => {
                self.presence().session().term().kill_at().saturating_sub(clock::now())
            }
        }
    }

    /// Waits until it is lost. That leaves some time, a fifth of the lease and at most five
    /// seconds, to stop whatever relies on it before another can hold it; but for a
    /// [`Loss::Removed`], which nobody announces.
    pub async fn lost(&self) -> Loss {
        if let Some(loss) = self.loss() {
            return loss;
        }
        tokio::select! {
            loss = self.presence().session().lost() => loss,
            loss = self.presence().removed(self.token()) => {
                self.presence().note_removal();
                loss
            }
        }
    }

    /// Does `work` while this is held, and drops it where it stands as soon as it is lost.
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
    /// It was lost before the work was done.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            loss = self.lost() => Err(self.presence().lost(loss)),
            // Work that blocks its thread keeps the loss from being noticed in time.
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
        let said = self.presence().say(payload.as_ref()).await;
        let is_alive = self.presence().session().loss().is_none();
        if is_alive && said.as_ref().is_err_and(Error::is_lost) {
            self.presence().note_removal();
        }
        said
    }

    /// Former name of [`Self::set_payload`].
    #[deprecated(since = "0.1.0", note = "use `set_payload`")]
    pub async fn proclaim(&self, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.set_payload(payload).await
    }

    /// Gives it back, and waits until the next one can have it. Dropping does the same in the
    /// background.
    ///
    /// # Errors
    /// It was lost before, so that another may have held it already; or the engine refused.
    pub async fn release(self) -> Result<(), Error> {
        let holding = match Arc::try_unwrap(self.0) {
            // The engine tells whether the place was there.
            Ok(holding) => Some(holding),
            Err(shared) => {
                let shared = Self(shared);
                shared.check()?;
                Arc::into_inner(shared.0)
            }
        };
        // Whoever shares it holds on.
        let Some(mut holding) = holding else { return Ok(()) };
        if let Some(loss) = holding.presence.noted_loss() {
            return Err(holding.presence.lost(loss));
        }
        let left = holding.presence.leave().await;
        holding.was_lost = left.as_ref().is_err_and(Error::is_lost);
        left
    }

    fn loss(&self) -> Option<Loss> {
        self.presence().loss()
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        let is_held = !self.presence.has_left();
        let is_lost = self.was_lost || is_held && self.presence.loss().is_some();
        observe::held(self.presence.kind(), self.since, is_lost);
    }
}

impl From<Arc<Holding>> for Guard {
    fn from(holding: Arc<Holding>) -> Self {
        Self(holding)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::{Althing, ErrorKind};

    /// The one thread that would renew the lease, and notice its end, has no time for that.
    #[tokio::test]
    async fn work_that_blocks_its_thread_for_too_long_has_lost_the_lock() {
        let althing = Althing::connect("mem:").await.expect("it is always there");
        let lease = Duration::from_secs(1);
        let guard = althing.lock("job").acquire().lease(lease).await.expect("it is free");
        let work = guard.run(async { std::thread::sleep(2 * lease) });
        assert_eq!(work.await.expect_err("it was lost").kind(), ErrorKind::Lost);
    }
}
