//! Invariants of clusters with a witness, which stores entry IDs but no commands.

use althing_core::{Index, LogId, NodeId};

use super::members::{is_election_quorum, is_write_quorum};
use super::{Checker, Invariant};
use crate::protocol::LeaderGuarantee;

impl Checker {
    /// Returns whether this node is the witness in any committed configuration.
    pub(crate) fn is_witness(&self, node: NodeId) -> bool {
        self.members.is_witness(node)
    }

    /// Returns whether a commit needed the witness since the last call.
    pub(crate) const fn take_witness_was_needed(&mut self) -> bool {
        std::mem::replace(&mut self.witness_was_needed, false)
    }

    /// Returns whether the cluster is blocked because no running full member has the witness's last
    /// committed entry.
    pub(crate) fn is_blocked_on_missing_full_copy(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let members = self.members.committed_configuration();
        let Some(witness) = members.witness().filter(|witness| is_up(*witness)) else {
            return false;
        };
        let last = self.nodes[&witness].durable.last();
        let stores =
            |node| self.nodes.get(&node).is_some_and(|tracked| tracked.stores_durably(last));
        let is_full = |node| node != witness && is_up(node);
        let holds = |node| members.is_voter(node) && is_full(node) && stores(node);
        let is_held = self.nodes.keys().any(|node| holds(*node));
        !is_held && self.is_durable_on_write_quorum(last) && !is_election_quorum(members, is_full)
    }

    /// Returns whether an entry is durable on a write quorum of the configuration in the log of one
    /// of its holders.
    ///
    /// A leader that has just left a joint configuration counts only the new voters, which other
    /// nodes may not know yet. That is safe: a candidate in the joint configuration also needs a
    /// quorum of the new voters, and finds the entry there.
    fn is_durable_on_write_quorum(&self, id: LogId) -> bool {
        let stores = |node| self.nodes.get(&node).is_some_and(|tracked| tracked.stores_durably(id));
        let holders = self.nodes.values().filter(|tracked| tracked.stores_durably(id));
        let mut known = holders.map(|tracked| {
            let committed = || self.members.committed_configuration_at(tracked.written.begin.index);
            tracked.written.configuration().unwrap_or_else(committed)
        });
        known.any(|(_, members)| is_write_quorum(members, stores))
    }

    /// Checks that the witness's last entry is committed, counting the witness's own copy. If it
    /// received entries earlier, it could reject all candidates because of an entry that is lost.
    pub(super) fn check_witness_log(&mut self, witness: NodeId) {
        let durable = &self.nodes[&witness].durable;
        let last = durable.last();
        let epoch = self.guarantee.epoch(durable.promise);
        let is_harmless = match self.guarantee {
            // An entry of an earlier term can be overwritten, however many disks store it.
            LeaderGuarantee::PerTerm => self.guarantee.epoch(last.ballot) != epoch,
            // A Paxos acceptor rejects no candidate for a shorter log. Entries from before the node
            // became the witness are complete and can be learned from it.
            LeaderGuarantee::PerBallot => durable
                .accepted_ballot_at(last.index)
                .is_some_and(|accepted| self.members.predates_witness_role(witness, accepted)),
        };
        if is_harmless {
            return;
        }
        let (_, configuration) = self.configuration_in_log(witness, Index(u64::MAX));
        let position = usize::try_from(last.index.previous().0).unwrap_or(usize::MAX);
        let is_known = self.committed.get(position).is_some_and(|committed| committed.id == last);
        let is_committed = is_known || self.is_durable_on_write_quorum(last);
        self.require(is_committed, Invariant::Durability, || {
            format!("the witness {witness} stores {last}, but no quorum of {configuration} does")
        });
    }
}
