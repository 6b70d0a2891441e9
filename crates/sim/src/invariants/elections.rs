//! Checks new leaders: election safety, quorum, read leases and leader completeness.

use althing_consensus::{Role, Status};
use althing_core::{Ballot, Index, LogId, NodeId, Time};

use super::{Account, Checker, Committed, Invariant};

impl Checker {
    /// Checks a node's role and promise after a step. `lease_until` is the end of its read lease in
    /// simulated time. Call this before reporting the step's writes.
    pub(crate) fn leads(&mut self, node: NodeId, status: &Status, now: Time, lease_until: Time) {
        let reign = self.law.reign(status.promise);
        let account = self.account(node);
        let promise = std::mem::replace(&mut account.promise, status.promise);
        let leads = (status.role == Role::Leader).then_some(reign);
        let before = std::mem::replace(&mut account.leads, leads);
        account.lease_until = lease_until;
        if status.promise < promise {
            let detail =
                format!("the promise of {node} went back from {promise} to {}", status.promise);
            self.report(Invariant::Monotonic, detail);
        }
        if leads.is_some() && leads != before {
            self.elected(node, reign);
            self.require_no_lease(node, reign, now);
        }
    }

    fn elected(&mut self, node: NodeId, reign: Ballot) {
        let leader = *self.leaders.entry(reign).or_insert(node);
        self.require(leader == node, Invariant::ElectionSafety, || {
            format!("{leader} and {node} are both leader of {reign}")
        });
        let (_, configuration) = self.in_force(node, Index(u64::MAX));
        // A voter that is being removed may lead until its removal is committed.
        let votes = configuration.is_voter(node)
            || (!configuration.contains(node) && self.members.was_voter(node));
        self.require(votes, Invariant::Membership, || {
            format!("{node} is leader of {reign} but not a voter of {configuration}")
        });
        self.require(!configuration.is_witness(node), Invariant::Membership, || {
            format!("{node} is leader of {reign} but the witness of {configuration}")
        });
        if self.is_eager {
            let elected = self.members.elected(reign, node, &configuration);
            self.require(elected, Invariant::Quorum, || {
                format!("{node} is leader of {reign} without a quorum of {configuration}")
            });
        }
        let last = self.committed.iter().rev().find(|committed| committed.reign < reign);
        let Some(Committed { id, .. }) = last.copied() else { return };
        self.require_complete(node, reign, id);
    }

    /// Checks that no earlier leader can still serve lease reads when `node` is elected.
    fn require_no_lease(&mut self, node: NodeId, reign: Ballot, now: Time) {
        let reads = |account: &Account| account.leads < Some(reign) && now < account.lease_until;
        let holder =
            self.nodes.iter().find(|(_, account)| account.leads.is_some() && reads(account));
        if self.is_eager
            && let Some((holder, _)) = holder
        {
            let detail =
                format!("{node} is leader of {reign} while {holder} still has a read lease");
            self.report(Invariant::ReadLease, detail);
        }
    }

    pub(super) fn require_complete(&mut self, leader: NodeId, reign: Ballot, id: LogId) {
        let written = &self.account(leader).written;
        let complete = written.begin.index >= id.index || written.holds(id);
        let last = written.last();
        self.require(complete, Invariant::LeaderCompleteness, || {
            format!(
                "{leader} is leader of {reign} with a log up to {last}, which lacks the \
                 committed entry {id}"
            )
        });
    }
}
