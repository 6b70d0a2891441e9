//! Lease timers on the leader, and forwarding of lease requests to it.

use std::time::Duration;

use althing_core::codec::{DecodeError, Reader, Writer};
use althing_core::{Ballot, NodeId, Time};
use althing_keyspace::{Command, Keyspace, LeaseTimers, LeaseTtl, Reply};
use tokio::sync::oneshot;

use crate::handle::RequestError;
use crate::questions::Questions;

/// Handles lease requests in the driver: runs the timers on the leader, and forwards requests on
/// followers.
///
/// The exact remaining time of a lease is not in the log, so requests go directly to the leader.
/// Each response carries the leader's ballot. The requester verifies that this leader was still
/// current: see [`Handle::keep_alive`](crate::Handle::keep_alive).
#[derive(Debug)]
pub(crate) struct Leases {
    lessor: LeaseTimers,
    /// The ballot under which the lease timers were started.
    ballot: Ballot,
    /// No expiry or checkpoint is proposed before this time.
    pause_until: Time,
    questions: Questions<LeaseTime>,
}

/// A request to query or renew a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseQuestion {
    pub(crate) lease: i64,
    /// Whether to reset the lease to its full TTL.
    pub(crate) renews: bool,
}

/// The leader's response to a lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseTime {
    /// The ballot of the responding leader.
    pub(crate) ballot: Ballot,
    /// The TTL and remaining time, or `None` if the lease does not exist or is expiring.
    pub(crate) time: Option<LeaseTtl>,
}

/// A peer message about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseMessage {
    /// A request to the presumed leader.
    Ask { number: u64, question: LeaseQuestion },
    /// The leader's response. Other nodes ignore requests.
    Answer { number: u64, answer: LeaseTime },
}

/// Delay before proposing again, after a rejected proposal or a full batch.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum lease commands per driver step. A new leader's leases can all be due together, and must
/// not delay heartbeats.
const COMMANDS_PER_TURN_MAX: usize = 16;

impl Leases {
    /// Maximum number of forwarded requests that await a response.
    const ASKED_MAX: usize = 32_768;

    /// Creates the lease state. Forwarded requests time out after `patience`. The first request ID
    /// must differ between runs, because responses for an earlier run can still arrive.
    pub(crate) fn new(patience: Duration, first: u64) -> Self {
        Self {
            lessor: LeaseTimers::default(),
            ballot: Ballot::default(),
            pause_until: Time::ZERO,
            questions: Questions::new(Self::ASKED_MAX, patience, first),
        }
    }

    /// Handles a request from a local client. Responds directly, or returns the message to forward
    /// to the leader.
    pub(crate) fn ask(
        &mut self,
        now: Time,
        question: LeaseQuestion,
        leader: Option<NodeId>,
        respond: oneshot::Sender<Result<LeaseTime, RequestError>>,
    ) -> Option<(NodeId, LeaseMessage)> {
        // The client may have disconnected.
        if let Some(answer) = self.answer(now, question) {
            let _ = respond.send(Ok(answer));
            return None;
        }
        let Some(leader) = leader else {
            let _ = respond.send(Err(RequestError::NoLeader));
            return None;
        };
        let number = self.questions.ask(now, respond)?;
        Some((leader, LeaseMessage::Ask { number, question }))
    }

    /// Handles a peer message and returns the response to send, if any.
    pub(crate) fn receive(&mut self, now: Time, message: LeaseMessage) -> Option<LeaseMessage> {
        match message {
            LeaseMessage::Ask { number, question } => {
                let answer = self.answer(now, question)?;
                Some(LeaseMessage::Answer { number, answer })
            }
            LeaseMessage::Answer { number, answer } => {
                self.questions.answer(number, answer);
                None
            }
        }
    }

    fn answer(&mut self, now: Time, question: LeaseQuestion) -> Option<LeaseTime> {
        if !self.lessor.is_leading() {
            return None;
        }
        let LeaseQuestion { lease, renews } = question;
        let time =
            if renews { self.lessor.renew(now, lease) } else { self.lessor.time(now, lease) };
        Some(LeaseTime { ballot: self.ballot, time })
    }

    /// Starts the timers once this node leads under `ballot` and has applied all earlier entries.
    pub(crate) fn begin(&mut self, now: Time, ballot: Ballot, keyspace: &Keyspace) {
        self.ballot = ballot;
        self.lessor.begin(now, keyspace.leases());
    }

    /// Stops the timers after a leader change. Fails all forwarded requests, so that their callers
    /// retry with the new leader.
    pub(crate) fn end(&mut self) {
        self.lessor.end();
        self.questions.expire(Time::NEVER);
    }

    /// Updates the timers after a command was applied.
    pub(crate) fn applied(&mut self, now: Time, reply: &Reply) {
        self.lessor.applied(now, reply);
    }

    /// Updates the timers after a new leader's opening entry was applied.
    pub(crate) fn opened(&mut self, now: Time, keyspace: &Keyspace) {
        self.lessor.opened(now, keyspace.leases());
    }

    /// Resets the timers after a snapshot replaced entries, which may have included renewals.
    pub(crate) fn restored(&mut self) {
        self.lessor = LeaseTimers::default();
    }

    /// Proposes due lease commands until `propose` returns `false`. `propose` must reject a command
    /// that it cannot append to the local log under the given ballot.
    pub(crate) fn propose_due(
        &mut self,
        now: Time,
        mut propose: impl FnMut(Ballot, &Command) -> bool,
    ) {
        if now < self.pause_until {
            return;
        }
        for _ in 0..COMMANDS_PER_TURN_MAX {
            let Some(command) = self.lessor.due(now) else { return };
            if !propose(self.ballot, &command) {
                break;
            }
            self.lessor.proposed(&command);
        }
        self.pause_until = now + PAUSE;
    }

    /// Postpones all lease expiries until `time`.
    pub(crate) fn wait_until(&mut self, time: Time) {
        self.pause_until = self.pause_until.max(time);
    }

    /// Returns when to call [`Self::propose_due`] next.
    pub(crate) fn wake_at(&self) -> Time {
        self.lessor.wake_at().max(self.pause_until)
    }

    /// Fails the forwarded requests that have timed out.
    pub(crate) fn expire(&mut self, now: Time) {
        self.questions.expire(now);
    }
}

impl LeaseMessage {
    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Ask { number, question: LeaseQuestion { lease, renews } } => {
                writer.u8(1);
                writer.u64(*number);
                writer.i64(*lease);
                writer.bool(*renews);
            }
            Self::Answer { number, answer: LeaseTime { ballot, time } } => {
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
            1 => Self::Ask {
                number: reader.u64()?,
                question: LeaseQuestion { lease: reader.i64()?, renews: reader.bool()? },
            },
            2 => {
                let (number, ballot) = (reader.u64()?, reader.ballot()?);
                let time = match reader.bool()? {
                    true => Some(LeaseTtl {
                        ttl: reader.i64()?,
                        remaining: reader.i64()?,
                        needs_checkpoint: reader.bool()?,
                    }),
                    false => None,
                };
                Self::Answer { number, answer: LeaseTime { ballot, time } }
            }
            tag => return Err(DecodeError::UnknownTag { what: "lease message", tag }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    fn node(number: u64) -> NodeId {
        NodeId::new(number).expect("not zero")
    }

    fn leading() -> Leases {
        let mut leases = Leases::new(PATIENCE, 0);
        leases.begin(Time::ZERO, Ballot::new(3, node(1)), &Keyspace::new());
        leases.applied(Time::ZERO, &Reply::LeaseGrant { id: 7, ttl: 10, revision: 1 });
        leases
    }

    fn renewal(lease: i64) -> LeaseQuestion {
        LeaseQuestion { lease, renews: true }
    }

    #[test]
    fn a_question_goes_to_the_leader_and_its_answer_back() {
        let (mut leader, mut follower) = (leading(), Leases::new(PATIENCE, 40));
        let (respond, mut outcome) = oneshot::channel();
        let sent = follower.ask(Time::ZERO, renewal(7), Some(node(1)), respond);
        let (to, question) = sent.expect("somebody leads");
        assert_eq!(to, node(1));
        let answer = leader.receive(Time::ZERO, question).expect("it leads");
        for message in [question, answer] {
            let mut bytes = Vec::new();
            message.encode(&mut Writer(&mut bytes));
            assert_eq!(LeaseMessage::decode(&mut Reader::new(&bytes)), Ok(message));
        }
        assert_eq!(follower.receive(Time::ZERO, answer), None);
        let time = Some(LeaseTtl { ttl: 10, remaining: 10, needs_checkpoint: false });
        assert_eq!(outcome.try_recv(), Ok(Ok(LeaseTime { ballot: Ballot::new(3, node(1)), time })));
    }

    #[test]
    fn who_does_not_lead_does_not_answer() {
        let mut follower = Leases::new(PATIENCE, 0);
        let question = LeaseMessage::Ask { number: 1, question: renewal(7) };
        assert_eq!(follower.receive(Time::ZERO, question), None);
        let mut deposed = leading();
        deposed.end();
        assert_eq!(deposed.receive(Time::ZERO, question), None);
        assert_eq!(deposed.wake_at(), Time::NEVER);
    }

    #[test]
    fn every_question_ends() {
        let mut follower = Leases::new(PATIENCE, 0);
        let (respond, mut outcome) = oneshot::channel();
        assert_eq!(follower.ask(Time::ZERO, renewal(7), None, respond), None);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::NoLeader)));
        let (respond, mut outcome) = oneshot::channel();
        assert!(follower.ask(Time::ZERO, renewal(7), Some(node(1)), respond).is_some());
        follower.expire(Time::ZERO + PATIENCE);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::TimedOut)));
        let (respond, mut outcome) = oneshot::channel();
        assert!(follower.ask(Time::ZERO, renewal(7), Some(node(1)), respond).is_some());
        follower.end();
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::TimedOut)), "another one leads");
    }

    #[test]
    fn what_is_due_is_proposed_once_and_again_if_it_was_refused() {
        let mut leases = leading();
        let mut proposed = Vec::new();
        let mut propose = |leases: &mut Leases, seconds: u64, taken: bool| {
            let now = Time::ZERO + Duration::from_secs(seconds);
            leases.propose_due(now, |ballot, command| {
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
