//! The driver's handling of membership changes, leadership transfers and its own removal.

use std::sync::Arc;
use std::time::Duration;

use althing_consensus::{ReconfigureError, Replica, Status, TransferError, TransferOutcome};
use althing_core::{Change, Configuration, NodeId, Quorum as _, Time};
use tokio::sync::oneshot;

use super::Driver;
use crate::handle::RequestError;
use crate::members::{
    ChangeError, MemberAnswer, MemberChange, MemberError, MemberMessage, Verdict,
};

/// A client that waits for a leadership transfer.
#[derive(Debug)]
pub(super) struct Waiting {
    to: NodeId,
    respond: oneshot::Sender<Result<(), ChangeError>>,
}

/// Maximum lag in entries for the automatic promotion of a learner. A learner this close does not
/// delay commits when it becomes a voter.
const NEAR: u64 = 4096;
/// Maximum number of clients that wait for a leadership transfer.
const TRANSFERS_MAX: usize = 64;

impl<R: Replica> Driver<R> {
    /// Handles a client's membership change, or forwards it to the leader.
    pub(super) fn ask_for_members(
        &mut self,
        now: Time,
        change: MemberChange,
        respond: oneshot::Sender<Result<MemberAnswer, RequestError>>,
    ) {
        // The client may have disconnected.
        if let Some(answer) = self.judge(now, &change) {
            let _ = respond.send(Ok(answer));
            return;
        }
        let Some(leader) = self.leader else {
            let _ = respond.send(Err(RequestError::NoLeader));
            return;
        };
        if let Some(number) = self.questions.ask(now, respond) {
            self.peers.push_members(leader, &MemberMessage::Ask { number, change });
        }
    }

    pub(super) fn hear_of_members(&mut self, now: Time, from: NodeId, message: MemberMessage) {
        match message {
            // Unknown peers may replicate to this node, but may not request membership changes.
            MemberMessage::Ask { .. } if !self.shared.roster().knows(from) => {}
            MemberMessage::Ask { number, change } => {
                if let Some(answer) = self.judge(now, &change) {
                    self.peers.push_members(from, &MemberMessage::Answer { number, answer });
                }
            }
            MemberMessage::Answer { number, answer } => self.questions.answer(number, answer),
        }
    }

    /// Validates and proposes a membership change. Returns `None` if this node is not the leader.
    fn judge(&mut self, now: Time, change: &MemberChange) -> Option<MemberAnswer> {
        let status = self.replica.status();
        if status.leader != Some(self.shared.node) {
            return None;
        }
        let answer = |verdict| Some(MemberAnswer { ballot: status.promise, verdict });
        let roster = self.shared.roster();
        let current = &status.configuration;
        if current.is_joint() {
            return answer(Verdict::Later);
        }
        if change.is_made(&roster, current) {
            return answer(Verdict::Begun);
        }
        let (steps, next) = match change.plan(&roster, current) {
            Ok(plan) => plan,
            Err(why) => return answer(Verdict::Refused(why)),
        };
        // The new voters must be able to form a quorum.
        if next.is_joint() && !self.reaches_enough(&next) {
            let why = match change {
                // The learner itself is unreachable, so report that instead of an unhealthy
                // cluster.
                MemberChange::Promote { node } if !self.peers.is_connected(*node) => {
                    MemberError::NotReady
                }
                _ => MemberError::Unhealthy,
            };
            return answer(Verdict::Refused(why));
        }
        answer(self.begin(now, &steps))
    }

    fn begin(&mut self, now: Time, steps: &[Change]) -> Verdict {
        match self.replica.reconfigure(now, steps) {
            Ok(id) => {
                tracing::info!("proposed a membership change in log entry {id}");
                Verdict::Begun
            }
            Err(
                ReconfigureError::NotLeader(_)
                | ReconfigureError::NotYet
                | ReconfigureError::UnderWay(_)
                | ReconfigureError::Transferring,
            ) => Verdict::Later,
            Err(ReconfigureError::Behind { .. }) => Verdict::Refused(MemberError::NotReady),
            Err(ReconfigureError::InvalidChange(misfit)) => Verdict::Refused(misfit.into()),
        }
    }

    /// Whether the reachable voters of `next` form both a write quorum and an election quorum.
    fn reaches_enough(&self, next: &Configuration) -> bool {
        let reaches = |node| node == self.shared.node || self.peers.is_connected(node);
        next.voters().is_phase_one(&reaches) && next.voters().is_phase_two(&reaches)
    }

    /// Promotes a learner that is marked for automatic promotion and has caught up. Only the leader
    /// does this.
    pub(super) fn promote(&mut self, now: Time) {
        let roster = self.shared.roster();
        let is_learner = |node| roster.current.is_learner(node);
        if !roster.current.members().any(|(node, _)| is_learner(node)) {
            return;
        }
        let status = self.replica.status();
        let is_near = |node: NodeId| {
            let matched = status.matched.iter().find(|(other, _)| *other == node);
            matched.is_some_and(|(_, index)| index.0 + NEAR >= status.last.index.0)
        };
        for (node, card) in roster.cards(&roster.current) {
            let is_due = card.will_vote && is_learner(node) && is_near(node);
            if !is_due || !self.peers.is_connected(node) {
                continue;
            }
            let answer = self.judge(now, &MemberChange::Promote { node });
            if answer.is_some_and(|answer| answer.verdict == Verdict::Begun) {
                tracing::info!("promoting learner {node} to voter: it has caught up");
                // Only one membership change can be in progress.
                return;
            }
        }
    }

    /// Starts a leadership transfer to `to`, or to the best successor if `to` is `None`.
    pub(super) fn hand_over(
        &mut self,
        now: Time,
        to: Option<NodeId>,
        respond: oneshot::Sender<Result<(), ChangeError>>,
    ) {
        let Some(to) = to.or_else(|| self.successor()) else {
            // The client may have disconnected.
            let _ = respond.send(Err(ChangeError::BadTransferee));
            return;
        };
        let outcome = match self.replica.transfer(now, to) {
            Ok(()) => None,
            Err(TransferError::UnderWay(other)) if other == to => None,
            Err(TransferError::UnderWay(_)) => Some(Err(ChangeError::TransferTookTooLong)),
            Err(TransferError::AlreadyLeads) => Some(Ok(())),
            Err(TransferError::NotLeader(_)) => Some(Err(ChangeError::NotLeader)),
            Err(TransferError::TooFewToElect) => Some(Err(MemberError::Unhealthy.into())),
            Err(TransferError::NotAVoter | TransferError::Witness) => {
                Some(Err(ChangeError::BadTransferee))
            }
        };
        match outcome {
            None if self.transfers.len() >= TRANSFERS_MAX => {
                let _ = respond.send(Err(RequestError::Overloaded.into()));
            }
            None => self.transfers.push(Waiting { to, respond }),
            Some(outcome) => {
                let _ = respond.send(outcome);
            }
        }
    }

    /// Returns the reachable voter with the most up-to-date log, excluding the witness.
    fn successor(&self) -> Option<NodeId> {
        let Status { configuration, matched, .. } = self.replica.status();
        let reached: Vec<NodeId> = self.peers.reached().collect();
        let can_lead = |node: NodeId| {
            reached.contains(&node)
                && configuration.voters().contains(node)
                && !configuration.is_witness(node)
        };
        let others = matched.into_iter().filter(|(node, _)| can_lead(*node));
        others.max_by_key(|(_, matched)| *matched).map(|(node, _)| node)
    }

    /// Transfers the leadership away while this node installs a snapshot and cannot serve requests.
    /// The pause prevents two nodes in that state from passing the leadership back and forth.
    pub(super) fn step_aside(&mut self, now: Time) {
        const PAUSE: Duration = Duration::from_secs(10);
        if self.installing.is_some()
            && now >= self.step_aside_at
            && self.leader == Some(self.shared.node)
            && let Some(to) = self.successor()
            && self.replica.transfer(now, to).is_ok()
        {
            self.step_aside_at = now + PAUSE;
        }
    }

    pub(super) fn handed_over(&mut self, to: NodeId, outcome: TransferOutcome) {
        let outcome = match outcome {
            TransferOutcome::Done => Ok(()),
            TransferOutcome::Abandoned => {
                self.step_aside_at = Time::ZERO;
                Err(ChangeError::TransferTookTooLong)
            }
        };
        for waiting in self.transfers.extract_if(.., |waiting| waiting.to == to) {
            let _ = waiting.respond.send(outcome);
        }
    }

    /// Publishes a new active configuration and updates the peer connections.
    pub(super) fn configured(&mut self, configuration: Arc<Configuration>) {
        tracing::info!("cluster membership is now {configuration}");
        self.shared.configure(configuration);
        self.dial_members();
    }

    pub(super) fn dial_members(&mut self) {
        let roster = self.shared.roster();
        self.peers.follow(roster.addresses());
        self.shared.metrics.round_trips.keep(|peer| roster.current.contains(peer));
    }

    /// Schedules the shutdown of this node after its removal. The delay lets pending messages go
    /// out, such as a former leader's handover to its successor.
    pub(super) fn is_removed(&mut self, now: Time, told_by: Option<NodeId>) {
        if self.ends_at.is_some() {
            return;
        }
        match told_by {
            Some(member) => tracing::warn!(
                "member {member} reports that this node was removed from the cluster"
            ),
            None => tracing::warn!("this node was removed from the cluster"),
        }
        self.ends_at = Some(now + self.farewell);
    }
}
