//! Lease timers on the leader, and forwarding of lease requests to it.

use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Ballot, NodeId, Time};
use althing_keyspace::{Command, Keyspace, LeaseTimers, LeaseTtl, Reply};
use althing_replication::runtime::{ForwardedRequests, RequestError};
use tokio::sync::oneshot;

/// Handles lease requests in the driver: runs the timers on the leader, and forwards requests on
/// followers.
///
/// The exact remaining time of a lease is not in the log, so requests go directly to the leader.
/// Each response carries the leader's ballot. The requester verifies that this leader was still
/// current: see [`Handle::keep_alive`](crate::Handle::keep_alive).
#[derive(Debug)]
pub(crate) struct Leases {
    timers: LeaseTimers,
    /// The ballot under which the lease timers were started.
    ballot: Ballot,
    /// No expiry or checkpoint is proposed before this time.
    pause_until: Time,
    forwarded: ForwardedRequests<LeaseResponse>,
}

/// A request to query or renew a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRequest {
    pub(crate) lease: i64,
    /// Whether to reset the lease to its full TTL.
    pub(crate) renews: bool,
}

/// The leader's response to a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseResponse {
    /// The ballot of the responding leader.
    pub(crate) ballot: Ballot,
    /// The TTL and remaining time, or `None` if the lease does not exist or is expiring.
    pub(crate) time: Option<LeaseTtl>,
}

/// A peer message about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseMessage {
    /// A request to the presumed leader.
    Request { number: u64, request: LeaseRequest },
    /// The leader's response. Other nodes ignore requests.
    Response { number: u64, response: LeaseResponse },
}

/// Delay before proposing again, after a rejected proposal or a full batch.
const PROPOSAL_DELAY: Duration = Duration::from_millis(10);
/// Maximum lease commands per driver step. A new leader's leases can all be due together, and must
/// not delay heartbeats.
const COMMANDS_PER_STEP_MAX: usize = 16;

impl Leases {
    /// Maximum number of forwarded requests that await a response.
    const FORWARDED_MAX: usize = 32_768;

    /// Creates the lease state. Forwarded requests time out after `timeout`. The first request ID
    /// must differ between runs, because responses for an earlier run can still arrive.
    pub(crate) fn new(timeout: Duration, first: u64) -> Self {
        Self {
            timers: LeaseTimers::default(),
            ballot: Ballot::default(),
            pause_until: Time::ZERO,
            forwarded: ForwardedRequests::new(Self::FORWARDED_MAX, timeout, first),
        }
    }

    /// Handles a request from a local client. Responds directly, or returns the message to forward
    /// to the leader.
    pub(crate) fn serve_or_forward(
        &mut self,
        now: Time,
        request: LeaseRequest,
        leader: Option<NodeId>,
        respond: oneshot::Sender<Result<LeaseResponse, RequestError>>,
    ) -> Option<(NodeId, LeaseMessage)> {
        // The client may have disconnected.
        if let Some(response) = self.serve_locally(now, request) {
            let _ = respond.send(Ok(response));
            return None;
        }
        let Some(leader) = leader else {
            let _ = respond.send(Err(RequestError::NoLeader));
            return None;
        };
        let number = self.forwarded.register(now, respond)?;
        Some((leader, LeaseMessage::Request { number, request }))
    }

    /// Handles a peer message and returns the response to send, if any.
    pub(crate) fn receive(&mut self, now: Time, message: LeaseMessage) -> Option<LeaseMessage> {
        match message {
            LeaseMessage::Request { number, request } => {
                let response = self.serve_locally(now, request)?;
                Some(LeaseMessage::Response { number, response })
            }
            LeaseMessage::Response { number, response } => {
                self.forwarded.complete(number, response);
                None
            }
        }
    }

    fn serve_locally(&mut self, now: Time, request: LeaseRequest) -> Option<LeaseResponse> {
        if !self.timers.is_leading() {
            return None;
        }
        let LeaseRequest { lease, renews } = request;
        let time = if renews {
            self.timers.renew(now, lease)
        } else {
            self.timers.time_to_live(now, lease)
        };
        Some(LeaseResponse { ballot: self.ballot, time })
    }

    /// Starts the timers once this node leads under `ballot` and has applied all earlier entries.
    pub(crate) fn start_timers(&mut self, now: Time, ballot: Ballot, keyspace: &Keyspace) {
        self.ballot = ballot;
        self.timers.start_leading(now, keyspace.leases());
    }

    /// Stops the timers after a leader change. Fails all forwarded requests, so that their callers
    /// retry with the new leader.
    pub(crate) fn on_leader_change(&mut self) {
        self.timers.stop_leading();
        self.forwarded.expire(Time::NEVER);
    }

    /// Updates the timers after a command was applied.
    pub(crate) fn on_applied(&mut self, now: Time, reply: &Reply) {
        self.timers.on_applied(now, reply);
    }

    /// Updates the timers after a new leader's no-op entry was applied.
    pub(crate) fn on_leader_noop_applied(&mut self, now: Time, keyspace: &Keyspace) {
        self.timers.on_new_leadership(now, keyspace.leases());
    }

    /// Resets the timers after a snapshot replaced entries, which may have included renewals.
    pub(crate) fn on_snapshot_installed(&mut self) {
        self.timers = LeaseTimers::default();
    }

    /// Proposes due lease commands until `propose` returns `false`. `propose` must reject a command
    /// that it cannot append to the local log under the given ballot.
    pub(crate) fn propose_lease_commands(
        &mut self,
        now: Time,
        mut propose: impl FnMut(Ballot, &Command) -> bool,
    ) {
        if now < self.pause_until {
            return;
        }
        for _ in 0..COMMANDS_PER_STEP_MAX {
            let Some(command) = self.timers.due_command(now) else { return };
            if !propose(self.ballot, &command) {
                break;
            }
            self.timers.on_proposed(&command);
        }
        self.pause_until = now + PROPOSAL_DELAY;
    }

    /// Postpones all lease expiries until `time`.
    pub(crate) fn postpone_expiry(&mut self, time: Time) {
        self.pause_until = self.pause_until.max(time);
    }

    /// Returns when to call [`Self::propose_lease_commands`] next.
    pub(crate) fn wake_at(&self) -> Time {
        self.timers.wake_at().max(self.pause_until)
    }

    /// Fails the forwarded requests that have timed out.
    pub(crate) fn expire_forwarded(&mut self, now: Time) {
        self.forwarded.expire(now);
    }
}

impl LeaseMessage {
    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Request { number, request: LeaseRequest { lease, renews } } => {
                writer.u8(1);
                writer.u64(*number);
                writer.i64(*lease);
                writer.bool(*renews);
            }
            Self::Response { number, response: LeaseResponse { ballot, time } } => {
                writer.u8(2);
                writer.u64(*number);
                writer.ballot(*ballot);
                writer.bool(time.is_some());
                if let Some(LeaseTtl { ttl, remaining, needs_checkpoint }) = time {
                    writer.i64(*ttl);
                    writer.i64(*remaining);
                    writer.bool(*needs_checkpoint);
                }
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => Self::Request {
                number: reader.u64()?,
                request: LeaseRequest { lease: reader.i64()?, renews: reader.bool()? },
            },
            2 => {
                let number = reader.u64()?;
                let ballot = reader.ballot()?;
                let time = match reader.bool()? {
                    true => Some(LeaseTtl {
                        ttl: reader.i64()?,
                        remaining: reader.i64()?,
                        needs_checkpoint: reader.bool()?,
                    }),
                    false => None,
                };
                Self::Response { number, response: LeaseResponse { ballot, time } }
            }
            tag => return Err(DecodeError::UnknownTag { what: "lease message", tag }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn leading() -> Leases {
        let mut leases = Leases::new(TIMEOUT, 0);
        leases.start_timers(Time::ZERO, Ballot::new(3, node(1)), &Keyspace::new());
        leases.on_applied(Time::ZERO, &Reply::LeaseGrant { id: 7, ttl: 10, revision: 1 });
        leases
    }

    fn renewal(lease: i64) -> LeaseRequest {
        LeaseRequest { lease, renews: true }
    }

    #[test]
    fn a_follower_forwards_a_request_to_the_leader() {
        let mut leader = leading();
        let mut follower = Leases::new(TIMEOUT, 40);
        let (respond, mut outcome) = oneshot::channel();
        let sent = follower.serve_or_forward(Time::ZERO, renewal(7), Some(node(1)), respond);
        let (to, request) = sent.expect("there is a leader");
        assert_eq!(to, node(1));
        let response = leader.receive(Time::ZERO, request).expect("it is the leader");
        for message in [request, response] {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            assert_eq!(LeaseMessage::decode(&mut Reader::new(&bytes)), Ok(message));
        }
        assert_eq!(follower.receive(Time::ZERO, response), None);
        let time = Some(LeaseTtl { ttl: 10, remaining: 10, needs_checkpoint: false });
        assert_eq!(
            outcome.try_recv(),
            Ok(Ok(LeaseResponse { ballot: Ballot::new(3, node(1)), time }))
        );
    }

    #[test]
    fn only_the_leader_responds() {
        let mut follower = Leases::new(TIMEOUT, 0);
        let request = LeaseMessage::Request { number: 1, request: renewal(7) };
        assert_eq!(follower.receive(Time::ZERO, request), None);
        let mut deposed = leading();
        deposed.on_leader_change();
        assert_eq!(deposed.receive(Time::ZERO, request), None);
        assert_eq!(deposed.wake_at(), Time::NEVER);
    }

    #[test]
    fn every_forwarded_request_completes_or_fails() {
        let mut follower = Leases::new(TIMEOUT, 0);
        let (respond, mut outcome) = oneshot::channel();
        assert_eq!(follower.serve_or_forward(Time::ZERO, renewal(7), None, respond), None);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::NoLeader)));
        let (respond, mut outcome) = oneshot::channel();
        assert!(
            follower.serve_or_forward(Time::ZERO, renewal(7), Some(node(1)), respond).is_some()
        );
        follower.expire_forwarded(Time::ZERO + TIMEOUT);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::TimedOut)));
        let (respond, mut outcome) = oneshot::channel();
        assert!(
            follower.serve_or_forward(Time::ZERO, renewal(7), Some(node(1)), respond).is_some()
        );
        follower.on_leader_change();
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::TimedOut)), "the leader has changed");
    }

    #[test]
    fn due_commands_are_proposed_again_only_after_a_rejection() {
        let mut leases = leading();
        let mut proposed = Vec::new();
        let mut propose = |leases: &mut Leases, seconds: u64, taken: bool| {
            let now = Time::ZERO + Duration::from_secs(seconds);
            leases.propose_lease_commands(now, |ballot, command| {
                proposed.push((ballot.round, command.clone(), taken));
                taken
            });
        };
        propose(&mut leases, 4, true);
        propose(&mut leases, 9, true);
        propose(&mut leases, 10, false);
        propose(&mut leases, 11, true);
        propose(&mut leases, 12, true);
        let note = Command::LeaseCheckpoint { remaining: vec![(7, 1)] };
        let expire = Command::LeaseExpire { ids: vec![7] };
        assert_eq!(proposed, [(3, note, true), (3, expire.clone(), false), (3, expire, true)]);
    }
}
