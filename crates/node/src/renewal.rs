//! Lease renewals and TTL queries. The leader's timers provide the response, and this module
//! verifies that the leader was still current.

use std::time::Duration;

use althing_keyspace::{Command, LeaseTtl, Principal};
use tokio::time::{Instant, sleep};

use crate::handle::{Handle, Request, RequestError};
use crate::leases::{LeaseRequest, LeaseResponse};

/// Delay before retrying a request that the leader could not serve.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Response latency that is not subtracted from the reported TTL.
const LATENCY_ALLOWANCE: Duration = Duration::from_secs(1);

impl Handle {
    /// Resets a lease to its full TTL, counted from a moment after this call starts. Returns the
    /// remaining seconds, or `None` if the lease does not exist.
    ///
    /// # Errors
    /// See [`RequestError`]. The lease may have been renewed despite the error.
    pub async fn keep_alive(&self, lease: i64) -> Result<Option<i64>, RequestError> {
        let request = LeaseRequest { lease, renews: true };
        let Some(time) = self.request_until_verified(request).await? else { return Ok(None) };
        Ok(Some(time.remaining))
    }

    /// Returns the TTL and remaining time of a lease, or `None` if it does not exist.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn lease_ttl(&self, lease: i64) -> Result<Option<LeaseTtl>, RequestError> {
        self.request_until_verified(LeaseRequest { lease, renews: false }).await
    }

    /// Retries the request until a response is verified or the request times out.
    async fn request_until_verified(
        &self,
        request: LeaseRequest,
    ) -> Result<Option<LeaseTtl>, RequestError> {
        let deadline = Instant::now() + self.limits.timeout;
        loop {
            let sent_at = Instant::now();
            let last_error = match self.request_from_leader(request).await {
                Ok(response) => match self.checkpoint_and_verify_response(request, response).await?
                {
                    Some(verified) => {
                        return Ok(verified.map(|time| subtract_latency(time, sent_at.elapsed())));
                    }
                    None => RequestError::TimedOut,
                },
                // Both errors are temporary during a leader change.
                Err(error @ (RequestError::NoLeader | RequestError::TimedOut)) => error,
                Err(error) => return Err(error),
            };
            if Instant::now() >= deadline {
                return Err(last_error);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Verifies the leader's response. Returns `None` if the request must be retried.
    ///
    /// This performs a linearizable read after the response has arrived. If the keyspace then
    /// contains no entry of a later leader, none had taken over at the time of the response. A
    /// leader that takes over later gives each lease at least the time recorded in the log.
    async fn checkpoint_and_verify_response(
        &self,
        request: LeaseRequest,
        response: LeaseResponse,
    ) -> Result<Option<Option<LeaseTtl>>, RequestError> {
        let lease = request.lease;
        if let Some(LeaseTtl { ttl, needs_checkpoint: true, .. }) = response.time {
            let checkpoint = Command::LeaseCheckpoint { remaining: vec![(lease, ttl)] };
            self.propose(&Principal::Server, checkpoint).await?;
        }
        self.linearizable_barrier().await?;
        if self.replica.applied_ballot() > response.ballot {
            return Ok(None);
        }
        let exists = self.shared.keyspace().lease(lease).is_some();
        if response.time.is_none() && exists {
            // The leader has not applied the grant yet, or the expiry is not committed yet.
            return Ok(None);
        }
        // The lease may have expired or been revoked since the leader responded.
        Ok(Some(response.time.filter(|_| exists)))
    }

    async fn request_from_leader(
        &self,
        request: LeaseRequest,
    ) -> Result<LeaseResponse, RequestError> {
        Ok(self.requests.call(|respond| Request::Lease { request, respond }).await?)
    }
}

/// Subtracts the response latency from the remaining time, because clients count from when they
/// receive it. A live lease keeps at least one second, because zero means expired.
fn subtract_latency(time: LeaseTtl, age: Duration) -> LeaseTtl {
    let past = i64::try_from(age.saturating_sub(LATENCY_ALLOWANCE).as_secs()).unwrap_or(i64::MAX);
    let remaining = (time.remaining - past).max(time.remaining.min(1));
    LeaseTtl { remaining, ..time }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use althing_core::{Ballot, Index, NodeId};
    use althing_keyspace::{Keyspace, Reply};
    use althing_replication::runtime::Request::Read;
    use tokio::sync::watch;

    use super::*;
    use crate::handle::{Applied, Shared};

    /// Returns the response of the leader with this ballot.
    type LeaderResponse = fn(ballot: Ballot) -> LeaseResponse;

    /// Returns the ballot of `node` in round 3.
    fn ballot(node: u64) -> Ballot {
        Ballot::new(3, NodeId::new(node).expect("not zero"))
    }

    /// Renews a lease against a fake driver. Node 1 responds to the first request, and its
    /// successor, node 2, to later ones. Returns the result and the requests that the driver
    /// received.
    async fn keep_alive(
        keyspace: Keyspace,
        response_of: LeaderResponse,
    ) -> (Result<Option<i64>, RequestError>, Vec<&'static str>) {
        let (_stop, stopping) = watch::channel(false);
        let shared = Arc::new(Shared::new(crate::tests::node_info(), stopping, keyspace));
        let (handle, mut inbox) = Handle::new(Arc::clone(&shared));
        let driver = async {
            let mut received = Vec::new();
            let mut leading = ballot(1);
            loop {
                let request = tokio::select! {
                    Some(request) = inbox.own.recv() => request,
                    // The read already sees an entry of the next leader.
                    Some(Read { respond }) = inbox.common.recv() => {
                        received.push("read");
                        shared.replica.published.publish_applied_ballot(ballot(2));
                        let _ = respond.send(Ok(()));
                        continue;
                    }
                    else => break,
                };
                match request {
                    Request::Lease { respond, .. } => {
                        received.push("lease");
                        let _ = respond.send(Ok(response_of(leading)));
                        leading = ballot(2);
                    }
                    Request::Propose { respond, .. } => {
                        received.push("note");
                        let reply = Reply::LeaseCheckpoint { remaining: Vec::new() };
                        let _ = respond.send(Ok(Ok(Applied { reply, term: 3, index: Index(1) })));
                    }
                }
            }
            received
        };
        let keeping = async {
            let outcome = handle.keep_alive(7).await;
            drop(handle);
            outcome
        };
        tokio::join!(keeping, driver)
    }

    fn with_lease() -> Keyspace {
        let mut keyspace = Keyspace::new();
        let grant = Command::LeaseGrant { id: 7, ttl: 100 };
        keyspace.apply_command(Index(1), grant).expect("there is room");
        keyspace
    }

    #[tokio::test]
    async fn a_response_from_a_deposed_leader_is_retried() {
        let response_of: LeaderResponse = |ballot| {
            let ttl = if ballot == self::ballot(1) { 101 } else { 102 };
            let time = Some(LeaseTtl { ttl, remaining: ttl, needs_checkpoint: false });
            LeaseResponse { ballot, time }
        };
        let (outcome, received) = keep_alive(with_lease(), response_of).await;
        assert_eq!(outcome, Ok(Some(102)), "the next leader's response is used");
        assert_eq!(received, ["lease", "read", "lease", "read"]);
    }

    #[tokio::test]
    async fn a_renewal_waits_for_its_checkpoint() {
        let response_of: LeaderResponse = |_| {
            let time = Some(LeaseTtl { ttl: 9, remaining: 9, needs_checkpoint: true });
            LeaseResponse { ballot: ballot(2), time }
        };
        let (outcome, received) = keep_alive(with_lease(), response_of).await;
        assert_eq!((outcome, received), (Ok(Some(9)), vec!["lease", "note", "read"]));
        // The lease has expired since the leader responded.
        let (outcome, _) = keep_alive(Keyspace::new(), response_of).await;
        assert_eq!(outcome, Ok(None));
    }

    #[test]
    fn latency_is_subtracted_from_the_reported_ttl() {
        let time = |remaining| LeaseTtl { ttl: 9, remaining, needs_checkpoint: false };
        let after = |seconds| subtract_latency(time(9), Duration::from_secs(seconds)).remaining;
        assert_eq!([0, 1, 2, 5, 60].map(after), [9, 9, 8, 5, 1]);
        assert_eq!(subtract_latency(time(0), Duration::from_secs(5)).remaining, 0);
    }

    #[tokio::test]
    async fn a_missing_lease_is_confirmed_by_a_linearizable_read() {
        let response_of: LeaderResponse = |_| LeaseResponse { ballot: ballot(2), time: None };
        let (outcome, received) = keep_alive(Keyspace::new(), response_of).await;
        assert_eq!((outcome, received), (Ok(None), vec!["lease", "read"]));
    }
}
