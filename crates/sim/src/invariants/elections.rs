//! Checks new leaders: election safety, quorum, read leases and leader completeness.

use althing_consensus::{Role, Status};
use althing_core::{Ballot, Index, LogId, NodeId, Time};

use super::{Checker, CommittedEntry, Invariant, NodeRecord};

impl Checker {
    /// Checks a node's role and promise after a step. `lease_until` is the end of its read lease in
    /// simulated time. Call this before reporting the step's writes.
    pub(crate) fn check_role_and_promise(
        &mut self,
        node: NodeId,
        status: &Status,
        now: Time,
        lease_until: Time,
    ) {
        let epoch = self.guarantee.epoch(status.promise);
        let tracked = self.node_record_mut(node);
        let promise = std::mem::replace(&mut tracked.promise, status.promise);
        let leads = (status.role == Role::Leader).then_some(epoch);
        let before = std::mem::replace(&mut tracked.leads, leads);
        tracked.lease_until = lease_until;
        if status.promise < promise {
            let detail =
                format!("the promise of {node} went back from {promise} to {}", status.promise);
            self.report(Invariant::Monotonic, detail);
        }
        if leads.is_some() && leads != before {
            self.check_new_leader(node, epoch);
            self.require_no_earlier_read_lease(node, epoch, now);
        }
    }

    fn check_new_leader(&mut self, node: NodeId, epoch: Ballot) {
        let leader = *self.leaders.entry(epoch).or_insert(node);
        self.require(leader == node, Invariant::ElectionSafety, || {
            format!("{leader} and {node} are both leader of {epoch}")
        });
        let (_, configuration) = self.configuration_in_log(node, Index(u64::MAX));
        // A voter that is being removed may lead until its removal is committed.
        let votes = configuration.is_voter(node)
            || (!configuration.contains(node) && self.members.was_voter(node));
        self.require(votes, Invariant::Membership, || {
            format!("{node} is leader of {epoch} but not a voter of {configuration}")
        });
        self.require(!configuration.is_witness(node), Invariant::Membership, || {
            format!("{node} is leader of {epoch} but the witness of {configuration}")
        });
        if self.is_strict {
            let elected = self.members.has_election_quorum(epoch, node, &configuration);
            self.require(elected, Invariant::Quorum, || {
                format!("{node} is leader of {epoch} without a quorum of {configuration}")
            });
        }
        let last = self.committed.iter().rev().find(|committed| committed.epoch < epoch);
        let Some(CommittedEntry { id, .. }) = last.copied() else { return };
        self.require_leader_has_entry(node, epoch, id);
    }

    /// Checks that no earlier leader can still serve lease reads when `node` is elected.
    fn require_no_earlier_read_lease(&mut self, node: NodeId, epoch: Ballot, now: Time) {
        let reads = |tracked: &NodeRecord| tracked.leads < Some(epoch) && now < tracked.lease_until;
        let holder =
            self.nodes.iter().find(|(_, tracked)| tracked.leads.is_some() && reads(tracked));
        if self.is_strict
            && let Some((holder, _)) = holder
        {
            let detail =
                format!("{node} is leader of {epoch} while {holder} still has a read lease");
            self.report(Invariant::ReadLease, detail);
        }
    }

    pub(super) fn require_leader_has_entry(&mut self, leader: NodeId, epoch: Ballot, id: LogId) {
        let written = &self.node_record_mut(leader).written;
        let complete = written.begin.index >= id.index || written.holds(id);
        let last = written.last();
        self.require(complete, Invariant::LeaderCompleteness, || {
            format!(
                "{leader} is leader of {epoch} with a log up to {last}, which lacks the \
                 committed entry {id}"
            )
        });
    }
}
