//! Leadership transfer (thesis, section 3.10).

use althing_core::{Ballot, NodeId, Quorum as _, Time};

use super::message::Body;
use super::{Bug, Machine, Protocol, Role};
use crate::{Output, TransferError, TransferOutcome};

/// A leadership transfer in progress.
///
/// The leader rejects proposals, brings the target up to date and then sends `TimeoutNow`. The
/// target starts an election without a pre-vote, and voters ignore leader stickiness for it. After
/// an election timeout the leader abandons the transfer and resumes. A `TimeoutNow` that arrives
/// later only costs an election.
#[derive(Clone, Debug)]
pub(super) struct LeadershipTransfer {
    to: NodeId,
    /// The epoch in which the transfer started.
    epoch: Ballot,
    deadline: Time,
    timeout_now_sent: bool,
}

impl LeadershipTransfer {
    pub(super) const fn to(&self) -> NodeId {
        self.to
    }

    pub(super) const fn deadline(&self) -> Time {
        self.deadline
    }
}

impl<P: Protocol> Machine<P> {
    pub(super) fn start_leadership_transfer(
        &mut self,
        now: Time,
        to: NodeId,
    ) -> Result<(), TransferError> {
        if !matches!(self.role, Role::Leader(_)) {
            return Err(TransferError::NotLeader(self.leader()));
        }
        if to == self.id {
            return Err(TransferError::AlreadyLeads);
        }
        if !self.configurations.current().voters().contains(to) {
            return Err(TransferError::NotAVoter);
        }
        if self.configurations.current().is_witness(to) {
            return Err(TransferError::Witness);
        }
        if let Some(leadership_transfer) = &self.leadership_transfer {
            return Err(TransferError::UnderWay(leadership_transfer.to));
        }
        if !self.has_active_election_quorum(now) {
            return Err(TransferError::TooFewToElect);
        }
        let deadline = now + self.options.election_timeout;
        self.leadership_transfer =
            Some(LeadershipTransfer { to, epoch: self.epoch(), deadline, timeout_now_sent: false });
        Ok(())
    }

    /// Returns whether the leader's active members can elect a successor. With majority quorums
    /// they always can, or the leader would have stepped down. A smaller write quorum does not
    /// guarantee it.
    pub(super) fn has_active_election_quorum(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let timeout = self.options.election_timeout;
        let is_active = |node| {
            let progress = leader.progress.get(&node);
            node == self.id || progress.is_some_and(|it| it.is_active(now, timeout))
        };
        let has_majorities =
            self.configurations.current().voters().requested_write_quorum().is_none();
        has_majorities || self.quorum_config.is_phase_one_quorum(&is_active)
    }

    /// Returns whether a transfer that started in the current epoch is in progress. The leader must
    /// not append entries meanwhile.
    pub(super) fn is_transferring_leadership(&self) -> bool {
        self.leadership_transfer
            .as_ref()
            .is_some_and(|leadership_transfer| leadership_transfer.epoch == self.epoch())
    }

    /// Sends `TimeoutNow` once the target has caught up. Repeats it with every heartbeat, because
    /// it may be lost.
    pub(super) fn advance_leadership_transfer(&mut self, heartbeat: bool) {
        let last = self.log.last().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(leadership_transfer) = &mut self.leadership_transfer else { return };
        let to = leadership_transfer.to;
        let is_up_to_date = leader.progress.get(&to).is_some_and(|p| p.matched == last);
        let is_up_to_date = is_up_to_date || self.options.planted(Bug::HandsOverBlindly);
        if is_up_to_date && (heartbeat || !leadership_transfer.timeout_now_sent) {
            leadership_transfer.timeout_now_sent = true;
            leader.is_lease_revoked = true;
            if self.options.planted(Bug::LeaseDuringHandover) {
                leader.is_lease_revoked = false;
            }
            self.send(to, Body::TimeoutNow);
        }
    }

    /// Abandons the transfer if its deadline has passed.
    pub(super) fn expire_leadership_transfer(&mut self, now: Time) {
        if self
            .leadership_transfer
            .as_ref()
            .is_some_and(|leadership_transfer| now >= leadership_transfer.deadline)
        {
            self.end_leadership_transfer(TransferOutcome::Abandoned);
        }
    }

    /// Reports the transfer's outcome once the leader of a later epoch is known.
    pub(super) fn report_leadership_transfer(&mut self) {
        let Some(leadership_transfer) = &self.leadership_transfer else { return };
        if self.epoch() == leadership_transfer.epoch {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let done = leader == leadership_transfer.to;
        self.end_leadership_transfer(if done {
            TransferOutcome::Done
        } else {
            TransferOutcome::Abandoned
        });
    }

    fn end_leadership_transfer(&mut self, outcome: TransferOutcome) {
        if let Some(LeadershipTransfer { to, .. }) = self.leadership_transfer.take() {
            self.outgoing.push(Output::Transfer { to, outcome });
        }
    }
}
