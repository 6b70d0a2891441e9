//! Membership changes by joint consensus (thesis, chapter 4; paper, section 6).
//!
//! # The rules
//! A configuration is a log entry. It takes effect when it is appended, committed or not, and is
//! rolled back if the entry is truncated. A change of voters goes through a **joint**
//! configuration, in which elections and commits need a quorum of the old voters and a quorum of
//! the new ones. Once that entry is committed, the leader appends the new configuration. So two
//! configurations that can be in use at the same time never have disjoint quorums.
//!
//! Single-server changes have no separate mechanism. It would save one round in the common case but
//! need a second set of rules. Its known bug (found in 2015: two leaders may each add a different
//! server to the same configuration) is why a leader here also changes nothing until it has
//! committed an entry of its own term. A change that keeps the same voters (learners, metadata)
//! keeps the same quorums, and takes one step.
//!
//! At most one change is in progress: a configuration is committed before the next is appended.
//!
//! # Removed members
//! A leader that removes itself keeps leading until the removal is committed, without counting
//! itself. It accepts no proposals meanwhile, so it leaves no entry undecided. It then transfers
//! leadership to an up-to-date voter and steps down. If it crashes earlier, it may have the only
//! copy of the entry, and no other node can be elected. In that case it campaigns without counting
//! its own vote, and leads until the entry is committed.
//!
//! A server that has not learned of its removal gets no heartbeats and starts a pre-vote. Nodes
//! with a live leader ignore it (CheckQuorum ensures that such a leader still reaches a majority).
//! Nodes without one refuse it, because its log lacks the removal. So it cannot raise any term.
//! Once the removal is committed, the leader sends `Removed`, and any node that knows of it
//! responds to the server's requests with `Removed`. A committed removal is permanent, so that
//! message is valid whenever it arrives.

use std::sync::Arc;

use althing_core::{Change, Configuration, Index, LogId, NodeId, Payload, Quorum, Time};

use super::message::Body;
use super::progress::Progress;
use super::protocol::ElectionMessage as _;
use super::{Bug, Machine, Protocol, Role};
use crate::{MembershipStatus, ReconfigureError};

impl<P: Protocol> Machine<P> {
    pub(super) fn start_membership_change(
        &mut self,
        now: Time,
        changes: &[Change],
    ) -> Result<LogId, ReconfigureError> {
        let Role::Leader(leader) = &self.role else {
            return Err(ReconfigureError::NotLeader(self.leader()));
        };
        if self.is_transferring_leadership() {
            return Err(ReconfigureError::Transferring);
        }
        let is_committed = |index| index <= self.commit;
        let is_committed = |index| is_committed(index) || self.planted(Bug::ChangesEarly);
        if !is_committed(leader.noop_index) {
            return Err(ReconfigureError::NotYet);
        }
        let current = self.configurations.current();
        let index = self.configurations.current_index();
        if current.is_joint() || !is_committed(index) {
            return Err(ReconfigureError::UnderWay(index));
        }
        let next = current.changed(changes).map_err(ReconfigureError::InvalidChange)?;
        let next = if self.planted(Bug::SkipsJoint) { next.leave_joint() } else { next };
        self.require_caught_up(changes)?;
        Ok(self.append_configuration(now, next))
    }

    /// Checks that each promoted learner has at least 90% of the log, as in etcd. A voter that is
    /// far behind would delay commits like a failed one.
    fn require_caught_up(&self, changes: &[Change]) -> Result<(), ReconfigureError> {
        let Role::Leader(leader) = &self.role else { return Ok(()) };
        let last = self.log.last().index;
        for change in changes {
            let Change::Promote { node } = change else { continue };
            let Some(progress) = leader.progress.get(node) else { continue };
            let matched = progress.matched;
            if matched.0.saturating_mul(10) < last.0.saturating_mul(9) {
                return Err(ReconfigureError::Behind { node: *node, matched, last });
            }
        }
        Ok(())
    }

    /// Appends a configuration on the leader. It takes effect immediately.
    fn append_configuration(&mut self, now: Time, configuration: Configuration) -> LogId {
        let configuration = Arc::new(configuration);
        let id = self.append_payload(Payload::Configuration(Arc::clone(&configuration)));
        self.configurations.append(id.index, configuration);
        self.on_configuration_changed();
        let last = self.log.last().index;
        let current = self.configurations.current();
        let is_leaving = self.is_removed_from_configuration();
        if let Role::Leader(leader) = &mut self.role {
            leader.is_leaving = is_leaving;
            for peer in self.peers.iter() {
                leader.progress.entry(*peer).or_insert_with(|| Progress::new(last, now));
            }
            let gone = leader.progress.keys().filter(|peer| !current.contains(**peer));
            leader.removed_peers.extend(gone);
            leader.progress.retain(|peer, _| current.contains(*peer));
        }
        id
    }

    /// Updates the peer list and the quorum after the current configuration has changed.
    pub(super) fn on_configuration_changed(&mut self) {
        let current = self.configurations.current();
        let members = current.members().map(|(node, _)| node);
        self.peers = members.filter(|node| *node != self.id).collect();
        self.quorum_config = Arc::clone(current);

        if self.planted(Bug::CountsLearners) && !current.is_joint() {
            self.quorum_config = Configuration::of(current.members().map(|(node, _)| node)).into();
        }
        if self.planted(Bug::CountsItself) && !current.is_joint() && !current.is_empty() {
            let voters = current.voters().nodes().into_iter().chain([self.id]);
            self.quorum_config = Configuration::of(voters).into();
        }
        if self.planted(Bug::AsksNewVotersOnly) && current.is_joint() {
            self.quorum_config = current.leave_joint().into();
        }
    }

    /// Returns whether the current configuration removes this server. A leader then steps down once
    /// that configuration is committed.
    pub(super) fn is_removed_from_configuration(&self) -> bool {
        if self.planted(Bug::StaysWhenRemoved) {
            return false;
        }
        !self.configurations.current().contains(self.id)
    }

    /// Continues a membership change once the latest configuration is committed: leaves the joint
    /// configuration, notifies removed peers, or steps down.
    pub(super) fn advance_membership_change(&mut self, now: Time) {
        let current = self.configurations.current();
        if current.is_joint() {
            let is_committed = self.configurations.current_index() <= self.commit;
            let is_committed = is_committed || self.planted(Bug::LeavesJointEarly);
            if is_committed {
                self.append_configuration(now, current.leave_joint());
            }
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        let nothing_to_do = leader.removed_peers.is_empty() && !leader.is_leaving;
        if nothing_to_do || self.configurations.current_index() > self.commit {
            return;
        }
        let is_leaving = leader.is_leaving;
        for node in std::mem::take(&mut leader.removed_peers) {
            self.send(node, Body::Removed);
        }
        if is_leaving {
            self.step_down_after_removal(now);
        }
    }

    /// Transfers leadership and steps down after this leader's own removal is committed.
    fn step_down_after_removal(&mut self, now: Time) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &self.role else { return };
        let current = self.configurations.current();
        let complete = |(node, progress): &(&NodeId, &Progress)| {
            let can_lead = current.voters().contains(**node) && !current.is_witness(**node);
            can_lead && progress.matched == last
        };
        // The removal is the last entry, so a write quorum of the voters is up to date. Any of them
        // will do.
        let successor = leader.progress.iter().find(complete).map(|(node, _)| *node);
        if let Some(successor) = successor {
            self.send(successor, Body::TimeoutNow);
        }
        self.become_follower(now, self.epoch(), None);
    }

    /// Returns whether the removal of `node` is known to be committed.
    pub(super) fn is_removal_committed(&self, node: NodeId) -> bool {
        self.configurations.at(self.commit).is_some_and(|known| known.was_removed(node))
    }

    /// Responds to a request from a removed node with `Removed`. Ignores other messages.
    pub(super) fn reply_to_removed(&mut self, from: NodeId, body: &Body<P>) {
        match body {
            Body::Append { .. } | Body::Snapshot(_) | Body::Propose { .. } | Body::Read { .. } => {
                self.send(from, Body::Removed)
            }
            Body::ElectionMessage(election) if election.is_vote_request() => {
                self.send(from, Body::Removed)
            }
            Body::ElectionMessage(_)
            | Body::PreVoteReply { .. }
            | Body::AppendReply { .. }
            | Body::Commit { .. }
            | Body::SnapshotReply { .. }
            | Body::TimeoutNow
            | Body::Removed
            | Body::Refuse { .. }
            | Body::ReadReply { .. } => {}
        }
    }

    /// Handles a peer's notice that this server was removed.
    pub(super) fn on_removed(&mut self, now: Time) {
        self.is_removed = true;
        self.become_follower(now, self.epoch(), None);
    }

    /// Returns whether this server may start an election.
    pub(super) fn may_campaign(&self) -> bool {
        let mut is_voter = self.is_voter();
        if self.planted(Bug::LearnersStand) {
            is_voter |= self.configurations.current().contains(self.id);
        }
        let is_witness = self.is_witness();
        let is_witness = is_witness && !self.planted(Bug::WitnessStands);
        is_voter && !is_witness && !self.is_removed
    }

    /// Returns whether this server is a voter in the current configuration, or was removed from the
    /// voters by an entry that is not known to be committed. In the second case it may have the
    /// longest log, and the others may be unable to elect any other node. It then campaigns without
    /// counting its own vote (thesis, section 4.2.2).
    fn is_voter(&self) -> bool {
        let id = self.id;
        let current = self.configurations.current();
        let was_voter = || self.configurations.since(self.commit).any(|c| c.is_voter(id));
        let is_leaving = !current.contains(id) && was_voter();
        let is_leaving = is_leaving && !self.planted(Bug::LeavesSilently);
        current.is_voter(id) || is_leaving
    }

    /// Returns all voters except this server.
    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.quorum_config.nodes();
        voters.into_iter().filter(|node| *node != self.id).collect()
    }

    pub(super) fn membership(&self) -> MembershipStatus {
        let current = self.configurations.current();
        if self.is_removed || self.is_removal_committed(self.id) {
            MembershipStatus::Removed
        } else if self.is_voter() {
            MembershipStatus::Voter
        } else if current.contains(self.id) {
            MembershipStatus::Learner
        } else {
            MembershipStatus::Outsider
        }
    }

    /// Activates a configuration entry received from another node.
    pub(super) fn on_configuration_appended(
        &mut self,
        index: Index,
        configuration: &Arc<Configuration>,
    ) {
        self.configurations.append(index, Arc::clone(configuration));
        self.on_configuration_changed();
    }

    /// Rolls back the configurations in truncated entries, starting at `from`.
    pub(super) fn roll_back_configuration(&mut self, from: Index) {
        if self.planted(Bug::KeepsConfiguration) {
            return;
        }
        if self.configurations.truncate_from(from) {
            self.on_configuration_changed();
        }
    }
}
