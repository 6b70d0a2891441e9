//! A site of three-phase commit, as participant and as coordinator.

use std::collections::{BTreeMap, BTreeSet};

use althing_core::{Ballot, Majority, NodeId, Quorum as _};

use super::termination::Finding;
use super::{Message, Standing, State, Termination};
use crate::party::{send, write};
use crate::planted::{Bug, has};
use crate::{Decision, Party, Step};

/// A participant that can also act as the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Site {
    me: NodeId,
    sites: Majority,
    termination: Termination,
    is_able: bool,
    standing: Standing,
    lead: Option<Lead>,
}

/// The phase of a site that acts as the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Lead {
    /// Collects votes. Holds the sites that voted yes.
    Votes(BTreeSet<NodeId>),
    /// Collects the sites' states after a takeover.
    Inquiry(BTreeMap<NodeId, Standing>),
    /// Runs the pre-commit or pre-abort round. Holds the sites that acknowledged it.
    Attempt(Decision, BTreeSet<NodeId>),
}

impl Site {
    /// Creates one of `sites`. `coordinator` starts the transaction, and `can_commit` is this
    /// site's vote.
    pub const fn new(
        me: NodeId,
        sites: Majority,
        coordinator: NodeId,
        termination: Termination,
        is_able: bool,
    ) -> Self {
        let elected = Ballot::new(1, coordinator);
        let standing = Standing { state: State::Working, elected, attempted: Ballot::ZERO };
        Self { me, sites, termination, is_able, standing, lead: None }
    }

    /// Returns the site's durable state.
    pub const fn standing(&self) -> Standing {
        self.standing
    }

    fn to_others(&self, message: Message) -> Vec<(NodeId, Message)> {
        let others = self.sites.nodes().into_iter().filter(|node| *node != self.me);
        others.map(|node| (node, message)).collect()
    }

    fn vote(&mut self) -> bool {
        if self.standing.state == State::Working {
            self.standing.state =
                if self.is_able { State::Waiting } else { State::Over(Decision::Abort) };
        }
        self.standing.state != State::Over(Decision::Abort)
    }

    fn decide(&mut self, decision: Decision) -> Step<Self> {
        self.standing.state = State::Over(decision);
        self.lead = None;
        write(self.standing, self.to_others(Message::Decide(decision)))
    }

    /// Starts the pre-commit or pre-abort round.
    fn attempt(&mut self, decision: Decision) -> Step<Self> {
        if self.sites.nodes() == [self.me] {
            return self.decide(decision);
        }
        self.prepare_for(self.standing.elected, decision);
        self.lead = Some(Lead::Attempt(decision, [self.me].into()));
        write(self.standing, self.to_others(Message::Attempt(self.standing.elected, decision)))
    }

    const fn prepare_for(&mut self, ballot: Ballot, decision: Decision) {
        self.standing.state = match decision {
            Decision::Commit => State::PreCommitted,
            Decision::Abort => State::PreAborted,
        };
        self.standing.attempted = ballot;
        self.standing.elected = ballot;
    }

    /// Becomes the coordinator, with a ballot above all known ones.
    fn take_over(&mut self) -> Step<Self> {
        self.standing.elected = Ballot::new(self.standing.elected.round + 1, self.me);
        self.lead = Some(Lead::Inquiry([(self.me, self.standing)].into()));
        write(self.standing, self.to_others(Message::Inquire(self.standing.elected)))
    }

    fn conclude(&mut self, found: &BTreeMap<NodeId, Standing>) -> Step<Self> {
        match self.termination.judge(&self.sites, found) {
            Finding::Decided(decision) => self.decide(decision),
            Finding::Attempt(decision) => self.attempt(decision),
            Finding::Blocked => self.take_over(),
        }
    }

    fn count_vote(&mut self, from: NodeId, is_yes: bool) -> Step<Self> {
        let Some(Lead::Votes(able)) = &mut self.lead else { return send(Vec::new()) };
        if !is_yes {
            return self.decide(Decision::Abort);
        }
        able.insert(from);
        let is_all = self.sites.nodes().iter().all(|node| able.contains(node));
        if is_all || has(Bug::PreCommitsEarly) {
            return self.attempt(Decision::Commit);
        }
        send(Vec::new())
    }

    fn count_ready(&mut self, from: NodeId, ballot: Ballot) -> Step<Self> {
        let Some(Lead::Attempt(decision, ready)) = &mut self.lead else { return send(Vec::new()) };
        if ballot != self.standing.elected {
            return send(Vec::new());
        }
        ready.insert(from);
        let is_enough = self.termination.is_enough(&self.sites, &|node| ready.contains(&node));
        let decision = *decision;
        if is_enough || has(Bug::DecidesOnOne) { self.decide(decision) } else { send(Vec::new()) }
    }

    /// Returns whether to follow the coordinator with this ballot, and stops coordinating if so.
    /// Without quorums a site follows every coordinator, because a missing response counts as a
    /// crash.
    fn follows(&mut self, ballot: Ballot) -> bool {
        let follows = self.termination == Termination::Reachable
            || ballot >= self.standing.elected
            || has(Bug::ObeysFormerLeader);
        if follows {
            self.lead = None;
        }
        follows
    }
}

impl Party for Site {
    type Record = Standing;
    type Message = Message;

    fn begin(&mut self) -> Step<Self> {
        if self.standing.elected.node != Some(self.me) {
            return send(Vec::new());
        }
        if !self.vote() {
            return self.decide(Decision::Abort);
        }
        if self.sites.nodes() == [self.me] {
            return self.decide(Decision::Commit);
        }
        self.lead = Some(Lead::Votes([self.me].into()));
        write(self.standing, self.to_others(Message::Prepare))
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Step<Self> {
        if let (State::Over(decision), false) =
            (self.standing.state, matches!(message, Message::Decide(_)))
        {
            // The sender does not know the decision yet.
            return send(vec![(from, Message::Decide(decision))]);
        }
        match message {
            Message::Prepare if self.standing.state == State::Working => {
                let is_yes = self.vote();
                write(self.standing, vec![(from, Message::Vote(is_yes))])
            }
            Message::Vote(is_yes) => self.count_vote(from, is_yes),
            Message::Inquire(ballot) if self.follows(ballot) => {
                self.standing.elected = ballot;
                write(self.standing, vec![(from, Message::Tell(ballot, self.standing))])
            }
            Message::Tell(ballot, standing) if ballot == self.standing.elected => {
                let Some(Lead::Inquiry(found)) = &mut self.lead else { return send(Vec::new()) };
                found.insert(from, standing);
                if found.len() < self.sites.nodes().len() {
                    return send(Vec::new());
                }
                let found = found.clone();
                self.conclude(&found)
            }
            Message::Attempt(ballot, decision) if self.follows(ballot) => {
                self.prepare_for(ballot, decision);
                write(self.standing, vec![(from, Message::Ready(ballot))])
            }
            Message::Ready(ballot) => self.count_ready(from, ballot),
            Message::Decide(decision) if !matches!(self.standing.state, State::Over(_)) => {
                self.standing.state = State::Over(decision);
                self.lead = None;
                write(self.standing, Vec::new())
            }
            _ => send(Vec::new()),
        }
    }

    fn time_out(&mut self) -> Step<Self> {
        match (self.standing.state, &self.lead) {
            (State::Over(_), _) => send(Vec::new()),
            (State::Working, _) | (_, Some(Lead::Votes(_))) => self.decide(Decision::Abort),
            (_, Some(Lead::Inquiry(found))) => {
                let found = found.clone();
                self.conclude(&found)
            }
            // Sites that have not acknowledged are presumed to have crashed.
            (_, Some(Lead::Attempt(decision, _))) if self.termination == Termination::Reachable => {
                let decision = *decision;
                self.decide(decision)
            }
            _ => self.take_over(),
        }
    }

    fn decision(&self) -> Option<Decision> {
        let State::Over(decision) = self.standing.state else { return None };
        Some(decision)
    }

    fn restart(&self, record: Option<Standing>) -> Self {
        // A site that crashes before it votes loses its work and aborts.
        let lost = Standing { state: State::Over(Decision::Abort), ..self.standing };
        let mut standing = record.unwrap_or(lost);
        if has(Bug::ForgetsLeader) {
            standing.elected = Ballot::ZERO;
        }
        Self { standing, lead: None, ..self.clone() }
    }
}
