//! The driver's handling of membership changes, leadership transfers and its own removal.

use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{ReconfigureError, Replica, Status, TransferError, TransferOutcome};
use althing_core::{Change, ClusterIdentity, Configuration, NodeId, Quorum as _, Time};
use tokio::sync::oneshot;

use super::Driver;
use crate::runtime::RequestError;
use crate::runtime::application::Application;
use crate::runtime::members::{
    ChangeDecision, ChangeOrTransferError, MemberChange, MemberChangeMessage,
    MemberChangeRejection, MemberChangeResponse,
};
use crate::runtime::random;
use crate::runtime::succession::log_removal;

/// A client that waits for a leadership transfer.
#[derive(Debug)]
pub(super) struct PendingTransfer {
    to: NodeId,
    respond: oneshot::Sender<Result<(), ChangeOrTransferError>>,
}

/// Maximum lag in entries for the automatic promotion of a learner. A learner this close does not
/// delay commits when it becomes a voter.
const PROMOTION_LAG_MAX: u64 = 4096;
/// Maximum number of clients that wait for a leadership transfer.
const PENDING_TRANSFERS_MAX: usize = 64;

impl<R: Replica, A: Application> Driver<R, A> {
    /// Handles a client's membership change, or forwards it to the leader.
    pub(super) fn request_member_change(
        &mut self,
        now: Time,
        change: MemberChange,
        respond: oneshot::Sender<Result<MemberChangeResponse, RequestError>>,
    ) {
        // The client may have disconnected.
        if let Some(response) = self.validate_and_propose_change(now, &change) {
            let _ = respond.send(Ok(response));
            return;
        }
        let Some(leader) = self.leader else {
            let _ = respond.send(Err(RequestError::NoLeader));
            return;
        };

        if let Some(number) = self.member_requests.register(now, respond) {
            self.peers.push_member_change(leader, &MemberChangeMessage::Request { number, change });
        }
    }

    pub(super) fn on_member_message(
        &mut self,
        now: Time,
        from: NodeId,
        message: MemberChangeMessage,
    ) {
        match message {
            // Unknown peers may replicate to this node, but may not request membership changes.
            MemberChangeMessage::Request { .. } if !self.shared.membership().contains(from) => {}
            MemberChangeMessage::Request { number, change } => {
                if let Some(response) = self.validate_and_propose_change(now, &change) {
                    self.peers.push_member_change(
                        from,
                        &MemberChangeMessage::Response { number, response },
                    );
                }
            }
            MemberChangeMessage::Response { number, response } => {
                self.member_requests.complete(number, response)
            }
        }
    }

    /// Validates and proposes a membership change. Returns `None` if this node is not the leader.
    fn validate_and_propose_change(
        &mut self,
        now: Time,
        change: &MemberChange,
    ) -> Option<MemberChangeResponse> {
        let status = self.replica.status();
        if status.leader != Some(self.shared.node) {
            return None;
        }

        let response = |decision| Some(MemberChangeResponse { ballot: status.promise, decision });
        let membership = self.shared.membership();
        let current = &status.configuration;
        if current.is_joint() {
            return response(ChangeDecision::Retry);
        }
        if change.is_reflected_in(&membership, current) {
            return response(ChangeDecision::Proposed);
        }

        let (steps, next) = match change.plan_steps(&membership, current) {
            Ok(plan) => plan,
            Err(why) => return response(ChangeDecision::Rejected(why)),
        };

        // The new voters must be able to form a quorum.
        if next.is_joint() && !self.has_reachable_quorum(&next) {
            let why = match change {
                // The learner itself is unreachable, so report that instead of an unhealthy
                // cluster.
                MemberChange::Promote { node } if !self.peers.is_connected(*node) => {
                    MemberChangeRejection::NotReady
                }
                _ => MemberChangeRejection::Unhealthy,
            };
            return response(ChangeDecision::Rejected(why));
        }
        response(self.propose_change(now, &steps))
    }

    fn propose_change(&mut self, now: Time, steps: &[Change]) -> ChangeDecision {
        match self.replica.reconfigure(now, steps) {
            Ok(id) => {
                tracing::info!("proposed a membership change in log entry {id}");
                ChangeDecision::Proposed
            }
            Err(
                ReconfigureError::NotLeader(_)
                | ReconfigureError::NotYet
                | ReconfigureError::UnderWay(_)
                | ReconfigureError::Transferring,
            ) => ChangeDecision::Retry,
            Err(ReconfigureError::Behind { .. }) => {
                ChangeDecision::Rejected(MemberChangeRejection::NotReady)
            }
            Err(ReconfigureError::InvalidChange(invalid)) => {
                ChangeDecision::Rejected(invalid.into())
            }
        }
    }

    /// Whether the reachable voters of `next` form both a write quorum and an election quorum.
    fn has_reachable_quorum(&self, next: &Configuration) -> bool {
        let reaches = |node| node == self.shared.node || self.peers.is_connected(node);
        next.voters().is_phase_one_quorum(&reaches) && next.voters().is_phase_two_quorum(&reaches)
    }

    /// Promotes a learner that is marked for automatic promotion and has caught up. Only the leader
    /// does this.
    pub(super) fn auto_promote_learner(&mut self, now: Time) {
        let membership = self.shared.membership();
        let is_learner = |node| membership.current.is_learner(node);
        if !membership.current.members().any(|(node, _)| is_learner(node)) {
            return;
        }

        let status = self.replica.status();
        let is_caught_up = |node: NodeId| {
            let matched = status.matched.iter().find(|(other, _)| *other == node);
            matched.is_some_and(|(_, index)| index.0 + PROMOTION_LAG_MAX >= status.last.index.0)
        };

        for (node, info) in membership.member_infos(&membership.current) {
            let is_due = info.auto_promote && is_learner(node) && is_caught_up(node);
            if !is_due || !self.peers.is_connected(node) || !self.application.may_vote(node) {
                continue;
            }
            let response = self.validate_and_propose_change(now, &MemberChange::Promote { node });
            if response.is_some_and(|response| response.decision == ChangeDecision::Proposed) {
                tracing::info!("promoting learner {node} to voter: it has caught up");
                // Only one membership change can be in progress.
                return;
            }
        }
    }

    /// Gives the cluster its identity if this node leads.
    pub(super) fn propose_cluster_identity(&mut self, now: Time) {
        if self.leader != Some(self.shared.node) {
            return;
        }

        let status = self.replica.status();
        // Before its own first entry, a leader does not know whether its log has an identity.
        if status.configuration.identity().is_none()
            && self.progress.applied.ballot == status.promise
        {
            // The periodic tasks try again.
            let _ = self.replica.reconfigure(now, &ClusterIdentity::new(random()).changes());
        }
    }

    /// Starts a leadership transfer to `to`, or to the best successor if `to` is `None`.
    pub(super) fn start_transfer(
        &mut self,
        now: Time,
        to: Option<NodeId>,
        respond: oneshot::Sender<Result<(), ChangeOrTransferError>>,
    ) {
        let Some(to) = to.or_else(|| self.best_successor()) else {
            // The client may have disconnected.
            let _ = respond.send(Err(ChangeOrTransferError::BadTransferee));
            return;
        };

        let outcome = match self.replica.transfer(now, to) {
            Ok(()) => None,
            Err(TransferError::UnderWay(other)) if other == to => None,
            Err(TransferError::UnderWay(_)) => {
                Some(Err(ChangeOrTransferError::TransferTookTooLong))
            }
            Err(TransferError::AlreadyLeads) => Some(Ok(())),
            Err(TransferError::NotLeader(_)) => Some(Err(ChangeOrTransferError::NotLeader)),
            Err(TransferError::TooFewToElect) => Some(Err(MemberChangeRejection::Unhealthy.into())),
            Err(TransferError::NotAVoter | TransferError::Witness) => {
                Some(Err(ChangeOrTransferError::BadTransferee))
            }
        };

        match outcome {
            None if self.transfers.len() >= PENDING_TRANSFERS_MAX => {
                let _ = respond.send(Err(RequestError::Overloaded.into()));
            }
            None => self.transfers.push(PendingTransfer { to, respond }),
            Some(outcome) => {
                let _ = respond.send(outcome);
            }
        }
    }

    /// Returns the reachable voter with the most up-to-date log, excluding the witness.
    fn best_successor(&self) -> Option<NodeId> {
        let Status { configuration, matched, .. } = self.replica.status();
        let connected: Vec<NodeId> = self.peers.connected_members().collect();
        let can_lead = |node: NodeId| {
            connected.contains(&node)
                && configuration.voters().contains(node)
                && !configuration.is_witness(node)
        };
        let others = matched.into_iter().filter(|(node, _)| can_lead(*node));
        others.max_by_key(|(_, matched)| *matched).map(|(node, _)| node)
    }

    /// Transfers the leadership away while this node installs a snapshot and cannot serve requests.
    /// The pause prevents two nodes in that state from passing the leadership back and forth.
    pub(super) fn resign_if_installing_snapshot(&mut self, now: Time) {
        const TRANSFER_INTERVAL_MIN: Duration = Duration::from_secs(10);
        if self.installing.is_some()
            && now >= self.next_transfer_at
            && self.leader == Some(self.shared.node)
            && let Some(to) = self.best_successor()
            && self.replica.transfer(now, to).is_ok()
        {
            self.next_transfer_at = now + TRANSFER_INTERVAL_MIN;
        }
    }

    pub(super) fn on_transfer_finished(&mut self, to: NodeId, outcome: TransferOutcome) {
        let outcome = match outcome {
            TransferOutcome::Done => Ok(()),
            TransferOutcome::Abandoned => {
                self.next_transfer_at = Time::ZERO;
                Err(ChangeOrTransferError::TransferTookTooLong)
            }
        };
        for waiting in self.transfers.extract_if(.., |waiting| waiting.to == to) {
            let _ = waiting.respond.send(outcome);
        }
    }

    /// Publishes a new active configuration and updates the peer connections.
    pub(super) fn on_configuration(&mut self, configuration: Arc<Configuration>) {
        tracing::info!("cluster membership is now {configuration}");
        self.shared.publish_configuration(configuration);
        self.update_peer_connections();
    }

    pub(super) fn follow_listed_addresses(&mut self) {
        if let Some(listed) = self.application.take_listed_addresses() {
            self.listed_addresses = listed;
            self.update_peer_connections();
        }
    }

    pub(super) fn update_peer_connections(&mut self) {
        let membership = self.shared.membership();
        let mut addresses = membership.addresses();
        for (member, known) in &mut addresses {
            let listed = self.listed_addresses.get(member).filter(|it| !known.contains(it));
            known.extend(listed.cloned());
        }

        self.peers.set_members(addresses);
        self.shared.metrics().round_trips.retain(|peer| membership.current.contains(peer));
    }

    /// Schedules the shutdown of this node after its removal. The delay lets pending messages go
    /// out, such as a former leader's handover to its successor.
    pub(super) fn schedule_stop_after_removal(&mut self, now: Time, reported_by: Option<NodeId>) {
        if reported_by.is_some() {
            let _ = self.shared.removed.set(());
        }
        if self.stop_at.is_some() {
            return;
        }

        let reporter =
            reported_by.map(|it| format!("member {it} reports that ")).unwrap_or_default();
        log_removal(&format!("{reporter}this node was removed from the cluster"));
        self.stop_at = Some(now + self.removal_grace);
    }
}
