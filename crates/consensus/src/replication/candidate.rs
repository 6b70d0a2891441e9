//! The candidate role: election timeouts, pre-vote and vote counting.

use std::collections::BTreeSet;

use althing_core::{Configuration, Majority, NodeId, Op, Quorum, Time};

use super::message::Body;
use super::{Bug, Machine, Protocol, Role};

/// The state of a candidate or pre-candidate.
#[derive(Clone, Debug)]
pub(crate) struct Candidate<P: Protocol> {
    pub(crate) stage: Stage<P>,
    /// The nodes that granted their vote or pre-vote.
    pub(crate) granted: BTreeSet<NodeId>,
    /// When this attempt times out.
    pub(crate) deadline: Time,
}

#[derive(Clone, Debug)]
pub(crate) enum Stage<P: Protocol> {
    /// Collecting pre-votes (thesis, section 9.6).
    PreVote,
    /// Collecting votes or promises for a new epoch.
    Asked {
        /// The write after which the candidate's vote for itself counts.
        own_promise: Op,
        asking: P::Asking,
    },
}

impl<P: Protocol> Machine<P> {
    /// Starts a pre-vote. A server stays a follower instead if it may not campaign, its disk is
    /// stalled, or its lease promise has not expired.
    pub(super) fn lose_patience(&mut self, now: Time) {
        if self.may_stand() && !self.disk_stalls(now) && now >= self.loyal_until {
            self.ask_for_pre_votes(now);
        } else {
            self.follow(now, self.epoch(), None);
            self.be_patient(now);
        }
    }

    fn ask_for_pre_votes(&mut self, now: Time) {
        self.drop_forwarded();
        self.candidate(now, Stage::PreVote);
        let question = P::pre_vote(self);
        for peer in self.fellow_voters() {
            self.send(peer, Body::ElectionMessage(question.clone()));
        }
        self.count_grant(now, self.id);
    }

    pub(super) fn pre_vote_reply(&mut self, now: Time, from: NodeId, granted: bool) {
        let asked = matches!(&self.role, Role::Candidate(c) if matches!(c.stage, Stage::PreVote));
        if granted && asked {
            self.count_grant(now, from);
        }
    }

    /// Starts an election without a pre-vote, for a leadership transfer (thesis, section 3.10).
    pub(super) fn stand_at_once(&mut self, now: Time) {
        let can_lead = self.may_stand() && !self.disk_stalls(now);
        if !matches!(self.role, Role::Leader(_)) && can_lead {
            self.drop_forwarded();
            P::stand(self, now, true);
        }
    }

    /// Becomes the candidate of a new epoch. The caller has already recorded the promise for it.
    pub(crate) fn candidate_of_own(&mut self, now: Time, asking: P::Asking) {
        let own_promise = self.journal.latest().expect("the promise was just recorded");
        self.candidate(now, Stage::Asked { own_promise, asking });
    }

    fn candidate(&mut self, now: Time, stage: Stage<P>) {
        let deadline = self.election_deadline(now);
        self.role = Role::Candidate(Candidate { stage, granted: BTreeSet::new(), deadline });
    }

    /// Returns whether this server is a candidate past the pre-vote.
    pub(crate) fn has_asked(&self) -> bool {
        matches!(&self.role, Role::Candidate(c) if matches!(c.stage, Stage::Asked { .. }))
    }

    /// Restarts a follower's election timer.
    pub(crate) fn be_patient(&mut self, now: Time) {
        let deadline = self.election_deadline(now);
        if let Role::Follower(follower) = &mut self.role {
            follower.deadline = deadline;
        }
    }

    /// Returns whether the candidate's vote for itself is durable once `op` is.
    pub(crate) fn own_promise_counts(&self, op: Op) -> bool {
        matches!(&self.role, Role::Candidate(Candidate {
            stage: Stage::Asked { own_promise, .. }, ..
        }) if *own_promise <= op)
    }

    pub(crate) fn count_grant(&mut self, now: Time, from: NodeId) {
        let hurries = self.has(Bug::NeedsOnePromise);
        let Role::Candidate(candidate) = &mut self.role else { return };
        candidate.granted.insert(from);
        let hurries = hurries && candidate.granted.len() >= 2;
        let Role::Candidate(candidate) = &self.role else { return };
        if !hurries && !self.elect(&candidate.granted, &self.deciding) {
            return;
        }
        match candidate.stage {
            Stage::PreVote => P::stand(self, now, false),
            Stage::Asked { .. } => P::elected(self, now),
        }
    }

    /// Returns whether `granted` is an election quorum of `members`.
    pub(crate) fn elect(&self, granted: &BTreeSet<NodeId>, members: &Configuration) -> bool {
        let is_granted = |node| granted.contains(&node);
        if self.has(Bug::ElectsByMajority) && !members.is_joint() {
            return Majority::new(members.nodes()).is_phase_one(&is_granted);
        }
        members.is_phase_one(&is_granted)
    }

    /// Rejects the proposals that still wait to be forwarded to the former leader.
    fn drop_forwarded(&mut self) {
        if let Role::Follower(follower) = &mut self.role {
            let proposals = std::mem::take(&mut follower.forward);
            self.refuse_forwarded(proposals);
        }
    }
}
