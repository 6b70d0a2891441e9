//! A reusable distributed barrier.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::engine::{Access, Kind, Member, Resource, Token};
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};

use super::LockContext;
use super::acquire::WaitPolicy;
use crate::last_error::LastError;
use crate::{Acquire, Watch, logging};

/// A reusable barrier that opens when a fixed number of parties have arrived; created by
/// `Althing::barrier`.
///
/// Use it for up to about 100 parties. Every party reads all others on each arrival. With many
/// hundreds, that load can delay lease renewals until all parties fail.
#[derive(Clone, Debug)]
pub struct Barrier {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
    parties: NonZeroU32,
}

/// Delay before retrying a failed read of the parties.
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Barrier {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str, parties: u32) -> Self {
        let (resource, parties) = context.validate_counted_resource(Kind::Barrier, name, parties);
        Self { context: context.clone(), resource, parties }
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
        Arrive { barrier: self.clone(), wait_policy: WaitPolicy::Forever, lease: Acquire::LEASE }
    }

    /// Returns the last token of the round that includes `own`, if that round is complete.
    fn last_token_of_round(&self, members: &[Member], own: Token) -> Option<Token> {
        // Parties up to the highest mark belong to a complete round, even if some have not seen
        // that.
        let before = members.iter().filter_map(parse_last_token_of_round).max();
        if before.is_some_and(|last| own <= last) {
            return before;
        }

        let mut waiting =
            members.iter().map(|member| member.token).filter(|token| Some(*token) > before);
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
    wait_policy: WaitPolicy,
    lease: Duration,
}

impl Arrive {
    /// Waits at most `limit` for the other parties to arrive, then fails as [`Acquire::wait`] does.
    ///
    /// The limit does not cover the time after the barrier has opened, in which each party waits
    /// until the others have seen it open.
    pub fn wait(mut self, limit: Duration) -> Self {
        self.wait_policy = WaitPolicy::AtMost(limit);
        self
    }

    /// Fails with [`ErrorKind::Busy`] unless all other parties have already arrived.
    pub fn no_wait(mut self) -> Self {
        self.wait_policy = WaitPolicy::NoWait;
        self
    }

    /// Sets how long this party still counts after a crash. See [`Acquire::lease`].
    pub fn lease(mut self, length: Duration) -> Self {
        self.lease = length;
        self
    }

    async fn arrive_and_wait(self) -> Result<(), Error> {
        let Barrier { context, resource, .. } = &self.barrier;
        let start = Instant::now();
        let join = Acquire::new(context, resource, Access::Open).payload(b"").lease(self.lease);
        let guard = match self.wait_policy {
            WaitPolicy::Forever => join.await?,
            WaitPolicy::AtMost(limit) => join.wait(limit).await?,
            WaitPolicy::NoWait => join.no_wait().await?,
        };

        let resource = &guard.active_claim().claim().line;
        let mut watch = Watch::new(context, resource.clone());

        let passed = guard.run(async {
            let last_error = LastError::recording();
            let opened = self.wait_until_open(resource, &mut watch, guard.token(), &last_error);
            let opened = guard.active_claim().await_and_record_age(guard.token(), opened);

            let last = match self.wait_policy {
                WaitPolicy::Forever | WaitPolicy::NoWait => opened.await?,
                WaitPolicy::AtMost(limit) => {
                    let opened = timeout(limit.saturating_sub(start.elapsed()), opened).await;
                    opened.unwrap_or_else(|_| Err(last_error.timeout_error(limit, resource)))?
                }
            };

            // A party that leaves no longer counts, so all stay until each has seen the barrier
            // open. The mark proves the round complete to parties that read after some have left.
            guard.set_payload(last.to_string()).await?;
            let is_late = |member: &Member| member.token <= last && !has_seen_barrier_open(member);
            while wait_for_member_change(&mut watch, &last_error).await?.iter().any(is_late) {}
            Ok(())
        });

        passed.await??;

        // All parties have seen the barrier open, so a failed release is harmless.
        if let Err(error) = guard.release().await {
            logging::debug!(%error, "failed to leave a barrier");
        }
        Ok(())
    }

    /// Waits until the round of `own` is complete. Returns the last token of that round.
    async fn wait_until_open(
        &self,
        resource: &Resource,
        watch: &mut Watch,
        own: Token,
        last_error: &LastError,
    ) -> Result<Token, Error> {
        loop {
            let members = if self.wait_policy == WaitPolicy::NoWait {
                watch.changed().await?;
                watch.members()
            } else {
                wait_for_member_change(watch, last_error).await?
            };

            if let Some(last) = self.barrier.last_token_of_round(members, own) {
                return Ok(last);
            }
            if self.wait_policy == WaitPolicy::NoWait {
                let message = format!("{resource} is still waiting for other parties");
                return Err(Error::new(ErrorKind::Busy, message));
            }
            last_error.record_busy();
        }
    }
}

impl IntoFuture for Arrive {
    type Output = Result<(), Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.arrive_and_wait())
    }
}

/// Returns the members after the next change, retrying transient errors.
async fn wait_for_member_change<'a>(
    watch: &'a mut Watch,
    last_error: &LastError,
) -> Result<&'a [Member], Error> {
    while let Err(error) = watch.changed().await {
        if !error.is_outage() {
            return Err(error);
        }
        logging::debug!(%error, "request failed, retrying");
        last_error.record(&error);
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(watch.members())
}

/// Parses the mark in a member's payload: the last token of the round in which it passed.
fn parse_last_token_of_round(member: &Member) -> Option<Token> {
    std::str::from_utf8(&member.payload).ok()?.parse().ok().and_then(Token::new)
}

fn has_seen_barrier_open(member: &Member) -> bool {
    parse_last_token_of_round(member).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Client;

    fn member(token: u64, payload: &str) -> Member {
        let token = Token::new(token).expect("not zero");
        Member { token, is_shared: false, payload: payload.into(), age: None }
    }

    #[tokio::test]
    async fn a_round_excludes_the_parties_of_the_previous_round() {
        let client = Client::with_engine(althing_engines_memory::private_memory());
        let barrier = client.barrier("gate", 2);
        let round = |members: &[Member], own| {
            let last = barrier.last_token_of_round(members, Token::new(own).expect("not zero"));
            last.map(Token::number)
        };
        assert_eq!(round(&[member(1, "")], 1), None);
        assert_eq!(round(&[member(1, ""), member(2, "")], 1), Some(2));
        // The first party has passed, the second has not noticed yet, and a third arrives.
        let late = [member(1, "2"), member(2, ""), member(3, "")];
        assert_eq!((round(&late, 2), round(&late, 3)), (Some(2), None));
        let full = [member(2, "2"), member(3, ""), member(4, ""), member(5, "")];
        assert_eq!([3, 4, 5].map(|own| round(&full, own)), [Some(4), Some(4), None]);
    }
}
