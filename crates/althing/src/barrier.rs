//! A reusable distributed barrier.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};

use crate::acquire::Patience;
use crate::client::Client;
use crate::engine::{Access, Kind, Member, Resource, Token};
use crate::last_error::LastError;
use crate::{Acquire, Error, ErrorKind, Watch};

/// A reusable barrier that opens when a fixed number of parties have arrived; created by
/// [`Althing::barrier`](crate::Althing::barrier).
///
/// Use it for up to about 100 parties. Every party reads all others on each arrival. With many
/// hundreds, that load can delay lease renewals until all parties fail.
#[derive(Clone, Debug)]
pub struct Barrier {
    client: Arc<Client>,
    line: Result<Resource, Error>,
    parties: NonZeroU32,
}

/// Delay before retrying a failed read of the parties.
const PAUSE: Duration = Duration::from_millis(250);

impl Barrier {
    pub(crate) fn new(client: &Arc<Client>, name: &str, parties: u32) -> Self {
        let (line, parties) = client.counted_resource(Kind::Barrier, name, parties);
        Self { client: client.clone(), line, parties }
    }

    /// Arrives and waits until all parties have arrived. Short for `arrive().await`.
    ///
    /// # Errors
    /// The name is invalid, the engine fails a request, or the claim is lost.
    pub async fn wait(&self) -> Result<(), Error> {
        self.arrive().await
    }

    /// Returns a request to pass the barrier, on which a wait limit and a lease can be set.
    pub fn arrive(&self) -> Arrive {
        Arrive { barrier: self.clone(), patience: Patience::Forever, lease: Acquire::LEASE }
    }

    /// Returns the last token of the round that includes `own`, if that round is complete.
    fn round(&self, places: &[Member], own: Token) -> Option<Token> {
        // Parties up to the highest mark belong to a complete round, even if some have not seen
        // that.
        let before = places.iter().filter_map(mark).max();
        if before.is_some_and(|last| own <= last) {
            return before;
        }
        let mut waiting = places.iter().map(|place| place.token).filter(|it| Some(*it) > before);
        waiting.nth(self.parties.get() as usize - 1).filter(|last| own <= *last)
    }
}

/// A request to pass a barrier, created by [`Barrier::arrive`]. Await it to arrive.
///
/// A party that is cancelled or times out no longer counts, but other parties that have already
/// counted it may pass. A party that crashes counts until its lease expires.
#[must_use = "the request is sent only when it is awaited"]
#[derive(Debug)]
pub struct Arrive {
    barrier: Barrier,
    patience: Patience,
    lease: Duration,
}

impl Arrive {
    /// Waits at most `limit` for the other parties to arrive, then fails as [`Acquire::wait`] does.
    ///
    /// The limit does not cover the time after the barrier has opened, in which each party waits
    /// until the others have seen it open.
    pub fn wait(mut self, limit: Duration) -> Self {
        self.patience = Patience::AtMost(limit);
        self
    }

    /// Fails with [`ErrorKind::Busy`] unless all other parties have already arrived.
    pub fn no_wait(mut self) -> Self {
        self.patience = Patience::None;
        self
    }

    /// Sets how long this party still counts after a crash. See [`Acquire::lease`].
    pub fn lease(mut self, length: Duration) -> Self {
        self.lease = length;
        self
    }

    async fn pass(self) -> Result<(), Error> {
        let Barrier { client, line, .. } = &self.barrier;
        let start = Instant::now();
        let join = Acquire::new(client, line, Access::Open).payload(b"").lease(self.lease);
        let guard = match self.patience {
            Patience::Forever => join.await?,
            Patience::AtMost(limit) => join.wait(limit).await?,
            Patience::None => join.no_wait().await?,
        };
        let line = &guard.presence().claim().line;
        let mut watch = Watch::new(client, line.clone());
        let passed = guard.run(async {
            let trouble = LastError::noted();
            let opened = self.until_open(line, &mut watch, guard.token(), &trouble);
            let last = match self.patience {
                Patience::Forever | Patience::None => opened.await?,
                Patience::AtMost(limit) => {
                    let opened = timeout(limit.saturating_sub(start.elapsed()), opened).await;
                    opened.unwrap_or_else(|_| Err(trouble.after(limit, line)))?
                }
            };
            // A party that leaves no longer counts, so all stay until each has seen the barrier
            // open. The mark proves the round complete to parties that read after some have left.
            guard.set_payload(last.to_string()).await?;
            let is_late = |place: &Member| place.token <= last && !is_marked(place);
            while next_members(&mut watch, &trouble).await?.iter().any(is_late) {}
            Ok(())
        });
        passed.await??;
        // All parties have seen the barrier open, so a failed release is harmless.
        if let Err(error) = guard.release().await {
            tracing::debug!(%error, "failed to leave a barrier");
        }
        Ok(())
    }

    /// Waits until the round of `own` is complete. Returns the last token of that round.
    async fn until_open(
        &self,
        line: &Resource,
        watch: &mut Watch,
        own: Token,
        trouble: &LastError,
    ) -> Result<Token, Error> {
        loop {
            let places = if self.patience == Patience::None {
                watch.changed().await?;
                watch.members()
            } else {
                next_members(watch, trouble).await?
            };
            if let Some(last) = self.barrier.round(places, own) {
                return Ok(last);
            }
            if self.patience == Patience::None {
                let message = format!("{line} is still waiting for other parties");
                return Err(Error::new(ErrorKind::Busy, message));
            }
            trouble.note_busy();
        }
    }
}

impl IntoFuture for Arrive {
    type Output = Result<(), Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.pass())
    }
}

/// Returns the members after the next change, retrying transient errors.
async fn next_members<'a>(
    watch: &'a mut Watch,
    trouble: &LastError,
) -> Result<&'a [Member], Error> {
    while let Err(error) = watch.changed().await {
        if !error.is_transient() {
            return Err(error);
        }
        tracing::debug!(%error, "request failed, retrying");
        trouble.note(&error);
        tokio::time::sleep(PAUSE).await;
    }
    Ok(watch.members())
}

/// Parses the mark in a member's payload: the last token of the round in which it passed.
fn mark(place: &Member) -> Option<Token> {
    std::str::from_utf8(&place.payload).ok()?.parse().ok().and_then(Token::new)
}

fn is_marked(place: &Member) -> bool {
    mark(place).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Althing;

    fn place(token: u64, payload: &str) -> Member {
        let token = Token::new(token).expect("not zero");
        Member { token, is_shared: false, payload: payload.into(), age: None }
    }

    #[tokio::test]
    async fn a_round_takes_nobody_from_the_one_before() {
        let althing = Althing::connect("mem:rounds").await.expect("memory");
        let barrier = althing.barrier("gate", NonZeroU32::new(2).expect("two"));
        let round = |places: &[Member], own| {
            let last = barrier.round(places, Token::new(own).expect("not zero"));
            last.map(Token::number)
        };
        assert_eq!(round(&[place(1, "")], 1), None);
        assert_eq!(round(&[place(1, ""), place(2, "")], 1), Some(2));
        // The first party has passed, the second has not noticed yet, and a third arrives.
        let late = [place(1, "2"), place(2, ""), place(3, "")];
        assert_eq!((round(&late, 2), round(&late, 3)), (Some(2), None));
        let full = [place(2, "2"), place(3, ""), place(4, ""), place(5, "")];
        assert_eq!([3, 4, 5].map(|own| round(&full, own)), [Some(4), Some(4), None]);
    }
}
