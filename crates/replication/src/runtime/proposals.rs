//! Tracks local proposals until they are applied, and resubmits lost ones.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{ProposalId, ProposeError};
use althing_core::{Ballot, Time};

use crate::runtime::{RequestError, Responder};

/// The proposals of local clients that have no result yet.
///
/// A proposal is either *submitted* under a ballot or *parked* until there is a leader. Once the
/// no-op entry of a later leader is applied, an unapplied proposal of an earlier ballot can never
/// commit, so it is parked again. Clients therefore see a leader failure only as a delay. A
/// proposal is never resubmitted while it could still commit.
///
/// # Invariants
/// - Every pending proposal is in `waiting`, and its deadline is in `deadlines`.
/// - `parked` contains only proposals that are not submitted.
#[derive(Debug)]
pub struct Proposals<O> {
    timeout: Duration,
    waiting: HashMap<ProposalId, PendingProposal<O>>,
    /// Total size of the pending payloads in bytes.
    bytes: usize,
    parked: VecDeque<ProposalId>,
    /// Sorted by deadline, because all proposals have the same timeout.
    deadlines: VecDeque<(Time, ProposalId)>,
}

#[derive(Debug)]
struct PendingProposal<O> {
    payload: Arc<[u8]>,
    respond: Responder<O>,
    since: Time,
    submitted: Option<Ballot>,
    /// Whether the proposal may have committed without this node seeing it.
    is_in_doubt: bool,
}

impl<O> Proposals<O> {
    /// Maximum number of pending proposals.
    const WAITING_MAX: usize = 32_768;
    /// Maximum total size of pending proposals in bytes. Without a leader, each one stays until its
    /// timeout.
    const BYTES_MAX: usize = 256 << 20;

    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            waiting: HashMap::new(),
            bytes: 0,
            parked: VecDeque::new(),
            deadlines: VecDeque::new(),
        }
    }

    /// Returns the number of pending proposals.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a parked proposal, or fails it as overloaded if a limit is reached.
    pub fn park(&mut self, now: Time, id: ProposalId, payload: Arc<[u8]>, respond: Responder<O>) {
        let bytes = self.bytes + payload.len();
        if self.waiting.len() >= Self::WAITING_MAX || bytes > Self::BYTES_MAX {
            // The client may have disconnected.
            let _ = respond.send(Err(RequestError::Overloaded));
            return;
        }

        let waiting =
            PendingProposal { payload, respond, since: now, submitted: None, is_in_doubt: false };
        self.bytes = bytes;
        self.waiting.insert(id, waiting);
        self.parked.push_back(id);
        self.deadlines.push_back((now + self.timeout, id));
    }

    /// Submits parked proposals through `propose`, until no leader accepts them.
    pub(crate) fn submit_parked(
        &mut self,
        mut propose: impl FnMut(ProposalId, Arc<[u8]>) -> Result<Ballot, ProposeError>,
    ) {
        while let Some(id) = self.parked.pop_front() {
            let Some(waiting) = self.waiting.get_mut(&id) else { continue };
            assert!(waiting.submitted.is_none(), "{id:?} is parked and submitted");
            match propose(id, Arc::clone(&waiting.payload)) {
                Ok(ballot) => waiting.submitted = Some(ballot),
                Err(ProposeError::NoLeader | ProposeError::Transferring) => {
                    self.parked.push_front(id);
                    return;
                }
                Err(ProposeError::Overloaded) => self.complete(id, Err(RequestError::Overloaded)),
            }
        }
    }

    /// Handles a proposal that the leader rejected without appending it.
    pub(crate) fn on_rejected(&mut self, id: ProposalId, reason: ProposeError) {
        match reason {
            ProposeError::Overloaded => self.complete(id, Err(RequestError::Overloaded)),
            // The leader deduplicates by proposal ID, so it would ignore a retry if it stays the
            // leader.
            ProposeError::Transferring => self.complete(id, Err(RequestError::NoLeader)),
            ProposeError::NoLeader => {
                if let Some(waiting) = self.waiting.get_mut(&id) {
                    waiting.submitted = None;
                    self.parked.push_back(id);
                }
            }
        }
    }

    /// Parks the proposals that were lost with earlier leaders, after the no-op entry of `ballot`
    /// is applied.
    pub(crate) fn on_leader_noop_applied(&mut self, ballot: Ballot) {
        let mut lost: Vec<(Time, ProposalId)> = Vec::new();
        for (id, waiting) in &mut self.waiting {
            let is_lost = waiting.submitted.is_some_and(|submitted| submitted < ballot);
            if is_lost && !waiting.is_in_doubt {
                waiting.submitted = None;
                lost.push((waiting.since, *id));
            }
        }

        lost.sort_unstable();
        self.parked.extend(lost.into_iter().map(|(_, id)| id));
    }

    /// Marks submitted proposals as in doubt after entries were skipped, for example by a snapshot.
    /// They may have been among those entries.
    pub(crate) fn mark_in_doubt(&mut self) {
        for waiting in self.waiting.values_mut() {
            waiting.is_in_doubt = waiting.submitted.is_some();
        }
    }

    /// Removes a proposal and sends its result to the client.
    pub fn complete(&mut self, id: ProposalId, outcome: Result<O, RequestError>) {
        if let Some(respond) = self.take(id) {
            let _ = respond.send(outcome);
        }
    }

    /// Removes a proposal, whose result the caller sends.
    pub(crate) fn take(&mut self, id: ProposalId) -> Option<Responder<O>> {
        let waiting = self.waiting.remove(&id)?;
        self.bytes -= waiting.payload.len();
        Some(waiting.respond)
    }

    /// Returns how long the proposal has been pending, or `None` if it is not pending.
    pub fn age(&self, now: Time, id: ProposalId) -> Option<Duration> {
        self.waiting.get(&id).map(|waiting| now.since(waiting.since))
    }

    /// Fails the proposals that have timed out. Returns how many of them have an unknown outcome.
    pub fn expire(&mut self, now: Time) -> u64 {
        let mut unknown = 0;
        while let Some((_, id)) = self.deadlines.pop_front_if(|(deadline, _)| *deadline <= now) {
            let Some(waiting) = self.waiting.get(&id) else { continue };
            let error = match waiting.submitted {
                Some(_) => RequestError::TimedOut,
                None => RequestError::NoLeader,
            };
            unknown += u64::from(error == RequestError::TimedOut);
            self.complete(id, Err(error));
        }
        unknown
    }
}

#[cfg(test)]
mod tests {
    use althing_core::NodeId;
    use tokio::sync::oneshot;

    use super::*;

    type Proposals = super::Proposals<()>;
    type Outcome = oneshot::Receiver<Result<(), RequestError>>;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn park(proposals: &mut Proposals, id: u64) -> Outcome {
        let (respond, outcome) = oneshot::channel();
        proposals.park(Time::ZERO, ProposalId(id), b"x"[..].into(), respond);
        outcome
    }

    fn ballot(round: u64) -> Ballot {
        Ballot::new(round, NodeId::new(1).expect("not zero"))
    }

    fn submit(proposals: &mut Proposals, round: u64) -> Vec<u64> {
        let mut submitted = Vec::new();
        proposals.submit_parked(|id, _| {
            submitted.push(id.0);
            Ok(ballot(round))
        });
        submitted
    }

    #[test]
    fn a_proposal_is_submitted_again_only_once_it_is_known_to_be_lost() {
        let mut proposals = Proposals::new(TIMEOUT);
        let _outcomes: Vec<Outcome> = (1..=2).map(|id| park(&mut proposals, id)).collect();
        proposals.submit_parked(|_, _| Err(ProposeError::NoLeader));
        assert_eq!(submit(&mut proposals, 3), [1, 2]);
        assert_eq!(submit(&mut proposals, 3), [0; 0], "both are on their way");
        proposals.on_leader_noop_applied(ballot(3));
        assert_eq!(submit(&mut proposals, 3), [0; 0], "they belong to the same ballot");
        proposals.on_leader_noop_applied(ballot(4));
        assert_eq!(submit(&mut proposals, 4), [1, 2]);
    }

    #[test]
    fn after_a_snapshot_the_outcome_is_unknown() {
        let mut proposals = Proposals::new(TIMEOUT);
        let mut outcome = park(&mut proposals, 1);
        submit(&mut proposals, 3);
        proposals.mark_in_doubt();
        proposals.on_leader_noop_applied(ballot(4));
        assert_eq!(submit(&mut proposals, 4), [0; 0], "it may have been committed");
        assert_eq!(proposals.expire(Time::ZERO + TIMEOUT), 1);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::TimedOut)));
    }

    #[test]
    fn an_unsubmitted_proposal_fails_with_a_known_outcome() {
        let mut proposals = Proposals::new(TIMEOUT);
        let mut outcome = park(&mut proposals, 1);
        assert_eq!(proposals.expire(Time::ZERO + TIMEOUT), 0);
        assert_eq!(outcome.try_recv(), Ok(Err(RequestError::NoLeader)));
        assert_eq!(proposals.len(), 0);
    }

    #[test]
    fn pending_proposals_have_a_memory_limit() {
        let mut proposals = Proposals::new(TIMEOUT);
        let half: Arc<[u8]> = vec![0; Proposals::BYTES_MAX / 2].into();
        let mut park = |id| {
            let (respond, outcome) = oneshot::channel();
            proposals.park(Time::ZERO, ProposalId(id), half.clone(), respond);
            outcome
        };
        let _first = park(1);
        let _second = park(2);
        let mut third = park(3);
        assert_eq!(third.try_recv(), Ok(Err(RequestError::Overloaded)));
        proposals.complete(ProposalId(1), Err(RequestError::NoLeader));
        let (respond, mut fourth) = oneshot::channel();
        proposals.park(Time::ZERO, ProposalId(4), half, respond);
        assert!(fourth.try_recv().is_err(), "the proposal is pending");
    }
}
