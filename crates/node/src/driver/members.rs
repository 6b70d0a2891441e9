//! What the driver does about the members: whom it dials, whom it asks, and when it ends.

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

/// A client that waits for the leadership to be handed over.
#[derive(Debug)]
pub(super) struct Waiting {
    to: NodeId,
    respond: oneshot::Sender<Result<(), ChangeError>>,
}

/// Who is to vote gets its vote when its log lacks no more entries than this: then its first vote
/// is not waited for longer than anybody's.
const NEAR: u64 = 4096;
/// The most clients that wait for a handover.
const TRANSFERS_MAX: usize = 64;

impl<R: Replica> Driver<R> {
    /// A client asks for a change: it is answered here, or by the leader.
    pub(super) fn ask_for_members(
        &mut self,
        now: Time,
        change: MemberChange,
        respond: oneshot::Sender<Result<MemberAnswer, RequestError>>,
    ) {
        // A client that went away does not miss any of these answers.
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
            // A stranger was let in for what it knows, not for what it wants.
            MemberMessage::Ask { .. } if !self.shared.roster().knows(from) => {}
            MemberMessage::Ask { number, change } => {
                if let Some(answer) = self.judge(now, &change) {
                    self.peers.push_members(from, &MemberMessage::Answer { number, answer });
                }
            }
            MemberMessage::Answer { number, answer } => self.questions.answer(number, answer),
        }
    }

    /// What comes of a change; `None` if this node does not lead.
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
        // Whoever would decide from then on must be there to do it.
        if next.is_joint() && !self.reaches_enough(&next) {
            let why = match change {
                // It is the one that is missed: for want of it nothing is wrong with the others.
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

    /// Whether this leader reaches as many of those who are to vote as it takes to go on, and to
    /// elect another.
    fn reaches_enough(&self, next: &Configuration) -> bool {
        let reaches = |node| node == self.shared.node || self.peers.is_connected(node);
        next.voters().is_phase_one(&reaches) && next.voters().is_phase_two(&reaches)
    }

    /// Leader: gives their votes to those that were added to vote and have caught up.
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
                // One change at a time.
                return;
            }
        }
    }

    /// A client wants the leadership to go to another member.
    pub(super) fn hand_over(
        &mut self,
        now: Time,
        to: Option<NodeId>,
        respond: oneshot::Sender<Result<(), ChangeError>>,
    ) {
        let Some(to) = to.or_else(|| self.successor()) else {
            // A client that went away does not miss any of these answers.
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

    /// On a leader: who can be reached, could lead in its place, and lacks the least of its log.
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

    /// A leader whose keyspace is still being read from a snapshot answers nobody; another one
    /// could. If that gives it back, it is no better off, and this one keeps it for a while.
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

    /// Another configuration is in force.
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

    /// This node was removed, as it found out itself or was told. What it owes the others leaves
    /// first: it may have led, and then it names who leads next.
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
