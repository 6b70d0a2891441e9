//! The proposer role of single-decree Paxos.

use std::collections::BTreeMap;

use althing_core::{Ballot, NodeId, Quorum};

use super::{Accept, Change, PersistThenSend, Prepare, Promise, Refused};

/// Proposes changes to the group's value, one attempt at a time, each under a higher ballot.
///
/// Two proposers can preempt each other indefinitely. The caller must back off for a random time
/// after a rejection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer<V, Q, C> {
    node: NodeId,
    quorum: Q,
    round: u64,
    attempt: Option<Attempt<V, C>>,
    bug: Option<Bug>,
}

/// The phase 1 state of an attempt. Phase 2 needs no state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Attempt<V, C> {
    ballot: Ballot,
    change: C,
    promises: BTreeMap<NodeId, Option<Accept<V>>>,
}

/// Deliberate bugs that prove that a checker can find them. They have no effect without the
/// `planted-bugs` feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bug {
    /// Ignores the accepted values (violates P2c).
    IgnoresAccepted,
    /// Takes the value of the lowest reported ballot (violates P2c).
    TakesLeast,
    /// Starts phase 2 before a quorum has promised.
    CountsNoQuorum,
    /// Counts promises for its earlier ballots.
    MixesBallots,
}

impl<V: Clone, Q: Quorum, C: Change<V>> Proposer<V, Q, C> {
    /// Creates a proposer. `round` is the last round that it persisted, or 0. A ballot must never
    /// be used for two values, even across a restart.
    pub const fn new(node: NodeId, quorum: Q, round: u64) -> Self {
        Self { node, quorum, round, attempt: None, bug: None }
    }

    /// Returns this proposer with a planted bug.
    #[must_use]
    pub const fn with_bug(mut self, bug: Bug) -> Self {
        self.bug = Some(bug);
        self
    }

    /// Phase 1(a): starts an attempt and abandons any earlier one. Send the request to all
    /// acceptors once the round is durable.
    pub fn prepare(&mut self, change: C) -> PersistThenSend<u64, Prepare> {
        self.round += 1;
        let ballot = Ballot::new(self.round, self.node);
        let promises = BTreeMap::new();
        let promises = match self.attempt.take() {
            Some(former) if self.planted(Bug::MixesBallots) => former.promises,
            _ => promises,
        };
        self.attempt = Some(Attempt { ballot, change, promises });
        PersistThenSend::new(self.round, Prepare(ballot))
    }

    /// Records a promise. Once per attempt, when a phase 1 quorum has promised, returns the phase
    /// 2(a) request to send to all acceptors.
    ///
    /// P2c: the change is applied to the reported value with the highest ballot, because that value
    /// may have been chosen.
    ///
    /// # Errors
    /// The change does not apply to that value, and the attempt ends. The value may still not be
    /// chosen (see [`register`](super::register)).
    pub fn on_promise(
        &mut self,
        from: NodeId,
        promise: Promise<V>,
    ) -> Result<Option<Accept<V>>, C::Error> {
        let Some(attempt) = &self.attempt else { return Ok(None) };
        let is_current = promise.ballot == attempt.ballot;
        let is_current = is_current || self.planted(Bug::MixesBallots);
        let Some(attempt) = self.attempt.as_mut().filter(|_| is_current) else { return Ok(None) };
        attempt.promises.insert(from, promise.accepted);
        let has_quorum =
            self.quorum.is_phase_one_quorum(&|node| attempt.promises.contains_key(&node));
        let has_quorum = has_quorum || self.planted(Bug::CountsNoQuorum);
        if !has_quorum {
            return Ok(None);
        }
        let Some(Attempt { ballot, change, promises }) = self.attempt.take() else {
            return Ok(None);
        };
        // Ignore promises from non-members.
        let group = self.quorum.nodes();
        let reported = promises.iter().filter(|(node, _)| group.contains(node));
        let reported: Vec<_> = reported.filter_map(|(_, accepted)| accepted.as_ref()).collect();
        let mut current = reported.iter().max_by_key(|accept| accept.ballot);
        if self.planted(Bug::TakesLeast) {
            current = reported.iter().min_by_key(|accept| accept.ballot);
        }
        if self.planted(Bug::IgnoresAccepted) {
            current = None;
        }
        let value = change.apply(current.map(|accept| &accept.value))?;
        Ok(Some(Accept { ballot, value }))
    }

    /// Records a rejection. The next attempt uses a ballot above the promised one.
    pub fn on_refused(&mut self, refused: Refused) {
        self.round = self.round.max(refused.promised.round);
        if self.attempt.as_ref().is_some_and(|attempt| attempt.ballot == refused.ballot) {
            self.attempt = None;
        }
    }

    fn planted(&self, bug: Bug) -> bool {
        cfg!(feature = "planted-bugs") && self.bug == Some(bug)
    }
}
