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
pub(super) struct Handover {
    to: NodeId,
    /// The epoch in which the transfer started.
    epoch: Ballot,
    deadline: Time,
    asked: bool,
}

impl Handover {
    pub(super) const fn to(&self) -> NodeId {
        self.to
    }

    pub(super) const fn deadline(&self) -> Time {
        self.deadline
    }
}

impl<P: Protocol> Machine<P> {
    pub(super) fn begin_handover(&mut self, now: Time, to: NodeId) -> Result<(), TransferError> {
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
        if let Some(handover) = &self.handover {
            return Err(TransferError::UnderWay(handover.to));
        }
        if !self.could_elect(now) {
            return Err(TransferError::TooFewToElect);
        }
        let deadline = now + self.options.election_timeout;
        self.handover = Some(Handover { to, epoch: self.epoch(), deadline, asked: false });
        Ok(())
    }

    /// Returns whether the leader's active members can elect a successor. With majority quorums
    /// they always can, or the leader would have stepped down. A smaller write quorum does not
    /// guarantee it.
    pub(super) fn could_elect(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let patience = self.options.election_timeout;
        let is_near = |node| {
            let progress = leader.progress.get(&node);
            node == self.id || progress.is_some_and(|it| it.is_near(now, patience))
        };
        let has_majorities = self.configurations.current().voters().wanted_write_quorum().is_none();
        has_majorities || self.deciding.is_phase_one(&is_near)
    }

    /// Returns whether a transfer that started in the current epoch is in progress. The leader must
    /// not append entries meanwhile.
    pub(super) fn is_handing_over(&self) -> bool {
        self.handover.as_ref().is_some_and(|handover| handover.epoch == self.epoch())
    }

    /// Sends `TimeoutNow` once the target has caught up. Repeats it with every heartbeat, because
    /// it may be lost.
    pub(super) fn continue_handover(&mut self, heartbeat: bool) {
        let last = self.log.last().index;
        let blindly = self.has(Bug::HandsOverBlindly);
        let during = self.has(Bug::LeaseDuringHandover);
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(handover) = &mut self.handover else { return };
        let to = handover.to;
        let is_up_to_date = leader.progress.get(&to).is_some_and(|p| p.matched == last) || blindly;
        if is_up_to_date && (heartbeat || !handover.asked) {
            handover.asked = true;
            leader.is_lease_over = !during;
            self.send(to, Body::TimeoutNow);
        }
    }

    /// Abandons the transfer if its deadline has passed.
    pub(super) fn give_up_handover(&mut self, now: Time) {
        if self.handover.as_ref().is_some_and(|handover| now >= handover.deadline) {
            self.end_handover(TransferOutcome::Abandoned);
        }
    }

    /// Reports the transfer's outcome once the leader of a later epoch is known.
    pub(super) fn finish_handover(&mut self) {
        let Some(handover) = &self.handover else { return };
        if self.epoch() == handover.epoch {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let done = leader == handover.to;
        self.end_handover(if done { TransferOutcome::Done } else { TransferOutcome::Abandoned });
    }

    fn end_handover(&mut self, outcome: TransferOutcome) {
        if let Some(Handover { to, .. }) = self.handover.take() {
            self.outgoing.push(Output::Transfer { to, outcome });
        }
    }
}
