//! Lease reads (thesis, section 6.4.1; *Paxos Made Live*, section 5.2).

use std::time::Duration;

use althing_core::{Quorum as _, Time};

use super::{Bug, Machine, Protocol, Role};

/// The leader's read lease.
///
/// A follower's heartbeat response includes a **lease promise**: for a stated time after it
/// received the heartbeat, the follower neither campaigns nor votes. While a quorum's promises
/// last, no other leader can be elected and nothing is committed elsewhere. Three cases need care:
/// - A member restarts and forgets its promise. So it does not vote for one promise period after
///   startup.
/// - The leader itself starts a leadership transfer. So it gives up its lease when it sends
///   `TimeoutNow`.
/// - Clocks drift. So the lease starts when the heartbeat was *sent*, and is shortened for a slow
///   leader clock and a fast follower clock.
impl<P: Protocol> Machine<P> {
    /// Extends the follower's lease promise after a message from the leader.
    pub(super) fn extend_lease_promise(&mut self, now: Time) {
        if self.options.lease_drift.is_some() {
            // A promise from an earlier run may last longer, and must not be shortened.
            self.no_vote_until = self.no_vote_until.max(now + self.options.election_timeout);
        }
    }

    /// Returns the length of the lease promise to report to the leader, in milliseconds. Zero if
    /// lease reads are disabled.
    pub(super) fn lease_promise_millis(&self) -> u32 {
        let timeout = self.options.election_timeout.as_millis();
        let uses_leases = self.options.lease_drift.is_some();
        if uses_leases { u32::try_from(timeout).unwrap_or(u32::MAX) } else { 0 }
    }

    /// Returns when the leader's lease expires. Zero if this server has no lease.
    pub(super) fn lease_until(&self) -> Time {
        let Some(drift) = self.options.lease_drift else { return Time::ZERO };
        let Role::Leader(leader) = &self.role else { return Time::ZERO };
        if leader.is_lease_revoked {
            return Time::ZERO;
        }
        let drift = if self.planted(Bug::LeaseIgnoresDrift) { 0 } else { drift };
        let promise_ends = |node| {
            if node == self.id {
                return Time::NEVER;
            }
            let Some(progress) = leader.progress.get(&node) else { return Time::ZERO };
            let Some(start) = leader.reads.round_started_at(progress.round) else {
                return Time::ZERO;
            };
            let start =
                if self.planted(Bug::LeaseFromAnswer) { progress.last_contact } else { start };
            start + discount_drift(progress.no_vote_for, drift)
        };
        self.quorum_config.quorum_value(promise_ends).unwrap_or(Time::ZERO)
    }
}

/// Converts `time` on a clock that may run `drift` ppm fast into a safe duration on a clock that
/// may run `drift` ppm slow.
fn discount_drift(time: Duration, drift: u32) -> Duration {
    const MILLION: u32 = 1_000_000;
    let kept = u128::from(MILLION.saturating_sub(drift));
    let nanos = time.as_nanos() * kept / u128::from(MILLION + drift);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use althing_core::{Ballot, Configuration, LogId, NodeId};

    use super::super::{Body, Message, Options};
    use super::*;
    use crate::raft::{ElectionMessage, Raft};
    use crate::{Output, RecoveredState, Replica as _};

    #[test]
    fn a_lease_promise_from_an_earlier_run_blocks_votes() {
        let node = |number| NodeId::new(number).expect("not zero");
        let no_vote_for = Duration::from_secs(5);
        let configuration = Configuration::of([node(1), node(2), node(3)]);
        let state = RecoveredState { configuration, no_vote_for, ..RecoveredState::default() };
        // Lease reads are disabled in this run.
        let mut member = Raft::new(node(1), Options::default(), state, 1, Time::ZERO);
        assert!(member.wake_at() > Time::ZERO + no_vote_for, "it does not campaign either");
        let mut answers = |at| {
            let epoch = Ballot::unvoted(1);
            let body = Body::ElectionMessage(ElectionMessage::Vote {
                last: LogId::ZERO,
                is_transfer: false,
            });
            member.receive(Time::ZERO + at, node(2), Message { epoch, body });
            let mut outputs = Vec::new();
            member.drain(Time::ZERO + at, &mut outputs);
            outputs.iter().filter(|output| matches!(output, Output::Send(_))).count()
        };
        assert_eq!(answers(no_vote_for - Duration::from_millis(1)), 0);
        assert_eq!(answers(no_vote_for), 1);
    }

    #[test]
    fn a_heartbeat_does_not_shorten_an_earlier_lease_promise() {
        let node = |number| NodeId::new(number).expect("not zero");
        let no_vote_for = Duration::from_secs(5);
        let configuration = Configuration::of([node(1), node(2), node(3)]);
        let state = RecoveredState { configuration, no_vote_for, ..RecoveredState::default() };
        let options = Options { lease_drift: Some(10_000), ..Options::default() };
        let mut member = Raft::new(node(1), options, state, 1, Time::ZERO);
        member.extend_lease_promise(Time::ZERO + Duration::from_millis(1));
        assert_eq!(member.no_vote_until, Time::ZERO + no_vote_for);
        member.on_election_timeout(Time::ZERO + no_vote_for / 2);
        assert!(
            matches!(member.role, Role::Follower(_)),
            "it campaigned despite its lease promise"
        );
    }

    #[test]
    fn a_lease_is_shortened_for_the_drift_of_both_clocks() {
        assert_eq!(discount_drift(Duration::from_secs(1), 0), Duration::from_secs(1));
        let shorter = discount_drift(Duration::from_secs(1), 100_000);
        assert!(shorter > Duration::from_millis(817) && shorter < Duration::from_millis(819));
        assert_eq!(discount_drift(Duration::from_secs(1), 2_000_000), Duration::ZERO);
    }
}
